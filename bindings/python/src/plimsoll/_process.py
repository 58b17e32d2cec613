"""What the blocking API and the asyncio API share: the life of engines, locks and watches in this process.

An engine closes when the program asks for it, when nothing refers to it any more, or when the interpreter exits.
A forked child never touches the engine of its parent. It opens one of its own at the first call, and so
does a process that has unpickled a store.
"""

import atexit
import os
import sys
import threading
import warnings
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import plimsoll

from . import _native
from ._arguments import Source
from ._errors import Invalid, Unavailable
from ._threads import flush_log, own_threads, start_log

_engines: "weakref.WeakValueDictionary[int, ProcessEngine]" = weakref.WeakValueDictionary()
_locks: "weakref.WeakValueDictionary[int, BaseLock]" = weakref.WeakValueDictionary()
# These stay open, so that a worker opens its engine once, and not for each task or request.
_kept: "dict[Source, ProcessEngine]" = {}
# Engines whose finalizer has not run. `weakref` runs none after its own exit handler.
_unfinalized: "set[_native.Engine]" = set()
# Engines that close in the background, each with its process.
_closing: "list[tuple[int, _native.Call[object]]]" = []
# During an explored test: returns the simulated store that stands in for one of an engine.
stand_in: "Callable[[ProcessEngine, str], _native.Store] | None" = None
# The threads of explored tests that could not be ended. They must never reach real data.
stray_threads: set[int] = set()
# The latest real stores that this process has written to. An explored test warns that it does not see their data.
written: "deque[tuple[Source, _native.Config, str]]" = deque(maxlen=256)


class ProcessEngine:
    """The engine of one configuration in whichever process uses it."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._config: _native.Config | None = None
        self._native: _native.Engine | None = None
        self._pid = 0
        self._is_closed = False
        # By process, because a fork can copy a mutex while another thread holds it.
        self._mutexes: dict[int, threading.RLock] = {}
        _engines[id(self)] = self

    def __reduce__(self) -> tuple[object, ...]:
        return kept_engine, (self._source,)

    def opened(self) -> "ProcessEngine":
        if not stand_in:
            self.current()
        return self

    def _open(self) -> None:
        self._config = self._config or _native.Config(*self._source)
        start_log()
        # An engine that is still closing may hold the folders and ports that this one needs.
        _wait_for_closing()
        self._native = self._config.open().block()
        self._pid = os.getpid()
        _unfinalized.add(self._native)
        weakref.finalize(self, _close_in_background, self._native).atexit = False

    def current(self) -> "_native.Engine":
        """Returns the engine of this process. This blocks if it has to open one."""
        if stand_in or (stray_threads and threading.get_ident() in stray_threads):
            raise Invalid("an explored test has only stores, and only through the blocking API")
        with self._mutexes.setdefault(os.getpid(), threading.RLock()):
            if self._pid != os.getpid():
                if not self._is_closed:
                    self._open()
                # Another thread may have closed the engine meanwhile.
                if self._is_closed:
                    self.close()
                    raise Unavailable("the engine is closed", details={"outcome": "none"})
            assert self._native
            return self._native

    def locks(self) -> "list[BaseLock]":
        return [lock for reference in _locks.valuerefs() if (lock := reference()) and lock._engine is self]

    def close(self) -> "_native.Call[object] | None":
        if stand_in:
            return None
        self._is_closed = True
        return self._native.close() if self._native else None


def kept_engine(source: Source) -> ProcessEngine:
    """Returns the engine that all callers share. It opens nothing yet: a pool hangs if a worker can't unpickle its task."""
    engine = _kept.setdefault(source, ProcessEngine(source))
    if engine._is_closed:
        engine = _kept[source] = ProcessEngine(source)
    return engine


# The pickles of release 0.1.2 and earlier have this name.
_unpickle_engine = kept_engine


class ProcessStore:
    """A store in whichever process uses it."""

    def __init__(self, engine: ProcessEngine, id: str, is_async: bool = False) -> None:
        self.engine = engine
        self.id = id
        self._is_async = is_async
        self.native: _native.Store | None = None
        self._is_in_memory = self._is_written = False

    def __reduce__(self) -> tuple[object, ...]:
        if self._is_in_memory:
            raise TypeError(f"{self.id} is a memory store, which another process can't reach; use a Raft store")
        return ProcessStore, (self.engine, self.id, self._is_async)

    def opened(self) -> "ProcessStore":
        self._is_in_memory = self.current().is_in_memory()
        return self

    def current(self) -> _native.Store:
        """Returns the store of this process. This blocks if `native` is missing, or that of another one."""
        if stand_in:
            return stand_in(self.engine, self.id)
        if self.native is None or self.native.is_inherited() or stray_threads:
            self.native = self.engine.current().store(self.id, self._is_async).wait()
        return self.native

    def for_write(self) -> _native.Store:
        native = self.current()
        if not self._is_written:
            self.note_write()
        return native

    def note_write(self) -> None:
        if not self._is_written and not stand_in and self.engine._config:
            self._is_written = True
            if (store := (self.engine._source, self.engine._config, self.id)) not in written.copy():
                written.append(store)


