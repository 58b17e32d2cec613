"""Storages for the package `limits`, and so for Flask-Limiter and slowapi.

Importing this module registers the schemes `plimsoll` and `async+plimsoll`:

    import plimsoll.limits
    limiter = Limiter(get_remote_address, app=app, storage_uri="plimsoll:///srv/data")
"""

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

import limits
import limits.aio.storage
import limits.storage
from limits.errors import ConfigurationError

from . import aio
from ._blocking import Store
from ._errors import Error, Invalid, NotFound
from ._location import kept_store, parse_uri
from ._process import ProcessStore
from ._rate_limits import RateLimits

__all__ = ["AsyncPlimsollStorage", "PlimsollStorage"]

# Older releases pass other arguments. Each hit would fail, and a limiter that swallows errors would admit everyone.
if limits.__version__.split(".")[0] in ("1", "2", "3", "4"):
    raise ImportError(f"plimsoll.limits needs limits 5.0 or newer, not {limits.__version__}")

_T = TypeVar("_T")


def _open(uri: str, options: dict[str, object], is_async: bool) -> ProcessStore:
    if options:
        raise ConfigurationError(f"the storage has no option {min(options)!r}; its URI takes ?store=NAME and ?secret_file=PATH")
    try:
        location = parse_uri(uri)
        return kept_store(location.source(), location.store or "limits", is_async)
    except (Invalid, NotFound) as error:
        raise ConfigurationError(str(error)) from error


def _run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Returns the result of a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(_T, end.value)
    raise AssertionError("a blocking storage has awaited something other than its store")


class _BlockingStore:
    """Stands in for an `aio.Store`. Its coroutines block the thread, and so never suspend."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def update(self, key: str, change: Callable[[Any], Coroutine[Any, Any, Any]], **options: Any) -> Any:
        return self._store.update(key, lambda value: _run(change(value)), **options)

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = getattr(self._store, name)

        async def call(*arguments: Any, **options: Any) -> Any:
            return method(*arguments, **options)

        return call


class PlimsollStorage(limits.storage.Storage, limits.storage.MovingWindowSupport, limits.storage.SlidingWindowCounterSupport):
    """Keeps rate limits in a folder that processes share, in a cluster, or in a store of a configuration."""

    STORAGE_SCHEME = ["plimsoll"]

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: object) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        store = Store(_open(uri, options, is_async=False))
        self._limits = RateLimits(cast(aio.Store, _BlockingStore(store)))

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    def check(self) -> bool:
        return _run(self._limits.check())

    def reset(self) -> int:
        return _run(self._limits.reset())

    def clear(self, key: str) -> None:
        _run(self._limits.clear(key))

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return _run(self._limits.incr(key, expiry, amount))

    def get(self, key: str) -> int:
        return _run(self._limits.get(key))

    def get_expiry(self, key: str) -> float:
        return _run(self._limits.get_expiry(key))

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return _run(self._limits.acquire_entry(key, limit, expiry, amount))

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        return _run(self._limits.get_moving_window(key, expiry))

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return _run(self._limits.acquire_sliding_window_entry(key, limit, expiry, amount))

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        return _run(self._limits.get_sliding_window(key, expiry))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        _run(self._limits.clear(key))


class AsyncPlimsollStorage(
    limits.aio.storage.Storage, limits.aio.storage.MovingWindowSupport, limits.aio.storage.SlidingWindowCounterSupport
):
    """Like `PlimsollStorage`, for `limits.aio`. Both count in the same entries."""

    STORAGE_SCHEME = ["async+plimsoll"]

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: object) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self._limits = RateLimits(aio.Store(_open(uri, options, is_async=True)))

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    async def check(self) -> bool:
        return await self._limits.check()

    async def reset(self) -> int:
        return await self._limits.reset()

    async def clear(self, key: str) -> None:
        await self._limits.clear(key)

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return await self._limits.incr(key, expiry, amount)

    async def get(self, key: str) -> int:
        return await self._limits.get(key)

    async def get_expiry(self, key: str) -> float:
        return await self._limits.get_expiry(key)

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return await self._limits.acquire_entry(key, limit, expiry, amount)

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        return await self._limits.get_moving_window(key, expiry)

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return await self._limits.acquire_sliding_window_entry(key, limit, expiry, amount)

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        return await self._limits.get_sliding_window(key, expiry)

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        await self._limits.clear(key)
