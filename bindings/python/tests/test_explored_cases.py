"""Common mistakes under `explore`, each with its fix."""
# mypy: ignore-errors

import time
from contextlib import suppress

import pytest

import plimsoll
from plimsoll import AlreadyExists, Conflict, Error, NotFound, explore

LOST_RACE = AlreadyExists, Conflict, NotFound


def put_once(db, *arguments, **options):
    in_doubt = None
    while True:
        try:
            return db.resolve(in_doubt) if in_doubt else db.put(*arguments, **options)
        except Error as error:
            if error.outcome != "unknown":
                raise
            in_doubt = error


def throttle(t, db, is_right):
    def allow():
        while True:
            seen = db.entry("ada")
            times = seen.value if seen else []
            if len(times) >= 1:
                return False
            condition = {"if_version": seen.version} if seen else {"if_absent": True}
            with suppress(*LOST_RACE):
                return db.put("ada", [*times, time.time()], **(condition if is_right else {}))

    actors = [t.actor(name, allow) for name in "ab"]
    t.run()
    assert not all(actor.result for actor in actors)


def foreign_release(t, db, is_right):
    def acquire(name):
        while True:
            with suppress(Error):
                return db.put("lock", name, 5, if_absent=True)
            time.sleep(0.1)

    def work():
        entry = acquire("a")
        db.delete("lock", if_version=entry.version if is_right else None)

    t.actor("a", work)
    b = t.actor("b", acquire, "b")
    t.run()
    assert not b.result or time.time() >= b.result.expires_at or db.get("lock") == "b"


def counter_without_ttl(t, db, is_right):
    def first_hit():
        with suppress(AlreadyExists):
            db.put("hits", 1, 60 if is_right else None, if_absent=True)
            if not is_right:
                db.set("hits", 1, 60)

    t.actor("a", first_hit)
    t.actor("b", first_hit)
    t.run()
    time.sleep(61)
    assert not db.has("hits")


def double_increment(t, db, is_right):
    put = put_once if is_right else plimsoll.Store.put

    def increment():
        while True:
            seen = db.entry("n")
            with suppress(Error):
                return put(db, "n", seen.value + 1, if_version=seen.version)

    db.set("n", 0)
    a, b = t.actor("a", increment), t.actor("b", increment)
    t.run()
    assert not (a.state == b.state == "done") or db.get("n") == 2


def logout(t, db, is_right):
    def request():
        if seen := db.entry("session"):
            with suppress(*LOST_RACE):
                db.put("session", seen.value + 1, 3600, if_version=seen.version if is_right else None)

    db.set("session", 0, 3600)
    t.actor("a", request)
    t.actor("b", request)
    c = t.actor("c", lambda: db.delete("session"))
    t.run()
    assert c.state != "done" or not db.has("session")


def stuck_idempotency(t, db, is_right):
    def handle():
        try:
            mark = db.put("request", "in progress", 30 if is_right else 86400, if_absent=True)
        except AlreadyExists:
            return db.get("request")
        t.step("work")
        return db.put("request", "complete", 86400, if_version=mark.version).value

    t.actor("a", handle)
    t.actor("b", handle)
    t.run()
    time.sleep(60)
    assert handle() == "complete"


def cache_refill(t, db, is_right):
    def read():
        if row := db.get("cache"):
            return row
        with suppress(*LOST_RACE):
            ticket = db.put("cache", "", 10, if_absent=True).version if is_right else None
            return db.put("cache", db.get("row"), 600, if_version=ticket).value
        return db.get("row")

    def write():
        db.set("row", "new")
        db.delete("cache")

    db.set("row", "old")
    t.actor("a", read)
    writer = t.actor("b", write)
    t.run()
    assert writer.state != "done" or read() == "new"


def own_write(t, db, is_right):
    def create(name):
        while True:
            try:
                return bool((put_once if is_right else plimsoll.Store.put)(db, "tag", name, if_absent=True))
            except AlreadyExists:
                return False
            except Error:
                continue

    actors = [t.actor(name, create, name) for name in "ab"]
    t.run()
    assert not any(actor.result is False and db.get("tag") == actor.name for actor in actors)


CASES = throttle, foreign_release, counter_without_ttl, double_increment, logout, stuck_idempotency, cache_refill, own_write


@pytest.mark.parametrize("case", CASES)
def test_mistake_fails_and_its_fix_holds(case, engine):
    db, test = engine.store("app:deployments"), explore(seconds=600)(case)
    with pytest.raises(AssertionError, match=f"failed: {case.__name__}"):
        test(db, False)
    test(db, True)
    assert not list(db.items())
