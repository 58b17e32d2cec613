"""Measures what a page and a whole listing of a store cost the PostgreSQL server.

Usage: python benches/postgres.py PLIMSOLL

The script starts a server of its own, fills a store, and lists it with the program PLIMSOLL. The
baseline is the plain query for the same pages, which checks neither deadlines nor sizes. Both are
measured inside the server, by pg_stat_statements, so the build of Plimsoll does not matter.
"""

import glob
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

ROUNDS = 5
PAGE = 1000
BINARIES = sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1]
# PostgreSQL refuses to run as root.
SERVER_USER = "nobody" if os.getuid() == 0 else None
SETTINGS = "-h '' -c shared_preload_libraries=pg_stat_statements -c pg_stat_statements.track_planning=on"
CONFIG = """version: "1.0"
namespace: app
entries:
  - {{name: db, kind: db.sql.postgres, host: "{folder}", database: postgres, username: app}}
  - {{name: s, kind: store.sql, database: "app:db", table_name: kv, create_table: true}}
"""


def run(*command: str, input: str | None = None, user: str | None = None) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, input=input, user=user).stdout


def sql(text: str) -> str:
    login = ["-h", os.getcwd(), "-U", "app", "postgres"]
    return run(f"{BINARIES}/psql", "-XAtq", "-v", "ON_ERROR_STOP=1", *login, input=text).strip()


def rows_read() -> int:
    # A server process reports its statistics as it ends.
    while sql("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'") != "1":
        time.sleep(0.05)
    return int(sql("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'kv'"))


def measure(work: Callable[[], object]) -> tuple[int, float]:
    """Returns the rows that the server reads for the work, and its milliseconds."""
    before = rows_read()
    sql("SELECT pg_stat_statements_reset()")
    work()
    total = "SELECT sum(total_plan_time + total_exec_time) FROM pg_stat_statements"
    milliseconds = float(sql(f"""{total} WHERE query LIKE '%FROM "kv"%'"""))
    return rows_read() - before, milliseconds


def compare(name: str, work: Callable[[], object], cursors: list[str]) -> None:
    page = """SELECT * FROM "kv" WHERE key > '{}' ORDER BY key LIMIT {};"""
    plain = "\n".join(page.format(cursor, PAGE) for cursor in cursors)
    rounds = [(measure(work), measure(lambda: sql(plain))) for _ in range(ROUNDS)]
    (rows, _), (plain_rows, _) = rounds[-1]
    ms = statistics.median(store[1] for store, _ in rounds)
    plain_ms = statistics.median(baseline[1] for _, baseline in rounds)
    ratios = sorted(store[1] / baseline[1] for store, baseline in rounds)
    ratio = f"{statistics.median(ratios):.1f}x ({ratios[0]:.1f} to {ratios[-1]:.1f})"
    print(f"| {name} | {rows:,} | {plain_rows:,} | {ms:.1f} | {plain_ms:.1f} | {ratio} |", flush=True)


def list_stores(program: str) -> None:
    def plimsoll(verb: str, *arguments: str) -> str:
        return run(program, verb, "app:s", *arguments, "--config", "config.yaml")

    sql("CREATE EXTENSION pg_stat_statements")
    plimsoll("set", "first", "1")
    for keys in (20_000, 200_000):
        value = """convert_to('"' || repeat('x', 100) || '"', 'UTF8')"""
        rows = f"SELECT 'session:' || md5(i::text), {value} FROM generate_series(1, {keys}) i"
        sql(f"TRUNCATE kv; INSERT INTO kv {rows}; VACUUM ANALYZE kv")
        cursors = ["", *sql("SELECT key FROM kv ORDER BY key").split()[PAGE - 1 :: PAGE]]
        compare(f"a page, {keys:,} keys", lambda: plimsoll("list", "--limit", str(PAGE), "--json"), [""])
        compare(f"a whole listing, {keys:,} keys", lambda: plimsoll("export"), cursors)


def main() -> None:
    program = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        if SERVER_USER:
            shutil.chown(folder, SERVER_USER)
        with open("config.yaml", "w") as config:
            config.write(CONFIG.format(folder=folder))
        run(f"{BINARIES}/initdb", "-N", "-A", "trust", "-U", "app", "-E", "UTF8", "--locale=C", "data", user=SERVER_USER)
        control = [f"{BINARIES}/pg_ctl", "-D", "data", "-l", "log"]
        run(*control, "-o", f"{SETTINGS} -k {folder}", "start", user=SERVER_USER)
        try:
            list_stores(program)
        finally:
            run(*control, "stop", user=SERVER_USER)


if __name__ == "__main__":
    main()
