"""A cache backend for Django, which the workers of a server share:

    CACHES = {"default": {"BACKEND": "plimsoll.django.PlimsollCache", "LOCATION": BASE_DIR / "cache"}}

Values are pickled, so whoever can write to the store can run code in the application.
"""

import itertools
import json
import logging
import os
import pickle
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ._arguments import Path
from ._blocking import Store
from ._errors import AlreadyExists, Invalid, NotFound
from ._location import RETRY_SECONDS, Location, kept_store, parse_uri, stored_key

__all__ = ["PlimsollCache"]

_PREFIX = "django/cache"
# A store takes 1 MiB for each write. This leaves room for the key and the encoding.
_PICKLE_BYTES_MAX = 2**20 - 1024
_TTL_SECONDS_MAX = 100 * 365 * 24 * 3600
# The `ttl` of a permanent entry. In Django, a timeout of 0 means the opposite.
_PERMANENT = 0
_logger = logging.getLogger("plimsoll")

# A Raft store keeps its entries in memory, and cached pages would soon fill its quota. A cache may lose its last writes in a
# power failure, so it does not wait for the disk.
_DATABASE = {"name": "database", "kind": "db.sql.sqlite", "file": "django-cache.db", "synchronous": "normal"}
_TABLE = {
    "name": "cache",
    "kind": "store.sql",
    "database": "django:database",
    "table_name": "cache",
    "version_column_name": "version",
    "create_table": True,
    "cleanup_interval": "1m",
}
_FOLDER_CONFIG = json.dumps({"version": "1.0", "namespace": "django", "entries": [_DATABASE, _TABLE]})


def _open(setting: Path) -> Store:
    text = os.fspath(setting)
    is_uri = text.startswith("plimsoll:") or "://" in text
    location = parse_uri(text) if is_uri else Location(path=text)
    source = location.source()
    if location.store or location.addresses:
        return Store(kept_store(source, location.store or "cache"))
    folder = os.path.abspath(location.path)
    # An SQL store makes only the last folder of its path. If this fails, opening the store names the problem.
    with suppress(OSError):
        os.makedirs(os.path.dirname(folder), exist_ok=True)
    # The folder is the base of the configuration's paths. Within its text, `${…}` in a name would be replaced.
    return Store(kept_store(("text", _FOLDER_CONFIG, "", folder), "django:cache"))


def _encode(value: Any) -> int | bytes | None:
    """Returns what the store keeps for a value, or None with a warning if that is too large."""
    # Counters stay readable for other programs.
    if type(value) is int and -(2**63) <= value < 2**63:
        return value
    pickled = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    if len(pickled) > _PICKLE_BYTES_MAX:
        # The key stays out of the log, because that of a session is a secret.
        _logger.warning("a value of %d bytes is not cached; the limit is %d bytes", len(pickled), _PICKLE_BYTES_MAX)
        return None
    return pickled


def _decode(stored: int | bytes) -> Any:
    return stored if isinstance(stored, int) else pickle.loads(stored)


class _Absent(Exception):
    """Ends an update without a write."""


class PlimsollCache(BaseCache):  # type: ignore[misc]
    """Keeps the cache in an SQLite file in a folder, or in the store that a URI names. It evicts nothing."""

    def __init__(self, location: Path, params: dict[str, Any]) -> None:
        super().__init__(params)
        # Django reads these two for every backend.
        if unknown := set(params.get("OPTIONS", {})) - {"MAX_ENTRIES", "CULL_FREQUENCY"}:
            raise ImproperlyConfigured(
                f"the cache has no option {min(unknown)!r}; name a store in LOCATION: plimsoll:///PATH?store=ID"
            )
        if not location or not isinstance(location, str | os.PathLike):
            raise ImproperlyConfigured("the LOCATION of the cache must be a folder, or a URI that starts with plimsoll:")
        try:
            self._store = _open(location)
        except (Invalid, NotFound) as error:
            raise ImproperlyConfigured(f"the LOCATION of the cache: {error}") from error

    def _key(self, key: Any, version: int | None) -> str:
        return stored_key(_PREFIX, self.make_and_validate_key(key, version=version))

    def _ttl(self, timeout: Any) -> float | None:
        """Returns the `ttl` for one of Django's timeouts, or None if the entry expires at once."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None or timeout > _TTL_SECONDS_MAX:
            return _PERMANENT
        return float(timeout) if timeout > 0 else None

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        stored = self._store.get(self._key(key, version))
        return default if stored is None else _decode(stored)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._store.has(self._key(key, version))

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name = self._key(key, version)
        stored = _encode(value)
        ttl = self._ttl(timeout)
        # The old value must not outlive a write that stores nothing.
        if stored is None or ttl is None:
            self._store.delete(name)
        else:
            self._store.set(name, stored, ttl)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._key(key, version)
        stored = _encode(value)
        ttl = self._ttl(timeout)
        if stored is None:
            return False
        if ttl is None:
            return not self._store.has(name)
        try:
            self._store.put(name, stored, ttl, if_absent=True)
        except AlreadyExists:
            return False
        return True

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        def keep(stored: int | bytes | None) -> int | bytes:
            if stored is None:
                raise _Absent
            return stored

        name = self._key(key, version)
        ttl = self._ttl(timeout)
        if ttl is None:
            return self._store.delete(name)
        try:
            self._store.update(name, keep, ttl=ttl, timeout=RETRY_SECONDS)
        except _Absent:
            return False
        return True

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        def add(stored: int | bytes | None) -> int | bytes:
            if stored is None:
                raise ValueError(f"Key '{key}' not found")
            total = _encode(_decode(stored) + delta)
            if total is None:
                raise ValueError(f"The value of the key '{key}' would be too large")
            return total

        # `increment` would create an absent key, and without a deadline.
        return _decode(self._store.update(self._key(key, version), add, timeout=RETRY_SECONDS))

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        # Django's own method reads and then sets, which loses concurrent increments and the deadline.
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._store.delete(self._key(key, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys_by_name = {self._key(key, version): key for key in keys}
        return {keys_by_name[name]: _decode(stored) for name, stored in self._store.get_many(keys_by_name).items()}

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        ttl = self._ttl(timeout)
        if ttl is None:
            self.delete_many(data, version)
            return []
        fitting = {}
        too_large = []
        for key, value in data.items():
            stored = _encode(value)
            if stored is None:
                too_large.append(key)
            else:
                fitting[self._key(key, version)] = stored
        self.delete_many(too_large, version)
        self._store.set_many(fitting, ttl)
        return too_large

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._store.delete_many(self._key(key, version) for key in keys)

    def clear(self) -> None:
        # Other keys can start with the prefix too. These two are the beginnings that `stored_key` gives.
        names = itertools.chain(self._store.keys(f"{_PREFIX}:"), self._store.keys(f"{_PREFIX}#"))
        while batch := list(itertools.islice(names, 1000)):
            self._store.delete_many(batch)
