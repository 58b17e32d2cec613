#!/usr/bin/env python3
"""Measures the everyday work of an application beside the tools that it could use instead, on Linux.

    pip install redis hiredis diskcache        # beside the package plimsoll, with redis-server on the PATH
    python benches/everyday.py [--rounds N] [--seconds S] [--node FOLDER] [GROUP...]

It prints the table of docs/benchmarks.md. Every store syncs a write before it answers. The data is in the
working directory, because a temporary folder may be in memory, where a sync costs nothing.
"""

import argparse
import asyncio
import itertools
import json
import multiprocessing
import os
import pickle
import socket
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import diskcache
import redis.asyncio  # noqa: F401 (the workers use it)

import plimsoll
import plimsoll.aio

DOCUMENT = {"name": "Ada Lovelace", "visits": 1, "tags": ["admin", "beta"], "note": "x" * 200}
Measure = Callable[[], float]
options = argparse.Namespace()
cleanup = ExitStack()


def repeat(call: Callable[[], object]) -> int:
    count, end = 0, time.monotonic() + options.seconds
    while time.monotonic() < end:
        call()
        count += 1
    return count


async def repeat_in_tasks(call: Callable[[], Any], tasks: int) -> int:
    count, end = itertools.count(), time.monotonic() + options.seconds

    async def task() -> None:
        while time.monotonic() < end:
            await call()
            next(count)

    await asyncio.gather(*(task() for _ in range(tasks)))
    return next(count)


def fill(store: Any, keys: Iterable[int], value: object, deadline: float | None = None) -> None:
    """Writes a value under the keys, in batches of a hundred."""
    rest, pickled = iter(keys), pickle.dumps(value)
    while batch := [f"k{number:07}" for number in itertools.islice(rest, 100)]:
        if isinstance(store, plimsoll.Store):
            store.set_many(dict.fromkeys(batch, value), ttl=deadline and deadline - time.time())
        elif isinstance(store, sqlite3.Connection):
            with store:
                store.executemany("REPLACE INTO t VALUES (?, ?)", ((key, pickled) for key in batch))
        elif isinstance(store, diskcache.Cache):
            with store.transact():
                for key in batch:
                    store.set(key, value)
        else:
            pipeline = store.pipeline(False)
            for key in batch:
                pipeline.set(key, pickled, pxat=deadline and int(deadline * 1000))
            pipeline.execute()


class Worker:
    """A process that runs statements, and answers with its variable `out`."""

    def __init__(self, code: str) -> None:
        self.pipe, other = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(target=self.serve, args=(other,))
        self.process.start()
        other.close()
        cleanup.callback(self.kill)
        self(code)

    @staticmethod
    def serve(pipe: Connection) -> None:
        names = dict(globals(), wait=asyncio.new_event_loop().run_until_complete)
        while True:
            exec(pipe.recv(), names)
            pipe.send(names.pop("out", None))

    def __call__(self, code: str) -> Any:
        self.pipe.send(code)
        return self.pipe.recv()

    def kill(self) -> None:
        self.process.kill()
        self.process.join()


class System:
    """Workers whose variable `s` is the same store. In a folder of Plimsoll, the first one runs the node."""

    def __init__(self, kind: str, workers: int = 1) -> None:
        path = new_folder()
        self.pids: list[int] = []
        port = self.start_redis(path) if kind == "Redis" else 0
        schema = "PRAGMA journal_mode=wal; PRAGMA synchronous=full; CREATE TABLE IF NOT EXISTS t (k TEXT PRIMARY KEY, v)"
        self.open = {
            "folder": f"import plimsoll; db = plimsoll.open_folder({path!r}); s = db.store('s'); s.set('~', 1)",
            "SQL store": f"os.chdir({path!r}); s = plimsoll.open().store('app:records')",
            "Redis": f"s = redis.Redis('127.0.0.1', {port})",
            "diskcache": f"import diskcache; s = diskcache.Cache({path!r}, sqlite_synchronous=2); s.set('~', 1)",
            "SQLite": f"s = sqlite3.connect({path!r} + '/db'); s.executescript({schema!r})",
        }[kind]
        self.open_async = f"s = wait(wait(plimsoll.aio.open_folder({path!r})).store('s'))"
        if kind == "Redis":
            self.open_async = f"s = redis.asyncio.Redis(host='127.0.0.1', port={port}, max_connections=1000)"
        self.workers = [Worker(self.open) for _ in range(workers)]
        self.first = self.workers[0]

    def start_redis(self, path: str) -> int:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port: int = probe.getsockname()[1]
        settings = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --save".split()
        self.pids.append(start(["redis-server", *settings, "", "--dir", path], stdout=subprocess.DEVNULL).pid)
        for _ in range(100):
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                return port
            time.sleep(0.1)
        sys.exit("redis-server has not started")

    def rate(self, call: str, who: slice = slice(-1, None), tasks: int = 0) -> Measure:
        """Returns a measure of how often the chosen workers make a call in a second."""
        workers = [Worker(self.open_async)] if tasks else self.workers[who]
        code = f"out = wait(repeat_in_tasks(lambda: {call}, {tasks}))" if tasks else f"out = repeat(lambda: {call})"

        def measure() -> float:
            began = time.monotonic()
            for worker in workers:
                worker.pipe.send(code)
            return float(sum(worker.pipe.recv() for worker in workers) / (time.monotonic() - began))

        return measure

    def cpu(self, call: str, who: int = 0, units: int = 1) -> Measure:
        """Returns a measure of the microseconds that all processes spend on each unit of a call."""

        def used() -> float:
            # This is the clock that `clock_getcpuclockid` returns.
            return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids + [it.process.pid or 0 for it in self.workers])

        def measure() -> float:
            before, count = used(), int(self.workers[who](f"out = repeat(lambda: {call})"))
            return (used() - before) / count / units * 1e6

        return measure


