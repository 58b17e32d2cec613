"""The blocking API. Each call releases the GIL while it waits, and Ctrl-C ends the wait."""

from __future__ import annotations

import builtins
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from typing import Any

import plimsoll

from ._arguments import Pairs, Path, Seconds, cluster_source, config_source, key_list, pair_list, source
from ._errors import Error
from ._process import BaseLock, BaseWatch, ProcessEngine, ProcessStore


def open(config: Path | Mapping[str, Any] | None = None) -> Engine:
    """Opens the engine of a configuration: a file, a folder of such files, or a `dict` with the same fields.

    Without one, the stores are app:cache (memory), app:records (SQLite), app:deployments (Raft) and
    app:sessions (CRDT), with their data in `.plimsoll/`.
    """
    return Engine(ProcessEngine(config_source(config)).opened())


def open_folder(folder: Path) -> Engine:
    """Opens a data folder without a configuration. Each name, such as "jobs", is a Raft store."""
    return Engine(ProcessEngine(source("folder", path=folder)).opened())


def connect(addresses: str | Iterable[str], *, secret_file: Path) -> Engine:
    """Opens a client of the cluster at addresses such as "a:7947,b:7947". Each name is a Raft store."""
    return Engine(ProcessEngine(cluster_source(addresses, secret_file)).opened())


class Engine:
    """The stores of a configuration. Threads may share an engine and its stores, and processes may inherit or unpickle them."""

    def __init__(self, engine: ProcessEngine) -> None:
        self._engine = engine

    def store(self, id: str) -> Store:
        """Returns a store, such as "jobs" in a folder or "app:cache" in a configuration. It keeps the engine open."""
        return Store(ProcessStore(self._engine, id).opened())

    def status(self) -> dict[str, Any]:
        """Returns the status of the node, with the keys that `plimsoll status --json` prints."""
        import json

        return dict(json.loads(self._engine.current().status().wait()))

    def backup(self, file: Path) -> list[str]:
        """Writes all durable stores to a file for `plimsoll restore`. Returns the other ids."""
        return self._engine.current().backup(file).wait()

    def close(self) -> None:
        """Closes all stores and stops the node. Locks that are still held are lost."""
        if call := self._engine.close():
            call.wait()

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Store:
    """A key-value store. A duration is a number of seconds or a `timedelta`."""

    def __init__(self, store: ProcessStore) -> None:
        self._store = store

    def __repr__(self) -> str:
        return f"<plimsoll.Store {self._store.id!r}>"

    def __contains__(self, key: str) -> bool:
        return self.has(key)

    def __getitem__(self, key: str) -> Any:
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: Any) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __iter__(self) -> Iterator[str]:
        return self.keys()

    def keys(self, prefix: str = "") -> Iterator[str]:
        """Returns the keys of `items`, without reading the values. With this method, `dict(store)` copies the store."""
        keys, has_more = self._store.current().keys(prefix, "").wait()
        yield from keys
        while has_more:
            keys, has_more = self._store.current().keys(prefix, keys[-1]).wait()
            yield from keys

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

    def set(self, key: str, value: Any, ttl: Seconds | None = None) -> None:
        """Writes a value. Without `ttl`, the key becomes permanent."""
        self._store.for_write().put(key, value, ttl, False, None, False).wait()

    def put(
        self, key: str, value: Any, ttl: Seconds | None = None, *, if_absent: bool = False, if_version: str | None = None
    ) -> plimsoll.Entry:
        """Writes a value and returns the new entry. A failed condition raises AlreadyExists, Conflict or NotFound.

        `if_version=None` sets no condition: for a key that was absent, pass `if_absent=True`. Without `ttl`, the key
        becomes permanent.
        """
        return self._store.for_write().put(key, value, ttl, if_absent, if_version, True).wait()

    def delete(self, key: str, *, if_version: str | None = None) -> bool:
        """Deletes a key, and returns whether it was present. A failed condition raises Conflict or NotFound.

        `if_version=None` sets no condition.
        """
        return self._store.current().delete(key, if_version).wait()

    def transact(self, operations: Iterable[plimsoll.Put | plimsoll.Delete | plimsoll.Check]) -> builtins.list[Any]:
        """Applies all operations or none, and returns their results. `details["index"]` of an error counts from 1."""
        return self._store.for_write().transact(plimsoll._import_types().steps(operations)).wait()

    def update(
        self,
        key: str,
        change: Callable[[Any], Any],
        default: Any = None,
        *,
        ttl: Seconds | None = None,
        initial_ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Any:
        """Replaces the value by `change(value)`, exactly once, and returns the new value.

        `change` gets `default` for an absent key. It may run several times. If it raises, nothing is written.
        The entry keeps its deadline, unless there is a `ttl`; `initial_ttl` sets that of a new entry. `timeout`
        (default: 30) limits the wait for other updates, and the retries.
        """
        with closing(self._store.for_write().update(key, default, [ttl, initial_ttl, timeout]).wait()) as update:
            while True:
                if (written := update.write(change(update.read().wait())).wait()) is not None:
                    return written

    def increment(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: Seconds | None = None,
        initial_ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        """Adds to an integer like `update`, and returns the sum. An absent key counts as 0."""
        return self._store.for_write().increment(key, by, [ttl, initial_ttl, timeout]).wait()

    def items(self, prefix: str = "") -> Iterator[plimsoll.Entry]:
        """Returns all entries whose keys start with `prefix`, in order. It reads a page at a time."""
        page = None
        while page is None or page.has_more:
            page = self.list(prefix, after=page.cursor if page else None, limit=1000)
            yield from page.items

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Returns the values of those keys that are present. They form no snapshot."""
        return self._store.current().get_many(key_list(keys)).wait()

    def set_many(self, items: Pairs, ttl: Seconds | None = None) -> None:
        """Writes any number of values. Only a batch of up to 128 keys and 1 MiB is atomic, given transactions."""
        self._store.for_write().set_many(pair_list(items), ttl).wait()

    def delete_many(self, keys: Iterable[str]) -> int:
        """Deletes any number of keys in such batches, and returns how many were present."""
        return self._store.current().delete_many(key_list(keys)).wait()

    def resolve(self, error: Error) -> Any:
        """Finishes a write to a Raft store whose outcome is unknown, at most once, and returns its result."""
        return self._store.current().resolve(error.outcome == "unknown", error.details.get("operation")).wait()

    def watch(self, prefix: str = "", *, after: str | None = None) -> Watch:
        """Returns the changes of the keys with a prefix, from now on or after a position."""
        return Watch(self._store.current().watch(prefix, after).wait(), self._store.engine)

    def lock(
        self,
        key: str,
        *,
        ttl: Seconds | None = None,
        wait: Seconds | None = None,
        clock_bound: Seconds | None = None,
        keep_after_crash: bool = False,
    ) -> Lock:
        """Waits until the key is free, and holds it as a lock that renews itself.

        The lock counts as held for `ttl` (default: 30) after each renewal. After `wait` (default: no limit), the call
        raises AlreadyExists. `clock_bound` is the clock error to allow for: by default the cluster's, and 0 in an SQL store.

        In a folder, the lock is free once this process has ended. Pass `keep_after_crash` if its children may work on.
        """
        return Lock(self._store.for_write().lock(key, ttl, wait, clock_bound, keep_after_crash).wait(), self._store.engine, key)


class Watch(BaseWatch):
    """An iterator over changes, which returns each of them once and in order."""

    def next(self, timeout: Seconds | None = None) -> plimsoll.Change | None:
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

    def lost(self, timeout: Seconds | None = None) -> Error | None:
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
