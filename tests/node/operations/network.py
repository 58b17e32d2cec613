"""A cluster among name servers, slow links, health checks and containers."""

import json
import re
import socket
import subprocess
import time

from hosts import CRDT, FAULTS, HAS_NAMESPACES, PROGRAM, RAFT, replace, shell, until


def configure(hosts, pattern, text):
    for host in hosts:
        file = host.folder / "plimsoll.yaml"
        changed, count = re.subn(pattern, text, file.read_text())
        assert count == 1
        file.write_text(changed)


def lacks_namespaces():
    if not HAS_NAMESPACES:
        print("skipped: this test needs namespaces")
    return not HAS_NAMESPACES


def nodes_and_clients_wait_for_a_slow_name_server(cluster):
    hosts = cluster.init(2)
    replace(FAULTS / "lookup", "6")
    for host in hosts:
        host.start()
    until(lambda: all(host.is_ready() for host in hosts))
    cluster.run("set deployments key 1")


def one_name_stands_for_all_nodes(cluster):
    if lacks_namespaces():
        return
    hosts = cluster.init(3)
    replace(FAULTS / "all", ",".join(host.address for host in hosts))
    configure(hosts, "join_addrs: .*", f'join_addrs: ["all:{hosts[0].port}"]')
    cluster.start()
    option = f"--cluster all:{hosts[0].port + 1}"
    until(lambda: cluster.run(f"status {option}", code=None).count("follower") == 2)

    for other in hosts[1:]:
        shell(f"{hosts[0].enter} ip route add blackhole {other.address}")
    until(lambda: not hosts[0].is_ready())
    hosts[1].succeed("PUT", f"{RAFT}/entries/key", 1)
    for command in ["get deployments key", "set deployments key 2", "backup saved"]:
        cluster.run(f"{command} {option}")
    assert "leader" in cluster.run(f"member list {option}")


def large_values_cross_a_slow_link_once(cluster):
    if lacks_namespaces():
        return
    hosts = cluster.init(2)
    # A busy machine must cause no election, after which the leader would send a value again.
    configure(hosts, "data_dir: data", "data_dir: data\n    election_timeout: 3s")
    cluster.start()
    leader = cluster.leader()
    (follower,) = set(hosts) - {leader}
    shell(f"PATH=$PATH:/usr/sbin tc qdisc add dev {follower.name} root tbf rate 1500kbit burst 32k latency 100ms")
    assert leader.call("PUT", f"{RAFT}/entries/large", "x" * 1_000_000)["code"] < 300
    leader.succeed("PUT", f"{CRDT}/entries/large", "x" * 1_000_000)
    leader.succeed("PUT", f"{RAFT}/entries/small", 1)
    question = f"has crdt-durable:sessions large --cluster {follower.name}:{follower.port + 1}"
    until(lambda: "true" in cluster.run(question, code=None))
    time.sleep(4)
    sent = json.loads(shell(f"ip -j -s link show {follower.name}"))[0]["stats64"]["tx"]["bytes"]
    assert 2_000_000 < sent < 3_000_000, sent


def leader_gives_way_behind_a_wrong_mtu(cluster):
    if lacks_namespaces():
        return
    hosts = cluster.init(3)
    cluster.start()
    # First the leader's entries get lost, and then the writes that the followers forward to the next leader.
    for is_outgoing in [True, False]:
        leader = cluster.leader()
        followers = [host for host in hosts if host is not leader]
        addresses = ",".join(f"{host.name}:{host.port + 1}" for host in followers)
        tc = f"PATH=$PATH:/usr/sbin {leader.enter if is_outgoing else ''} tc"
        device = "eth0" if is_outgoing else leader.name
        warnings = leader.log().count("gives way")

        # This queue drops each packet that exceeds its burst.
        shell(f"{tc} qdisc add dev {device} root tbf rate 1gbit burst 1300 latency 100ms")
        write = f"set deployments page {'x' * 2_000} --cluster {addresses}"
        until(lambda write=write: "error" not in cluster.run(write, code=None))
        assert leader.log().count("gives way") > warnings, leader.log()
        senders = [leader] if is_outgoing else followers
        until(lambda senders=senders: all("only short messages reach" in host.log() for host in senders))
        until(lambda leader=leader: leader.probe("/readyz") != "ok\n")

        shell(f"{tc} qdisc del dev {device} root")
        until(lambda: all(host.probe("/readyz") == "ok\n" for host in hosts))


def lock_learns_the_clock_bound(cluster):
    (host,) = cluster.init(1)
    configure([host], "data_dir: data", "data_dir: data\n    clock_bound: 1h")
    cluster.start()
    entry = json.loads(cluster.run(f"lock deployments job -- {PROGRAM} export deployments").splitlines()[0])
    assert entry["expires_at"] > time.time() + 3_000, entry


def quiet_stream_continues_after_a_restart(cluster):
    (host,) = cluster.init(1)
    cluster.start()
    with host.open("GET", f"{RAFT}/changes?prefix=quiet") as stream:
        stream.readline()
        written = host.succeed("PUT", f"{RAFT}/entries/other", 1)
        for port in [0, 1, 3]:
            socket.create_connection((host.address, host.port + port)).close()
        time.sleep(1)
        host.stop()
        assert re.findall(r"^id: (.*)$", stream.read().decode(), re.M)[-1] == written["version"]
    assert "has rejected" not in host.log() and "handshake" not in host.log(), "a health check has caused a warning"


def command_ends_at_sigterm_as_process_1(cluster):
    if lacks_namespaces():
        return
    command = ["unshare", "--pid", "--kill-child", PROGRAM, "check-history", "/dev/stdin"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as container:
        # A signal that comes before the program has started is lost.
        until(lambda: shell(f"pkill -TERM -P {container.pid} -x plimsoll || true") or container.poll() is not None)
        assert container.returncode == 143
    shell(f"unshare --pid --kill-child --mount-proc {PROGRAM} lock app:deployments job -- true")
