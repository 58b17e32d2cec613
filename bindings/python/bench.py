"""Compares the installed package with diskcache, lmdb and PySyncObj, and prints the tables of docs/benchmarks.md.

The data is in the working directory, because a temporary folder may be in memory, where a sync costs nothing.
"""

import json
import logging
import multiprocessing
import os
import pickle
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from multiprocessing.queues import Queue
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any

import diskcache
import lmdb
import pysyncobj.batteries

import plimsoll

sys.path.append(str(Path(__file__).resolve().parent.parent / "conformance"))
from cluster import write_configs  # noqa: E402

ROUNDS = 15
SECONDS = 1.0
KEYS = [f"user:{number:06}" for number in range(1000)]
VALUE = {"name": "Ada Lovelace", "visits": 42, "tags": ["admin", "beta"], "note": "x" * 200}
CALLERS = (1, 64)
CLUSTERS: dict[str, dict[str, Any] | None] = {
    "Plimsoll": None,
    "PySyncObj": {},
    "PySyncObj, tuned": {"appendEntriesUseBatch": False, "autoTickPeriod": 0.001, "appendEntriesPeriod": 0.002},
}


def rate(call: Callable[[str], object]) -> float:
    """Returns the calls per second of one caller."""
    count, start = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - start) < SECONDS:
        call(KEYS[count % len(KEYS)])
        count += 1
    return count / elapsed


class Lmdb:
    """One transaction for each call, and pickled values as in diskcache."""

    def __init__(self, path: Path) -> None:
        self.environment = lmdb.open(str(path), map_size=1 << 30)

    def set(self, key: str, value: object) -> None:
        with self.environment.begin(write=True) as transaction:
            transaction.put(key.encode(), pickle.dumps(value))

    def get(self, key: str) -> object:
        with self.environment.begin() as transaction:
            return pickle.loads(transaction.get(key.encode()) or b"")


def local_stores(folder: Path) -> list[dict[str, Any]]:
    """Returns groups of stores with the same durability. The first of each is diskcache."""
    entries: list[dict[str, Any]] = []
    for mode in ("full", "normal"):
        entries += [
            {"name": f"{mode}_db", "kind": "db.sql.sqlite", "file": f"{mode}.db", "synchronous": mode},
            {"name": mode, "kind": "store.sql", "database": f"app:{mode}_db", "table_name": "kv", "create_table": True},
        ]
    (folder / "local.yaml").write_text(json.dumps({"version": "1.0", "namespace": "app", "entries": entries}))
    engine = plimsoll.open(folder / "local.yaml")
    synced = {
        "diskcache, `sqlite_synchronous=2`": diskcache.Cache(str(folder / "synced"), sqlite_synchronous=2),
        "lmdb": Lmdb(folder / "lmdb"),
        "SQL store": engine.store("app:full"),
    }
    return [
        synced,
        {"diskcache": diskcache.Cache(str(folder / "default")), "SQL store, `synchronous: normal`": engine.store("app:normal")},
    ]


def measure(store: Any) -> tuple[float, float]:
    # SQLite neither writes nor syncs a row that has not changed.
    return rate(lambda key: store.set(key, {**VALUE, "visits": time.monotonic_ns()})), rate(store.get)


def compare(rates: list[float], baseline: list[float]) -> str:
    """Returns the median rate, and the median of its ratios within each round."""
    ratio = statistics.median(rate / base for rate, base in zip(rates, baseline, strict=True))
    return f"{statistics.median(rates):,.0f}/s ({ratio:.3g}x)"


def one_process(folder: Path) -> None:
    print("| store | a write survives a power failure | set | get |\n|---|---|---|---|")
    for is_durable, stores in zip(("yes", "no"), local_stores(folder), strict=True):
        for store in stores.values():
            for key in KEYS:
                store.set(key, VALUE)
            assert store.get(KEYS[0]) == VALUE
        rounds = [[measure(store) for store in stores.values()] for _ in range(ROUNDS)]
        for index, name in enumerate(stores):
            cells = [compare([it[index][op] for it in rounds], [it[0][op] for it in rounds]) for op in (0, 1)]
            print(f"| {name} | {is_durable} | {' | '.join(cells)} |", flush=True)


def node(system: str, index: int, config: Path, peers: list[str], barrier: Barrier, results: "Queue[float]") -> None:
    """Runs one of three nodes. All of them write at the same time, and each write waits for its commit."""
    options = CLUSTERS[system]
    store: Any
    wait = {}
    if options is None:
        store = plimsoll.open(config).store("app:shared")
    else:
        logging.disable()
        store, wait = pysyncobj.batteries.ReplDict(), {"sync": True, "timeout": 60}
        files = {"journalFile": f"{config}.journal", "fullDumpFile": f"{config}.dump"}
        others = peers[:index] + peers[index + 1 :]
        member = pysyncobj.SyncObj(peers[index], others, pysyncobj.SyncObjConf(**files, **options), consumers=[store])
        member.waitReady()
    barrier.wait()
    store.set("warm", VALUE, **wait)
    for callers in CALLERS:
        with ThreadPoolExecutor(callers) as pool:
            barrier.wait()
            results.put(sum(pool.map(rate, [lambda key: store.set(key, VALUE, **wait)] * callers)))
    barrier.wait()


def measure_cluster(system: str, parent: Path) -> list[float]:
    """Returns the writes per second of a new cluster, for each number of callers."""
    configs = write_configs(Path(tempfile.mkdtemp(dir=parent)), 3)
    with ExitStack() as sockets:
        peers = [f"127.0.0.1:{sockets.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}" for _ in configs]
    context = multiprocessing.get_context("spawn")
    barrier, results = context.Barrier(3, timeout=120), context.Queue()
    nodes = [context.Process(target=node, args=(system, *it, peers, barrier, results), daemon=True) for it in enumerate(configs)]
    for process in nodes:
        process.start()
    rates = [sum(results.get(timeout=120) for _ in nodes) for _ in CALLERS]
    for process in nodes:
        process.join()
    return rates


def three_processes(folder: Path) -> None:
    print("\n| cluster | " + " | ".join(f"set, {callers} per process" for callers in CALLERS) + " |\n|---|---|---|")
    rounds = [{system: measure_cluster(system, folder) for system in CLUSTERS} for _ in range(ROUNDS)]
    for system in CLUSTERS:
        cells = [compare([it[system][n] for it in rounds], [it["PySyncObj"][n] for it in rounds]) for n in range(len(CALLERS))]
        print(f"| {system} | {' | '.join(cells)} |")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=os.getcwd()) as name:
        one_process(Path(name))
        three_processes(Path(name))
