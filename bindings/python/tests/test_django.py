"""The cache backend for Django. `frameworks/run.sh` adds Django's own tests, and real web servers."""

import asyncio
import json
import os
import pickle
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from conftest import python, wait_until
from django.core.exceptions import ImproperlyConfigured

import plimsoll
from plimsoll.django import PlimsollCache

# Django warns of each key that memcached would refuse.
pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.backends.base.CacheKeyWarning")
LARGEST = b"\xff" * (2**20 - 1024 - len(pickle.dumps(b"\xff" * 2**19, pickle.HIGHEST_PROTOCOL)) + 2**19)


def write_config(*entries: dict[str, Any]) -> None:
    Path("app.yaml").write_text(json.dumps({"version": "1.0", "namespace": "app", "entries": entries}))


@pytest.fixture(params=["folder", "configuration", "cluster"])
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> PlimsollCache:
    if request.param == "cluster":
        return PlimsollCache(request.getfixturevalue("cluster")[0], {})
    if request.param == "configuration":
        write_config({"name": "pages", "kind": "store.memory"})
        return PlimsollCache("plimsoll:app.yaml?store=app:pages", {})
    return PlimsollCache(tmp_path / "new" / "${env:cache} ä", {})


def test_processes_add_once_and_lose_no_increment() -> None:
    code = """
        from plimsoll.django import PlimsollCache
        cache = PlimsollCache("cache", {})
        print(sum(cache.add(f"once:{number}", 0) for number in range(50)))
        for _ in range(50):
            cache.incr("once:0")
    """
    with ThreadPoolExecutor(4) as pool:
        assert sum(map(int, pool.map(python, [code] * 4))) == 50
    assert PlimsollCache("cache", {}).get("once:0") == 200


def test_async_increments_are_atomic_and_keep_the_deadline(backend: PlimsollCache) -> None:
    async def count() -> Any:
        return await asyncio.gather(*(backend.aincr("n") for _ in range(20)))

    backend.set("n", 0, 1000)
    (before,) = backend._store.items()
    assert sorted(asyncio.run(count())) == list(range(1, 21))
    (after,) = backend._store.items()
    assert after.expires_at == before.expires_at


def test_value_that_is_too_large_leaves_no_old_one(backend: PlimsollCache, caplog: pytest.LogCaptureFixture) -> None:
    key = "secret" * 38
    too_large = LARGEST + b"x"
    assert backend.set_many({key: LARGEST, "other": LARGEST}) == []
    assert not caplog.records
    assert not backend.add(key, too_large)
    assert not backend.add("absent", too_large)
    assert backend.get(key) == LARGEST
    backend.set(key, too_large)
    assert backend.set_many({"other": too_large, "small": 1}) == ["other"]
    assert backend.get_many([key, "other", "absent", "small"]) == {"small": 1}
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 4
    assert "secret" not in caplog.text


def test_each_odd_key_has_an_entry_of_its_own(backend: PlimsollCache) -> None:
    values = {key: [number] for number, key in enumerate(["x" * 5000, "x" * 5001, "\0", "\ud800", "é" * 200, "", 7])}
    backend.set_many(values)
    assert backend.get_many(values) == values
    backend.clear()
    assert backend.get_many(values) == {}


def test_timeouts_mean_what_they_mean_in_django(backend: PlimsollCache) -> None:
    for timeout, lasts in [(None, True), (10**12, True), (float("inf"), True), (0, False), (-1, False)]:
        backend.set("k", "old")
        backend.set("k", None, timeout)
        assert backend.get("k", "absent") == (None if lasts else "absent")
    backend.set("k", 1, 0.0001)
    wait_until(lambda: "k" not in backend)


def test_clear_leaves_a_held_lock_and_other_data() -> None:
    cache = PlimsollCache("plimsoll:data?store=shared", {})
    store = plimsoll.open_folder("data").store("shared")
    store.set_many({"django": 1, "django/cached": 2, "z": 3})
    with store.lock("job") as lock:
        cache.set_many({number: number for number in range(2500)})
        cache.clear()
        assert list(store) == ["django", "django/cached", "job", "z"]
        assert lock.is_held()


def test_folder_has_an_sqlite_store_that_removes_expired_rows() -> None:
    write = "from plimsoll.django import PlimsollCache; cache = PlimsollCache('cache', {})"
    python(write, "cache.set('lasting', 1); cache.set('brief', 1, 0.5)")
    time.sleep(0.5)
    cache = PlimsollCache("cache", {})
    cache.incr("lasting")
    with closing(sqlite3.connect("cache/django-cache.db")) as database:
        wait_until(lambda: database.execute("SELECT count(*) FROM cache").fetchall() == [(1,)])
    assert not cache._store.info().durable


def test_outage_ends_an_increment_within_seconds(cluster: Any) -> None:
    uri, node = cluster
    cache = PlimsollCache(uri, {})
    cache.set("n", 0)
    node.kill()
    start = time.monotonic()
    with pytest.raises(plimsoll.Error):
        cache.incr("n")
    assert time.monotonic() - start < 15


def test_backends_of_one_location_share_an_engine() -> None:
    PlimsollCache("cache", {}).set("k", 1)
    assert PlimsollCache("cache", {}).get("k") == 1
    files = len(os.listdir("/dev/fd"))
    backends = [PlimsollCache(Path("cache").absolute(), {}) for _ in range(20)]
    assert all(backend.get("k") == 1 for backend in backends)
    assert len(os.listdir("/dev/fd")) <= files


@pytest.mark.parametrize(
    ("location", "options", "cause"),
    [
        ("", {}, "must be a folder"),
        (["a", "b"], {}, "must be a folder"),
        ("redis://:password@127.0.0.1", {}, "another scheme"),
        ("app.yaml", {}, "NAMESPACE:NAME"),
        ("plimsoll:app.yaml?store=app:absent", {}, "app:absent"),
        ("plimsoll:app.yaml?store=app:plain", {}, "conditional writes"),
        ("cache", {"STORE": "web"}, "STORE"),
    ],
)
def test_wrong_setting_names_its_cause(location: Any, options: dict[str, str], cause: str) -> None:
    database = {"name": "database", "kind": "db.sql.sqlite", "file": "app.db"}
    store = {"name": "plain", "kind": "store.sql", "database": "app:database", "table_name": "plain", "create_table": True}
    write_config(database, store)
    with pytest.raises(ImproperlyConfigured, match=cause):
        PlimsollCache(location, {"OPTIONS": options})
