"""Django's tests of cache backends and sessions, on Plimsoll. `run.sh` copies this file into Django's source package."""

from cache import tests as cache_tests
from django.test import TestCase, override_settings
from sessions_tests import tests as session_tests


def caches_at(location):
    # Nothing is evicted, so Django skips its two tests of culling, as it does for Redis.
    excluded = {"cull", "zero_cull"}
    settings = cache_tests.caches_setting_for_tests(exclude=excluded, BACKEND="plimsoll.django.PlimsollCache", LOCATION=location)
    return override_settings(CACHES=settings)


in_sqlite = caches_at("sqlite-cache")
in_raft = caches_at("plimsoll:raft-cache?store=cache")


@in_sqlite
class SqliteCacheTests(cache_tests.BaseCacheTests, TestCase):
    pass


@in_raft
class RaftCacheTests(cache_tests.BaseCacheTests, TestCase):
    pass


@in_sqlite
class SqliteSessionTests(session_tests.CacheSessionTests):
    pass


@in_raft
class RaftSessionTests(session_tests.CacheSessionTests):
    pass


@in_sqlite
class SqliteCachedDatabaseSessionTests(session_tests.CacheDBSessionTests):
    pass


@in_raft
class RaftCachedDatabaseSessionTests(session_tests.CacheDBSessionTests):
    pass
