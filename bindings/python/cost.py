"""Compares the cost of a Raft store of one node with that of diskcache, and prints the table of docs/benchmarks.md.

Times are the CPU time of all threads and processes that take part. The data is in the working directory, because a
temporary folder may be in memory, where a sync costs nothing.
"""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

ROUNDS = 9
OPEN = {
    "diskcache": "import diskcache; store = diskcache.Cache('data', sqlite_synchronous=2)",
    "plimsoll": "import plimsoll; store = plimsoll.open().store('app:deployments')",
}
# SQLite neither writes nor syncs a row that has not changed, so each value differs.
COMMON = """
import sys, time
def value(): return {"name": "Ada Lovelace", "visits": time.time_ns(), "tags": ["admin", "beta"], "note": "x" * 200}
def key(number): return f"user:{number:06}"
def each(count, call):
    keys, start = [key(number % 1000) for number in range(count)], time.process_time()
    for it in keys: call(it)
    print((time.process_time() - start) / count)
"""
FILL = {
    "diskcache": "with store.transact(): [store.set(key(n), value()) for n in range({count})]",
    "plimsoll": "for first in range(0, {count}, 100): store.transact(plimsoll.Put(key(first + n), value()) for n in range(100))",
}
WRITE = "store.set('one', value())\n"
GETS = 5000
GET = f"assert store.get(key(999))\neach({GETS}, store.get)"


def command(system: str, code: str) -> list[str]:
    return [sys.executable, "-c", f"{OPEN[system]}\n{COMMON}\n{code}"]


def run(system: str, folder: Path, code: str) -> str:
    return subprocess.check_output(command(system, code), cwd=folder, text=True)


def folder_size(system: str, folder: Path) -> float:
    empty = Path(tempfile.mkdtemp(dir=folder))
    run(system, empty, WRITE)
    return sum(path.stat().st_blocks * 512 for path in empty.rglob("*"))


def script(system: str, folder: Path) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run(system, folder, WRITE)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def in_own_process(code: str, system: str, folder: Path) -> float:
    return float(run(system, folder, WRITE + code))


def get_from_other_process(system: str, folder: Path) -> float:
    code = WRITE + "print(flush=True); start = time.process_time(); sys.stdin.read(); print(time.process_time() - start)"
    with subprocess.Popen(command(system, code), cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as owner:
        assert owner.stdout
        owner.stdout.readline()
        return float(run(system, folder, GET)) + float(owner.communicate()[0]) / GETS


# Name, keys in the store, unit, units in a second or byte, and the measurement.
WORK: list[tuple[str, int, str, float, Callable[[str, Path], float]]] = [
    ("folder with one key", 0, "kB", 1e-3, folder_size),
    ("a script that opens, writes one key and ends", 0, "ms", 1e3, script),
    ("the same on 100,000 keys", 100_000, "ms", 1e3, script),
    ("get, in the process with the node", 1000, "µs", 1e6, partial(in_own_process, GET)),
    ("get, in another process", 1000, "µs", 1e6, get_from_other_process),
    ("durable set", 1000, "µs", 1e6, partial(in_own_process, "each(1000, lambda key: store.set(key, value()))")),
]


def main(parent: str) -> None:
    print("| work | diskcache | Plimsoll | ratio |\n|---|--:|--:|--:|")
    for name, count, unit, scale, measure in WORK:
        folders = {system: Path(tempfile.mkdtemp(dir=parent)) for system in OPEN}
        for system, folder in folders.items():
            run(system, folder, WRITE + FILL[system].format(count=count))
        rounds = [[measure(*it) * scale for it in folders.items()] for _ in range(ROUNDS)]
        cells = [f"{statistics.median(it):,.1f} {unit}" for it in zip(*rounds, strict=True)]
        print(f"| {name} | {' | '.join(cells)} | {statistics.median(own / peer for peer, own in rounds):.2f}x |", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=os.getcwd()) as name:
        main(name)
