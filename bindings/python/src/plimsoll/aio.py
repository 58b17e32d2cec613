"""The API of `plimsoll` for asyncio. No call blocks the event loop, and each can be canceled.

A canceled write may still take effect. A canceled wait for a change loses none, and one for a lock leaves none behind.
"""

from __future__ import annotations

import asyncio
import builtins
import contextvars
import inspect
import itertools
import json
import os
import time
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, closing, suppress
from typing import Any, TypeVar

from . import _native
from ._arguments import Pairs, Path, Seconds, Source, cluster_source, config_source, key_list, pair_list, source
from ._errors import Error
from ._process import BaseLock, BaseWatch, ProcessEngine, ProcessStore
from ._threads import is_uwsgi_master, start_thread
from ._types import Change, Check, Delete, Entry, Info, Page, Put, steps

__all__ = ["Engine", "Lock", "Store", "Watch", "connect", "open", "open_folder"]

_CLEANUP_SECONDS = 10
_T = TypeVar("_T")
_Resource = TypeVar("_Resource", bound=AbstractAsyncContextManager[Any])


class _Waker:
    """A thread that passes the progress of calls to their event loops, so that the engine never needs the GIL."""

    def __init__(self) -> None:
        self.inbox = _native.Inbox()
        self.waiting: dict[int, asyncio.Future[None]] = {}
        start_thread(lambda: self._dispatch(self.inbox.take()))

    def _dispatch(self, tickets: list[int]) -> None:
        by_loop: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        for ticket in tickets:
            if future := self.waiting.pop(ticket, None):
                by_loop.setdefault(future.get_loop(), []).append(future)
        for loop, futures in by_loop.items():
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(self._wake, futures)

    @staticmethod
    def _wake(futures: list[asyncio.Future[None]]) -> None:
        for future in futures:
            if not future.done():
                future.set_result(None)


# By process, because a fork copies no thread.
_wakers: dict[int, _Waker] = {}
_tickets = itertools.count()
# By event loop, engine and store: the calls that wait until a forked or unpickled store is open again.
_reopening: weakref.WeakValueDictionary[object, asyncio.Lock] = weakref.WeakValueDictionary()


async def _in_thread(function: Callable[[], _T]) -> _T:
    if is_uwsgi_master():
        return function()
    loop = asyncio.get_running_loop()
    try:
        result = loop.run_in_executor(None, contextvars.copy_context().run, function)
    except RuntimeError:  # In an exit handler, executors take no work.
        return function()
    return await result


async def _finish(call: _native.Call[_T]) -> _T:
    waker = _wakers.get(os.getpid())
    if not waker:
        if is_uwsgi_master():
            return await _poll(call)
        waker = _wakers.setdefault(os.getpid(), _Waker())
    ticket = next(_tickets)
    try:
        while True:
            woken = waker.waiting[ticket] = asyncio.get_running_loop().create_future()
            if done := call.poll(waker.inbox, ticket):
                return done[0]
            await woken
    finally:
        waker.waiting.pop(ticket, None)
        call.cancel()


async def _poll(call: _native.Call[_T]) -> _T:
    """Waits for a call in a process that may have no waker."""
    unread = _native.Inbox()
    try:
        while not (done := call.poll(unread, 0)):
            await asyncio.sleep(0.001)
        return done[0]
    finally:
        call.cancel()


class _Opening(Coroutine[Any, Any, _Resource]):
    """A coroutine that also works in `async with`, which then closes its result."""

    def __init__(self, coroutine: Coroutine[Any, Any, _Resource]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, None, _Resource]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._coroutine.throw(*exception)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self) -> _Resource:
        self._resource = await self._coroutine
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, *exception: Any) -> None:
        await self._resource.__aexit__(*exception)


def open(config: Path | Mapping[str, Any] | None = None) -> _Opening[Engine]:
    """Like `plimsoll.open`. Use it with `await` or `async with`."""
    return _open(config_source(config))


def open_folder(folder: Path) -> _Opening[Engine]:
    """Like `plimsoll.open_folder`."""
    return _open(source("folder", path=folder))


def connect(addresses: str | Iterable[str], *, secret_file: Path) -> _Opening[Engine]:
    """Like `plimsoll.connect`."""
    return _open(cluster_source(addresses, secret_file))


def _open(source: Source) -> _Opening[Engine]:
    return _Opening(_in_thread(lambda: Engine(ProcessEngine(source).opened())))