def new_folder() -> str:
    return os.path.abspath(cleanup.enter_context(tempfile.TemporaryDirectory(dir=".")))


def start(command: list[str], **streams: Any) -> "subprocess.Popen[str]":
    child = cleanup.enter_context(subprocess.Popen(command, text=True, **streams))
    cleanup.callback(child.kill)
    return child


def row(work: str, unit: str, own: Measure, peers: dict[str, Measure], rounds: int = 0) -> None:
    """Lets the contenders take turns, and prints a line for each peer."""

    def show(number: float) -> str:
        return f"{number:,.0f}" if number >= 100 else f"{number:.3g}" if number >= 10 else f"{number:.2g}"

    results = [[measure() for measure in (own, *peers.values())] for _ in range(rounds or options.rounds)]
    medians = [show(statistics.median(column)) for column in zip(*results, strict=True)]
    for index, peer in enumerate(peers, 1):
        ratios = [it[0] / it[index] for it in results]
        spread = f" ({show(min(ratios))} to {show(max(ratios))})" if len(ratios) > 1 else ""
        own_cells = f"{work} | {unit} | {medians[0]}" if index == 1 else " | | "
        print(f"| {own_cells} | {peer} | {medians[index]} | {show(statistics.median(ratios))}x{spread} |", flush=True)


def counter(scale: int) -> None:
    own, red, everyone = System("folder", 16 * scale), System("Redis", 16 * scale), slice(None)
    peers = {"Redis": red.rate("s.incr('n')", everyone)}
    row(f"`increment` of one key, {16 * scale} processes", "calls/s", own.rate("s.increment('n')", everyone), peers)


def tasks(scale: int) -> None:
    own, red = System("folder"), System("Redis")
    peers = {"Redis": red.rate("s.incr('n')", tasks=64 * scale)}
    row(f"`increment` of one key, {64 * scale} asyncio tasks", "calls/s", own.rate("s.increment('n')", tasks=64 * scale), peers)


def calls(scale: int) -> None:
    own, sql, red, disk = System("folder", 2), System("SQL store"), System("Redis"), System("diskcache")
    for system in own, sql, red, disk:
        system.first(f"fill(s, range({10_000 * scale}), DOCUMENT)")
    get, put, size = "s.get('k0000007')", "s.set('time', time.time_ns())", f"{10_000 * scale:,} keys"
    local = {"diskcache": disk.rate(get)}
    row(f"`get` in the process with the node, {size}", "calls/s", own.rate(get, slice(1)), local)
    row(f"`get` in another process, {size}", "calls/s", own.rate(get), {"Redis": red.rate(f"pickle.loads({get})"), **local})
    row(f"`get` of an SQL store, {size}", "calls/s", sql.rate(get), local)
    row(f"`set` in another process, {size}", "calls/s", own.rate(put), {"Redis": red.rate(put), "diskcache": disk.rate(put)})


def watches(scale: int) -> None:
    own, plain, put = System("folder", 1 + scale), System("folder", 1 + scale), "s.set('time', time.time_ns())"
    for number, worker in enumerate(own.workers[1:]):
        worker(f"held = [s.watch(f'user:{number}:{{n}}:') for n in range(1000)]")
    row(f"`set` beside {1000 * scale:,} watches of other keys", "CPU µs", own.cpu(put), {"no watches": plain.cpu(put)})


