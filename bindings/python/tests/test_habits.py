"""What a Python program expects of a library: operators, pickles, logging and gevent."""

import multiprocessing
import os
import pickle
import sys
from concurrent.futures import ProcessPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import python, wait_until

import plimsoll


def test_store_has_the_operators_of_a_dict(cache: plimsoll.Store) -> None:
    cache["a"] = False
    cache.set_many(((f"k{number:04}", number) for number in range(2100)), timedelta(minutes=1))
    assert "a" in cache and cache["a"] is False and len(list(cache)) == len(dict(cache)) == 2101
    assert [entry.value for entry in cache.items("k") if entry.expires_at] == list(range(2100))
    del cache["a"]
    with pytest.raises(KeyError):
        cache["a"]
    with pytest.raises(TypeError, match="one str"):
        cache.delete_many("k0001")


def test_failed_update_writes_nothing_and_frees_its_key(cache: plimsoll.Store) -> None:
    default: list[int] = []
    with pytest.raises(ZeroDivisionError) as _keeps_the_frame:
        cache.update("k", lambda _: 1 / 0)
    with pytest.raises(plimsoll.Invalid, match="returned None"):
        cache.update("k", lambda old: old.append(1), default, timeout=0)
    assert cache.update("k", lambda old: old, default, timeout=timedelta(0)) == []


def test_pool_reaches_the_same_folder_from_another_working_directory(cache: plimsoll.Store) -> None:
    with plimsoll.open_folder(Path("data")) as db:
        jobs = db.store("jobs")
        with ProcessPoolExecutor(2, multiprocessing.get_context("spawn"), os.chdir, ("..",)) as pool:
            assert sorted(pool.map(jobs.increment, ["n"] * 20)) == list(range(1, 21))
        assert jobs["n"] == 20
    with pytest.raises(TypeError, match="memory store"):
        pickle.dumps(cache)


def test_ignored_configuration_is_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PLIMSOLL_CONFIG", "app.yaml")
    with pytest.warns(RuntimeWarning, match="PLIMSOLL_CONFIG") as caught:
        plimsoll.open().close()
    assert caught[0].filename == __file__


def test_failure_of_the_node_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    with plimsoll.open_folder("data") as db:
        db.store("jobs").set("k", 1)
        os.rename("data", "moved")
        with pytest.raises(plimsoll.Error):
            db.store("jobs").set("k", 2)
        wait_until(lambda: any(it.levelname == "ERROR" and "has stopped" in it.getMessage() for it in caplog.records))


@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"])
def test_greenlets_wait_for_each_other(patch: str) -> None:
    code = """
        import gevent, plimsoll
        jobs = plimsoll.open_folder("data").store("jobs")
        def request():
            with jobs.lock("checkout"):
                gevent.sleep(0.02)
            jobs.update("n", lambda n: gevent.sleep(0.04) or n + 1, 0)
        gevent.joinall([gevent.spawn(request) for _ in range(10)], raise_error=True)
        with gevent.Timeout(0.1, False):
            next(jobs.watch())
        print(jobs["n"])
    """
    assert python(patch, code) == "10\n"


def test_short_script_imports_no_dataclasses() -> None:
    code = "import plimsoll, sys; plimsoll.open_folder('d').store('s').increment('k'); print('dataclasses' in sys.modules)"
    assert python(code, "from plimsoll import *; print(Put('k', 1).key)") == "False\nk\n"


@pytest.mark.skipif(sys.platform != "linux", reason="only glibc needs the trim")
def test_memory_returns_after_deletes(tmp_path: Path) -> None:
    def resident() -> int:
        return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

    with plimsoll.open_folder(tmp_path) as engine:
        store = engine.store("s")
        for batch in range(20):
            store.set_many((f"{batch}:{n}", "x" * 50_000) for n in range(100))
        goal = resident() - 50_000_000
        assert store.delete_many(store.keys()) == 2000
        wait_until(lambda: resident() < goal)


def test_position_of_a_quiet_watch_follows_other_keys(tmp_path: Path) -> None:
    with plimsoll.open_folder(tmp_path) as engine, engine.store("s").watch("quiet") as watch:
        version = engine.store("s").put("other", 1).version
        wait_until(lambda: watch.position == version)
    assert watch.position == version


@pytest.mark.parametrize("is_fetched", [False, True])
def test_position_skips_no_undelivered_change(tmp_path: Path, is_fetched: bool) -> None:
    with plimsoll.open_folder(tmp_path) as engine:
        store = engine.store("s")
        with store.watch("quiet") as watch:
            versions = [store.put(key, 1).version for key in ("quiet", "other", "quiet", "other")]
            assert (change := watch.next(10)) and change.revision == versions[0]
            if is_fetched:
                # An interrupted wait leaves the change in the watch.
                watch._native.ready(10).wait()
            before_closing = watch.position
        for position in (before_closing, watch.position):
            assert (change := store.watch("quiet", after=position).next(10)) and change.revision == versions[2]
