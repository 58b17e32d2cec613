"""`explore` with the habits of Python programs, and on the examples of the manual."""
# mypy: ignore-errors

import bdb
import datetime
import logging
import os
import random
import re
import secrets
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from time import monotonic
from time import time as early_time

import pytest
from conftest import EXAMPLES, TESTS, python

import plimsoll
from plimsoll import Undecided, explore

ROOT = TESTS.parents[2]


@pytest.fixture
def db(engine):
    return engine.store("app:deployments")


def twice(function, **options):
    explore(**options)(lambda t: (t.actor("a", function), t.actor("b", function), t.run()))()


def test_clocks_and_random_values_repeat_and_are_real_again_afterwards(db):
    def write():
        logging.warning("a line with a time")
        db.set("k", str([early_time(), datetime.datetime.now(), uuid.uuid4(), random.random(), secrets.token_hex(), os.getpid()]))

    threads = threading.active_count()
    twice(write)
    assert threading.active_count() == threads and abs(early_time() - time.clock_gettime(time.CLOCK_REALTIME)) < 60


@pytest.mark.parametrize("clock", [early_time, monotonic, lambda: datetime.datetime.now().timestamp()])
def test_pause_reaches_each_clock(clock):
    def hurry():
        start = clock()
        assert clock() - start < 20

    with pytest.raises(AssertionError, match="pause for 60 s"):
        twice(hurry)


CLOCKS = [
    time.time,
    time.time_ns,
    time.monotonic,
    time.monotonic_ns,
    time.perf_counter,
    time.perf_counter_ns,
    datetime.datetime.now,
    datetime.datetime.today,
    lambda: time.clock_gettime(time.CLOCK_REALTIME),
    lambda: time.clock_gettime_ns(time.CLOCK_MONOTONIC),
]


@pytest.mark.parametrize("clock", CLOCKS)
def test_each_clock_moves_and_repeats(db, clock):
    def log():
        stamps = [clock(), clock()]
        db.set("k", str(stamps))
        assert stamps[0] < stamps[1] < clock()

    @explore(faults=0)
    def moves(t):
        assert len({clock() for _ in range(3)}) == 3
        t.actor("a", log)
        t.run()

    moves()


def test_clock_moves_under_a_shared_mutex(db):
    mutex = threading.Lock()

    def new_ids():
        db.get("k")
        with mutex:
            assert len({time.time_ns() for _ in range(3)}) == 3

    twice(new_ids, faults=0)


def test_story_has_the_readings_of_a_library_only_if_they_matter(db):
    library = {}
    exec(compile("import time\ndef stamp():\n    return time.time()", "/site-packages/stamps.py", "exec"), library)

    def read():
        library["stamp"]()
        rows = db.get("members")
        db.set("cached", [rows, library["stamp"]()])

    def revoke():
        db.set("members", "nobody")
        db.set("changed_at", time.time())

    @explore(faults=0)
    def stale_cache(t):
        db.set("members", "ann")
        t.actor("reader", read)
        t.actor("admin", revoke)
        t.run()
        rows, at = db.get("cached")
        assert rows == "nobody" or at < db.get("changed_at")

    with pytest.raises(AssertionError) as failure:
        stale_cache()
    readings = re.findall(r"(\w+) +(\w+)\.py:\d+ +now ->", failure.value.__notes__[0])
    assert readings == [("admin", "test_explore"), ("reader", "stamps")]


def test_watch_lags_behind_a_read(db):
    def follow(position):
        with db.watch(after=position) as changes:
            if db.has("k"):
                try:
                    changes.next(timeout=0)
                except plimsoll.Timeout:
                    raise AssertionError("behind") from None

    def body(t):
        t.actor("writer", db.set, "k", 1)
        t.actor("follower", follow, db.list().position)
        t.run()

    with pytest.raises(AssertionError, match="the watch lags"):
        explore()(body)()
    explore(without=["stale"])(body)()


def test_lock_of_a_crashed_holder_passes_on_in_a_folder():
    def body(t, **options):
        jobs = plimsoll.open_folder("data").store("jobs")
        t.actor("holder", lambda: jobs.lock("job", **options).release())
        t.run()
        if jobs.has("job"):
            with pytest.raises(plimsoll.AlreadyExists):
                jobs.lock("job", wait=1)

    with pytest.raises(pytest.fail.Exception, match="can pass on at once"):
        explore()(lambda t: body(t))()
    explore()(lambda t: body(t, keep_after_crash=True))()


