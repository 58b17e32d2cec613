"""Applications with a limit of 100 requests, under real web servers that recycle their workers."""

import ctypes
import os
import re
import signal
import socket
import subprocess
import sys
import sysconfig
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

import plimsoll

STRATEGIES = ["fixed-window", "moving-window", "sliding-window-counter"]
# Only keeps a test that hangs from blocking the run.
PATIENCE = 60

# Each application notes which processes have answered.
FLASK = """
import os, flask, flask_limiter, flask_limiter.util, plimsoll.limits
app = flask.Flask(__name__)
app.before_request(lambda: open(f"worker-{os.getpid()}", "w").close())
address = flask_limiter.util.get_remote_address
limiter = flask_limiter.Limiter(
    address, app=app, storage_uri="plimsoll:data", strategy=os.environ["STRATEGY"], default_limits=["100/hour"]
)
app.get("/")(lambda: "hello")
"""
FASTAPI = """
import os, fastapi, slowapi, plimsoll.limits
def address(request):
    open(f"worker-{os.getpid()}", "w").close()
    return request.client.host
app = fastapi.FastAPI()
limiter = app.state.limiter = slowapi.Limiter(address, storage_uri="plimsoll:data", strategy=os.environ["STRATEGY"])
@app.get("/")
@limiter.limit("100/hour")
async def hello(request: fastapi.Request):
    return "hello"
"""
ASYNCIO = """
import os, fastapi, limits, limits.aio.strategies, plimsoll.limits
app = fastapi.FastAPI()
limiter = limits.aio.strategies.STRATEGIES[os.environ["STRATEGY"]](limits.storage.storage_from_string("async+plimsoll:data"))
@app.get("/")
async def hello():
    open(f"worker-{os.getpid()}", "w").close()
    return fastapi.Response(status_code=200 if await limiter.hit(limits.parse("100/hour")) else 429)
"""
# The period is so long because django-ratelimit aligns its windows with the clock.
DJANGO = """
import os
from django import conf, http, urls
from django.core import asgi, wsgi
from django_ratelimit.decorators import ratelimit
conf.settings.configure(
    ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="test", SESSION_ENGINE="django.contrib.sessions.backends.cache",
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    CACHES={"default": {"BACKEND": "plimsoll.django.PlimsollCache", "LOCATION": "data"}},
)
@ratelimit(key="ip", rate="100/3000d", block=False)
def hello(request):
    open(f"worker-{os.getpid()}", "w").close()
    request.session["has_visited"] = True
    return http.HttpResponse(status=429 if request.limited else 200)
urlpatterns = [urls.path("", hello)]
app = asgi.get_asgi_application() if "uvicorn" in os.environ["SERVER"] else wsgi.get_wsgi_application()
"""
# With this line, a master that loads the application runs the node.
FIRST_WRITE = "import plimsoll; other = plimsoll.open_folder('data').store('other'); other.increment('starts')"

UWSGI_APPLICATION = f"--wsgi-file app.py --callable app --pythonpath {sysconfig.get_path('platlib')}"
UWSGI = f"uwsgi_python3 --http-socket fd://FD --die-on-term --disable-logging --processes 3 {UWSGI_APPLICATION}"
GUNICORN = f"{sys.executable} -m gunicorn --bind fd://FD --no-control-socket --workers 3 --max-requests 25 app:app"
RECYCLING = "--master --max-requests 25 --min-worker-lifetime 1"
SERVERS = {
    "gunicorn": GUNICORN,
    "gunicorn with preload": f"{GUNICORN} --preload",
    "uwsgi": f"{UWSGI} {RECYCLING}",
    "uwsgi with threads": f"{UWSGI} {RECYCLING} --enable-threads",
    "uwsgi with lazy apps": f"{UWSGI} {RECYCLING} --enable-threads --lazy-apps",
    "uvicorn": f"{sys.executable} -m uvicorn --fd FD --workers 3 --limit-max-requests 25 --no-access-log app:app",
}
CASES = [
    *(("flask", server, strategy) for server in SERVERS if server != "uvicorn" for strategy in STRATEGIES),
    *((application, "uvicorn", strategy) for application in ("fastapi", "asyncio") for strategy in STRATEGIES),
    *(("django", server, "") for server in SERVERS),
]
APPLICATIONS = {"flask": FLASK, "fastapi": FASTAPI, "asyncio": ASYNCIO, "django": DJANGO}


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@contextmanager
def serving(command, application, **variables):
    """Runs a server. Returns its process, and a function that makes a request and returns its status."""

    def request(_=None):
        connection = HTTPConnection(*listener.getsockname(), timeout=PATIENCE)
        try:
            connection.request("GET", "/")
            return connection.getresponse().status
        finally:
            connection.close()

    Path("app.py").write_text(application)
    with socket.create_server(("127.0.0.1", 0)) as listener, open("log", "a") as log:
        arguments = [re.sub(r"FD$", str(listener.fileno()), argument) for argument in command.split()]
        options = {"stdout": log, "stderr": log, "env": os.environ | variables | {"SERVER": command}}
        with subprocess.Popen(arguments, pass_fds=[listener.fileno()], start_new_session=True, **options) as server:
            try:
                yield server, request
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)
                print(Path("log").read_text())


