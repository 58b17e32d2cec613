"""A small repository with the real scripts of this folder, for their tests. A stand-in for cargo writes dependency files."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
SCRIPTS = ["allocators", "builds", "cache", "deep", "run", "dependencies.py", "entries.py", "fingerprints.py", "inputs.py"]

# Like the real builds, the simulators leave out the command line and compile a copy of the engine's sources.
CARGO = """#!/bin/sh
case $1 in
build)
    echo build >>target/ran
    [ "$BROKEN" != build ] || exit 1
    folder=target/checked-madsim/release
    copy=$PWD/$folder/build/plimsoll-0123456789abcdef/out
    engine="$PWD/src $PWD/src/lib.rs $copy/src/core/kv.rs $copy/src/network/node.rs $copy/src/tools/mod.rs"
    mkdir -p $folder
    echo "$PWD/$folder/plimsoll-sim: $engine $PWD/sim/src/main.rs" >$folder/plimsoll-sim.d
    echo "$PWD/$folder/plimsoll-models: $engine $PWD/$folder/build/plimsoll-models-0123456789abcdef/out/src/raft.rs" \\
        >$folder/plimsoll-models.d
    cat src/core/kv.rs | tee $folder/plimsoll-sim >$folder/plimsoll-models
    ;;
test)
    mkdir -p target/debug/deps
    touch target/debug/plimsoll
    echo "plimsoll: src/lib.rs src/core/kv.rs src/tools/cli/help.rs" >target/debug/deps/plimsoll-0123456789abcdef.d
    ;;
esac
"""
MANIFEST = '[package]\nname = "plimsoll"\nversion = "0.1.0"\nedition = "2024"\n'
FILES = {
    ".gitignore": "target\n__pycache__\n",
    "Cargo.toml": MANIFEST,
    "Cargo.lock": 'version = 4\n\n[[package]]\nname = "plimsoll"\nversion = "0.1.0"\n',
    "bugs/raft/old.bug": "",
    "docs/tutorial.md": "",
    "models/src/raft.rs": "",
    "sim/src/main.rs": "",
    "sim/tests/report.rs": "",
    "src/core/kv.rs": "first",
    "src/lib.rs": "",
    "src/network/node.rs": "",
    "src/tools/cli/help.rs": "",
    "src/tools/mod.rs": "",
}


class CloneTest(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.root = self.top / "clone"
        self.cache = self.top / "cache"
        self.write("../bin/cargo", CARGO)
        for program in "rustc", "clippy-driver", "node", "npm", "dpkg-query":
            self.write(f"../bin/{program}", "#!/bin/sh\necho 1\n")
        # The scripts start Python often, and need no installed package.
        self.write("../bin/python3", f'#!/bin/sh\nexec "{sys.executable}" -S "$@"\n')
        self.variables = os.environ | {
            "PATH": f"{self.top / 'bin'}:{os.environ['PATH']}",
            "PLIMSOLL_CACHE": str(self.cache),
            "PLIMSOLL_CACHE_AGAIN": "",
            "FIRST_SEED": "",
        }
        for path, text in FILES.items():
            self.write(path, text)
        (self.root / ".ci").mkdir()
        for script in SCRIPTS:
            shutil.copy(HERE / script, self.root / ".ci")
        self.git("init")

    def write(self, path, text):
        file = Path(os.path.normpath(self.root / path))
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        if text.startswith("#!"):
            file.chmod(0o755)

    def replace(self, path, old, new):
        text = (self.root / path).read_text()
        self.assertIn(old, text)
        self.write(path, text.replace(old, new))

    def git(self, *arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True, capture_output=True)

    def commit(self, path=None, text="changed"):
        if path:
            self.write(path, text)
        self.git("add", ".")
        self.git("commit", "--message", "test")

    def enter_new_clone(self, name):
        self.git("clone", ".", self.top / name)
        self.root = self.top / name

    def call(self, script, *arguments, **variables):
        """Runs a script. Returns its exit code, and the words that the stand-ins have written to target/ran."""
        self.write("target/ran", "")
        command = [self.root / ".ci" / script, *arguments]
        result = subprocess.run(command, cwd=self.root, env=self.variables | variables, capture_output=True, text=True)
        self.output = result.stdout
        self.assertNotIn("Traceback", result.stderr)
        return result.returncode, set((self.root / "target/ran").read_text().split())
