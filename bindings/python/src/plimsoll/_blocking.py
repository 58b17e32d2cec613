"""The blocking API. Each call releases the GIL while it waits, and Ctrl-C ends the wait."""

from __future__ import annotations

import builtins
import os
from collections.abc import Iterable
from typing import Any

import plimsoll

from ._errors import Error
from ._process import BaseLock, BaseWatch, ProcessEngine, ProcessStore


def open(config: str | os.PathLike[str] | None = None) -> Engine:
    """Opens the engine of a configuration file or folder.

    Without one, the stores are app:cache (memory), app:records (SQLite), app:deployments (Raft) and
    app:sessions (CRDT), with their data in `.plimsoll/`.
    """
    return Engine(ProcessEngine(config))


class Engine:
    """The stores of a configuration. Threads may share an engine and its stores, and forked children may use them."""

    def __init__(self, engine: ProcessEngine) -> None:
        self._engine = engine

    def store(self, id: str) -> Store:
        """Returns a store, such as "app:cache". It keeps the engine open."""
        return Store(ProcessStore(self._engine, id))

    def close(self) -> None:
        """Closes all stores and stops the node. Locks that are still held are lost."""
        self._engine.close().wait()

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Store:
    """A key-value store. Durations are in seconds."""

    def __init__(self, store: ProcessStore) -> None:
        self._store = store

    def __repr__(self) -> str:
        return f"<plimsoll.Store {self._store.id!r}>"

    def info(self) -> plimsoll.Info:
        """Returns the kind of the store, and what it supports."""
        return self._store.current().info()

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default` if the key is absent."""
        value = self._store.current().get(key).wait()
        return default if value is None else value

    def entry(self, key: str) -> plimsoll.Entry | None:
        """Returns the value with its version and deadline, or None if the key is absent."""
        return self._store.current().entry(key).wait()

    def has(self, key: str) -> bool:
        """Returns whether a key is present."""
        return self._store.current().has(key).wait()

    def list(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> plimsoll.Page:
        """Returns one page of the entries whose keys start with `prefix`: 100 by default, at most 1,000."""
        return self._store.current().list(prefix, after, limit).wait()

    def set(self, key: str, value: Any, ttl: float | None = None) -> None:
        """Writes a value. Without `ttl`, the key becomes permanent."""
        self._store.current().put(key, value, ttl, False, None, False).wait()

    def put(
        self, key: str, value: Any, ttl: float | None = None, *, if_absent: bool = False, if_version: str | None = None
    ) -> plimsoll.Entry:
        """Writes a value and returns the new entry. A failed condition raises AlreadyExists, Conflict or NotFound.

        `if_version=None` is no condition: for a key that was absent, pass `if_absent=True`. Without `ttl`, the key
        becomes permanent.
        """
        return self._store.current().put(key, value, ttl, if_absent, if_version, True).wait()

    def delete(self, key: str, *, if_version: str | None = None) -> bool:
        """Deletes a key, and returns whether it was present. A failed condition raises Conflict or NotFound.

        `if_version=None` is no condition.
        """
        return self._store.current().delete(key, if_version).wait()

    def transact(self, operations: Iterable[plimsoll.Put | plimsoll.Delete | plimsoll.Check]) -> builtins.list[Any]:
        """Applies all operations or none, and returns their results. `details["index"]` of an error counts from 1."""
        return self._store.current().transact(plimsoll._import_types().steps(operations)).wait()

    def resolve(self, error: Error) -> Any:
        """Finishes a write to a Raft store whose outcome is unknown, at most once, and returns its result."""
        return self._store.current().resolve(error.outcome == "unknown", error.details.get("operation"), error._shapes).wait()

    def watch(self, prefix: str = "", *, after: str | None = None) -> Watch:
        """Returns the changes of the keys with a prefix, from now on or after a position."""
        return Watch(self._store.current().watch(prefix, after).wait(), self._store.engine)

    def lock(self, key: str, *, ttl: float | None = None, wait: float | None = None, clock_bound: float | None = None) -> Lock:
        """Waits until the key is free, and holds it as a lock that renews itself.

        The lock counts as held for `ttl` (default: 30) after each renewal. After `wait` (default: no limit), the call
        raises AlreadyExists. A client passes `clock_bound` if that of the cluster is greater than its own.
        """
        return Lock(self._store.current().lock(key, ttl, wait, clock_bound).wait(), self._store.engine, key)


class Watch(BaseWatch):
    """An iterator over changes, which returns each of them once and in order."""

    def next(self, timeout: float | None = None) -> plimsoll.Change | None:
        """Returns the next change, or None if the watch is closed. Every error but Timeout closes it."""
        while not (taken := self._native.take()):
            self._native.ready(timeout).wait()
        return self._deliver(taken[0])

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> plimsoll.Change:
        if change := self.next():
            return change
        raise StopIteration

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Lock(BaseLock):
    """A held lock, for one `with` block, whose end releases it. So does the garbage collector, with a warning."""

    def lost(self, timeout: float | None = None) -> Error | None:
        """Waits until the lock has ended and returns the reason, or None if it is still held after the timeout."""
        return self._native.lost(timeout).wait()

    def release(self) -> None:
        """Releases the lock. Raises Conflict if it was lost before, because then its work was not protected."""
        self._native.release().wait()

    def __enter__(self) -> Lock:
        self._enter()
        return self

    def __exit__(self, exception_type: object, *rest: object) -> None:
        if self._native.is_inherited():
            return
        try:
            self.release()
        except Error:
            if exception_type is None:
                raise
