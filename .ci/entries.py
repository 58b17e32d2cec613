"""The entries of the cache: folders outside the clone, each with a seal that lists the checksums of its files.

The seal is written last, so an entry that was interrupted counts as damaged. A damaged entry counts as absent. Several clones
may use the cache at a time, so an entry is locked while it is read or written.
"""

import fcntl
import hashlib
import json
import os
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path

from fingerprints import ROOT

# An entry that nobody has used for so long belongs to tools that were replaced.
UNUSED_SECONDS_MAX = 30 * 24 * 3600


@cache
def cache_folder() -> Path:
    usual = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "plimsoll-ci"
    folder = ROOT / (os.environ.get("PLIMSOLL_CACHE") or usual)
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
    if not (folder.is_dir() and os.access(folder, os.W_OK)):
        print(f"cache: cannot write to {folder}; using target/cache", file=sys.stderr)
        folder = ROOT / "target/cache"
        folder.mkdir(parents=True, exist_ok=True)
    return folder.resolve()


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def copy(source: Path, target: Path) -> None:
    """Replaces a file or a folder by a copy with the same times, which cargo compares."""
    remove(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True)
    else:
        shutil.copy2(source, target)


def checksums(folder: Path) -> dict[str, str]:
    sums = {}
    for parent, folders, files in os.walk(folder):
        for path in (Path(parent, name) for name in folders + files):
            name = str(path.relative_to(folder))
            if path.is_symlink():
                sums[name] = f"link {os.readlink(path)}"
            elif path.is_file():
                with path.open("rb") as file:
                    sums[name] = f"{path.stat().st_mode:o} {hashlib.file_digest(file, 'sha1').hexdigest()}"
    return sums


class Entry:
    def __init__(self, folder: Path, locks: tuple[int, ...] = ()) -> None:
        self.folder = folder
        # The descriptor that holds the lock, if this process has it.
        self.locks = locks
        self.files = folder / "files"
        self.seal_file = folder / "seal.json"

    def last_use(self) -> float:
        try:
            return self.folder.lstat().st_mtime
        except FileNotFoundError:
            return 0

    def is_intact(self) -> bool:
        try:
            sealed = json.loads(self.seal_file.read_text())
            actual = checksums(self.files)
            # Python adds and replaces its compiled modules as it runs, and does without those that are missing.
            for name in [name for name in actual if name.endswith(".pyc")]:
                if actual.pop(name) != sealed.get(name):
                    (self.files / name).unlink()
            expected = {name: checksum for name, checksum in sealed.items() if not name.endswith(".pyc")}
        except (OSError, ValueError, AttributeError):
            return False
        return bool(actual) and actual == expected

    def clear(self) -> None:
        remove(self.seal_file)
        remove(self.files)

    def seal(self) -> None:
        self.seal_file.write_text(json.dumps(checksums(self.files)))


def open_locked(folder: Path) -> int:
    """Creates a folder if necessary, and returns a descriptor that holds its lock."""
    while True:
        if not folder.is_dir():
            with suppress(FileNotFoundError, IsADirectoryError):
                folder.unlink()
            folder.mkdir(exist_ok=True)
        with ExitStack() as stack, suppress(FileNotFoundError):
            lock = os.open(folder, os.O_RDONLY)
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX)
            # The last holder may have removed the folder.
            if os.path.samestat(os.fstat(lock), folder.stat()):
                return os.dup(lock)


@contextmanager
def locked(name: str, key: str) -> Iterator[Entry]:
    folder = cache_folder() / f"{name}-{key}"
    lock = open_locked(folder)
    try:
        os.utime(folder)
        yield Entry(folder, (lock,))
    finally:
        os.close(lock)


def entries_of(name_pattern: str) -> list[Entry]:
    """Returns the entries whose names match, the most recently used first. They are not locked."""
    entries = [Entry(it) for it in cache_folder().iterdir() if re.fullmatch(f"{name_pattern}-[0-9a-f]{{16}}", it.name)]
    return sorted(entries, key=Entry.last_use, reverse=True)


def remove_old_entries(name: str, kept: int) -> None:
    """Keeps the entries of this name that were used last, and removes the entries of any name that are long unused."""
    surplus = entries_of(re.escape(name))[kept:]
    unused = [it for it in entries_of(".+") if time.time() - it.last_use() > UNUSED_SECONDS_MAX]
    for entry in surplus + unused:
        # A folder without a seal may belong to someone else, if the variable names a folder with other content.
        if entry.seal_file.exists():
            with locked(*entry.folder.name.rsplit("-", 1)):
                remove(entry.folder)
