"""The package's own threads. One of them passes the engine's warnings to `logging`."""

import _thread
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from . import _native

# Idents of the threads of `start_thread`.
own_threads: set[int] = set()
# By process, because a fork copies no thread. Each log has the lock of whoever writes its lines.
_logs: "dict[int, tuple[_native.Log, _thread.LockType]]" = {}
_starters: dict[int, object] = {}


def _unpatched(name: str) -> Any:
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original("_thread", name) if monkey else getattr(_thread, name)


def _uwsgi() -> Any:
    """Returns the module that uWSGI gives its processes, or None."""
    uwsgi = sys.modules.get("uwsgi")
    # Outside of uWSGI, a program may have a module of this name for its settings.
    return uwsgi if hasattr(uwsgi, "worker_id") else None


def is_uwsgi_master() -> bool:
    """Returns True in the process that loads an application for uWSGI's workers. It must have no thread of Python.

    uWSGI forks without Python's hooks. A worker would wait for ever for a thread that held or wanted the GIL at that moment.
    """
    uwsgi = _uwsgi()
    return bool(uwsgi and uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0)


def start_thread(step: Callable[[], object]) -> None:
    """Repeats a step for ever, on a thread of the system. That of gevent would block all greenlets in native code."""

    def run() -> None:
        own_threads.add(_thread.get_ident())
        while True:
            step()

    _native.start_thread(lambda: _unpatched("start_new_thread")(run, ()))


def start_log() -> None:
    if _starters.setdefault(os.getpid(), caller := object()) is not caller:
        return
    log, _ = _logs[os.getpid()] = _native.Log(), _unpatched("allocate_lock")()
    if is_uwsgi_master():
        _native.prepare_uwsgi_master(log)
        return

    def step() -> None:
        log.wait()
        flush_log()

    # Early releases of Python 3.12 start no thread in an exit handler. The exit then logs the lines.
    with suppress(RuntimeError):
        start_thread(step)


def flush_log() -> None:
    """Logs the lines that wait. A handler that hangs delays the exit by a second."""
    log, writing = _logs.get(os.getpid(), (None, None))
    if log and writing and writing.acquire(timeout=1):
        try:
            for is_error, line in log.take():
                if "logging" in sys.modules:
                    import logging

                    if (logger := logging.getLogger("plimsoll")).hasHandlers():
                        logger.log(logging.ERROR if is_error else logging.WARNING, "%s", line)
                        continue
                # A program that has not set up logging sees only what concerns its own calls.
                if line.startswith("plimsoll::call:") and sys.stderr:
                    with suppress(OSError, ValueError):
                        sys.stderr.write(f"warning: {line}\n")
        finally:
            writing.release()


if _uwsgi():
    _native.note_uwsgi()
if sys.platform != "win32":
    os.register_at_fork(after_in_child=own_threads.clear)
