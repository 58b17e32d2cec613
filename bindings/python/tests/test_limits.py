"""The storages for `limits`. `frameworks/run.sh` adds the tests of `limits` itself, and real web servers."""

import asyncio
import json
import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import limits
import limits.aio.strategies
import limits.strategies
import pytest
from conftest import python, running
from limits.errors import ConfigurationError, StorageError
from limits.storage import storage_from_string

import plimsoll
import plimsoll._rate_limits
import plimsoll.limits

each_strategy = pytest.mark.parametrize("strategy", limits.strategies.STRATEGIES)
ODD_KEYS = ["x" * 100_000, "x" * 100_001, "\0", "\ud800", "\udc00", "é" * 200, "a\nb", "", "#", "%s'\"", "../.."]


def limiter_of(strategy: str, uri: str, **options: Any) -> Any:
    strategies = limits.aio.strategies if uri.startswith("async+") else limits.strategies
    return strategies.STRATEGIES[strategy](storage_from_string(uri, **options))


@pytest.fixture
def uri(tmp_path: Path) -> str:
    return f"plimsoll://{tmp_path}/data"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Sets the time that the strategies see. The store keeps the real time, so its entries last."""
    clock = SimpleNamespace(now=1_000_000)
    monkeypatch.setattr(plimsoll._rate_limits, "time", SimpleNamespace(time=lambda: clock.now, monotonic=time.monotonic))
    return clock


def test_package_imports_no_framework() -> None:
    assert python("import plimsoll, plimsoll.aio, sys; print({'django', 'limits'} & set(sys.modules))") == "set()\n"


WORKER = """
import sys, limits, plimsoll.limits
limiter = limits.strategies.STRATEGIES[sys.argv[1]](limits.storage.storage_from_string(sys.argv[2]))
for line in sys.stdin:
    print(sum(limiter.hit(limits.parse("100/hour"), "visitor") for _ in range(int(line))), flush=True)
