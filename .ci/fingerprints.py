"""Computes the fingerprint of a step: a hash of the inputs that `inputs.py` defines, in a commit or in the working tree.

The compiler names the sources of a build only after that build. So each result is stored with the list of its sources, and
is compared by that list. This is sound, because a build can begin to read another file only if a file on the list changes.
"""

import hashlib
import json
import os
import re
import subprocess
import tomllib
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

from inputs import BUILDS, EVERYTHING, Step

ROOT = Path(__file__).resolve().parent.parent
# The sources of each build, as patterns.
Sources = dict[str, list[str]]


def git(*arguments: str) -> str:
    return os.fsdecode(subprocess.check_output(["git", *arguments], cwd=ROOT)).strip()


def digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def working_files() -> list[str]:
    """Returns the files of the working tree that Git does not ignore, whether or not they are committed."""
    paths = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    return sorted({path for path in paths if (ROOT / path).is_file() or (ROOT / path).is_symlink()})


def change_times() -> dict[str, int]:
    """Returns when each file last changed. Unlike a hash, this also reveals a change that was undone."""
    return {path: (ROOT / path).lstat().st_ctime_ns for path in working_files()}


class Tree:
    """The files of a commit, or those of the working tree."""

    def __init__(self, commit: str | None = None) -> None:
        self.commit = commit
        # The mode and the hash of each file, as Git writes them.
        self.files: dict[str, str] = {}
        self.texts: dict[str, str] = {}
        if commit:
            for line in filter(None, git("ls-tree", "-r", "-z", commit).split("\0")):
                head, path = line.split("\t", 1)
                mode, _, blob = head.split()
                self.files[path] = f"{mode} {blob}"
            return
        for path in working_files():
            file = ROOT / path
            if file.is_symlink():
                content = os.fsencode(os.readlink(file))
                mode = "120000"
            else:
                content = file.read_bytes()
                mode = "100755" if file.stat().st_mode & 0o100 else "100644"
            blob = hashlib.sha1(b"blob %d\0%b" % (len(content), content)).hexdigest()
            self.files[path] = f"{mode} {blob}"

    def text(self, path: str) -> str:
        if path not in self.files:
            return ""
        if path not in self.texts:
            self.texts[path] = git("show", f"{self.commit}:{path}") if self.commit else (ROOT / path).read_text().strip()
        return self.texts[path]


def select(paths: Iterable[str], patterns: Sequence[str]) -> list[str]:
    """Returns the paths that a pattern selects, and that no pattern with `!` excludes."""
    included = tuple(pattern for pattern in patterns if not pattern.startswith("!"))
    excluded = tuple(pattern[1:] for pattern in patterns if pattern.startswith("!"))
    return [path for path in paths if matches(path, included) and not matches(path, excluded)]


@cache
def matches(path: str, patterns: tuple[str, ...]) -> bool:
    for pattern in patterns:
        if path == pattern or path.startswith(f"{pattern}/") or ("*" in pattern and fnmatchcase(path, pattern)):
            return True
    return False


def compiled_files(build: str) -> set[str]:
    """Returns the files of the clone that the dependency files of a finished build name."""
    compiled = set()
    for pattern in BUILDS[build].dependency_files:
        files = list(ROOT.glob(pattern))
        if not files:
            raise SystemExit(f"the build `{build}` has left no file {pattern}; correct its definition in .ci/inputs.py")
        for word in (word for file in files for word in re.findall(r"(?:\\ |\S)+", file.read_text())):
            path = word.replace("\\ ", " ").removesuffix(":")
            # A generated copy with the deliberate bugs stands for the file from which it was made.
            path = re.sub(r".*/build/plimsoll-models-[0-9a-f]+/out/src/", "models/src/", path)
            path = re.sub(r".*/build/plimsoll-[0-9a-f]+/out/src/", "src/", path)
            compiled.add(os.path.relpath(os.path.realpath(ROOT / path), ROOT))
    listed = set(working_files())
    # No fingerprint covers such a file, and another clone lacks it.
    for path in select(compiled - listed, ["*", "!..", "!target", "!*/target/*"]):
        if (ROOT / path).is_file():
            raise SystemExit(f"the build `{build}` has read {path}, which Git ignores; add the file to the repository")
    return compiled & listed


