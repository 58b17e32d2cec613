"""Single tasks of an operator, with the ways in which they go wrong."""

import secrets
import time

from hosts import CLUSTER, CRDT, FAULTS, HAS_NAMESPACES, RAFT, replace, shell, until

DAY = 86_400
RESTORE = "restore saved --config plimsoll.yaml"
RECOVER = "recover --folder data --force-new-cluster"
REPAIR = "repair-clock --config plimsoll.yaml"


def tokens_grow_across_restores_and_recoveries(cluster):
    (host,) = cluster.init(1)
    tokens = []

    def use(*commands):
        cluster.start()
        for command in commands:
            host.run(command)
        tokens.extend(host.succeed("PUT", f"{RAFT}/entries/lock", 1)["revision"] for _ in range(3))
        host.stop()
        assert tokens == sorted(set(tokens)) and tokens[-1] < 2**53, tokens

    use("backup saved")
    for _ in range(2):
        host.erase()
        host.run(RESTORE)
        use()

    # The survivor lacks the last writes.
    shell("cp -a data survivor", host.folder)
    use()
    shell("rm -r data; mv survivor data", host.folder)
    host.run(RECOVER)
    use()

    host.erase()
    for clock_error in [-DAY, 300 * 365 * DAY]:
        assert "--tokens-above" in host.run(RESTORE, code=2, clock_error=clock_error)
    host.run(f"{RESTORE} --tokens-above {2**53}", code=2)
    host.run(f"{RESTORE} --tokens-above {2 * tokens[-1]}", clock_error=-DAY)
    use()
    assert "behind the last token" in host.run(RECOVER, code=2)


def credentials_follow_their_files(cluster):
    (host,) = cluster.init(1)
    cluster.start()
    config, ann = host.folder / "plimsoll.yaml", secrets.token_hex(32)
    original, admin_line = config.read_text(), "      - {actor: admin, file: admin.token}\n"
    with_ann = original.replace(admin_line, admin_line + admin_line.replace("admin", "ann"))

    def becomes(code, token):
        until(lambda: host.call("GET", "/v1/status", token=token)["code"] == code)

    kept_watch = host.open("GET", f"{RAFT}/changes")
    for remove in [(host.folder / "ann.token").unlink, lambda: replace(config, original)]:
        replace(host.folder / "ann.token", ann)
        replace(config, with_ann)
        becomes(200, ann)
        watch = host.open("GET", f"{RAFT}/changes", token=ann)
        remove()
        becomes(401, ann)
        assert b"PERMISSION_DENIED" in watch.read()

    replace(config, "cluster: [")
    replace(host.folder / "server.crt", "half a certificate")
    until(lambda: "keeps its former certificate" in host.log() and "cannot load its changed configuration" in host.log())
    host.succeed("PUT", f"{RAFT}/entries/still-served", 1)

    replace(config, original.replace(f"tokens:\n{admin_line}", "tokens: []\n"))
    becomes(401, cluster.token)
    assert b"still-served" in kept_watch.read()


def expires_in_an_hour(entry):
    return abs(entry["expires_at_ms"] / 1000 - time.time() - 3600) < 600


def assert_repaired(host, stores):
    for store in stores:
        assert expires_in_an_hour(host.succeed("GET", f"{store}/entries/from-the-future"))
        assert expires_in_an_hour(host.succeed("PUT", f"{store}/entries/from-the-future?ttl=3600", 2))
        assert host.succeed("GET", f"{store}/entries/older")["value"] == [None]
        until(lambda store=store: host.call("GET", f"{store}/entries/deleted")["code"] == 404)


def write_before(cluster):
    cluster.start()
    for path in [f"{store}/entries/{key}" for store in [RAFT, CRDT] for key in ["older", "deleted"]]:
        cluster.hosts[0].succeed("PUT", path, [None])
        for host in cluster.hosts:
            host.succeed("GET", path)
    cluster.stop()