def test_escapes_are_undecided(db):
    mutex = threading.Lock()

    def with_mutex():
        with mutex:
            db.get("k")

    with db.watch() as changes, db.lock("real") as lock, ThreadPoolExecutor() as pool:
        for habit, cause in [
            (with_mutex, "blocks outside the store"),
            (lambda: pool.submit(db.get, "k").result(), "starts a thread"),
            (cache(lambda: db.get("k")), "does not repeat itself"),
            (lambda: next(changes), "older than the test"),
            (lock.release, "older than the test"),
        ]:
            with pytest.raises(Undecided, match=cause):
                twice(habit)
        assert lock.is_held()


def test_actor_that_cannot_be_ended_never_reaches_real_data():
    program = """
        import plimsoll, pytest, time
        db = plimsoll.open().store("app:deployments")
        def insist():
            while True:
                try:
                    return db.set("k", 1)
                except:
                    pass
        with pytest.raises(plimsoll.Undecided, match="except Exception"):
            plimsoll.explore()(lambda t: (t.actor("a", insist), t.run()))()
        time.sleep(0.2)
        print(db.has("k"))
    """
    assert python(program) == "False\n"


def test_failure_keeps_its_exception_and_can_be_replayed_and_drawn(db):
    def work():
        with db.lock("job", ttl=5) as lock:
            db.set("owner", lock.token)
            if db.get("owner") != lock.token:
                raise KeyError("two holders")

    with pytest.raises(KeyError) as first:
        twice(work, page="page.html")
    story = first.value.__notes__[0]
    assert re.search(r'test_explore.py:\d+ +lock "job" -> token', story) and "two holders" in Path("page.html").read_text()
    with pytest.raises(KeyError) as again:
        twice(work, replay=story.split('"')[-2])
    assert again.value.__notes__[0].splitlines()[1:] == story.splitlines()[1:]
    twice(work, without=["pause", "unknown"])


def test_actors_share_a_folder_however_they_spell_it_but_no_random_numbers():
    def draw(folder):
        random.seed(42)
        store = plimsoll.open_folder(folder).store("ids")
        store.set("own", random.Random().random())
        store.increment(str(random.random()))

    @explore(faults=0)
    def collide(t):
        t.actor("a", draw, "./data/")
        t.actor("b", draw, Path("data").absolute())
        t.run()
        assert next(plimsoll.open_folder("data").store("ids").items()).value == 2

    collide()


def test_two_names_for_the_same_data_share_it_or_are_an_error():
    def count(*stores):
        @explore(faults=0)
        def both(t):
            for store in stores:
                t.actor("a", store().increment, "n")
            t.run()
            assert stores[0]().get("n") == 2

        both()

    def client(host):
        return lambda: plimsoll.connect(host, secret_file=host).store("shop")

    with pytest.raises(Undecided, match="may mean the same data"):
        count(client("127.0.0.1"), client("127.0.0.2"))
    for host in "127.0.0.1", "127.0.0.2":
        Path(host).write_text("a copy of the secret")
    count(client("127.0.0.1"), client("127.0.0.2"))

    entry = {"name": "s", "kind": "store.kv.raft", "namespace": "shop"}
    config = {
        "version": "1.0",
        "namespace": "app",
        "entries": [entry],
        "cluster": {"enabled": True, "raft": {"data_dir": "data"}},
    }
    count(lambda: plimsoll.open(config).store("app:s"), lambda: plimsoll.open_folder("data").store("shop"))


def test_data_of_a_fixture_is_reported(db, recwarn):
    twice(lambda: db.set("k", 1))
    assert not any("empty stores" in str(it.message) for it in recwarn)
    db.set("coupon", 5)
    with pytest.warns(RuntimeWarning, match="has written to 'app:deployments'"):
        twice(lambda: db.get("coupon"))


