"""Plimsoll, a key-value engine that runs inside this process: in memory, in SQL, with Raft or as a CRDT.

`open_folder`, `connect` and `open` are the start of the blocking API. `plimsoll.aio` has the same for asyncio.
`plimsoll.explore` tests code that uses the blocking API.
"""

import os
import sys
from types import ModuleType
from typing import TYPE_CHECKING

from ._blocking import Engine, Lock, Store, Watch, connect, open, open_folder
from ._errors import (
    AlreadyExists,
    Canceled,
    Conflict,
    Error,
    Internal,
    Invalid,
    NotFound,
    PermissionDenied,
    RateLimited,
    Timeout,
    Unavailable,
)

__all__ = [
    "AlreadyExists", "Canceled", "Change", "Check", "Conflict", "Delete", "Engine", "Entry", "Error", "Event", "Info", "Internal",
    "Invalid", "Lock", "NotFound", "Page", "PermissionDenied", "Put", "RateLimited", "Run", "Store", "Timeout", "Unavailable",
    "Undecided", "Watch", "connect", "explore", "open", "open_folder",
]  # fmt: skip

# Tracebacks and pickles then name `plimsoll.Conflict`, which stays, instead of a private module.
for _error in (Error, *Error.__subclasses__()):
    _error.__module__ = __name__


def _import_types() -> ModuleType:
    import plimsoll._types

    return plimsoll._types


# A child would wait for ever for an import that another thread of its parent has begun.
if sys.platform != "win32":
    os.register_at_fork(before=_import_types)

if TYPE_CHECKING:
    from ._explore import Run, Undecided, explore
    from ._types import Change, Check, Delete, Entry, Event, Info, Page, Put
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        if name in ("Run", "Undecided", "explore"):
            from . import _explore

            return getattr(_explore, name)
        return globals().setdefault(name, getattr(_import_types(), name))

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
