"""Runs `.ci/deep` in a small repository whose steps only print their summaries."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

STEPS = """#!/bin/sh
[ -z "$2" ] || echo "$1" >>target/ran
[ "$1" = "$SILENT" ] ||
    printf 'seeds=7\\nm unique=9 executions=4\\ntest result: ok. 2 passed\\n| a | 3 | b |\\ns: 19 of 20 found\\n'
[ "$1" != "$BROKEN" ]
"""


class Deep(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in [".ci", "docs", "models", "src", "src/core", "src/tools", "target", "tests"]:
            (self.root / folder).mkdir()
        shutil.copy(Path(__file__).with_name("deep"), self.root / ".ci")
        (self.root / ".ci/deep-steps").write_text(STEPS)
        (self.root / ".ci/deep-steps").chmod(0o755)
        (self.root / ".ci/dist").symlink_to("deep-steps")
        self.commit(".gitignore", "target")

    def commit(self, path, text="changed"):
        (self.root / path).write_text(text)
        script = "git init && git add . && git -c user.name=test -c user.email=test@example.org commit -m test"
        subprocess.run(script, shell=True, cwd=self.root, check=True, capture_output=True)

    def deep(self, *arguments, **variables):
        (self.root / "target/ran").write_text("")
        variables = os.environ | {"FIRST_SEED": ""} | variables
        result = subprocess.run([self.root / ".ci/deep", *arguments], env=variables, capture_output=True)
        return result.returncode, set((self.root / "target/ran").read_text().split())

    def record(self, step):
        return json.loads((self.root / f".ci/records/{step}.json").read_text())

    def test_second_run_repeats_only_failed_and_outdated_steps(self):
        code, ran = self.deep(BROKEN="nodes", SILENT="bugs")
        self.assertEqual((code, "move" in ran, "dist" in ran), (1, True, False))
        page = (self.root / "docs/verification.md").read_text()
        for row in ["`nodes`.* failed . 7 seeds", "`bugs`.* failed . 0 tests", "`dist`.* missing", "`mutants-2`.* 1 bugs"]:
            self.assertRegex(page, row)
        self.assertEqual(self.deep(), (0, {"nodes", "bugs"}))
        self.commit("src/README.md")
        self.assertEqual(self.deep(), (0, set()))
        self.commit("models/lib.rs")
        self.assertEqual(self.deep(), (0, {"models", "searches", "bugs", "upgrade"}))

    def test_models_are_outdated_by_the_core_but_not_by_the_command_line(self):
        self.deep("models")
        for path, result in [("src/tools/cli.rs", "passed"), ("src/core/kv.rs", "passed, outdated")]:
            self.commit(path)
            self.deep("page")
            self.assertRegex((self.root / "docs/verification.md").read_text(), rf"`models-1`.*\| {result} \|")

    def test_release_files_are_outdated_by_a_source_but_not_by_a_test(self):
        self.deep("packaging")
        self.commit("tests/node.rs")
        self.assertEqual(self.deep("packaging"), (0, {"package", "workspaces", "platforms"}))
        self.commit("src/lib.rs")
        self.assertLessEqual({"dist", "sources"}, self.deep("packaging")[1])

    def test_each_search_takes_new_seeds_unless_one_is_given(self):
        self.deep("programs")
        self.assertNotEqual(self.record("programs-1")["covered"], self.record("programs-2")["covered"])
        self.deep("programs-2", FIRST_SEED="5")
        self.assertEqual(self.record("programs-2")["covered"], "7 seeds, first seed 5")
        self.deep("programs", FIRST_SEED="5")
        self.assertEqual([self.record(f"programs-{part}")["seed"] for part in (1, 2)], ["5", "1000005"])

    def test_failed_search_keeps_its_seeds_until_it_passes(self):
        self.deep("nodes", BROKEN="nodes", FIRST_SEED="5")
        self.commit("src/lib.rs")
        self.deep("nodes")
        self.assertEqual(self.record("nodes")["covered"], "7 seeds, first seed 5")
        self.deep("nodes")
        self.assertNotEqual(self.record("nodes")["seed"], "5")

    def test_record_with_a_merge_conflict_is_no_result(self):
        self.deep("nodes")
        self.commit(".ci/records/nodes.json", "<<<<<<< HEAD")
        self.assertEqual(self.deep("page"), (0, set()))
        self.assertRegex((self.root / "docs/verification.md").read_text(), "`nodes`.* unreadable")

    def test_failed_build_is_recorded_and_uncommitted_code_is_not(self):
        self.assertEqual(self.deep("nodes", "move", BROKEN="build_simulators"), (1, {"move"}))
        (self.root / "src/lib.rs").write_text("new")
        self.assertEqual(self.deep("nodes"), (0, {"nodes"}))
        self.assertEqual(self.record("nodes")["result"], "failed")


if __name__ == "__main__":
    unittest.main()