def write_in_the_future(host, stores):
    for store in stores:
        host.succeed("DELETE", f"{store}/entries/deleted")
        host.succeed("PUT", f"{store}/entries/from-the-future?ttl=3600", 1)


def assert_error_names_the_repair(host):
    until(lambda: "plimsoll repair-clock" in str(host.call("PUT", f"{CRDT}/entries/rejected", 1)))


def lone_node_is_repaired_after_a_wrong_clock(cluster):
    (host,) = cluster.init(1)
    write_before(cluster)
    cluster.start(clock_error=DAY)
    write_in_the_future(host, [RAFT, CRDT])
    token = host.succeed("PUT", f"{RAFT}/entries/lock", 1)["revision"]
    host.stop()

    cluster.start()
    assert_error_names_the_repair(host)
    until(lambda: "the Raft stores are ahead of the clock" in host.log())
    assert "stop the node first" in host.run(REPAIR, code=3)
    host.stop()
    host.run(REPAIR)
    assert "nothing" in host.run(REPAIR)
    for _ in range(2):
        cluster.start()
        assert_repaired(host, [RAFT, CRDT])
        assert host.succeed("PUT", f"{RAFT}/entries/lock", 1)["revision"] > token
        host.stop()


def members_are_repaired_after_wrong_clocks(cluster):
    host, *others = cluster.init(3)
    write_before(cluster)
    host.start(clock_error=DAY)
    write_in_the_future(host, [CRDT])
    host.stop()
    cluster.start()
    assert_error_names_the_repair(host)
    host.stop()
    assert "another member: 2" in host.run(REPAIR)
    host.start()
    for each in cluster.hosts:
        assert_repaired(each, [CRDT])
    cluster.stop()

    cluster.start(clock_error=DAY)
    write_in_the_future(host, [RAFT, CRDT])
    cluster.stop()
    cluster.start()
    host.stop()
    assert "plimsoll recover" in host.run(REPAIR, code=2)
    for other in others:
        other.stop()
        other.erase()
    host.run(f"{RECOVER} --tokens-above 1000")
    host.run(REPAIR)
    cluster.start()
    assert_repaired(others[0], [RAFT, CRDT])


def nodes_find_each_other_after_their_addresses_are_swapped(cluster):
    assert HAS_NAMESPACES, "this test needs root, ip, unshare and nsenter: on loopback, all hosts have one address"
    first, second, third = cluster.init(3)
    cluster.start()
    for host in [second, third]:
        host.stop()
    second.move(3)
    third.move(2)

    # For a while, each of the two names still leads to the other host.
    for host, other in [(second, third), (third, second)]:
        replace(FAULTS / host.name, other.address)
    for host in [second, third]:
        host.start()
    time.sleep(4)
    for host in [second, third]:
        replace(FAULTS / host.name, host.address)
    for store in [RAFT, CRDT]:
        first.succeed("PUT", f"{store}/entries/after-the-swap", 1)
        for host in [second, third]:
            host.succeed("GET", f"{store}/entries/after-the-swap")


def init_rejects_unusable_hosts_before_it_writes(cluster):
    too_many = ",".join(f"db{number}" for number in range(17))
    for hosts, cause in [
        ("db1,DB1", "share ports"),
        ("db1:80,db1:83", "share ports"),
        ("db1:65533", "no room"),
        ('db1"x', "not an address"),
        ("0.0.0.0", "no node can be reached"),
        (",", "empty"),
        (too_many, "at most 16"),
    ]:
        assert cause in cluster.run(f"init --hosts {hosts} cluster", code=2)
        assert not CLUSTER.exists()
    cluster.run("init --hosts ::1,[::1]:8000,127.0.0.1,db1 cluster")
    for number in range(1, 5):
        cluster.run(f"check-config cluster/n{number}/plimsoll.yaml")
    assert shell("find cluster -perm /077; find cluster -name ca.key") == "cluster/ca.key\n"
