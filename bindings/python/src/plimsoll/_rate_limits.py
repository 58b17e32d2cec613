"""The three strategies of `limits` on a store. They are written once, as coroutines, for both of its APIs.

A hit takes effect by one `increment` or `update`, which the store executes exactly once. So no race between processes and no
takeover can admit a hit too many, or count one twice. The windows and their keys are:

- fixed: `limits/fixed:KEY` is a counter, which expires with its window;
- sliding: `limits/sliding:KEY` has the start of the current period, and the counts of this period and the previous one;
- moving: `limits/moving:KEY` has the latest hits. Older ones are in chunks under `limits/chunk:`, which never change. A hit
  therefore reads and writes a bounded amount, however high the limit is.
"""

import math
import secrets
import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import Any, TypedDict

from . import aio
from ._errors import Error, Timeout
from ._location import RETRY_SECONDS, stored_key

_PREFIX = "limits/"
_FIXED = f"{_PREFIX}fixed"
_SLIDING = f"{_PREFIX}sliding"
_MOVING = f"{_PREFIX}moving"
# How long a hit waits for other hits of its key.
_CONTENTION_SECONDS = 20
_CHUNK_HITS = 32
_MICROSECONDS = 1_000_000


class _Refused(Exception):
    """Ends an update without a write."""


class _Hits(TypedDict):
    """Hits in their order, each with its time in microseconds and the sum of the amounts of all earlier hits."""

    times: list[int]
    totals_before: list[int]


class _MovingWindow(_Hits):
    # Part of the keys of the chunks. A window that was cleared gets a new id, and so does not see its old chunks.
    id: str
    total: int
    # The time of the latest hit in a chunk.
    chunked_until: int


class _SlidingWindow(TypedDict):
    start: float
    previous: int
    current: int