class BaseWatch:
    def __init__(self, native: _native.Watch, engine: ProcessEngine) -> None:
        self._native = native
        self._keeps_open = engine
        self._delivered: str | None = None
        self._position = native.position(None)

    @property
    def position(self) -> str | None:
        """The version after which a new watch continues this one, also after an error."""
        self._position = self._native.position(self._delivered) or self._position
        return self._position

    def close(self) -> None:
        """Ends the watch, also for those who wait for its next change."""
        self._native.close()

    def _deliver(self, change: "plimsoll.Change | None") -> "plimsoll.Change | None":
        if change:
            self._position = self._delivered = change.revision
        return change


class BaseLock:
    def __init__(self, native: _native.Lock, engine: ProcessEngine, key: str) -> None:
        self._native = native
        self._engine = engine
        self._key = key
        self._first_block = threading.Lock()
        self._token = native.token()
        _locks[id(self)] = self
        weakref.finalize(self, _release_collected, native, key, engine).atexit = False

    @property
    def token(self) -> int:
        """The fencing token. Each later holder of the key has a greater one."""
        return self._token

    def is_held(self) -> bool:
        """Returns whether the lock counts as held. Once False, it stays False."""
        if stand_in:
            return self._native.is_held_in_turn().wait()
        return self._native.is_held()

    def _enter(self) -> None:
        """Raises unless the lock protects the `with` block that starts."""
        # The reason of a lock that has ended needs no wait.
        finish = _native.Call.wait if stand_in else _native.Call.block
        if not self.is_held() and (reason := finish(self._native.lost(0))):
            reason.args = (f"{reason}; call store.lock() for each `with` block",)
            raise reason
        # Two blocks would not exclude each other, and the first to end would release the lock.
        if not self._first_block.acquire(blocking=False):
            raise Invalid(f"the lock {self._key!r} is in use; call store.lock() for each `with` block")


def _release_collected(lock: _native.Lock, key: str, keeps_open: ProcessEngine) -> None:
    was_held = not lock.is_inherited() and not lock.is_explored() and lock.is_held()
    # This comes first, because a filter can turn the warning into an exception.
    _release_in_background(lock)
    if was_held:
        message = f"the lock {key!r} was released by the garbage collector; use `with`, or keep it until release()"
        # Python would hide a ResourceWarning by default.
        warnings.warn(message, RuntimeWarning, stacklevel=3)


def _release_in_background(lock: _native.Lock) -> None:
    if not lock.is_inherited():
        lock.start_release()


def _close_in_background(engine: _native.Engine) -> None:
    _closing.append((os.getpid(), engine.close()))
    _unfinalized.discard(engine)


def _wait_for_closing() -> None:
    with suppress(IndexError):
        while True:
            pid, call = _closing.pop()
            if pid == os.getpid():
                call.block()


def _close_all() -> None:
    _native.begin_exit()
    # A daemon thread may still do the work that a lock protects. Then the lock lasts at least as long as the process.
    if not any(thread.daemon and thread.ident not in own_threads for thread in threading.enumerate()):
        for lock_reference in _locks.valuerefs():
            if lock := lock_reference():
                _release_in_background(lock._native)
    for reference in _engines.valuerefs():
        if engine := reference():
            engine._is_closed = True
    for native in list(_unfinalized):
        _close_in_background(native)
    _wait_for_closing()
    flush_log()


class _Exit:
    """Closes the engines after all exit handlers, so that each of them can write.

    Handlers that were registered earlier run later. But `atexit` drops its handlers only when all have run, and
    the interpreter is still whole then.
    """

    _was_called = False

    def __call__(self) -> None:
        self._was_called = True
        flush_log()

    def __del__(self) -> None:
        # If an exit handler has imported the package, the interpreter drops this one without a call.
        # Python code that does so, as `multiprocessing` in a new child, is not about to exit.
        if self._was_called or sys._getframe().f_back is None:
            _close_all()


atexit.register(_Exit())
