"""Mistakes that would let work run without its lock, or wait for one in vain."""

import asyncio
import os
import signal
import subprocess
import sys
import warnings

import pytest
from conftest import PATIENCE, python, running

import plimsoll
import plimsoll.aio


@pytest.mark.parametrize("reason", ["released", "removed", "closed"])
def test_lock_that_has_ended_starts_no_block(engine: plimsoll.Engine, cache: plimsoll.Store, reason: str) -> None:
    lock = cache.lock("job")
    if reason == "released":
        lock.release()
    elif reason == "removed":
        cache.delete("job")
    else:
        engine.close()
    lock.lost(PATIENCE)
    with pytest.raises(plimsoll.Error, match="for each `with` block") as raised, lock:
        pytest.fail("the block runs")
    assert raised.value.details["reason"] == reason


def test_lock_serves_one_block(cache: plimsoll.Store) -> None:
    with cache.lock("job") as lock:
        with pytest.raises(plimsoll.Invalid, match="is in use"), lock:
            pytest.fail("the block runs")
        assert lock.is_held()
    with pytest.raises(plimsoll.Canceled), lock:
        pytest.fail("the block runs")


def test_lock_of_asyncio_serves_one_block() -> None:
    async def main() -> None:
        async with plimsoll.aio.open() as engine:
            opening = (await engine.store("app:cache")).lock("job")
            async with opening as lock:
                with pytest.raises(plimsoll.Invalid):
                    await lock.__aenter__()
            with pytest.raises(plimsoll.Canceled):
                await lock.__aenter__()
            with pytest.raises(RuntimeError):
                await opening.__aenter__()

    asyncio.run(main())


def test_only_a_held_lock_warns_when_it_is_collected(cache: plimsoll.Store) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        cache.lock("forgotten")
        cache.lock("forgotten", wait=PATIENCE).release()
    assert [warning.filename for warning in caught if "'forgotten'" in str(warning.message)] == [__file__]


def test_warning_is_shown_by_default() -> None:
    code = "import plimsoll, sys; sys.stderr = sys.stdout; plimsoll.open().store('app:cache').lock('job')"
    assert "'job' was released by the garbage collector" in python(code)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems give no proof")
@pytest.mark.parametrize("keep", [False, True])
def test_lock_of_a_killed_process_is_free_but_not_that_of_a_stopped_one(engine: plimsoll.Engine, keep: bool) -> None:
    jobs = engine.store("app:deployments")
    jobs["has the node"] = True
    lock = f"plimsoll.open().store('app:deployments').lock('job', ttl=600, keep_after_crash={keep})"
    code = f"import plimsoll, time; lock = {lock}; print(lock.token, flush=True); time.sleep(600)"
    with running(sys.executable, "-c", code, stdout=subprocess.PIPE) as holder:
        assert holder.stdout
        token = int(holder.stdout.readline())
        holder.send_signal(signal.SIGSTOP)
        with pytest.raises(plimsoll.AlreadyExists):
            jobs.lock("job", wait=0.5)
        holder.kill()
        # The holder stays a zombie.
        os.waitid(os.P_PID, holder.pid, os.WEXITED | os.WNOWAIT)
        if keep:
            with pytest.raises(plimsoll.AlreadyExists):
                jobs.lock("job", wait=0.5)
        else:
            with jobs.lock("job", wait=0) as inherited:
                assert inherited.token > token


@pytest.mark.skipif(sys.version_info < (3, 11), reason="a task does not tell that it is canceled")
def test_close_waits_for_the_cleanup_of_a_canceled_task() -> None:
    async def main() -> None:
        async with plimsoll.aio.open_folder("data") as engine:
            store, leads = await engine.store("jobs"), asyncio.Event()

            async def lead() -> None:
                async with store.lock("job"):
                    try:
                        leads.set()
                        await asyncio.sleep(PATIENCE)
                    finally:
                        await asyncio.sleep(0.5)

            task = asyncio.create_task(lead())
            await leads.wait()
            task.cancel()

    asyncio.run(main())
    with plimsoll.open_folder("data") as engine:
        assert "job" not in engine.store("jobs")


def test_wait_for_a_key_with_data_warns_without_logging() -> None:
    code = "import plimsoll; cache = plimsoll.open().store('app:cache'); cache['k'] = 1; cache.lock('k', wait=2)"
    lines = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False).stderr.splitlines()
    assert [line.startswith("warning") for line in lines if "data that is not a lock" in line].count(True) == 1
    assert any("AlreadyExists" in line and "data that is not a lock" in line for line in lines)
