#!/usr/bin/env python3
"""Measures the adapters for `limits` and Django beside the frameworks' own backends, from four processes, on Linux.

    pip install redis hiredis diskcache limits django        # beside the package plimsoll, with redis-server on the PATH
    python benches/frameworks.py [--rounds N] [--seconds S]

It prints the table of docs/benchmarks.md. The data is in the working directory, as in everyday.py.
"""

import argparse

import redis
from everyday import Measure, System, Worker, cleanup, new_folder, options, row

EVERYONE = slice(None)
LIMITER = """
import random, limits, plimsoll.limits
s = limits.strategies.STRATEGIES[{strategy!r}](limits.storage.storage_from_string({uri!r}))
generous = limits.parse("1000000/minute")
strict = limits.parse("100/minute")
"""
CACHE = """
import django, random
from django.conf import settings
from django.core.cache import caches
from django.core.management.commands import createcachetable
pragmas = {{"init_command": "PRAGMA journal_mode=wal; PRAGMA synchronous=normal", "transaction_mode": "IMMEDIATE", "timeout": 60}}
database = {{"ENGINE": "django.db.backends.sqlite3", "NAME": {folder!r} + "/db", "OPTIONS": pragmas}}
settings.configure(CACHES={{"default": {cache!r}}}, DATABASES={{"default": database}})
django.setup()
createcachetable.Command().handle(database="default", verbosity=0, dry_run=False)
s = caches["default"]
PAGE = "<p>A line of a page.</p>\\n" * 2000
"""


class Adapter(System):
    """Four workers whose variable `s` is the same limiter or cache."""

    def __init__(self) -> None:
        self.pids = []
        self.folder = new_folder()

    def redis_uri(self, sync: str) -> str:
        port = self.start_redis(self.folder)
        with redis.Redis("127.0.0.1", port) as server:
            server.config_set("appendfsync", sync)
        return f"redis://127.0.0.1:{port}"

    def start_workers(self, code: str) -> None:
        self.workers = [Worker(code) for _ in range(4)]


def compare(work: str, call: str, systems: dict[str, Adapter]) -> None:
    measures: dict[str, Measure] = {name: system.rate(call, EVERYONE) for name, system in systems.items()}
    row(work, "calls/s", measures.pop("Plimsoll"), measures)


def limiters(strategy: str) -> None:
    own = Adapter()
    peer = Adapter()
    own.start_workers(LIMITER.format(strategy=strategy, uri=f"plimsoll://{own.folder}"))
    # A Raft store syncs each write.
    peer.start_workers(LIMITER.format(strategy=strategy, uri=peer.redis_uri("always")))
    systems = {"Plimsoll": own, "Redis": peer}
    compare(f"{strategy}: 10,000 visitors", "s.hit(strict, str(random.randrange(10_000)))", systems)
    compare(f"{strategy}: one visitor, admitted", "s.hit(generous, 'one')", systems)
    compare(f"{strategy}: one visitor, refused", "s.hit(strict, 'one')", systems)


def caches() -> None:
    systems = {"Plimsoll": Adapter(), "Redis": Adapter(), "database": Adapter()}
    # No cache waits for a sync, and each keeps its writes if a process is killed.
    without_culling = {"OPTIONS": {"MAX_ENTRIES": 10**6}}
    settings: dict[str, dict[str, object]] = {
        "Plimsoll": {"BACKEND": "plimsoll.django.PlimsollCache", "LOCATION": systems["Plimsoll"].folder},
        "Redis": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": systems["Redis"].redis_uri("everysec")},
        "database": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "t", **without_culling},
    }
    for name, system in systems.items():
        system.start_workers(CACHE.format(folder=system.folder, cache=settings[name] | {"TIMEOUT": 3600}))
        system.workers[0]("s.set_many(dict.fromkeys(range(10_000), DOCUMENT)); s.set('page', PAGE); s.set('n', 0)")
    compare("cache: `get` of 300 bytes", "s.get(random.randrange(10_000))", systems)
    compare("cache: `get` of 50 kB", "s.get('page')", systems)
    compare("cache: `set` of 300 bytes", "s.set(random.randrange(10_000), DOCUMENT)", systems)
    compare("cache: `set` of 50 kB", "s.set(f'page:{random.randrange(100)}', PAGE)", systems)
    compare("cache: `incr` of one key", "s.incr('n')", systems)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="length of one measurement")
    parser.parse_args(namespace=options)
    print("| work | unit | Plimsoll | beside | its figure | ratio (range) |\n|---|---|--:|---|--:|--:|", flush=True)
    for strategy in "fixed-window", "sliding-window-counter", "moving-window":
        with cleanup:
            limiters(strategy)
    with cleanup:
        caches()


if __name__ == "__main__":
    main()
