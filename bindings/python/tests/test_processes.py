"""Exit, fork, and servers with several workers."""

import os
import pickle
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path

import pytest
from conftest import INCREMENT, PATIENCE, python, running, wait_until

import plimsoll

START = """
    import asyncio, multiprocessing, os, sys, threading, time
    import plimsoll, plimsoll.aio
    engine = plimsoll.open()
    jobs = engine.store("app:deployments")
"""


@pytest.mark.parametrize(
    "holder", ["lock = jobs.lock('job')", "plimsoll.open().store('app:deployments').lock('job')"], ids=["held", "dropped"]
)
def test_exit_releases_a_lock(holder: str) -> None:
    python(START, "import warnings; warnings.simplefilter('ignore', RuntimeWarning)", holder)
    assert python(START, "print(jobs.has('job'))") == "False\n"


def test_exit_is_silent_and_keeps_the_lock_of_a_daemon_thread() -> None:
    code = """
        lock, watch = jobs.lock("job"), jobs.watch("nothing")
        def write():
            while True:
                jobs.set("k", 1)
        async def wait():
            store = await (await plimsoll.aio.open()).store("app:cache")
            await asyncio.gather((await store.watch()).next(), (await store.lock("k")).lost(), store.lock("k"))
        for work in (write, watch.next, lock.lost, lambda: jobs.lock("job"), lambda: asyncio.run(wait())):
            threading.Thread(target=work, daemon=True).start()
        time.sleep(0.3)
    """
    python(START, code)
    assert python(START, "print(jobs.has('job'))") == "True\n"


def test_engines_that_nothing_refers_to_close() -> None:
    for number in range(10):
        assert plimsoll.open().store("app:deployments").get("n", 0) == number
        plimsoll.open().store("app:deployments").set("n", number + 1)
    plimsoll.open().close()
    assert python(START, "print(jobs.put('n', 0).value)") == "0\n"


def test_child_uses_inherited_stores_but_not_locks_and_watches() -> None:
    code = """
        cache = engine.store("app:cache")
        cache.set("k", "parent")
        async def opened():
            return await (await plimsoll.aio.open()).store("app:deployments")
        async_jobs = asyncio.run(opened())
        asyncio.run(async_jobs.has("k"))

        with jobs.lock("job") as lock, jobs.watch("k") as watch:
            if os.fork() == 0:
                os.chdir("/")
                for call in (lock.release, lock.is_held, lock.lost, watch.next):
                    try:
                        call()
                    except plimsoll.Invalid as error:
                        print(error.details["reason"])
                print(cache.get("k"), jobs.has("job"))
                jobs.set("k", 1)
                asyncio.run(async_jobs.set("k", 2))
                sys.exit()
            assert os.wait()[1] == 0
            print(lock.is_held(), jobs.has("job"), [next(watch).events[0].entry.value for _ in range(2)])
    """
    assert python(START, code).splitlines() == ["forked"] * 4 + ["None True", "True True [1, 2]"]


def test_closed_engine_stays_closed_in_a_child() -> None:
    code = """
        engine.close()
        if os.fork() == 0:
            try:
                jobs.set("k", 1)
            except plimsoll.Unavailable as error:
                print(error)
        else:
            os.wait()
    """
    assert python(START, code) == "the engine is closed\n"


def test_forked_pool_shares_raft_and_sqlite_stores_while_the_parent_writes() -> None:
    code = """
        records = engine.store("app:records")
        def work(number):
            records.set(f"child:{number}", increment(jobs, "n"))
        def keep_writing():
            while not done.is_set():
                records.set("parent", jobs.put("parent", 1).version)
        done = threading.Event()
        writer = threading.Thread(target=keep_writing)
        writer.start()
        with multiprocessing.get_context("fork").Pool(4, maxtasksperchild=1) as pool:
            pool.map(work, range(40), chunksize=4)
        done.set()
        writer.join()
        assert sorted(entry.value for entry in records.list("child:").items) == list(range(1, 41))
    """
    python(START, INCREMENT, code)


def test_resolve_returns_the_entry_of_a_write_to_a_paused_node(engine: plimsoll.Engine) -> None:
    node_code = textwrap.dedent(START) + "jobs.set('k', 0); print(flush=True); time.sleep(600)"
    with running(sys.executable, "-c", node_code, stdout=subprocess.PIPE) as node:
        assert node.stdout and node.stdout.readline()
        jobs = engine.store("app:deployments")
        old = jobs.put("k", 1)
        node.send_signal(signal.SIGSTOP)
        os.waitpid(node.pid, os.WUNTRACED)
        with pytest.raises(plimsoll.Error) as caught:
            jobs.put("k", [None, b"", []], if_version=old.version)
        node.send_signal(signal.SIGCONT)

        error = pickle.loads(pickle.dumps(caught.value))
        assert (error.outcome, error.retryable) == ("unknown", False)
        entry = jobs.resolve(caught.value)
        assert (entry, entry.value) == (jobs.entry("k"), [None, b"", []])


APPLICATION = """
counter = plimsoll.open().store("app:deployments")
def application(environ, start_response):
    body = str(increment(counter, "n")).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


@pytest.mark.parametrize("mode", ["plain", "preload", "master is node"])
def test_gunicorn_counts_exactly_while_a_worker_is_killed(mode: str) -> None:
    Path("app.py").write_text(INCREMENT + APPLICATION + ("counter.set('started', 1)" if mode == "master is node" else ""))
    Path("gunicorn.conf.py").write_text("def post_fork(server, worker): open(f'worker-{worker.pid}', 'w').close()")
    steps: list[int] = []
    failures: list[Exception] = []
    done = threading.Event()

    def step() -> int:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=PATIENCE) as response:
            return int(response.read())

    def count() -> None:
        while not done.is_set():
            try:
                steps.append(step())
            except (OSError, HTTPException) as error:
                failures.append(error)
                time.sleep(0.1)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        address = f"--bind=fd://{listener.fileno()}"
        command = [sys.executable, "-m", "gunicorn", "--workers=4", address, "--no-control-socket", "app"]
        with running(*command, *(["--preload"] if mode != "plain" else []), pass_fds=[listener.fileno()]) as master:
            try:
                clients = [pool.submit(count) for _ in range(4)]
                wait_until(lambda: len(steps) > 40)
                node = int(Path(".plimsoll/_sys/raft/lock").read_text().split()[1].rstrip(","))
                workers = [int(path.name.partition("-")[2]) for path in Path().glob("worker-*")]
                assert node in ([master.pid] if mode == "master is node" else workers)
                os.kill(node if node in workers else workers[0], signal.SIGKILL)
                goal = len(steps) + 40
                wait_until(lambda: len(steps) > goal)
            finally:
                done.set()
            for client in clients:
                client.result()
            last = step()

    # Only the request of the killed worker may fail, and it may have counted.
    assert len(failures) <= 1, failures
    assert len(set(steps)) == len(steps)
    assert max(steps) < last <= len(steps) + len(failures) + 1
