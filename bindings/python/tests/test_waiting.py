"""Threads, signals, event loops and cancellation."""

import asyncio
import signal
import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import PATIENCE

import plimsoll
import plimsoll.aio


def interrupt(wait: Callable[[], object]) -> None:
    timer = threading.Timer(0.2, signal.raise_signal, [signal.SIGINT])
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        timer.start()
        wait()
    signal.signal(signal.SIGINT, previous)


def test_ctrl_c_ends_each_wait_and_leaves_no_trace(cache: plimsoll.Store) -> None:
    watch, lock = cache.watch("a"), cache.lock("job")
    interrupt(watch.next)
    interrupt(lock.lost)
    interrupt(lambda: cache.lock("job"))
    lock.release()
    with cache.lock("job", wait=PATIENCE) as later:
        assert later.token > lock.token
    assert cache.put("a", 1).version == next(watch).revision == watch.position


def test_threads_take_turns_under_a_lock(cache: plimsoll.Store) -> None:
    def add(_: int) -> None:
        with cache.lock("turn"):
            cache.set("n", cache.get("n", 0) + 1)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add, range(100)))
    assert cache.get("n") == 100


def test_close_from_another_thread_ends_a_watch(cache: plimsoll.Store) -> None:
    watch = cache.watch()
    threading.Timer(0.1, watch.close).start()
    assert list(watch) == []


def test_lost_lock_raises_at_the_end_of_its_block_but_hides_no_exception(cache: plimsoll.Store) -> None:
    with pytest.raises(plimsoll.Conflict, match="is lost"), cache.lock("job") as lock:
        cache.delete("job")
        lock.lost()
    with pytest.raises(ZeroDivisionError), cache.lock("job") as lock:
        cache.delete("job")
        lock.lost()
        raise ZeroDivisionError


def test_event_loop_runs_while_a_write_waits_for_the_database() -> None:
    async def main() -> None:
        async with plimsoll.aio.open() as engine:
            records = await engine.store("app:records")
            await records.set("k", 1)
            other = sqlite3.connect(".plimsoll/records.db")
            other.execute("BEGIN IMMEDIATE")
            write = asyncio.create_task(records.set("k", 2))
            await asyncio.sleep(0.2)
            other.rollback()
            await write
            assert await records.get("k") == 2

    asyncio.run(main())


def test_canceled_waits_lose_no_change() -> None:
    async def main() -> None:
        async with plimsoll.aio.open() as engine:
            cache = await engine.store("app:cache")
            watch = await cache.watch()
            for number in range(100):
                waiting = asyncio.create_task(watch.next())
                await asyncio.sleep(0)
                write = asyncio.create_task(cache.put("k", number))
                await asyncio.sleep(number % 3 / 2000)
                waiting.cancel()
                await asyncio.wait([waiting])
                change = await watch.next(10) if waiting.cancelled() else waiting.result()
                assert change and change.events[0].entry == await write

    asyncio.run(main())


def test_canceled_tasks_leave_no_lock_behind() -> None:
    async def hold(cache: plimsoll.aio.Store) -> None:
        async with cache.lock("job", ttl=600):
            await asyncio.Event().wait()

    async def main() -> None:
        async with plimsoll.aio.open() as engine:
            cache = await engine.store("app:cache")
            # The tasks keep their exceptions, and with them every local variable.
            tasks = []
            for number in range(60):
                tasks.append(asyncio.create_task(hold(cache)))
                await asyncio.sleep(number % 3 / 2000)
                tasks[-1].cancel()
            await asyncio.wait(tasks)
            lock = await asyncio.create_task(cache.lock("job", wait=20))
            assert lock.is_held()

    asyncio.run(main())


def test_store_serves_many_tasks_of_several_event_loops() -> None:
    async def opened() -> plimsoll.aio.Store:
        return await (await plimsoll.aio.open()).store("app:deployments")

    async def write(prefix: str) -> int:
        await asyncio.gather(*(store.set(f"{prefix}{number}", number) for number in range(200)))
        return len((await store.list(prefix, limit=1000)).items)

    store = asyncio.run(opened())
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(asyncio.run, [write("a"), write("b")])) == [200, 200]
