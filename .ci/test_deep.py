"""Runs `.ci/deep` in a small repository whose steps only print their summaries."""

import json
import shutil

from sample_clone import HERE, CloneTest

# The stand-in defines the real functions, so that a change of them counts, but calls only the build of the simulators.
STEPS = """
[ "$1" != build_simulators ] || build_simulators
[ -z "${2:-}" ] || echo "$1" >>target/ran
[ "$1" = "${SILENT:-}" ] || cat ../output
[ "$1" != "${BROKEN:-}" ]
"""


class Deep(CloneTest):
    def setUp(self):
        super().setUp()
        counts = "seeds=7\nm unique=9 executions=4\ntest result: ok. 2 passed\n| a | 3 | b |\ns: 19 of 20 found\n"
        self.write("../output", f"{counts}5 guards are needed\n")
        self.commit(".ci/deep-steps", (HERE / "deep-steps").read_text().removesuffix('"$@"\n') + STEPS)

    def deep(self, *arguments, **variables):
        code, ran = self.call("deep", *arguments, **variables)
        return code, ran - {"build"}

    def result(self, step):
        self.deep("page")
        rows = [line.split(" | ") for line in (self.root / "docs/verification.md").read_text().splitlines()]
        return next(row[2] for row in rows if row[0] == f"| `{step}`")

    def record(self, step):
        return json.loads((self.root / f".ci/records/{step}.json").read_text())

    def test_second_run_repeats_only_failed_and_outdated_steps(self):
        code, ran = self.deep(BROKEN="links", SILENT="bugs")
        self.assertEqual((code, "move" in ran, "dist" in ran), (1, True, False))
        page = (self.root / "docs/verification.md").read_text()
        for row in ["`links`.* failed . 7 seeds", "`bugs`.* failed . 0 tests", "`dist`.* missing", "`mutants-2`.* 1 bugs"]:
            self.assertRegex(page, row)
        self.assertEqual(self.deep(), (0, {"links", "bugs"}))
        self.commit("CHANGELOG.md")
        self.assertEqual(self.deep(), (0, set()))
        self.commit("models/src/raft.rs")
        self.assertEqual(self.deep(), (0, {"models", "searches", "slow", "bugs", "upgrade"}))

    def test_failure_of_a_first_check_postpones_the_later_ones_unless_they_are_named(self):
        self.assertEqual(self.deep("verification", "move", BROKEN="fuzz"), (1, {"fuzz", "programs", "nodes", "move"}))

    def test_simulations_are_outdated_only_by_their_own_inputs(self):
        self.deep("nodes", "models-1")
        self.write("src/tools/cli/help.rs", "new")
        self.write("src/tools/cli/new.rs", "new")
        self.write("sim/tests/report.rs", "new")
        self.replace("Cargo.toml", "[package]", '# new\n[[bench]]\nname = "new"\n[package]')
        self.replace(".ci/deep-steps", "--scenario links --seeds", "--scenario links --once --seeds")
        self.commit()
        self.assertEqual((self.result("nodes"), self.result("models-1")), ("passed", "passed"))

        changes = [
            ("src/core/kv.rs", "first", "second", "passed, outdated"),
            ("src/network/node.rs", "", "new", "passed"),
            ("Cargo.toml", "2024", "2021", "passed, outdated"),
            (".ci/deep-steps", "--keep-going", "", "passed"),
            (".ci/builds", "--release", "--profile dist", "passed, outdated"),
        ]
        for path, old, new, of_models in changes:
            self.replace(path, old, new)
            self.assertEqual((self.result("nodes"), self.result("models-1")), ("passed, outdated", of_models), path)
            self.git("checkout", path)

    def test_new_definition_of_the_inputs_is_applied_to_the_recorded_commit(self):
        self.write("tests/same", "old")
        self.commit("tests/different", "old")
        self.deep("nodes")
        self.commit("tests/different", "new")
        before = self.record("nodes")
        self.replace(".ci/inputs.py", 'in_simulator("nodes")', 'in_simulator("nodes", "tests/same")')
        self.assertEqual(self.result("nodes"), "passed")
        self.assertNotEqual(self.record("nodes")["inputs"], before["inputs"])
        self.assertEqual(self.record("nodes")["commit"], before["commit"])
        self.replace(".ci/inputs.py", '"tests/same"', '"tests/different"')
        self.assertEqual(self.result("nodes"), "passed, outdated")

    def test_record_outlasts_the_loss_of_its_commit(self):
        self.deep("nodes")
        shutil.rmtree(self.root / ".git")
        self.git("init")
        self.commit()
        self.assertEqual(self.result("nodes"), "passed")
        self.commit("src/core/kv.rs")
        self.assertEqual(self.result("nodes"), "passed, outdated")

    def test_edited_record_is_no_result(self):
        self.deep("nodes")
        self.replace(".ci/records/nodes.json", "7 seeds", "700 seeds")
        self.assertEqual(self.result("nodes"), "edited")

    def test_release_files_are_outdated_by_a_source_but_not_by_a_test(self):
        self.deep("packaging")
        self.commit("tests/node.rs")
        self.assertEqual(self.deep("packaging"), (0, {"platforms"}))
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
        self.assertEqual(self.deep("nodes", "move", BROKEN="build"), (1, {"move"}))
        (self.root / "src/lib.rs").write_text("new")
        self.assertEqual(self.deep("nodes"), (0, {"nodes"}))
        self.assertEqual(self.record("nodes")["result"], "failed")
