"""Puts a cluster into each state that one more failure would stop, and evaluates the alerts of docs/operations.md.

Meanwhile the gRPC health service must agree with /readyz.
"""

import contextlib
import operator
import re
import subprocess
import threading
from pathlib import Path

from hosts import CLUSTER, CRDT, FAULTS, HAS_NAMESPACES, NETWORK_ERRORS, RAFT, replace, shell, until
from manual import PAGE

from network import configure

EXPRESSIONS = re.findall(r"^\| `(.*?)` \|", PAGE.split("## Monitor")[1].split("\n#")[0], re.MULTILINE)
COMPARISONS = {">": operator.gt, "<": operator.lt, "==": operator.eq}
# The test does not wait for minutes: it lowers longer times to this one, and ignores the column "for".
SECONDS_MAX = 12
# Messages of the health service, each with its prefix.
SERVING, NOT_SERVING = b"\0\0\0\0\2\x08\1", b"\0\0\0\0\2\x08\2"
TC = "PATH=$PATH:/usr/sbin tc"


def values(term, metrics):
    """Evaluates the forms of PromQL that the manual uses, on the metrics of one node."""
    if match := re.fullmatch(r"(.+) unless on \(instance\) (.+)", term):
        return [] if values(match[2], metrics) else values(match[1], metrics)
    if match := re.fullmatch(r"(.+) (>|<|==) ([\d.]+)", term):
        limit = min(float(match[3]), SECONDS_MAX) if match[1].endswith("_seconds") else float(match[3])
        return [value for value in values(match[1], metrics) if COMPARISONS[match[2]](value, limit)]
    if match := re.fullmatch(r"(\w+) / (\w+)", term):
        return [left / right for left, right in zip(values(match[1], metrics), values(match[2], metrics), strict=False)]
    if match := re.fullmatch(r"abs\((.+)\)", term):
        return [abs(value) for value in values(match[1], metrics)]
    if match := re.fullmatch(r"count by \(instance\) \((.+)\)", term):
        count = len(values(match[1], metrics))
        return [count] if count else []
    match = re.fullmatch(r'(\w+)(?:\{(\w+="\w+")\})?', term)
    assert match, f"the test can't evaluate {term}"
    samples = re.findall(rf"^{match[1]}(\{{.*\}})? (\S+)$", metrics, re.MULTILINE)
    return [float(value) for labels, value in samples if (match[2] or "") in labels]


def firing(hosts):
    """Returns the expressions that hold on any of these hosts."""
    pages = [host.probe("/metrics") for host in hosts if host.process.poll() is None]
    return {expression for expression in EXPRESSIONS for page in pages if values(expression, page)}


def expect_alert(metric, host):
    until(lambda: any(metric in expression for expression in firing([host])))


def start_healthy(cluster):
    """Starts three nodes, and returns the leader and its followers."""
    assert HAS_NAMESPACES, "this test needs root, ip, tc, unshare and nsenter"
    hosts = cluster.init(3)
    # A busy machine must cause no election, because a new leader starts its observations again.
    configure(hosts, "data_dir: data", "data_dir: data\n    election_timeout: 2s\n    snapshot_threshold: 16")
    cluster.start()
    expect_health(cluster)
    leader = cluster.leader()
    return leader, *(host for host in hosts if host is not leader)


def expect_health(cluster):
    cluster.wait_until_whole()
    until(lambda: not firing(cluster.hosts))


def call_health(host, method):
    """Returns a command that calls the health service for the whole server, without a token."""
    Path("empty-message").write_bytes(bytes(5))
    # A client with several addresses asks each node for the name that their certificates share.
    address = f"plimsoll.internal:{host.port + 3}"
    curl = f"curl -sSN --http2 --noproxy * --cacert {CLUSTER}/ca.crt --resolve {address}:[::1] --data-binary @empty-message"
    return f"{host.enter} {curl} -H content-type:application/grpc https://{address}/grpc.health.v1.Health/{method}".split()


@contextlib.contextmanager
def unready(host):
    """Yields a function that waits until the probes say that the node lives and is not ready. It is ready before and after."""
    watches = []

    def watch_reports(status):
        # The server closes a connection without calls of stores after 30 s, and a client then opens another one.
        if not watches or watches[-1].poll() is not None:
            with open("health", "wb") as output:
                watches.append(subprocess.Popen(call_health(host, "Watch"), stdout=output))
        return Path("health").read_bytes().endswith(status)

    def expect(status):
        until(lambda: (host.probe("/readyz") == "ok\n") == (status == SERVING))
        until(lambda: subprocess.run(call_health(host, "Check"), capture_output=True, timeout=60).stdout == status)
        until(lambda: watch_reports(status))
        until(lambda: host.probe("/livez") == "ok\n")

    try:
        expect(SERVING)
        yield lambda: expect(NOT_SERVING)
        expect(SERVING)
    finally:
        for watch in watches:
            watch.kill()
            watch.wait()


