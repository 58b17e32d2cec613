"""The README's examples, and the programs that check every package."""

import os
import shlex
import subprocess
import sys

import pytest
from conftest import EXAMPLES, TESTS, python, run

CONFORMANCE = TESTS.parent.parent / "conformance"
DRIVER = [sys.executable, str(TESTS / "driver.py")]


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_example_runs_twice_and_has_correct_types(number: int) -> None:
    python(EXAMPLES[number])
    python(EXAMPLES[number])
    run(sys.executable, "-m", "mypy", "--strict", "-c", EXAMPLES[number])


@pytest.mark.parametrize("api", ["blocking", "aio"])
def test_conformance_cases_pass(api: str) -> None:
    assert run(sys.executable, CONFORMANCE / "run.py", *DRIVER, api).count(" 0 skipped") == 4


def test_cluster_loses_no_step_while_nodes_are_killed() -> None:
    run(sys.executable, CONFORMANCE / "cluster.py", *(shlex.join([*DRIVER, api]) for api in ("blocking", "aio", "blocking")))


def test_fuzzer_finds_no_wrong_answer() -> None:
    run(os.environ["PLIMSOLL"], "fuzz", "exec:" + shlex.join([sys.executable, str(TESTS / "fuzz_driver.py")]), "--for", "4s")


def test_command_line_reads_and_restores_what_python_wrote_in_a_folder() -> None:
    python(EXAMPLES[0], "db.backup('saved')")
    subprocess.run([os.environ["PLIMSOLL"], "restore", "saved", "--folder", "copy"], check=True)
    for folder in ("data", "copy"):
        output = run("env", "PLIMSOLL_CONFIG=other.yaml", os.environ["PLIMSOLL"], "get", "jobs", "job:1", "--folder", folder)
        assert "".join(output.split()) == '{"owner":null,"rows":[]}'