def keys(scale: int) -> None:
    own, small, lite, count = System("folder", 2), System("folder", 2), System("SQLite"), 500 * scale
    for system, size in (own, 100_000), (small, 1), (lite, 100_000):
        system.first(f"fill(s, range({count}), os.urandom({size})); written_bytes()")
    peers = {
        "small values": small.cpu("list(s.keys('k'))", 1, count),
        "SQLite": lite.cpu("list(s.execute('SELECT k FROM t'))", 0, count),
    }
    row(f"`keys()` of {count:,} values of 100 kB", "CPU µs a key", own.cpu("list(s.keys('k'))", 1, count), peers)


def written_bytes() -> int:
    """Waits for the end of a snapshot, and returns how much this process has written."""
    before = -(10**9)
    while (now := int(Path("/proc/self/io").read_text().split()[3])) > before + 10_000:
        before = now
        time.sleep(0.15)
    return now


def disk(scale: int) -> None:
    def overwrite(kind: str) -> float:
        # Writing the store's size twice includes its share of snapshots, wherever they fall.
        worker, steps = System(kind).first, max(16, 4 * scale)
        write = "fill(s, range({}), os.urandom(10_000)); out = written_bytes()".format
        sizes = [worker(write(count)) for count in [5000 * scale] + [2500] * steps]
        return float((sizes[-1] - sizes[0]) / (steps * 25e6))

    peers: dict[str, Measure] = {"SQLite": partial(overwrite, "SQLite")}
    row(f"overwrites in a store of {50 * scale} MB", "bytes written for one", partial(overwrite, "folder"), peers, 1)


def expiry(scale: int) -> None:
    def remove(kind: str, count: str) -> float:
        worker, deadline = System(kind).first, time.time() + 5 + (10 if kind == "Redis" else 3) * scale
        worker(f"fill(s, range({100_000 * scale}), 1, {deadline})")
        time.sleep(deadline - time.time())
        worker(f"while {count} > 10: time.sleep(0.02)")
        return time.time() - deadline

    own, red = partial(remove, "folder", "db.status()['entries']"), partial(remove, "Redis", "s.dbsize()")
    row(f"removing {100_000 * scale:,} expired keys", "s", own, {"Redis": red}, 1)


def script(scale: int) -> None:
    def prepare(kind: str) -> Measure:
        system = System(kind)
        system.first(f"fill(s, range({10_000 * scale}), DOCUMENT)")
        system.first.kill()

        def run() -> float:
            began = time.monotonic()
            subprocess.run([sys.executable, "-c", system.open], check=True)
            return (time.monotonic() - began) * 1e3

        return run

    row(f"a script that writes one of {10_000 * scale:,} keys", "ms", prepare("folder"), {"diskcache": prepare("diskcache")})


NODE_WORKER = """
const [folder, document, seconds] = process.argv.slice(1);
require("plimsoll-kv").openFolder(folder).then(async (engine) => {
  const store = await engine.store("s");
  for await (const size of require("readline").createInterface({ input: process.stdin })) {
    await store.set("k", size > 0 ? require("crypto").randomBytes(Number(size)) : JSON.parse(document));
    let count = 0;
    for (const end = performance.now() + seconds * 1000; performance.now() < end; count++) await store.get("k");
    console.log(count / seconds);
  }
});
"""


def node(scale: int) -> None:
    if not options.node:
        return print("the rows of Node need --node", file=sys.stderr)
    own, red, size = System("folder"), System("Redis"), 100_000 * scale
    own.first("s.set('k', DOCUMENT)")
    red.first(f"s.set('k', os.urandom({size}))")
    command = ["node", "-e", NODE_WORKER, new_folder(), json.dumps(DOCUMENT), str(options.seconds)]
    child = start(command, cwd=options.node, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def get(size: int) -> float:
        assert child.stdout
        print(size, file=child.stdin, flush=True)
        return float(child.stdout.readline())

    if scale == 1:
        row("Node: `get` in the process with the node", "calls/s", partial(get, 0), {"from Python": own.rate("s.get('k')")})
    row(f"Node: `get` of {size // 1000:,} kB of bytes", "calls/s", partial(get, size), {"Redis, Python": red.rate("s.get('k')")})


def main() -> None:
    groups = {it.__name__: it for it in (counter, tasks, calls, node, watches, keys, disk, expiry, script)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="length of one measurement")
    parser.add_argument("--node", metavar="FOLDER", help="a project that has installed plimsoll-kv")
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=", ".join(groups))
    parser.parse_args(namespace=options)
    if unknown := set(options.groups) - set(groups):
        parser.error(f"no group {unknown.pop()}")
    print("| work | unit | Plimsoll | beside | its figure | ratio (range) |\n|---|---|--:|---|--:|--:|", flush=True)
    for name, scale in itertools.product(options.groups or groups, (1, 10)):
        with cleanup:
            groups[name](scale)


if __name__ == "__main__":
    main()
