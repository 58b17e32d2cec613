"""The master and the workers of uWSGI, imitated by its module. `frameworks/test_servers.py` has the real server."""

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from conftest import PATIENCE, python
from test_sqlite import CONFIG as SQLITE

import plimsoll

MASTER = """
import os, sys, time, types
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0, mule_id=lambda: 0)
import plimsoll
"""
WORKER = MASTER.replace("worker_id=lambda: 0", "worker_id=lambda: 1")
CALLS = {
    "blocking": "plimsoll.open_folder('data').store('s').increment('n')",
    "gevent": "import gevent; gevent.spawn(plimsoll.open_folder('data').store('s').increment, 'n').get()",
    "asyncio": """
        import asyncio, plimsoll.aio
        async def count():
            await (await (await plimsoll.aio.open_folder("data")).store("s")).increment("n")
        asyncio.new_event_loop().run_until_complete(count())
    """,
}


def errors_of(code: str) -> str:
    program = [sys.executable, "-c", MASTER + textwrap.dedent(code)]
    return subprocess.run(program, capture_output=True, text=True, check=True, timeout=PATIENCE).stderr


@pytest.mark.parametrize("api", CALLS)
def test_master_gets_no_thread_of_python(api: str) -> None:
    count = "print(plimsoll.open_folder('data').store('s').get('n'), len(sys._current_frames()))"
    assert python(MASTER, CALLS[api], count) == "1 1\n"


def test_warning_of_the_master_goes_to_standard_error_before_its_exit() -> None:
    code = """
        cache = plimsoll.open().store("app:cache")
        cache["k"] = 1
        try:
            cache.lock("k", wait=2)
        except plimsoll.AlreadyExists:
            os._exit(0)
    """
    assert errors_of(code).startswith("warning: plimsoll::call:")


def test_reload_of_a_master_with_the_node_prints_nothing_and_loses_nothing() -> None:
    code = """
        store = plimsoll.open_folder("data").store("s")
        store.increment("n")
        # These descriptors include the engine's event queue. A debug build would abort if it found a data file closed.
        os.closerange(3, 7)
        time.sleep(1.5)
        os._exit(0)
    """
    assert errors_of(code) == ""
    assert python("import plimsoll; print(plimsoll.open_folder('data').store('s').increment('n'))") == "2\n"


# A call runs on the thread of its caller at first, so it may start threads of the engine from there.
STARTS_OF_THREADS = CALLS | {
    "sqlite": "store = plimsoll.open('app.yaml').store('app:records'); store.set('k', 1); store.list()",
}
SIGNALS = """
import pathlib, re, signal
threads = {}
for task in pathlib.Path("/proc/self/task").iterdir():
    try:
        status = (task / "status").read_text()
    except OSError:
        continue
    threads[int(task.name)] = int(re.search(r"SigBlk:\\s*(\\w+)", status)[1], 16)
stops = sum(1 << number - 1 for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
print(threads.pop(os.getpid()), {mask & stops == stops for mask in threads.values()})
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the signals that a thread blocks")
@pytest.mark.parametrize("call", STARTS_OF_THREADS)
@pytest.mark.parametrize("process", [MASTER, WORKER], ids=["master", "worker"])
def test_only_the_main_thread_takes_signals(process: str, call: str) -> None:
    Path("app.yaml").write_text(SQLITE)
    assert python(process, STARTS_OF_THREADS[call], SIGNALS) == "0 {True}\n"


def test_call_keeps_the_signals_that_its_thread_has_blocked() -> None:
    block = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])"
    show = "print(signal.pthread_sigmask(signal.SIG_BLOCK, []) == {signal.SIGUSR1})"
    assert python(WORKER, block, CALLS["blocking"], show) == "True\n"


# uWSGI ends Python in an exit handler of C. The C library has then destroyed the thread-local variables of this thread.
EXIT_OF_UWSGI = """
import ctypes
library = ctypes.PyDLL(None)
library.__cxa_atexit(ctypes.pythonapi.Py_FinalizeEx, None, None)
library.exit(0)
"""
LAST_CALLS = {
    "set": "store.set('k', 1)",
    "update": "store.set('k', raft.update('n', lambda n: n + 1, default=0))",
    "list": "store.set('k', len(raft.list().items))",
    "new engine": "lock.release(); engine.close(); plimsoll.open().store(ID).set('k', 1)",
    "watch": "raft.set('w', 1); next(watch); watch.close(); store.set('k', 1)",
    "lock": "assert lock.is_held(); raft.lock('other').release(); store.set('k', 1)",
    "asyncio": "asyncio.run(save())",
}


@pytest.mark.skipif(sys.platform != "linux", reason="it imitates uWSGI with a function of glibc")
@pytest.mark.parametrize(("id", "is_client"), [("app:records", False), ("app:deployments", False), ("app:deployments", True)])
@pytest.mark.parametrize("call", LAST_CALLS)
def test_exit_handler_of_a_worker_can_make_calls(call: str, id: str, is_client: bool, engine: plimsoll.Engine) -> None:
    code = f"""
        import asyncio, atexit, plimsoll.aio
        ID = {id!r}
        engine = plimsoll.open()
        store, raft = engine.store(ID), engine.store("app:deployments")
        lock, watch = raft.lock("job"), raft.watch()
        async def save():
            await (await (await plimsoll.aio.open()).store(ID)).set("k", 1)
        @atexit.register
        def last_call():
            {LAST_CALLS[call]}
    """
    if is_client:
        engine.store(id).set("this process runs the node", 1)
        engine.store(id).delete("this process runs the node")
    python(WORKER, code, EXIT_OF_UWSGI)
    assert engine.store(id).get("k") == 1
    assert not engine.store("app:deployments").has("job")
