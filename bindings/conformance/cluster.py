"""Makes one Raft cluster of three or more drivers, which count with compare-and-set while each in turn is killed.

One of the killed nodes is the leader. Each step must be acknowledged at most once, and none may be lost.
"""

import argparse
import json
import secrets
import shlex
import socket
import sys
import tempfile
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from driver_process import Answer, Driver, Failure

STEPS_PER_PHASE = 10
PHASE_SECONDS_MAX = 120
DOCUMENT = {"name": "größe", "list": [1, 2.5, True], "blob": {"$plimsoll": "bytes", "hex": "ff00"}}


def write_configs(folder: Path, count: int) -> list[Path]:
    """Writes the configurations of a cluster on free ports, with the Raft store `app:shared`."""
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(secrets.token_hex(32))
    with ExitStack() as sockets:
        ports = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]
    paths = [folder / f"n{index}.yaml" for index in range(count)]
    for path, port in zip(paths, ports, strict=True):
        peers = [f"127.0.0.1:{other}" for other in ports if other != port]
        store = {"name": "shared", "kind": "store.kv.raft", "namespace": "shared", "lifecycle": {"auto_start": True}}
        cluster = {
            "enabled": True,
            "name": path.stem,
            "secret_file": "secret",
            "membership": {"bind_addr": "127.0.0.1", "bind_port": port, "join_addrs": peers},
            "raft": {"data_dir": path.stem, "bootstrap_expect": count},
        }
        path.write_text(json.dumps({"version": "1.0", "namespace": "app", "entries": [store], "cluster": cluster}))
    return paths


class Node:
    """A driver, and the steps that it has counted."""

    def __init__(self, command: list[str], config: Path) -> None:
        self.driver = Driver(command, str(config.parent))
        self.config = config
        self.steps: list[int] = []
        self.is_killed = False
        self.should_stop = threading.Event()

    def ask_until_certain(self, op: str, **members: str) -> Answer:
        """Repeats a request while the cluster has no leader, and resolves a write whose outcome is unknown."""
        deadline = time.monotonic() + PHASE_SECONDS_MAX
        answer = self.driver.ask(op, **members)
        while answer.get("error") in ("Unavailable", "Timeout") and time.monotonic() < deadline:
            answer = self.driver.ask("resolve") if answer.get("outcome") == "unknown" else self.driver.ask(op, **members)
        if answer.get("error") not in (None, "Conflict", "AlreadyExists"):
            raise Failure(f"{self.config.stem}: {op} {members}: {answer}")
        return answer

    def count(self) -> None:
        try:
            self.driver.call("open", config=str(self.config))
            self.driver.call("store", id="app:shared")
            self.ask_until_certain("set", key=self.config.stem, value=json.dumps(DOCUMENT))
            # The pause gives a slow driver its turn.
            while not self.should_stop.wait(secrets.randbelow(30) / 1000):
                seen = self.ask_until_certain("entry", key="count").get("entry")
                step = seen["value"] + 1 if seen else 1
                condition = {"if_version": seen["version"]} if seen else {"if_absent": "true"}
                if not self.ask_until_certain("put", key="count", value=str(step), **condition).get("error"):
                    self.steps.append(step)
        except Failure:
            if not self.is_killed:
                raise


def wait_for_steps(counting: dict[Node, Future[None]]) -> None:
    """Waits until each node that runs has counted further."""
    goals = {node: len(node.steps) + STEPS_PER_PHASE for node in counting if not node.is_killed}
    deadline = time.monotonic() + PHASE_SECONDS_MAX
    while behind := [node for node, goal in goals.items() if len(node.steps) < goal]:
        for future in counting.values():
            if future.done():
                future.result()
        if time.monotonic() > deadline:
            raise Failure(f"{behind[0].config.stem} does not count")
        time.sleep(0.05)


def check(nodes: list[Node], kills: int) -> int:
    """Compares the acknowledged steps with what each node reads, and returns the count."""
    steps = sorted(step for node in nodes for step in node.steps)
    if len(set(steps)) < len(steps):
        raise Failure(f"a step was acknowledged twice, so its first write was lost: {steps}")
    for node in (node for node in nodes if not node.is_killed):
        stored = {entry["key"]: entry["value"] for entry in node.ask_until_certain("list")["items"]}
        count: int = stored.pop("count")
        # A killed driver may have written one step that it could not report.
        if not steps[-1] <= count <= len(steps) + kills:
            raise Failure(f"{node.config.stem} reads {count} after the steps {steps}")
        if stored != {other.config.stem: DOCUMENT for other in nodes}:
            raise Failure(f"{node.config.stem} reads other documents than were written: {stored}")
    return count


def run(commands: list[list[str]], folder: Path) -> int:
    configs = write_configs(folder, len(commands))
    counting: dict[Node, Future[None]] = {}
    with ThreadPoolExecutor(2 * len(commands)) as pool, ExitStack() as cleanup:

        def start(index: int) -> Node:
            node = Node(commands[index], configs[index])
            cleanup.callback(node.driver.kill)
            counting[node] = pool.submit(node.count)
            return node

        for index, victim in enumerate([start(index) for index in range(len(commands))]):
            wait_for_steps(counting)
            victim.is_killed = True
            victim.driver.kill()
            wait_for_steps(counting)
            start(index)
        wait_for_steps(counting)

        for node in counting:
            node.should_stop.set()
        for future in counting.values():
            future.result()
        return check(list(counting), kills=len(commands))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commands", nargs="+", type=shlex.split, help="for each node, a driver with its arguments")
    commands = parser.parse_args().commands
    if len(commands) < 3:
        parser.error("name at least three drivers, so that a majority is left")
    try:
        with tempfile.TemporaryDirectory() as folder:
            count = run(commands, Path(folder))
    except Failure as failure:
        print(f"FAILED: {failure}")
        return 1
    print(f"{len(commands)} drivers counted to {count} while each was killed once; no step was lost")
    return 0


if __name__ == "__main__":
    sys.exit(main())
