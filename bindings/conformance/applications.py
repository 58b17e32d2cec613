"""Runs the applications of examples/ on a folder and on a cluster, kills a worker of each, and checks their results.

It needs a Python with the package and gunicorn, and $PLIMSOLL. The argument is a node_modules with plimsoll-kv.
"""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
PATIENCE = 120


def start(stack: ExitStack, *command: str, **options: Any) -> "subprocess.Popen[bytes]":
    process = stack.enter_context(subprocess.Popen(command, start_new_session=True, **options))

    @stack.callback
    def kill() -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    return process


def start_cluster(stack: ExitStack) -> str:
    """Returns the addresses. The ports are below those that the system hands out."""
    program, base = os.environ["PLIMSOLL"], 9000 + os.getpid() % 30 * 30
    subprocess.run([program, "init", "cluster", "--nodes", "3", "--base-port", str(base)], check=True, capture_output=True)
    for number in (1, 2, 3):
        start(stack, program, "node", "--log", "error", "--config", f"cluster/n{number}/plimsoll.yaml")
    os.symlink("cluster/secret", "secret")
    return ",".join(f"127.0.0.1:{base + offset}" for offset in (1, 11, 21))


def install(name: str, addresses: str | None) -> None:
    """Copies an application. For a cluster, it changes the one line as its comment says."""
    text = (EXAMPLES / name).read_text()
    if addresses:
        text, count = re.subn(r'On a cluster: (.*)\n(.*)plimsoll.*"data"\)', r"\n\2\1", text.replace("a:7947,b:7947", addresses))
        assert count == 1
    Path(Path(name).name).write_text(text)


def sell_tickets(stack: ExitStack) -> None:
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    options = ["--workers", "3", "--bind", f"fd://{listener.fileno()}", "--log-level", "critical", "app:application"]
    master = start(stack, sys.executable, "-m", "gunicorn", *options, pass_fds=[listener.fileno()]).pid

    def ask(method: str, path: str) -> Any:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with suppress(OSError, HTTPException):
                connection = HTTPConnection("127.0.0.1", listener.getsockname()[1], timeout=PATIENCE)
                connection.request(method, path)
                if (response := connection.getresponse()).status != 503:
                    return json.load(response)
        raise TimeoutError(path)

    def order(number: int) -> Any:
        # One of the first three workers has the node.
        if number in (20, 45, 70):
            os.kill(int(Path(f"/proc/{master}/task/{master}/children").read_text().split()[0]), signal.SIGKILL)
        return ask("PUT", f"/orders/{number}")

    with ThreadPoolExecutor(6) as pool:
        seats = sorted((seat, str(number)) for number, seat in enumerate(pool.map(order, range(120))) if seat != "sold out")
    assert len(seats) == 100 and seats == list(enumerate(ask("GET", "/orders"), 1)), seats


def pay_out(stack: ExitStack) -> None:
    program = ["node", "payouts.mjs"]
    subprocess.run([*program, "add", *(f"a{amount % 6}={amount}" for amount in range(120))], check=True, timeout=PATIENCE)
    workers = []
    for _ in range(3):
        workers.append(worker := start(stack, *program, "work", stdout=subprocess.PIPE))
        assert worker.stdout and (worker.stdout.readline().startswith(b"paid") or len(workers) == 3)
        if len(workers) == 2:
            workers[0].kill()
    assert [worker.wait(PATIENCE) for worker in workers] == [-signal.SIGKILL, 0, 0]
    balances = subprocess.check_output([*program, "balances"], text=True, timeout=PATIENCE).splitlines()
    assert balances == [f"balance:a{first} {sum(range(first, 120, 6))}" for first in range(6)], balances


def main(modules: Path) -> None:
    for place in ("folder", "cluster"):
        with tempfile.TemporaryDirectory() as folder, ExitStack() as nodes:
            os.chdir(folder)
            os.symlink(modules, "node_modules")
            addresses = start_cluster(nodes) if place == "cluster" else None
            for name, check in [("tickets/app.py", sell_tickets), ("payouts/payouts.mjs", pay_out)]:
                install(name, addresses)
                with ExitStack() as workers:
                    check(workers)
                assert os.path.exists("data") == (place == "folder")
                print(f"{name} stays exact on a {place}")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
