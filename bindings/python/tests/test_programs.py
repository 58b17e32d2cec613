"""The README's examples, and the programs that check every package."""

import os
import shlex
import sys
from pathlib import Path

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


def test_command_line_reads_what_python_wrote_with_a_configuration() -> None:
    Path("plimsoll.yaml").write_text((TESTS / "../../../src/stores/config/builtin.yaml").read_text())
    python(EXAMPLES[0].replace("open()", 'open("plimsoll.yaml")'))
    output = run(os.environ["PLIMSOLL"], "get", "app:deployments", "report", "--config", "plimsoll.yaml")
    assert "".join(output.split()) == '{"owner":null,"rows":[]}'
