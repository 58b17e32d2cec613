"""Plimsoll, a key-value engine that runs inside this process: in memory, in SQL, with Raft or as a CRDT.

`plimsoll.open` is the start of the blocking API, and `plimsoll.aio.open` that of the API for asyncio.
"""

from ._blocking import Engine, Lock, Store, Watch, open
from ._types import (
    AlreadyExists,
    Canceled,
    Change,
    Check,
    Conflict,
    Delete,
    Entry,
    Error,
    Event,
    Info,
    Internal,
    Invalid,
    NotFound,
    Page,
    PermissionDenied,
    Put,
    RateLimited,
    Timeout,
    Unavailable,
)

__all__ = [
    "AlreadyExists", "Canceled", "Change", "Check", "Conflict", "Delete", "Engine", "Entry", "Error", "Event", "Info", "Internal",
    "Invalid", "Lock", "NotFound", "Page", "PermissionDenied", "Put", "RateLimited", "Store", "Timeout", "Unavailable", "Watch",
    "open",
]  # fmt: skip

# Tracebacks and pickles then name `plimsoll.Conflict`, which stays, instead of a private module.
for _error in (Error, *Error.__subclasses__()):
    _error.__module__ = __name__