def note_sources(build: str) -> None:
    """Saves the sources of a build that has just finished. A few folders and their exceptions stand for hundreds of files."""
    compiled = compiled_files(build)
    if "src/lib.rs" not in compiled:
        raise SystemExit(f"the dependency files of the build `{build}` do not name this clone's src/lib.rs")
    used = compiled | {str(folder) for path in compiled for folder in Path(path).parents}
    patterns = {path.split("/")[0] for path in compiled}
    for path in select(working_files(), sorted(patterns)):
        unused = [str(it) for it in (Path(path), *Path(path).parents) if str(it) not in used]
        if unused:
            patterns.add(f"!{unused[-1]}")
    note = ROOT / f"target/sources/{build}.json"
    note.parent.mkdir(parents=True, exist_ok=True)
    note.write_text(json.dumps(sorted(patterns)))


def noted_sources(step: Step) -> Sources:
    return {build: json.loads((ROOT / f"target/sources/{build}.json").read_text()) for build in step.builds}


def built_from(paths: Iterable[str], step: Step, sources: Sources) -> set[str]:
    """Returns the inputs of the builds of a step. If the sources of a build are unknown, any file may be one."""
    paths = list(paths)
    inputs: set[str] = set()
    for build in step.builds:
        inputs.update(select(paths, BUILDS[build].reads))
        inputs.update(select(paths, sources.get(build, EVERYTHING)))
    return set(select(inputs, ["*", *(f"!{pattern}" for pattern in step.never_runs)]))


def has_changed(step: Step, sources: Sources, earlier_times: dict[str, int]) -> bool:
    """Returns true if an input of a step was written, added or removed since `change_times` returned these times."""
    changed = {path for path, _ in earlier_times.items() ^ change_times().items()}
    scripts = scripts_of(Tree(), step.script)
    return bool(built_from(changed, step, sources) or select(changed, step.reads) or select(changed, scripts))


def scripts_of(tree: Tree, script: str) -> list[str]:
    return [script, *re.findall(r"^\. (\.ci/\S+)$", tree.text(script), re.MULTILINE)]


def commands(tree: Tree, step: Step) -> list[str]:
    """Returns the parts of its script that a step can execute: the top level, and what that or its functions name."""
    text = "\n".join(tree.text(script) for script in scripts_of(tree, step.script))
    text = re.sub(r"^ *#.*$", "", text, flags=re.MULTILINE)
    # A function has one line, or it ends with a line that is only a brace. Variables in lower case are not exported.
    function = r"([\w-]+)\(\) \{(?: [^\n]*; \}$|\n.*?^\}$)"
    variable = r"([a-z_]+)=[\w/.-]+$"
    definition = re.compile(f"^(?:{function}|{variable})", re.MULTILINE | re.DOTALL)
    definitions: dict[str, str] = {}
    for match in definition.finditer(text):
        name = match[1] or f"${match[2]}"
        definitions[name] = definitions.get(name, "") + match[0]

    parts = [definition.sub("", text), " ".join(step.functions)]
    for part in parts:
        names = re.findall(r"(?<![\w/.$-])[\w-]+(?![\w/-])", part) + re.findall(r"\$\w+", part.replace("${", "$"))
        # The loop goes on with the definitions that it appends.
        parts += [definitions.pop(name) for name in names if name in definitions]
    return [line for part in parts for line in part.splitlines() if line]


def manifest_for_builds(tree: Tree) -> object:
    """Returns `Cargo.toml` without the comments, targets and descriptions that no build of `inputs.py` uses."""
    try:
        manifest = tomllib.loads(tree.text("Cargo.toml"))
    except ValueError:
        return tree.text("Cargo.toml")
    for table in "bench", "example":
        manifest.pop(table, None)
    for field in "categories", "include", "keywords", "readme":
        manifest.get("package", {}).pop(field, None)
    return manifest


def fingerprint(tree: Tree, step: Step, sources: Sources) -> str:
    inputs: dict[str, object] = {path: tree.files[path] for path in built_from(tree.files, step, sources)}
    if "Cargo.toml" in inputs:
        inputs["Cargo.toml"] = manifest_for_builds(tree)
    inputs |= {path: tree.files[path] for path in select(tree.files, step.reads)}
    return digest([inputs, commands(tree, step)])