def test_exception_from_a_fault_ends_only_its_actor(db):
    def wrapped(kind, **condition):
        def save():
            try:
                db.put("k", 1, **condition)
            except plimsoll.Error as error:
                raise kind("not saved") from error

        return save

    twice(wrapped(OSError))
    for kind, condition in (AssertionError, {}), (OSError, {"if_absent": True}):
        with pytest.raises(kind, match="not saved"):
            twice(wrapped(kind, **condition))


@pytest.mark.parametrize("is_first", [True, False])
def test_library_that_reads_the_clock_gets_a_verdict_and_a_replay(db, is_first):
    mutex, created = threading.Lock(), []

    def count():
        with mutex:
            created.append(created or time.time())

    def claim():
        is_first and count()
        db.set("owner", os.getpid())
        count()
        assert db.get("owner") == os.getpid(), "overwritten"

    with pytest.raises(AssertionError, match="overwritten") as failure:
        twice(claim)
    created.clear()
    with pytest.raises(AssertionError, match="overwritten"):
        twice(claim, replay=failure.value.__notes__[0].split('"')[-2])


def test_clock_library_is_refused_and_leaves_the_real_clock():
    program = """
        import plimsoll, pytest, time, time_machine
        def explored(prepare):
            plimsoll.explore()(lambda t: (prepare(), t.actor("a", time.time), t.run()))()
        trip = time_machine.travel(1000, tick=False)
        for prepare in trip.start, time.time:
            with pytest.raises(plimsoll.Undecided, match="replaced the clock"):
                explored(prepare)
        trip.stop()
        explored(time.time)
        with trip:
            explored(time.time)
            assert time.time() == 1000
        assert abs(time.time() - time.clock_gettime(time.CLOCK_REALTIME)) < 60
    """
    assert python(program).count("holds") == 2


def test_frozen_clock_is_refused():
    program = """
        import freezegun, plimsoll, pytest
        frozen, explored = freezegun.freeze_time("2020-01-01"), plimsoll.explore()
        body = lambda t: (t.actor("a", t.step), t.run())
        for test in frozen(explored(body)), explored(frozen(body)):
            with pytest.raises(plimsoll.Undecided, match="replaced the clock"):
                test()
        explored(body)()
    """
    assert python(program).count("holds") == 1


def test_error_in_finally_hides_no_assertion(db):
    def work():
        lock = db.lock("l", ttl=5)
        try:
            assert lock.is_held(), "lost"
        finally:
            lock.release()

    with pytest.raises(AssertionError, match="lost"):
        twice(work)


def test_debugger_can_stop_in_a_replay():
    class Patient(bdb.Bdb):
        def user_line(self, frame):
            time.sleep(5)
            self.set_continue()

        user_opcode = user_line

    def work():
        Patient().set_trace()
        raise KeyError

    with pytest.raises(KeyError):
        twice(work, replay="3-0.0")


def example(page):
    return re.search(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)[1]


def test_example_of_the_page_holds():
    assert python(example("explore.md"), "test_seat_is_sold_once()").startswith("holds: ")


def done(actors):
    return sum(actor.state == "done" for actor in actors)


@explore(preemptions=1, seconds=600)
def test_first_example_counts_once(t):
    actors = [t.actor(name, exec, EXAMPLES[0], {}) for name in "ab"]
    t.run()
    assert done(actors) <= plimsoll.open_folder("data").store("jobs").get("visits") <= 2


@explore(preemptions=1, seconds=600)
def test_transfer_keeps_the_sum(t, db):
    for name in "ab":
        t.actor(name, exec, EXAMPLES[1], {})
    t.run()
    assert sum(entry.value for entry in db.items(prefix="account:")) == 100


@explore(preemptions=1, seconds=600)
def test_updates_count_once_and_the_limit_expires(t, db):
    actors = [t.actor(name, exec, example("calls.md"), {"store": db, "user": "u"}) for name in "ab"]
    t.run()
    time.sleep(60)
    assert done(actors) <= len(db["tags"]) <= 2 and not db.has("requests:u")


@explore(seconds=600)
def test_tickets_are_sold_once(t):
    app = {}
    exec((ROOT / "examples/tickets/app.py").read_text(), app)
    actors = [t.actor(name, app["book"], name) for name in "ab"]
    t.run()
    seats = [app["book"](name) for name in "ab"]
    assert sorted(seats) == [1, 2] and all(actor.result in (None, seat) for actor, seat in zip(actors, seats, strict=True))