class RateLimits:
    """Has the methods of a storage of `limits`, whose base classes document them."""

    def __init__(self, store: aio.Store) -> None:
        self._store = store
        self._last_read = -math.inf

    async def check(self) -> bool:
        # A store can answer reads while its writes fail. Flask-Limiter would then leave its fallback, and retry for ever.
        try:
            await self._store.set(f"{_PREFIX}check", True, ttl=0.001)
        except Error:
            return False
        return True

    async def reset(self) -> int:
        removed = 0
        cursor = None
        while True:
            page = await self._store.list(_PREFIX, after=cursor, limit=1000)
            removed += await self._store.delete_many(entry.key for entry in page.items)
            if not page.has_more:
                return removed
            cursor = page.cursor

    async def clear(self, key: str) -> None:
        await self._store.delete_many(stored_key(strategy, key) for strategy in (_FIXED, _SLIDING, _MOVING))

    async def incr(self, key: str, expiry: int, amount: int) -> int:
        return await self._store.increment(stored_key(_FIXED, key), amount, initial_ttl=expiry, timeout=RETRY_SECONDS)

    async def get(self, key: str) -> int:
        return int(await self._store.get(stored_key(_FIXED, key), 0))

    async def get_expiry(self, key: str) -> float:
        entry = await self._store.entry(stored_key(_FIXED, key))
        return entry.expires_at if entry and entry.expires_at else time.time()

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int) -> bool:
        async def add(stored: _SlidingWindow | None) -> _SlidingWindow:
            window, seconds_left = _slide(stored, expiry)
            if math.floor(window["previous"] * seconds_left / expiry) + window["current"] + amount > limit:
                raise _Refused
            window["current"] += amount
            return window

        # The count matters during its own period and the next one.
        return await self._admit(stored_key(_SLIDING, key), add, ttl=2 * expiry)

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        window, seconds_left = _slide(await self._store.get(stored_key(_SLIDING, key)), expiry)
        previous_ttl = seconds_left if window["previous"] else 0.0
        current_ttl = seconds_left + expiry if window["current"] else 0.0
        return window["previous"], previous_ttl, window["current"], current_ttl

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int) -> bool:
        # The totals must grow, and a hit without a cost changes no count.
        if amount <= 0:
            return True

        async def add(stored: _MovingWindow | None) -> _MovingWindow:
            window = stored or _MovingWindow(id=secrets.token_hex(12), total=0, chunked_until=0, times=[], totals_before=[])
            now = _now()
            horizon = now - expiry * _MICROSECONDS
            # While all hits that the window ever had fit the limit, their times do not matter.
            if window["total"] + amount > limit:
                _, count = await self._count_since(window, horizon) or (now, 0)
                if count + amount > limit:
                    raise _Refused

            _remove_first(window, bisect_left(window["times"], horizon))
            if len(window["times"]) >= _CHUNK_HITS:
                await self._move_to_chunk(window, expiry)
            # Another machine's clock can be ahead, and the searches need the times in order.
            window["times"].append(max(now, window["chunked_until"], *window["times"][-1:]))
            window["totals_before"].append(window["total"])
            window["total"] += amount
            return window

        return await self._admit(stored_key(_MOVING, key), add, ttl=expiry)

    async def get_moving_window(self, key: str, expiry: int) -> tuple[float, int]:
        window = await self._store.get(stored_key(_MOVING, key))
        now = _now()
        found = await self._count_since(window, now - expiry * _MICROSECONDS) if window else None
        oldest, count = found or (now, 0)
        return oldest / _MICROSECONDS, count

    async def _admit(self, key: str, add: Callable[[Any], Awaitable[object]], ttl: int) -> bool:
        """Updates a window. Returns False if `add` refuses the hit."""

        def note_read_and_add(stored: object) -> Awaitable[object]:
            self._last_read = time.monotonic()
            return add(stored)

        deadline = time.monotonic() + _CONTENTION_SECONDS
        while True:
            try:
                await self._store.update(key, note_read_and_add, ttl=ttl, timeout=RETRY_SECONDS)
                return True
            except _Refused:
                return False
            except Timeout as error:
                # While the store answers, the update has only waited for other hits. A flood must not look like an outage,
                # during which many applications admit everyone.
                now = time.monotonic()
                is_answering = now - self._last_read < RETRY_SECONDS / 2
                if error.outcome != "none" or not is_answering or now + RETRY_SECONDS > deadline:
                    raise

    async def _count_since(self, window: _MovingWindow, horizon: int) -> tuple[int, int] | None:
        """Returns the time of the first hit from `horizon` on, and the sum of its amount and all later ones."""
        hits: _Hits = window
        if window["chunked_until"] >= horizon:
            # A chunk's key has the time of its last hit, so the next key belongs to the first chunk that still counts.
            page = await self._store.list(_chunks_of(window), after=_chunks_of(window) + f"{horizon:020}", limit=1)
            if page.items:
                hits = page.items[0].value
        first = bisect_left(hits["times"], horizon)
        if first == len(hits["times"]):
            return None
        return hits["times"][first], window["total"] - hits["totals_before"][first]

    async def _move_to_chunk(self, window: _MovingWindow, expiry: int) -> None:
        """Stores the hits of a window as a chunk, and removes them from the window.

        The update may lose its race afterwards. That does no harm, because the chunk has only hits that were admitted before.
        """
        window["chunked_until"] = window["times"][-1]
        # Hits can have the same time, and then the total keeps the chunks apart and in order.
        key = _chunks_of(window) + f"{window['chunked_until']:020}-{window['totals_before'][0]:020}"
        await self._store.set(key, _Hits(times=window["times"], totals_before=window["totals_before"]), ttl=expiry)
        _remove_first(window, len(window["times"]))


def _now() -> int:
    return int(time.time() * _MICROSECONDS)


def _chunks_of(window: _MovingWindow) -> str:
    return f"{_PREFIX}chunk:{window['id']}:"


def _remove_first(hits: _Hits, count: int) -> None:
    del hits["times"][:count]
    del hits["totals_before"][:count]


def _slide(window: _SlidingWindow | None, expiry: int) -> tuple[_SlidingWindow, float]:
    """Returns the window as of now, and the seconds until its period ends. As in Redis, the first hit starts a period."""
    now = time.time()
    if not window or now >= window["start"] + 2 * expiry:
        window = _SlidingWindow(start=now, previous=0, current=0)
    elif now >= window["start"] + expiry:
        window = _SlidingWindow(start=window["start"] + expiry, previous=window["current"], current=0)
    # A clock that is behind must not weigh the previous period more than fully.
    return window, min(window["start"] + expiry - now, expiry)
