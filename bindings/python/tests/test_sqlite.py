"""The module sqlite3 on the file of an SQL store: two copies of SQLite in one process."""

import os
import sqlite3
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import pytest
from conftest import PATIENCE, python, running

import plimsoll

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")

CONFIG = """
version: "1.0"
namespace: app
entries:
  - {name: database, kind: db.sql.sqlite, file: app.db, busy_timeout: 60s}
  - {name: records, kind: store.sql, database: "app:database", table_name: records, create_table: true}
"""
INSERT = "INSERT INTO orders VALUES (zeroblob(300))"
SUMMARY = "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM records), * FROM pragma_integrity_check"


def connect() -> "closing[sqlite3.Connection]":
    return closing(sqlite3.connect("app.db", isolation_level=None, timeout=PATIENCE))


def sql(statement: str) -> Any:
    with connect() as database:
        return database.execute(statement).fetchone()


def is_locked_for_others() -> bool:
    code = """
        import sqlite3
        try: sqlite3.connect("app.db", timeout=0).execute("BEGIN EXCLUSIVE")
        except sqlite3.OperationalError as error: print(error)
    """
    return "locked" in python(code)


def in_child(work: Callable[[], object]) -> None:
    child = get_context("fork").Process(target=work, daemon=True)
    child.start()
    child.join(PATIENCE)
    assert child.exitcode == 0


@pytest.fixture(autouse=True, params=["wal", "delete"])
def database(empty_folder: None, request: pytest.FixtureRequest) -> None:
    Path("app.yaml").write_text(CONFIG)
    sql(f"PRAGMA journal_mode = {request.param}")
    sql("CREATE TABLE orders (text)")


def test_concurrent_writers_lose_nothing_while_the_process_forks() -> None:
    def repeat(work: Callable[[str], object]) -> None:
        for number in range(50):
            work(f"{os.getpid()}:{number}")
            time.sleep(0.003)

    with plimsoll.open("app.yaml") as engine, ThreadPoolExecutor() as pool:
        store = engine.store("app:records")
        writers = [pool.submit(repeat, lambda key: store.set(key, "v" * 300)), pool.submit(repeat, lambda _: sql(INSERT))]
        for _ in range(10):
            in_child(lambda: store.set(str(os.getpid()), 1))
        for writer in writers:
            writer.result()
    assert sql(SUMMARY) == (50, 60, "ok")


@pytest.mark.parametrize(
    "visit",
    ["it = sqlite3.connect('app.db'); it.execute('SELECT * FROM orders'); it.close()", "shutil.copytree('.', 'copy')"],
    ids=["select", "copy"],
)
def test_write_after_a_visit_of_the_host_survives_a_crash(visit: str) -> None:
    python(f"""
        import os, plimsoll, shutil, sqlite3, subprocess
        store = plimsoll.open("app.yaml").store("app:records")
        store.set("before", 1)
        {visit}
        subprocess.run([os.environ["PLIMSOLL"], "set", "app:records", "other", "1", "--config", "app.yaml"], check=True)
        store.set("after", 1)
        os._exit(0)
    """)
    assert sql(SUMMARY) == (0, 3, "ok")


def test_host_keeps_its_lock_through_a_fork_and_a_close() -> None:
    with plimsoll.open("app.yaml") as engine, connect() as host:
        store = engine.store("app:records")
        store.set("k", 1)
        host.execute("BEGIN IMMEDIATE")
        in_child(int)
        assert is_locked_for_others()
        assert store.get("k") == 1
        engine.close()
        assert is_locked_for_others()
        host.execute("COMMIT")
        assert not is_locked_for_others()


def test_child_keeps_no_lock_of_a_parent_that_crashes() -> None:
    code = """if True:
        import os, plimsoll, sqlite3, time
        store = plimsoll.open("app.yaml").store("app:records")
        host = sqlite3.connect("app.db")
        host.execute("BEGIN IMMEDIATE")
        if os.fork() == 0: time.sleep(600)
        host.close()
        store.set("k", 1)
        os._exit(0)
    """
    with running(sys.executable, "-c", code) as parent, connect() as host:
        assert parent.wait(PATIENCE) == 0
        # In this mode, even the lock of an idle connection is in the way.
        host.execute("PRAGMA locking_mode = EXCLUSIVE")
        host.execute(INSERT)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_descriptors_are_reused_and_finally_closed() -> None:
    def open_files_after_a_read() -> int:
        with plimsoll.open("app.yaml") as engine:
            engine.store("app:records").get("k")
        count = 0
        for link in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                count += os.readlink(link).startswith(os.path.abspath("app.db"))
        return count

    assert open_files_after_a_read() == 0
    with connect() as host:
        host.execute("BEGIN IMMEDIATE")
        assert len({open_files_after_a_read() for _ in range(5)}) == 1
    assert open_files_after_a_read() == 0
