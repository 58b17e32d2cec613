import json
import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import plimsoll

TESTS = Path(__file__).parent
EXAMPLES = re.findall(r"```python\n(.*?)```", (TESTS.parent / "README.md").read_text(), re.DOTALL)
INCREMENT = "import plimsoll\nincrement = plimsoll.Store.increment\n"
# Only keeps a test that hangs from blocking the run.
PATIENCE = 120


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def engine() -> Iterator[plimsoll.Engine]:
    with plimsoll.open() as engine:
        yield engine


@pytest.fixture
def cache(engine: plimsoll.Engine) -> plimsoll.Store:
    return engine.store("app:cache")


@contextmanager
def running(*command: str | Path, **options: Any) -> Iterator["subprocess.Popen[str]"]:
    """Runs a program, and kills it and its children at the end."""
    with subprocess.Popen(command, text=True, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[tuple[str, "subprocess.Popen[str]"]]:
    """Runs a cluster of one node. Returns its URI for the adapters, and the node."""
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(os.urandom(32).hex())
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    settings = {
        "enabled": True,
        "name": "only",
        "secret_file": "secret",
        "membership": {"bind_addr": "127.0.0.1", "bind_port": port},
        "raft": {"data_dir": "node", "bootstrap_expect": 1},
    }
    config = tmp_path / "node.yaml"
    config.write_text(json.dumps({"version": "1.0", "namespace": "app", "entries": [], "cluster": settings}))
    with running(os.environ["PLIMSOLL"], "node", "--config", config, stderr=subprocess.DEVNULL) as node:

        def has_a_leader() -> bool:
            with suppress(plimsoll.Error), plimsoll.connect(f"127.0.0.1:{port}", secret_file=secret) as client:
                return not client.store("any").has("key")
            return False

        wait_until(has_a_leader)
        yield f"plimsoll://127.0.0.1:{port}?secret_file={secret}", node


def run(*command: str | Path) -> str:
    """Returns the output of a program, which must succeed with nothing on standard error."""
    with running(*command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        output, errors = process.communicate(timeout=PATIENCE)
    assert (process.returncode, errors) == (0, ""), output + errors
    return output


def python(*parts: str) -> str:
    """Runs code in a new interpreter. Python 3.12 warns about each fork of a process with threads."""
    return run(sys.executable, "-W", "ignore::DeprecationWarning", "-c", "\n".join(map(textwrap.dedent, parts)))


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)
