"""The end of the interpreter, which differs between versions of Python."""

import pytest
from conftest import python

import plimsoll

# `stay` holds a daemon thread in Python code, and `Slow` lets it ask for the GIL during the finalization.
DAEMON = """
    import asyncio, sys, threading, time, plimsoll, plimsoll.aio
    cache = plimsoll.open().store("app:cache")
    watch, inside = cache.watch(), threading.Event()
    cache["k"] = 1
    def stay(*arguments):
        inside.set()
        while True:
            time.sleep(0.001)
    class Slow:
        total_seconds = stay
        def __del__(self, sleep=time.sleep):
            sleep(0.1)
    async def put():
        await (await (await plimsoll.aio.open()).store("app:cache")).put("k", 1)
    sys.modules["slow"] = Slow()
    plimsoll.Entry.__init__ = plimsoll.Error.__init__ = stay
"""


@pytest.mark.parametrize(
    "call", ["cache.list()", "next(watch)", "cache.set('', 1)", "cache.set('k', 1, Slow())", "asyncio.run(put())"]
)
def test_exit_is_clean_while_a_daemon_thread_is_inside_a_call(call: str) -> None:
    python(DAEMON, f"threading.Thread(target=lambda: {call}, daemon=True).start(); inside.wait()")


HANDLERS = {
    "before the import": """
        atexit.register(lambda: store.set("k", 1))
        import plimsoll
        store = plimsoll.open().store(ID)
    """,
    "that imports": """
        atexit.register(lambda: __import__("plimsoll").open().store(ID).set("k", 1))
    """,
    "that waits for a daemon thread": """
        ends = threading.Event()
        writer = threading.Thread(target=lambda: ends.wait() and store.put("k", 1), daemon=True)
        atexit.register(lambda: ends.set() or writer.join())
        import plimsoll
        store = plimsoll.open().store(ID)
        writer.start()
    """,
    "with asyncio": """
        async def save():
            await (await (await plimsoll.aio.open()).store(ID)).set("k", 1)
        atexit.register(lambda: asyncio.run(save()))
        import asyncio, plimsoll.aio
    """,
}


@pytest.mark.parametrize("id", ["app:records", "app:deployments", "app:sessions"])
@pytest.mark.parametrize("handler", HANDLERS)
def test_exit_handler_writes(handler: str, id: str, engine: plimsoll.Engine) -> None:
    python(f"import atexit, threading; ID = {id!r}", HANDLERS[handler])
    assert engine.store(id).get("k") == 1


def test_lock_is_held_during_exit_handlers_and_released_after_them(engine: plimsoll.Engine) -> None:
    code = """
        import atexit
        atexit.register(lambda: print(lock.is_held()))
        import plimsoll
        lock = plimsoll.open().store("app:deployments").lock("job")
    """
    assert python(code) == "True\n"
    assert not engine.store("app:deployments").has("job")
