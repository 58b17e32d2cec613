"""Checks what `.ci/run` skips, and what one clone gets from another."""

import os
import re
import shutil
import subprocess
import unittest

from fingerprints import ROOT, select, working_files
from inputs import RUN
from sample_clone import MANIFEST, CloneTest

STEP = '#!/bin/sh\necho {0} >>target/ran\neval "$MEANWHILE"\n[ "$BROKEN" != {0} ]\n'
SHRUNK_BUGS = "import os, sys\nsys.exit(os.system('sh .ci/shrinking') != 0)\n"
ALL = {"bindings", "tutorial", "shrinking"}


def damage_files(folder, pattern="*"):
    files = [path for path in folder.rglob(pattern) if path.is_file()]
    assert files
    for file in files:
        file.write_bytes(b"\xff" * file.stat().st_size)


class SkippedSteps(CloneTest):
    def setUp(self):
        super().setUp()
        for step in ALL:
            self.write(f".ci/{step}", STEP.format(step))
        self.write(".ci/operations", "#!/bin/sh\n")
        self.commit("sim/tests/shrunk_bugs.py", SHRUNK_BUGS)

    def ran(self, *steps, **variables):
        code, ran = self.call("run", *(steps or ALL), **variables)
        self.assertEqual(code, 0, self.output)
        return ran

    def test_changed_input_repeats_exactly_the_steps_that_have_it(self):
        self.assertEqual(self.ran(), {"build", *ALL})
        changes = [
            ("CHANGELOG.md", "new", set()),
            ("src/core/kv.rs", "new", {"build", *ALL}),
            ("src/tools/cli/help.rs", "new", {"bindings", "tutorial"}),
            ("models/src/raft.rs", "new", set()),
            ("docs/tutorial.md", "new", {"build", "tutorial"}),
            ("docs/calls.md", "new", {"bindings", "tutorial"}),
            ("sim/tests/shrunk_bugs.py", SHRUNK_BUGS + "# new", {"shrinking", "tutorial"}),
            ("Cargo.lock", (self.root / "Cargo.lock").read_text() + "# new", {"build", *ALL}),
            ("bugs/raft/new.bug", "new", {"build", "shrinking", "tutorial"}),
            ("../bin/rustc", "#!/bin/sh\necho 2\n", {"build", *ALL}),
            ("../bin/dpkg-query", "#!/bin/sh\necho 2\n", {"bindings", "tutorial"}),
        ]
        for path, text, expected in changes:
            self.write(path, text)
            self.assertEqual(self.ran(), expected, path)

    def test_changed_command_or_compiler_flag_repeats_the_step(self):
        self.ran("shrinking")
        self.replace(".ci/run", 'seeds 200 "$simulator"', 'seeds 300 "$simulator"')
        self.assertEqual(self.ran("shrinking"), set())
        self.assertIn("skipped `shrinking`", self.output)
        self.replace(".ci/run", '"$simulator" few', '"$simulator" all')
        self.assertEqual(self.ran("shrinking"), {"shrinking"})
        self.assertEqual(self.ran("shrinking", RUSTFLAGS="-O"), {"build", "shrinking"})

    def test_new_clone_gets_only_the_simulator_of_its_own_sources(self):
        self.ran("shrinking")
        self.write("src/core/kv.rs", "second")
        self.ran("shrinking")
        self.enter_new_clone("other")
        self.assertEqual(self.ran("shrinking", "tutorial"), {"tutorial"})
        self.assertEqual((self.root / "target/simulators/plimsoll-sim").read_text(), "first")

    def test_again_ignores_earlier_results_and_its_failure_replaces_them(self):
        self.ran("shrinking")
        self.assertEqual(self.call("run", "--again", "shrinking", BROKEN="shrinking"), (1, {"build", "shrinking"}))
        self.assertEqual(self.ran("shrinking"), {"shrinking"})

    def test_result_holds_only_for_the_tools_that_were_installed(self):
        (self.root / "target").mkdir()
        for version in "old", "new":
            (self.top / version).mkdir()
            (self.root / "target/tools").unlink(missing_ok=True)
            (self.root / "target/tools").symlink_to(self.top / version)
            self.assertEqual(self.ran("bindings"), {"bindings"})

    def test_build_of_a_source_that_git_ignores_fails(self):
        self.git("rm", "--cached", "src/core/kv.rs")
        self.write(".git/info/exclude", "kv.rs")
        self.assertEqual(self.call("run", "shrinking"), (1, {"build"}))
        self.assertIn("src/core/kv.rs, which Git ignores", self.output)

    def test_step_is_not_remembered_if_an_input_changes_while_it_runs(self):
        self.ran("shrinking", MEANWHILE="echo second >src/core/kv.rs; git checkout src")
        self.assertEqual(self.ran("shrinking", MEANWHILE="rm bugs/raft/old.bug"), {"shrinking"})
        self.assertEqual(self.ran("shrinking"), {"build", "shrinking"})

    def test_run_passes_with_a_damaged_cache(self):
        self.ran("shrinking")
        damage_files(self.cache, "plimsoll-sim")
        self.assertEqual(self.ran("tutorial"), {"build", "tutorial"})
        damage_files(self.cache)
        self.assertEqual(self.ran("shrinking"), {"build", "shrinking"})
        for entry in list(self.cache.iterdir()):
            shutil.rmtree(entry)
            entry.write_text("a file")
        self.assertEqual(self.ran("shrinking"), {"build", "shrinking"})
        shutil.rmtree(self.cache)
        self.cache.write_text("a file")
        self.assertEqual(self.ran("shrinking"), {"build", "shrinking"})


