"""Carries the builds of other people's crates from one clone to the next.

Cargo judges our own crates by the times of their files, so it could take another clone's build for this one's. The cache
therefore never holds them, and neither the crates that depend on one of them. Cargo itself decides which of the others are fresh.
"""

import fcntl
import json
import re
import time
import tomllib
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from entries import Entry, checksums, copy, remove
from fingerprints import ROOT, change_times, digest


@dataclass(frozen=True)
class Target:
    lock_file: str
    # The folders of cargo's profiles. They refer to each other, so they are restored together or not at all.
    folders: tuple[str, ...]


TARGETS = {
    "tests": Target("Cargo.lock", ("target/debug",)),
    "simulators": Target("Cargo.lock", ("target/checked-madsim/release",)),
    "bindings": Target("bindings/Cargo.lock", ("bindings/target/debug",)),
    "web": Target("web/Cargo.lock", ("web/target/debug", "web/target/release", "web/target/wasm32-unknown-unknown/release")),
}


def own_packages(target: Target) -> set[str]:
    """Returns the packages that are in the clone, and those that depend on one of them."""
    packages = tomllib.loads((ROOT / target.lock_file).read_text())["package"]
    own = {package["name"] for package in packages if "source" not in package}
    while True:
        users = {it["name"] for it in packages if any(name.split()[0] in own for name in it.get("dependencies", []))}
        if users <= own:
            return own
        own |= users


def units(folder: Path, packages: set[str], are_own: bool) -> list[Path]:
    """Returns cargo's records of the compilations in a folder. Each has the name PACKAGE-HASH."""
    return sorted(unit for unit in folder.glob(".fingerprint/*") if (unit.name.rpartition("-")[0] in packages) == are_own)


def copy_dependencies(source: Path, destination: Path, own: set[str]) -> None:
    hashes = {unit.name.rpartition("-")[2] for unit in units(source, own, are_own=False)}
    # The records come last. After an interruption, cargo compiles again what has no record.
    for part in "deps", "build", ".fingerprint":
        for path in source.glob(f"{part}/*"):
            match = re.search(r"-([0-9a-f]{16})(\.|$)", path.name)
            if match and match[1] in hashes:
                copy(path, destination / part / path.name)


def forget_doubtful_builds(target: Target) -> None:
    """Makes cargo compile our crates again if the times of their files could mislead it.

    A stale build would otherwise reach all clones, as a kept program or as a result for sources that never ran.
    """
    times = change_times()
    for folder in (ROOT / name for name in target.folders):
        state_file = folder / "clone.json"
        if not can_trust_times(state_file, times):
            for unit in units(folder, own_packages(target), are_own=True):
                remove(unit)
        folder.mkdir(parents=True, exist_ok=True)
        state_file.write_text(json.dumps({"clone": str(ROOT), "time": time.time_ns(), "files": times}))


def can_trust_times(state_file: Path, times: dict[str, int]) -> bool:
    try:
        state = json.loads(state_file.read_text())
    except (OSError, ValueError):
        return False
    # The folder is a link to that of another clone, or was copied from there.
    if state_file.resolve() != state_file or state["clone"] != str(ROOT):
        return False
    for path, changed_at in times.items():
        if state["files"].get(path) != changed_at:
            # `cp -p`, `mv` and `tar` give a file new content, but leave the time at which that content was written.
            written_at = (ROOT / path).lstat().st_mtime_ns
            if written_at < max(state["time"], changed_at - 10**9):
                return False
    return True


def restore(target: Target, entry: Entry) -> bool:
    # Two builds of one crate can differ in the paths that they contain, and their users would not fit together.
    has_builds = any((ROOT / folder / ".fingerprint").exists() for folder in target.folders)
    if has_builds or not entry.is_intact():
        return False
    for folder in target.folders:
        copy_dependencies(entry.files / folder, ROOT / folder, own_packages(target))
    return True


def save(target: Target, entry: Entry) -> None:
    own = own_packages(target)
    folders = [folder for folder in target.folders if (ROOT / folder).is_dir()]
    with ExitStack() as stack:
        # Cargo holds this lock while it writes to the folder.
        for folder in folders:
            fcntl.flock(stack.enter_context((ROOT / folder / ".cargo-lock").open("a")), fcntl.LOCK_EX)

        def records(top: Path) -> str:
            return digest([[(it.name, checksums(it)) for it in units(top / folder, own, are_own=False)] for folder in folders])

        if records(entry.files) == records(ROOT) and entry.is_intact():
            return
        entry.clear()
        for folder in folders:
            copy_dependencies(ROOT / folder, entry.files / folder, own)
        entry.seal()
