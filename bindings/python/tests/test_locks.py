"""Mistakes that would let work run without its lock."""

import asyncio
import warnings

import pytest
from conftest import PATIENCE, python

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
