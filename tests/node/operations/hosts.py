"""Hosts for the tests of operations: hosts.py PROGRAM FIRST_PORT MODULE TEST, in an empty folder.

Where the system allows it, the test and each host get a network namespace, joined by a bridge with only IPv6. Elsewhere all
hosts are on loopback.
"""

import http.client
import importlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path

PROGRAM, FIRST_PORT = sys.argv[1], int(sys.argv[2])
HERE, FAULTS, CLUSTER = Path(__file__).resolve().parent, Path("faults").resolve(), Path("cluster").resolve()
RAFT, CRDT = "/v1/stores/app:deployments", "/v1/stores/app:sessions"
HAS_NAMESPACES = "IN_TEST_NAMESPACE" in os.environ
BRIDGE = "ip link add name br0 up type bridge && ip addr add fd00::ff/64 dev br0 nodad && ip link set lo up"
NETWORK_ERRORS = (OSError, http.client.HTTPException)


def shell(command, folder="."):
    ended = subprocess.run(["sh", "-ec", command], cwd=folder, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended
    return ended.stdout


def until(condition):
    """Returns the first true result of a function that may fail while a node starts."""
    deadline = time.monotonic() + 60
    while True:
        try:
            if result := condition():
                return result
        except NETWORK_ERRORS as error:
            result = error
        assert time.monotonic() < deadline, f"the condition is still {result!r}"
        time.sleep(0.1)


def replace(path, text):
    Path(f"{path}.new").write_text(text)
    os.replace(f"{path}.new", path)


def environment(clock_error):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PLIMSOLL_")}
    return {**inherited, "FAULTS": str(FAULTS), "LD_PRELOAD": str(FAULTS / "faults.so"), "CLOCK_ERROR": str(clock_error)}


class Host:
    def __init__(self, cluster, number):
        self.cluster, self.name, self.node = cluster, f"db{number}", f"n{number}"
        self.port, self.folder = FIRST_PORT + (0 if HAS_NAMESPACES else 10 * (number - 1)), CLUSTER / self.node
        self.process, self.enter = None, ""
        if HAS_NAMESPACES:
            self.holder = subprocess.Popen(["unshare", "-n", "cat"], stdin=subprocess.PIPE)
            until(lambda: os.readlink(f"/proc/{self.holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
            self.enter = f"nsenter -t {self.holder.pid} -n"
            shell(f"ip link add name {self.name} up master br0 type veth peer name eth0 netns {self.holder.pid}")
            shell(f"{self.enter} ip link set lo up; {self.enter} ip link set eth0 up")
        self.move(number)

    def move(self, number):
        """Gives the host's name another address. Packets to the former one get no answer."""
        self.address = f"fd00::{number}" if HAS_NAMESPACES else "127.0.0.1"
        if HAS_NAMESPACES:
            # The hardware address follows the IP address, so that no neighbor has a stale one.
            shell(f"{self.enter} ip link set eth0 address 02:00:00:00:00:{number:02}")
            shell(f"{self.enter} ip addr flush dev eth0 scope global; {self.enter} ip addr add {self.address}/64 dev eth0 nodad")
        replace(FAULTS / self.name, self.address)

    def start(self, program=PROGRAM, clock_error=0):
        command = [*self.enter.split(), program, "node", "--config", self.folder / "plimsoll.yaml"]
        with open(f"{self.node}.log", "a") as log:
            self.process = subprocess.Popen(command, env=environment(clock_error), stdout=log, stderr=log)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0

    def erase(self):
        shutil.rmtree(self.folder / "data")

    def log(self):
        return Path(f"{self.node}.log").read_text()

    def run(self, line, **options):
        return self.cluster.run(line, folder=self.folder, **options)

    def connect(self):
        plain = socket.create_connection((self.address, self.port + 3), 60)
        return self.cluster.tls.wrap_socket(plain, server_hostname=self.name)

    def open(self, method, path, value=None, headers=None, token=None):
        connection = http.client.HTTPConnection(self.name)
        connection.sock = self.connect()
        headers = {"Authorization": f"Bearer {token or self.cluster.token}", "Connection": "close", **(headers or {})}
        connection.request(method, path, None if value is None else json.dumps(value), headers)
        return connection.getresponse()

    def call(self, *request, **options):
        """Returns the members of the response, and its status as `code`."""
        with self.open(*request, **options) as response:
            return {**json.load(response), "code": response.status}

    def succeed(self, *request, **options):
        return until(lambda: (answer := self.call(*request, **options))["code"] < 300 and answer)

    def is_ready(self):
        return self.call("GET", "/v1/status").get("ready")

    def probe(self, path):
        return shell(f"{self.enter} curl -sS --noproxy '*' 127.0.0.1:{self.port + 2}{path}")


class Cluster:
    def __init__(self):
        self.hosts = []

    def init(self, count):
        self.hosts = [Host(self, number) for number in range(1, count + 1)]
        hosts = ",".join(f"{host.name}:{host.port}" for host in self.hosts)
        self.run(f"init --hosts {hosts} --bind-addr {'::' if HAS_NAMESPACES else '127.0.0.1'} cluster")
        self.token = (CLUSTER / "admin.token").read_text().strip()
        self.tls = ssl.create_default_context(cafile=CLUSTER / "ca.crt")
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT
        return self.hosts

    def run(self, line, folder=".", code=0, clock_error=0):
        """Runs a command of Plimsoll, requires its exit code unless that is None, and returns its output."""
        addresses = ",".join(f"{host.name}:{host.port + 1}" for host in self.hosts)
        env = {**environment(clock_error), "PLIMSOLL_CLUSTER": addresses, "PLIMSOLL_SECRET_FILE": str(CLUSTER / "secret")}
        ended = subprocess.run([PROGRAM, *line.split()], cwd=folder, env=env, capture_output=True, text=True, timeout=120)
        assert code in (None, ended.returncode), ended
        return ended.stdout + ended.stderr

    def start(self, **options):
        for host in self.hosts:
            host.start(**options)
        self.wait_until_whole()

    def stop(self):
        for host in self.hosts:
            host.stop()

    def wait_until_whole(self):
        for host in self.hosts:
            host.succeed("GET", f"{RAFT}/entries")
            host.succeed("GET", f"{CRDT}/entries")

        def all_vote():
            members = [line for line in self.run("member list", code=None).splitlines() if " db" in line]
            return len(members) == len(self.hosts) and all("voter" in line or "leader" in line for line in members)

        until(all_vote)

    def leader(self):
        name = until(lambda: self.hosts[0].call("GET", "/v1/status").get("leader"))
        return next(host for host in self.hosts if host.node == name)


def main():
    trial = f"unshare -n sh -c '{BRIDGE} && ip link add type veth && nsenter -V'"
    if not HAS_NAMESPACES and subprocess.run(trial, shell=True, capture_output=True).returncode == 0:
        command = ["unshare", "-n", "sh", "-c", f'{BRIDGE} && exec "$@"', "sh", sys.executable, "-B", *sys.argv]
        os.execvpe("unshare", command, {**os.environ, "IN_TEST_NAMESPACE": "1"})
    os.umask(0o077)
    FAULTS.mkdir()
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-o", FAULTS / "faults.so", HERE / "faults.c", "-ldl"], check=True)
    cluster = Cluster()
    try:
        getattr(importlib.import_module(sys.argv[3]), sys.argv[4])(cluster)
    except BaseException:
        print(shell("tail -n 30 *.log || true"), file=sys.stderr)
        raise
    finally:
        for host in cluster.hosts:
            if host.process:
                host.process.kill()
                host.process.wait()


if __name__ == "__main__":
    main()
