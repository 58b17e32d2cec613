"""The clocks, random numbers and process ids of an explored test, which are the same in each run."""

import importlib
import os
import random
import sys
import time
from collections.abc import Callable
from datetime import datetime, timezone, tzinfo
from types import FrameType
from typing import Any

from . import _native

# These time their real waits, or need the real process id.
_REAL = {"_pytest", "asyncio", "concurrent", "coverage", "multiprocessing", "plimsoll", "queue", "subprocess", "threading"}
_DEBUGGERS = ("bdb", "pdb", "ipdb", "pudb", "debugpy", "pydevd", "_pydevd_bundle", "_pydevd_sys_monitoring")
_START_MS = 1_800_000_000_000
_UPTIME_MS = 1_000_000
# No real process has a greater id.
_FIRST_PROCESS_ID = 1 << 23


def is_debugged(frame: FrameType | None) -> bool:
    """Returns whether a debugger has stopped the code of a test. One that has only started the program does not count."""
    while frame and frame.f_code.co_name not in ("_act", "_play"):
        if frame.f_globals.get("__name__", "").partition(".")[0] in _DEBUGGERS:
            return True
        frame = frame.f_back
    return False


def is_frozen() -> bool:
    """Returns whether freezegun is active. It replaces the class `datetime` in every module, also in this one."""
    return datetime.__module__.startswith("freezegun")


def _needs_reality(frame: FrameType | None) -> bool:
    if (frame and frame.f_globals.get("__name__", "").partition(".")[0] in _REAL) or is_debugged(frame):
        return True
    # A line in a log should be no step, and an import happens only in the first run.
    while frame and (module := frame.f_globals.get("__name__")) != "plimsoll._explore":
        if module in ("importlib._bootstrap", "logging", "tempfile"):
            return True
        frame = frame.f_back
    return False


def take_over(
    native: _native.Explorer, numbers: random.Random, process: Callable[[], int | None], look: Callable[[], None]
) -> None:
    """Makes the built-in functions virtual for the threads to which `process` gives a number.

    `look` precedes each look of an actor at the clock.
    """

    def now_ms() -> int:
        if process():
            look()
        return native.now_ms()

    def uptime_ms() -> int:
        return now_ms() - _START_MS + _UPTIME_MS

    def now(kind: type[datetime], zone: tzinfo | None = None) -> datetime:
        return kind.fromtimestamp(now_ms() / 1e3, zone)

    def by_default_now(convert: Callable[[float], object]) -> Callable[[object, tuple[object, ...]], object]:
        return lambda _, given: convert(now_ms() / 1e3) if given in ((), (None,)) else NotImplemented

    def only_in_test(virtual: Callable[..., object]) -> Callable[..., object]:
        def handler(*arguments: object) -> object:
            return NotImplemented if process() is None or _needs_reality(sys._getframe(1)) else virtual(*arguments)

        return handler

    system = importlib.import_module(os.name)
    functions: list[tuple[object, str, Callable[..., Any]]] = [
        (time, "time", lambda _: now_ms() / 1e3),
        (time, "time_ns", lambda _: now_ms() * 10**6),
        (time, "sleep", lambda _, seconds: native.sleep(seconds).wait() if seconds >= 0 else NotImplemented),
        (
            time,
            "strftime",
            lambda _, it: time.strftime(it[0], time.localtime(now_ms() / 1e3)) if len(it) == 1 else NotImplemented,
        ),
        (datetime, "now", now),
        (datetime, "utcnow", lambda kind: now(kind, timezone.utc).replace(tzinfo=None)),
        (system, "urandom", lambda _, count: numbers.randbytes(count)),
        (system, "getpid", lambda _: _FIRST_PROCESS_ID + (process() or 0)),
    ]
    for name in "monotonic", "perf_counter":
        functions += [(time, name, lambda _: uptime_ms() / 1e3), (time, f"{name}_ns", lambda _: uptime_ms() * 10**6)]
    functions += [(time, name, by_default_now(getattr(time, name))) for name in ("ctime", "gmtime", "localtime")]
    _native.intercept([(owner, name, only_in_test(virtual)) for owner, name, virtual in functions])