class Tools(CloneTest):
    def install(self, **variables):
        command = 'echo install >>target/ran; mkdir "$0"; echo tool >"$0/tool"; [ -z "$BROKEN" ]'
        return self.call("cache", "install", "tool", "Cargo.lock", "--", "sh", "-c", command, "{}", **variables)

    def test_tool_is_installed_again_only_if_it_is_incomplete_damaged_or_of_another_version(self):
        self.commit()
        self.assertEqual(self.install(BROKEN="yes"), (1, {"install"}))
        self.assertEqual(self.install(), (0, {"install"}))
        self.enter_new_clone("other")
        self.assertEqual(self.install(), (0, set()))
        damage_files(self.cache, "tool")
        self.assertEqual(self.install(), (0, {"install"}))
        self.write("Cargo.lock", "new")
        self.assertEqual(self.install(), (0, {"install"}))
        self.assertTrue(os.path.exists(f"{self.output.strip()}/tool"))


class Dependencies(CloneTest):
    """These tests use the real cargo, with a dependency from a local repository."""

    def setUp(self):
        super().setUp()
        self.variables |= {"PATH": os.environ["PATH"], "CARGO_HOME": str(self.top / "home"), "CARGO_TERM_QUIET": "false"}
        self.variables.pop("CARGO_TARGET_DIR", None)
        first = self.root
        self.root = self.top / "other"
        self.write("Cargo.toml", MANIFEST.replace("plimsoll", "other"))
        self.write("src/lib.rs", "pub const NAME: &str = \"clone\";")
        self.git("init")
        self.commit()
        self.root = first
        self.write("Cargo.toml", f'{MANIFEST}[dependencies]\nother = {{ git = "file://{self.top}/other" }}\n')
        self.write("src/main.rs", 'fn main() { print!("first {}", other::NAME) }')
        self.assertEqual(self.build(), ({"other", "plimsoll"}, "first clone"))
        self.call("cache", "save", "tests")
        self.commit()
        self.enter_new_clone("second")
        self.write("src/main.rs", 'fn main() { print!("second {}", other::NAME) }')
        # By their times, the first clone's build is fresh for these files.
        for file in (self.root / "src").rglob("*"):
            os.utime(file, (1, 1))

    def build(self):
        self.call("cache", "restore", "tests")
        result = subprocess.run(["cargo", "run"], cwd=self.root, env=self.variables, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stderr)
        return set(re.findall(r"Compiling\S* (\w+)", result.stderr)), result.stdout

    def test_new_clone_compiles_only_our_own_crate(self):
        self.assertEqual(list(self.cache.rglob("*plimsoll*")), [])
        self.assertEqual(self.build(), ({"plimsoll"}, "second clone"))
        self.assertEqual(self.build(), (set(), "second clone"))

    def test_changed_source_with_an_old_time_is_compiled_again(self):
        self.build()
        self.replace("src/main.rs", "second", "third")
        os.utime(self.root / "src/main.rs", (1, 1))
        self.assertEqual(self.build(), ({"plimsoll"}, "third clone"))

    def test_damaged_dependency_is_compiled_again(self):
        damage_files(self.cache, "*.rlib")
        self.assertEqual(self.build(), ({"other", "plimsoll"}, "second clone"))

    def test_clone_that_shares_the_target_folder_of_another_compiles_our_own_crate(self):
        (self.root / "target").symlink_to(self.top / "clone/target")
        self.assertEqual(self.build(), ({"plimsoll"}, "second clone"))


class Definitions(unittest.TestCase):
    def test_each_page_that_the_tests_of_a_package_name_is_an_input(self):
        files = working_files()
        for step, tests in ("bindings", ["bindings/*/test*", "bindings/conformance", "!*.md"]), ("web", ["web/test*"]):
            code = "\n".join((ROOT / file).read_text() for file in select(files, tests))
            code = re.sub(r"^ *(#|//|--).*", "", code, flags=re.MULTILINE)
            names = set(re.findall(r"[\w-]+\.md", code))
            pages = select(files, [f"docs/*{name}" for name in names - {"README.md"}])
            self.assertTrue(pages)
            self.assertEqual(select(pages, RUN[step].reads), pages)