def wait_for_log(text, count=1):
    deadline = time.monotonic() + PATIENCE
    while Path("log").read_text().count(text) < count:
        assert time.monotonic() < deadline
        time.sleep(0.05)


def assert_quiet_log():
    assert not re.findall(r".*(?:panic|Traceback|plimsoll::).*", Path("log").read_text())


@pytest.mark.parametrize(("application", "server", "strategy"), CASES)
def test_server_admits_exactly_100_of_300_requests(application, server, strategy):
    with serving(SERVERS[server], APPLICATIONS[application], STRATEGY=strategy) as (_, request):

        def paced_request(_):
            # uWSGI recycles no worker in its first second.
            time.sleep(0.1)
            # A worker of uvicorn that ends closes the connections that it has not read. Such a request has not counted.
            while server == "uvicorn":
                with suppress(ConnectionError):
                    return request()
            return request()

        with ThreadPoolExecutor(6) as clients:
            assert Counter(clients.map(paced_request, range(300))) == {200: 100, 429: 200}
    assert len(list(Path().glob("worker-*"))) > 3
    assert_quiet_log()


def test_limit_outlasts_reloads_of_a_uwsgi_master_with_the_node():
    statuses = Counter()
    with serving(SERVERS["uwsgi with threads"], FIRST_WRITE + FLASK, STRATEGY="fixed-window") as (server, request):
        for start in range(1, 6):
            wait_for_log("ready in", start)
            statuses.update(request() for _ in range(30))
            assert int(Path("data/_sys/raft/lock").read_text().split()[1].rstrip(",")) == server.pid
            server.send_signal(signal.SIGHUP)
        wait_for_log("ready in", 6)
        # The master ignores signals until it has started its workers.
        assert request() == 429
        server.terminate()
        server.wait(PATIENCE)
    assert statuses == {200: 100, 429: 50}
    assert_quiet_log()


@pytest.mark.parametrize("server", ["uwsgi with threads", "uwsgi"])
def test_signal_for_the_engine_of_a_uwsgi_worker_does_not_hang_it(server):
    with serving(SERVERS[server], FLASK, STRATEGY="fixed-window") as (_, request):
        assert request() == 200
        [mark] = Path().glob("worker-*")
        worker = int(mark.name.removeprefix("worker-"))
        threads = [int(it.name) for it in Path(f"/proc/{worker}/task").iterdir() if (it / "comm").read_text() == "plimsoll\n"]
        # The kernel picks this thread only now and then, so the test picks it itself.
        assert ctypes.CDLL(None).tgkill(worker, min(threads), signal.SIGINT) == 0
        assert [request() for _ in range(100)] == [200] * 99 + [429]
    assert_quiet_log()


@pytest.mark.parametrize("server", ["uwsgi with threads", "uwsgi", "uwsgi with lazy apps"])
def test_exit_handler_of_a_uwsgi_worker_writes(server):
    application = """
import atexit, os, plimsoll
store = plimsoll.open_folder("data").store("s")
atexit.register(lambda: store.set(str(os.getpid()), "has ended"))
def app(environ, start_response):
    store.increment("requests")
    open(f"worker-{os.getpid()}", "w").close()
    start_response("200 OK", [])
    return []
"""
    with serving(SERVERS[server], application) as (master, request):
        assert request() == 200
        # A worker that is still busy with its request runs no exit handlers.
        time.sleep(1)
        master.terminate()
        master.wait(PATIENCE)
    [mark] = Path().glob("worker-*")
    with plimsoll.open_folder("data") as engine:
        assert engine.store("s").get(mark.name.removeprefix("worker-")) == "has ended"
    assert_quiet_log()


def test_uwsgi_logs_the_warnings_of_its_master_and_workers():
    application = """
import logging, plimsoll
logging.basicConfig(format="through logging: %(message)s")
store = plimsoll.open_folder("data").store("s")
store.set("k", 1)
def wait_for_data():
    try:
        store.lock("k", wait=2)
    except plimsoll.AlreadyExists:
        pass
wait_for_data()
def app(environ, start_response):
    wait_for_data()
    start_response("200 OK", [])
    return []
"""
    with serving(SERVERS["uwsgi with threads"], application) as (_, request):
        wait_for_log("warning: plimsoll::call:")
        assert request() == 200
        wait_for_log("through logging: plimsoll::call:")


@pytest.mark.parametrize("server", ["uwsgi with threads", "uwsgi"])
def test_uwsgi_master_forks_without_a_second_thread_of_python(server):
    application = """
import asyncio, sys, plimsoll.aio
async def start():
    await (await (await plimsoll.aio.open_folder("data")).store("s")).increment("starts")
asyncio.new_event_loop().run_until_complete(start())
threads = len(sys._current_frames())
def app(environ, start_response):
    asyncio.run(start())
    start_response(f"{199 + threads} OK", [])
    return []
"""
    with serving(SERVERS[server], application) as (_, request), ThreadPoolExecutor(6) as clients:
        assert set(clients.map(request, range(30))) == {200}