class Engine:
    """Like `plimsoll.Engine`. An engine and its stores work in any event loop."""

    def __init__(self, engine: ProcessEngine) -> None:
        self._engine = engine

    async def store(self, id: str) -> Store:
        return Store(await _in_thread(ProcessStore(self._engine, id, is_async=True).opened))

    async def status(self) -> dict[str, Any]:
        return dict(json.loads(await _finish((await _in_thread(self._engine.current)).status())))

    async def backup(self, file: Path) -> list[str]:
        return await _finish((await _in_thread(self._engine.current)).backup(file))

    async def close(self) -> None:
        try:
            # `Task.cancel` only schedules the end of a task, which needs the engine to release its lock.
            deadline = time.monotonic() + _CLEANUP_SECONDS
            for lock in self._engine.locks():
                while isinstance(lock, Lock) and lock._is_of_canceled_task() and time.monotonic() < deadline:
                    await asyncio.sleep(0.005)
        finally:
            call = self._engine.close()
        if call:
            await _finish(call)

    async def __aenter__(self) -> Engine:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class Store:
    """Like `plimsoll.Store`."""

    def __init__(self, store: ProcessStore) -> None:
        self._store = store

    def __repr__(self) -> str:
        return f"<plimsoll.aio.Store {self._store.id!r}>"

    async def _for_write(self) -> _native.Store:
        native = await self._current()
        self._store.note_write()
        return native

    async def _current(self) -> _native.Store:
        native = self._store.native
        if native and not native.is_inherited() and not _reopening:
            return native
        # The lock is fair, so the calls keep their order.
        async with _reopening.setdefault((asyncio.get_running_loop(), self._store.engine, self._store.id), asyncio.Lock()):
            native = self._store.native
            return native if native and not native.is_inherited() else await _in_thread(self._store.current)

    async def info(self) -> Info:
        return (await self._current()).info()

    async def get(self, key: str, default: Any = None) -> Any:
        value = await _finish((await self._current()).get(key))
        return default if value is None else value

    async def entry(self, key: str) -> Entry | None:
        return await _finish((await self._current()).entry(key))

    async def has(self, key: str) -> bool:
        return await _finish((await self._current()).has(key))

    async def list(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> Page:
        return await _finish((await self._current()).list(prefix, after, limit))

    async def set(self, key: str, value: Any, ttl: Seconds | None = None) -> None:
        await _finish((await self._for_write()).put(key, value, ttl, False, None, False))

    async def put(
        self, key: str, value: Any, ttl: Seconds | None = None, *, if_absent: bool = False, if_version: str | None = None
    ) -> Entry:
        return await _finish((await self._for_write()).put(key, value, ttl, if_absent, if_version, True))

    async def delete(self, key: str, *, if_version: str | None = None) -> bool:
        return await _finish((await self._current()).delete(key, if_version))

    async def transact(self, operations: Iterable[Put | Delete | Check]) -> builtins.list[Any]:
        return await _finish((await self._for_write()).transact(steps(operations)))

    async def update(
        self,
        key: str,
        change: Callable[[Any], Any],
        default: Any = None,
        *,
        ttl: Seconds | None = None,
        initial_ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Any:
        """Like `plimsoll.Store.update`. `change` may be a coroutine function."""
        with closing(await _finish((await self._for_write()).update(key, default, [ttl, initial_ttl, timeout]))) as update:
            while True:
                value = change(await _finish(update.read()))
                if (written := await _finish(update.write(await value if inspect.isawaitable(value) else value))) is not None:
                    return written

    async def increment(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: Seconds | None = None,
        initial_ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        return await _finish((await self._for_write()).increment(key, by, [ttl, initial_ttl, timeout]))

    async def items(self, prefix: str = "") -> AsyncIterator[Entry]:
        page = None
        while page is None or page.has_more:
            page = await self.list(prefix, after=page.cursor if page else None, limit=1000)
            for entry in page.items:
                yield entry

    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        return await _finish((await self._current()).get_many(key_list(keys)))

    async def set_many(self, items: Pairs, ttl: Seconds | None = None) -> None:
        await _finish((await self._for_write()).set_many(pair_list(items), ttl))

    async def delete_many(self, keys: Iterable[str]) -> int:
        return await _finish((await self._current()).delete_many(key_list(keys)))

    async def resolve(self, error: Error) -> Any:
        store = await self._current()
        return await _finish(store.resolve(error.outcome == "unknown", error.details.get("operation")))

    def watch(self, prefix: str = "", *, after: str | None = None) -> _Opening[Watch]:
        """Like `plimsoll.Store.watch`. Use it with `await` or `async with`."""

        async def watch() -> Watch:
            return Watch(await _finish((await self._current()).watch(prefix, after)), self._store.engine)

        return _Opening(watch())

    def lock(
        self,
        key: str,
        *,
        ttl: Seconds | None = None,
        wait: Seconds | None = None,
        clock_bound: Seconds | None = None,
        keep_after_crash: bool = False,
    ) -> _Opening[Lock]:
        """Like `plimsoll.Store.lock`. Use it with `await` or `async with`."""

        async def lock() -> Lock:
            call = (await self._for_write()).lock(key, ttl, wait, clock_bound, keep_after_crash)
            return Lock(await _finish(call), self._store.engine, key)._adopt()

        return _Opening(lock())


class Watch(BaseWatch):
    """Like `plimsoll.Watch`, for `async for`."""

    async def next(self, timeout: Seconds | None = None) -> Change | None:
        while not (taken := self._native.take()):
            await _finish(self._native.ready(timeout))
        return self._deliver(taken[0])

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Change:
        if change := await self.next():
            return change
        raise StopAsyncIteration

    async def __aenter__(self) -> Watch:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()


class Lock(BaseLock):
    """Like `plimsoll.Lock`, for `async with`."""

    _task: weakref.ref[asyncio.Task[Any]] | None = None

    def _adopt(self) -> Lock:
        task = asyncio.current_task()
        self._task = weakref.ref(task) if task else None
        return self

    def _is_of_canceled_task(self) -> bool:
        task = self._task() if self._task else None
        if not task or task.done() or task is asyncio.current_task() or self._native.is_inherited():
            return False
        # Python 3.10 does not tell. There, the task has only the engine's own short wait.
        return bool(getattr(task, "cancelling", int)()) and self.is_held()

    async def lost(self, timeout: Seconds | None = None) -> Error | None:
        return await _finish(self._native.lost(timeout))

    async def release(self) -> None:
        await _finish(self._native.release())

    async def __aenter__(self) -> Lock:
        self._enter()
        return self._adopt()

    async def __aexit__(self, exception_type: object, *rest: object) -> None:
        if self._native.is_inherited():
            return
        try:
            await self.release()
        except Error:
            if exception_type is None:
                raise
