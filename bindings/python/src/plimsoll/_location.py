"""Where an adapter for a framework keeps its entries: the store that a URI names, and the key within it."""

import hashlib
import os
import re
from dataclasses import dataclass
from functools import cache
from urllib.parse import unquote

from ._arguments import Source, cluster_source, config_source, source
from ._errors import Invalid
from ._process import ProcessStore, kept_engine

# During an outage, a write starts no attempt after this time. gunicorn kills a worker whose request takes 30 s.
RETRY_SECONDS = 4
# A key of this size fits every store, also an SQL table with `VARCHAR(255)`.
_KEY_BYTES_MAX = 250
# `urllib` rejects a list of several IPv6 addresses.
_URI = re.compile(
    r"(?:async\+)?plimsoll:(?://(?P<addresses>[^/?]*))?(?P<path>[^?]*)(?:\?(?P<query>.*))?", re.DOTALL | re.IGNORECASE
)


@dataclass(frozen=True)
class Location:
    """A path or the addresses of a cluster, with the parameters of the URI. A missing part is empty."""

    path: str = ""
    addresses: str = ""
    store: str = ""
    secret_file: str = ""

    def source(self) -> Source:
        """Returns the engine that has the store. Raises Invalid if the parts do not fit together."""
        if self.addresses:
            if ":" not in self.addresses:
                raise Invalid(
                    f"{self.addresses!r} is a host without a port; a folder needs three slashes, as in plimsoll:///srv/data"
                )
            if self.path not in ("", "/"):
                raise Invalid(f"a cluster has no path; to name a store, write ?store=NAME in place of {self.path!r}")
            if not self.secret_file:
                raise Invalid("the secret of the cluster is missing; add ?secret_file=PATH")
            return cluster_source(self.addresses, self.secret_file)
        if self.secret_file:
            raise Invalid("only a cluster has a secret_file; name its nodes, as in plimsoll://a:7947,b:7947")
        if not self.path:
            raise Invalid("the folder is missing; write it as in plimsoll:///srv/data")
        # Only the ids in a configuration have a namespace.
        if ":" in self.store:
            return config_source(self.path)
        # Otherwise a misspelled configuration would become a new, empty folder.
        if self.path.endswith((".yaml", ".yml", ".json")) or os.path.isfile(self.path):
            raise Invalid(f"{self.path!r} names a file; for a configuration, write plimsoll:///PATH?store=NAMESPACE:NAME")
        return source("folder", path=self.path)


def parse_uri(uri: str) -> Location:
    parts = _URI.fullmatch(uri)
    if not parts:
        # Another system's URI can contain a password, so the message does not repeat it.
        raise Invalid("the URI has another scheme; write it as in plimsoll:///srv/data")
    parameters = {}
    for parameter in filter(None, (parts["query"] or "").split("&")):
        name, _, value = parameter.partition("=")
        if name not in ("store", "secret_file"):
            raise Invalid(f"the URI has the unknown parameter {name!r}; use store or secret_file")
        if not value:
            raise Invalid(f"the parameter {name} of the URI is empty")
        parameters[name] = unquote(value)
    return Location(path=unquote(parts["path"]), addresses=parts["addresses"] or "", **parameters)


@cache
def kept_store(source: Source, id: str, is_async: bool = False) -> ProcessStore:
    """Opens a store once for each process. Django makes a backend for each thread, and under ASGI for each request."""
    store = ProcessStore(kept_engine(source), id, is_async).opened()
    if not store.current().info().conditional_put:
        raise Invalid(f"{id} has no conditional writes; use a Raft store, or an SQL store with version_column_name")
    return store


def stored_key(prefix: str, key: str) -> str:
    """Returns a valid key for any text, which may come from a visitor. No text has the key of another text."""
    plain = f"{prefix}:{key}"
    # This excludes NUL and lone surrogates, which no key may contain.
    if plain.isprintable() and len(plain.encode()) <= _KEY_BYTES_MAX:
        return plain
    return f"{prefix}#{hashlib.sha256(key.encode(errors='surrogatepass')).hexdigest()}"
