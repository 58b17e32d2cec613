"""Converts the arguments that the blocking API and the asyncio API have in common."""

import os
import warnings
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any

from . import _native

Seconds = float | timedelta
Path = str | os.PathLike[str]
Pairs = Mapping[str, Any] | Iterable[tuple[str, Any]]
# The arguments of `_native.Config`. They mean the same in another process.
Source = tuple[str, str, str, str]


def source(kind: str, text: str = "", path: Path = "") -> Source:
    return kind, text, os.fspath(path), "/" if os.path.isabs(path) else os.getcwd()


def config_source(config: Path | Mapping[str, Any] | None) -> Source:
    if isinstance(config, Mapping):
        import json

        return source("text", json.dumps(config, ensure_ascii=False, indent=1, default=_plain))
    if config is not None:
        return source("file", path=config)
    if os.environ.get("PLIMSOLL_CONFIG"):
        warnings.warn(_native.IGNORED_CONFIG, RuntimeWarning, stacklevel=3)
    return source("builtin")


def _plain(part: object) -> object:
    if isinstance(part, timedelta):
        return f"{part // timedelta(milliseconds=1)}ms"
    if isinstance(part, os.PathLike):
        return os.fspath(part)
    if isinstance(part, Mapping):
        return dict(part)
    raise TypeError(f"a configuration can't contain a {type(part).__name__}")


def cluster_source(addresses: str | Iterable[str], secret_file: Path) -> Source:
    return source("cluster", addresses if isinstance(addresses, str) else ",".join(addresses), secret_file)


def key_list(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, str):
        raise TypeError("the keys are one str; pass a list of keys")
    return list(keys)


def pair_list(items: Pairs) -> list[tuple[str, Any]]:
    return list(items.items() if isinstance(items, Mapping) else items)
