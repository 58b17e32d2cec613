"""Results, and operations of transactions. The native module builds the results by position.

Dataclasses take a third of the time of a short script, so the blocking API imports this module at its first use.
"""

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Literal

from ._arguments import Seconds


@dataclass(frozen=True, slots=True)
class Entry:
    """A value, and the write that has stored it."""

    key: str
    value: Any
    version: str
    """Identifies the write, for `if_version`."""
    expires_at: float | None
    """Unix time in seconds, or None if the entry does not expire."""
    position: str | None = field(default=None, compare=False)
    """Only from `Store.entry`: a watch after this position misses no later change."""


@dataclass(frozen=True, slots=True)
class Page:
    """Entries in the order of their keys, all read at the same time."""

    items: list[Entry]
    cursor: str
    """Pass it as `after` to get the next page."""
    has_more: bool
    position: str | None
    """A watch after this position misses no later change."""


@dataclass(frozen=True, slots=True)
class Event:
    """What has happened to one key. Only a put has an entry."""

    type: Literal["put", "delete", "expire"]
    key: str
    entry: Entry | None


@dataclass(frozen=True, slots=True)
class Change:
    """All events of one write. A new watch can continue after its revision."""

    revision: str
    events: list[Event]


@dataclass(frozen=True, slots=True)
class Info:
    """The kind of a store, and what it supports."""

    id: str
    backend: Literal["memory", "sql", "kv.raft", "kv.crdt"]
    consistency: Literal["local", "linearizable", "eventual"]
    durable: bool
    list: bool
    versioned: bool
    conditional_put: bool
    ttl: bool
    transact: bool
    watch: bool


@dataclass(frozen=True, slots=True)
class Put:
    """In a transaction, writes a key like `Store.put`. Its result is the new entry."""

    key: str
    value: Any
    _: KW_ONLY
    ttl: Seconds | None = None
    if_absent: bool = False
    if_version: str | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """In a transaction, deletes a key. Its result is whether the key was present."""

    key: str
    _: KW_ONLY
    if_version: str | None = None


@dataclass(frozen=True, slots=True)
class Check:
    """In a transaction, requires that a key is absent or has a version. Its result is True."""

    key: str
    _: KW_ONLY
    if_absent: bool = False
    if_version: str | None = None


Step = tuple[str, str, Any, Seconds | None, bool, str | None]


def steps(operations: Iterable[Put | Delete | Check]) -> list[Step]:
    """Returns the operations of a transaction in the form that the native module takes."""
    result: list[Step] = []
    for it in operations:
        if isinstance(it, Put):
            result.append(("put", it.key, it.value, it.ttl, it.if_absent, it.if_version))
        elif isinstance(it, Delete):
            result.append(("delete", it.key, None, None, False, it.if_version))
        elif isinstance(it, Check):
            result.append(("check", it.key, None, None, it.if_absent, it.if_version))
        else:
            raise TypeError(f"a transaction takes Put, Delete and Check, not {type(it).__name__}")
    return result