"""


@each_strategy
def test_processes_admit_exactly_the_limit_through_takeovers(strategy: str, uri: str) -> None:
    admitted = 0
    with ExitStack() as stack:
        command = [sys.executable, "-c", WORKER, strategy, uri]
        workers = [stack.enter_context(running(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)) for _ in range(4)]
        by_pid: dict[int, Any] = {worker.pid: worker for worker in workers}
        node = None
        for hits in (8, 12, 100):
            # The node dies while the others hit. Its own hits are counted by then.
            victim = by_pid.pop(node) if node else None
            for worker in by_pid.values():
                print(hits, file=worker.stdin, flush=True)
            if victim:
                victim.kill()
            admitted += sum(int(worker.stdout.readline()) for worker in by_pid.values())
            node = int(Path("data/_sys/raft/lock").read_text().split()[1].rstrip(","))
    assert admitted == 100


@each_strategy
def test_threads_and_tasks_share_a_limit_in_a_cluster(strategy: str, cluster: Any) -> None:
    limit = limits.parse("100/hour")
    blocking = limiter_of(strategy, cluster[0])
    asynchronous = limiter_of(strategy, f"async+{cluster[0]}")

    async def hit_in_tasks() -> int:
        return sum(await asyncio.gather(*(asynchronous.hit(limit) for _ in range(150))))

    with ThreadPoolExecutor(8) as pool:
        in_threads = pool.map(blocking.hit, [limit] * 150)
        assert asyncio.run(hit_in_tasks()) + sum(in_threads) == 100
    assert blocking.get_window_stats(limit).remaining == 0


@each_strategy
def test_each_odd_key_has_a_limit_of_its_own(strategy: str, uri: str) -> None:
    limiter = limiter_of(strategy, uri)
    limit = limits.parse("1/hour")
    assert all(limiter.hit(limit, key) for key in ODD_KEYS)
    assert not any(limiter.hit(limit, key) for key in ODD_KEYS)
    limiter.clear(limit, ODD_KEYS[0])
    assert [limiter.get_window_stats(limit, key).remaining for key in ODD_KEYS[:2]] == [1, 0]


@pytest.mark.parametrize("seed", range(3))
def test_moving_window_agrees_with_a_list_of_all_hits(seed: int, uri: str, clock: SimpleNamespace) -> None:
    storage = plimsoll.limits.PlimsollStorage(uri)
    choose = random.Random(seed).choice
    hits: list[int] = []
    refusals = 0
    for _ in range(700):
        clock.now += choose([0] * 40 + [1] * 40 + [3] * 19 + [90])
        hits = [moment for moment in hits if moment >= clock.now - 200]
        assert storage.get_moving_window("k", 150, 200) == (hits[0] if hits else clock.now, len(hits))
        amount = choose([1, 1, 1, 1, 2, 5])
        fits = len(hits) + amount <= 150
        assert storage.acquire_entry("k", 150, 200, amount) == fits
        hits += [clock.now] * amount * fits
        refusals += not fits
    assert refusals > 0
    entries = list(plimsoll.open_folder("data").store("limits").items())
    assert len(entries) > 3
    assert max(len(entry.value["times"]) for entry in entries) == 32


def test_cleared_moving_window_forgets_its_chunks(uri: str) -> None:
    limiter = limiter_of("moving-window", uri)
    limit = limits.parse("70/hour")
    for _ in range(2):
        assert sum(limiter.hit(limit) for _ in range(80)) == 70
        limiter.clear(limit)


def test_sliding_window_weighs_the_previous_period(uri: str, clock: SimpleNamespace) -> None:
    storage = plimsoll.limits.PlimsollStorage(uri)
    admitted = []
    for seconds in (0, 99, 26, 50, 50, 200, -1000):
        clock.now += seconds
        admitted.append(sum(storage.acquire_sliding_window_entry("k", 20, 100) for _ in range(25)))
    # At 225 s, the 15 hits of the second period weigh three quarters.
    assert admitted == [20, 0, 5, 10, 9, 20, 0]


def test_reset_leaves_a_held_lock_and_other_data(uri: str) -> None:
    store = plimsoll.open_folder("data").store("limits")
    store.set_many({"limits": 1, "limits:other": 2, "z": 3})
    storage = plimsoll.limits.PlimsollStorage(uri)
    with store.lock("job") as lock:
        store.set_many({f"limits/fixed:{number}": 1 for number in range(1200)})
        for strategy in limits.strategies.STRATEGIES:
            assert limiter_of(strategy, uri).hit(limits.parse("1/hour"), "\0")
        assert storage.reset() == 1203
        assert list(store) == ["job", "limits", "limits:other", "z"]
        assert lock.is_held()


@pytest.mark.parametrize("outage", [signal.SIGKILL, signal.SIGSTOP])
def test_outage_ends_each_call_within_seconds(outage: signal.Signals, cluster: Any) -> None:
    uri, node = cluster
    limit = limits.parse("100/hour")

    def seconds_to_fail(limiter: Any) -> float:
        start = time.monotonic()
        with pytest.raises(StorageError):
            asyncio.run(limiter.hit(limit))
        return time.monotonic() - start

    uris = [uri, f"async+{uri}"]
    limiters = [limiter_of(strategy, uri, wrap_exceptions=True) for strategy in limits.strategies.STRATEGIES for uri in uris]
    assert limiters[0].hit(limit)
    node.send_signal(outage)
    # Several calls for one key must not wait for each other's failures.
    with ThreadPoolExecutor(20) as pool:
        is_healthy = pool.submit(limiters[0].storage.check)
        assert max(pool.map(seconds_to_fail, limiters * 3)) < 15
        assert not is_healthy.result()


def test_check_fails_while_the_store_only_reads() -> None:
    database = {"name": "database", "kind": "db.sql.sqlite", "file": "app.db", "busy_timeout": "100ms"}
    table = {"database": "app:database", "table_name": "hits", "version_column_name": "version", "create_table": True}
    entries = [database, {"name": "hits", "kind": "store.sql", **table}]
    Path("app.yaml").write_text(json.dumps({"version": "1.0", "namespace": "app", "entries": entries}))
    storage = plimsoll.limits.PlimsollStorage("plimsoll:app.yaml?store=app:hits")
    storage.incr("k", 1000)
    with closing(sqlite3.connect("app.db", timeout=60)) as other_program:
        other_program.execute("BEGIN IMMEDIATE")
        assert storage.get("k") == 1
        assert not storage.check()
    assert storage.check()


def test_wait_for_other_hits_is_no_outage(uri: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow_clock() -> float:
        time.sleep(0.02)
        return time.time()

    limiter = limiter_of("sliding-window-counter", uri)
    limit = limits.parse("100/hour")
    assert limiter.hit(limit, "starts the node")
    # The hits take turns, so the last one waits for more than twice the time of the retries.
    monkeypatch.setattr(plimsoll._rate_limits, "time", SimpleNamespace(time=slow_clock, monotonic=time.monotonic))
    monkeypatch.setattr(plimsoll._rate_limits, "RETRY_SECONDS", 2)
    with ThreadPoolExecutor(220) as pool:
        assert sum(pool.map(limiter.hit, [limit] * 220)) == 100


def test_storages_of_one_uri_share_an_engine(uri: str) -> None:
    limiter_of("fixed-window", uri).hit(limits.parse("1/hour"))
    files = len(os.listdir("/dev/fd"))
    storages = [plimsoll.limits.PlimsollStorage(uri) for _ in range(20)]
    assert all(storage.check() for storage in storages)
    assert len(os.listdir("/dev/fd")) <= files


@pytest.mark.parametrize(
    ("uri", "folder", "store"),
    [("plimsoll:data", "data", "limits"), ("plimsoll:my%20d%C3%A4ta+#1?store=web", "my däta+#1", "web")],
)
def test_uri_names_a_folder_and_a_store(uri: str, folder: str, store: str) -> None:
    plimsoll.limits.PlimsollStorage(uri).incr("k", 60)
    assert dict(plimsoll.open_folder(folder).store(store)) == {"limits/fixed:k": 1}


@pytest.mark.parametrize(
    ("uri", "cause"),
    [
        ("plimsoll://", "folder is missing"),
        ("plimsoll://srv/data", "three slashes"),
        ("plimsoll://127.0.0.1:1", "secret of the cluster"),
        ("plimsoll://127.0.0.1:1?secret_file=absent", "absent"),
        ("plimsoll://127.0.0.1:1/web?secret_file=s", "store=NAME"),
        ("plimsoll:data?secret_file=s", "only a cluster"),
        ("plimsoll:data?stroe=web", "stroe"),
        ("plimsoll:data?store=", "empty"),
        ("plimsoll:data?store=Web", "Web"),
        ("plimsoll:plimsoll.yaml", "NAMESPACE:NAME"),
        ("plimsoll:absent.yaml?store=app:web", "absent.yaml"),
    ],
)
def test_wrong_uri_names_its_cause(uri: str, cause: str) -> None:
    with pytest.raises(ConfigurationError, match=cause):
        storage_from_string(uri)
    assert not os.listdir()