@contextlib.contextmanager
def steady_writes(host):
    is_over = threading.Event()

    def write():
        while not is_over.wait(0.7):
            with contextlib.suppress(*NETWORK_ERRORS):
                host.call("PUT", f"{RAFT}/entries/steady", 1)

    threading.Thread(target=write, daemon=True).start()
    yield
    is_over.set()


def alerts_fire_while_a_voter_lacks_entries(cluster):
    leader, follower, _ = start_healthy(cluster)

    # Long packets get lost. After one write, the follower gets heartbeats but no entries.
    with unready(follower) as expect_unready:
        shell(f"{TC} qdisc add dev {follower.name} root tbf rate 1gbit burst 1300 latency 100ms")
        leader.succeed("PUT", f"{RAFT}/entries/page", "x" * 2_000)
        expect_unready()
        expect_alert("member_behind", leader)
        shell(f"{TC} qdisc del dev {follower.name} root")
    expect_health(cluster)

    # The follower's own long packets get lost. It has all entries, but would be of no use as the leader.
    tc = f"PATH=$PATH:/usr/sbin {follower.enter} tc"
    shell(f"{tc} qdisc add dev eth0 root tbf rate 1gbit burst 1300 latency 100ms")
    follower.call("PUT", f"{RAFT}/entries/page", "x" * 2_000)
    until(lambda: "only short messages" in follower.probe("/readyz"))
    assert "only short messages" in cluster.run("status", code=None)
    expect_alert("members_blocked", follower)
    shell(f"{tc} qdisc del dev eth0 root")
    expect_health(cluster)

    # The voter is down, as after a crash or on a full disk.
    follower.process.kill()
    follower.process.wait()
    expect_alert("member_away", leader)

    # It returns, and copies a snapshot over a slow link.
    for number in range(100):
        leader.succeed("PUT", f"{RAFT}/entries/{number}", "x" * 100_000)
    shell(f"{TC} qdisc add dev {follower.name} root tbf rate 500kbit burst 32k latency 100ms")
    follower.start()
    until(lambda: not any("member_away" in expression for expression in firing([leader])))
    expect_alert("member_behind", leader)
    shell(f"{TC} qdisc del dev {follower.name} root")
    expect_health(cluster)
    assert "has installed a snapshot" in follower.log()


def alerts_fire_while_a_disk_hangs(cluster):
    leader, follower, _ = start_healthy(cluster)
    for folder in ["raft", "kvcrdt"]:
        with unready(follower) as expect_unready:
            replace(FAULTS / "stalled", f"{follower.node}/data/_sys/{folder}")
            # A disk hangs only if it has work.
            leader.succeed("PUT", f"{RAFT}/entries/key", 1)
            follower.call("PUT", f"{CRDT}/entries/key", 1)
            expect_unready()
            expect_alert("disk_stalled", follower)
            if folder == "raft":
                expect_alert("member_behind", leader)
            refusal = follower.call("PUT", f"{RAFT if folder == 'raft' else CRDT}/entries/refused", 1)
            assert refusal["code"] == 503 and "disk" in str(refusal), refusal
            (FAULTS / "stalled").unlink()
        expect_health(cluster)


def alerts_fire_while_a_link_is_cut(cluster):
    leader, follower, other = start_healthy(cluster)

    # The follower can't reach the leader, and nobody writes. Gossip still reaches it through the third node.
    with unready(follower) as expect_unready:
        shell(f"{follower.enter} ip route add blackhole {leader.address}")
        expect_unready()
        expect_alert("raft_leader", follower)
        expect_alert("member_behind", leader)
        shell(f"{follower.enter} ip route del blackhole {leader.address}")
    expect_health(cluster)

    # Only the follower's own messages get lost, so it knows its leader and applies entries.
    rule = f"ipproto tcp dport {follower.port} blackhole"
    with steady_writes(leader), unready(follower) as expect_unready:
        shell(f"{follower.enter} ip -6 rule add {rule}")
        expect_unready()
        expect_alert("member_behind", leader)
        shell(f"{follower.enter} ip -6 rule del {rule}")
    expect_health(cluster)

    # The followers can't reach each other, so they could not elect the next leader.
    shell(f"{follower.enter} ip route add blackhole {other.address}")
    expect_alert("crdt_told", follower)
    follower.stop()
    follower.start()
    until(follower.is_ready)
    expect_alert("crdt_whole", follower)
    shell(f"{follower.enter} ip route del blackhole {other.address}")
    expect_health(cluster)


def alert_fires_while_two_voters_remain(cluster):
    leader, follower, _ = start_healthy(cluster)
    follower.stop()
    cluster.run(f"member remove {follower.node}")
    expect_alert('role="voter"', leader)
