"""Follows docs/operations.md on three hosts, under a load whose history is recorded."""

import itertools
import json
import os
import random
import re
import secrets
import threading
import time
from pathlib import Path

from hosts import CLUSTER, CRDT, FAULTS, HERE, NETWORK_ERRORS, PROGRAM, RAFT, replace, shell, until

PAGE = (HERE.parents[2] / "docs" / "operations.md").read_text()
DOCUMENT = {"owner": None, "tags": []}


def commands_of(heading):
    return PAGE.split(f"# {heading}\n")[1].split("```sh\n")[1].split("```")[0]


class Load:
    """Clients that read and write one register. Each keeps one session, and repeats a call until some node answers."""

    def __init__(self, cluster):
        self.cluster, self.is_over, self.events, self.problems = cluster, False, [], []
        self.tokens, self.failed_at, self.counts = [0], set(), [0, 0, 0]
        self.threads = [threading.Thread(target=self.run_client, args=[number], daemon=True) for number in range(3)]
        for thread in self.threads:
            thread.start()

    def run_client(self, process):
        session = self.call("POST", f"{RAFT}/sessions")["session"]
        for number in itertools.takewhile(lambda _: not self.is_over, range(1, 100_000)):
            value = 10 * number + process if number % 2 else None
            event = {"process": process, "f": "write" if value else "read", "value": value}
            self.events.append({**event, "type": "invoke"})
            earlier_token = max(self.tokens)
            request = ["PUT", f"{RAFT}/entries/register", value, {"Idempotency-Key": f"{session}/{number}"}]
            answer = self.call(*request) if value else self.call("GET", request[1])
            if answer["code"] != 200 or answer["revision"] < earlier_token + bool(value):
                self.problems.append((answer, earlier_token))
                return
            self.tokens.append(answer["revision"])
            self.events.append({**event, "type": "ok", "value": value or answer["value"]})
            self.counts[process] += 1
            time.sleep(0.05)

    def call(self, *request):
        def attempt():
            host = random.choice(self.cluster.hosts)
            try:
                if (answer := host.call(*request))["code"] < 500:
                    return answer
            except NETWORK_ERRORS:
                pass
            self.failed_at.add(host.node)

        return until(attempt)

    def wait_for_progress(self):
        before = list(self.counts)
        until(lambda: self.problems or all(now > then + 2 for now, then in zip(self.counts, before, strict=True)))
        assert not self.problems, self.problems

    def finish(self):
        self.wait_for_progress()
        self.is_over = True
        for thread in self.threads:
            thread.join()
        Path("history.json").write_text(json.dumps(self.events))
        self.cluster.run("check-history history.json")


def restart_in_turn(cluster, load, secret=None):
    leader = cluster.leader()
    for host in sorted(cluster.hosts, key=lambda it: it is not leader):
        load.wait_for_progress()
        load.failed_at.clear()
        if secret:
            replace(host.folder / "secret", secret)
        host.stop()
        host.start()
        cluster.wait_until_whole()
        # Only the restarts for the secret are sure to stop nodes of this release.
        assert not secret or load.failed_at <= {host.node}, load.failed_at


def rotate_secret(cluster, load):
    old, new = (CLUSTER / "secret").read_text().strip(), secrets.token_hex(32)
    restart_in_turn(cluster, load, f"{old}\n{new}\n")
    replace(CLUSTER / "secret", new)
    restart_in_turn(cluster, load, f"{new}\nretired {old}\n")
    assert any("asks another voter to lead" in host.log() for host in cluster.hosts)
    replace("old-secret", old)
    assert "secret" in cluster.run("member list --secret-file old-secret", code=3)


def rotate_certificate_and_token(cluster, load):
    first = cluster.hosts[0]
    shell(commands_of("Certificates"), CLUSTER)
    until(lambda: first.connect().getpeercert()["subject"] == ((("commonName", "db1"),),))
    assert ("DNS", "plimsoll.internal") in first.connect().getpeercert()["subjectAltName"]

    def change_tokens(command):
        shell(f"{command}; for node in n?; do cp admin.token $node/new; mv $node/new $node/admin.token; done", CLUSTER)

    def all_answer(token, code):
        until(lambda: all(host.call("GET", "/v1/status", token=token)["code"] == code for host in cluster.hosts))

    add, remove = commands_of("Tokens").splitlines()
    change_tokens(add)
    old, new = (CLUSTER / "admin.token").read_text().split()
    all_answer(new, 200)
    cluster.token = new
    load.wait_for_progress()
    change_tokens(remove)
    all_answer(old, 401)


def stall_disks(cluster, load):
    host = cluster.leader()
    watch = host.open("GET", f"{RAFT}/changes")
    for folder in [host.folder / "data/_sys/raft", host.folder / "data/_sys/kvcrdt"]:
        replace(FAULTS / "stalled", str(folder.relative_to(CLUSTER)))
        next(it for it in cluster.hosts if it is not host).succeed("PUT", f"{CRDT}/entries/during-a-stall", 1)
        until(lambda folder=folder: re.search(f"the disk does not respond.*{re.escape(str(folder))}", host.log()))
        until(lambda: not host.is_ready() and "disk" in host.probe("/readyz"))
        if folder.name == "raft":
            assert b"UNAVAILABLE" in watch.read()
        (FAULTS / "stalled").unlink()
        until(host.is_ready)
        load.wait_for_progress()


def cluster_survives_the_steps_of_the_manual(cluster):
    first, second, third = cluster.init(3)
    cluster.start(program=os.environ.get("PLIMSOLL_OLD", PROGRAM))
    load = Load(cluster)
    restart_in_turn(cluster, load)
    cart = first.succeed("PUT", f"{CRDT}/entries/cart?ttl=3600", DOCUMENT)
    for metric in re.findall(r"plimsoll_\w+", PAGE):
        until(lambda metric=metric: f"\n{metric}" in cluster.leader().probe("/metrics"))
    cluster.run("backup saved", folder=second.folder)

    rotate_secret(cluster, load)
    rotate_certificate_and_token(cluster, load)
    stall_disks(cluster, load)

    # A new machine takes the name of a lost one.
    third.process.kill()
    third.process.wait()
    third.erase()
    third.move(33)
    third.start()
    way_out = f"member remove {third.node} --accept-loss"
    until(lambda: way_out in third.log())
    cluster.run(way_out)
    cluster.wait_until_whole()
    assert third.succeed("GET", f"{CRDT}/entries/cart")["value"] == DOCUMENT
    load.finish()

    # The address of a running node changes, and its connections die without a sign.
    second.move(22)
    for store in [RAFT, CRDT]:
        first.succeed("PUT", f"{store}/entries/after-a-move", 1)
        second.succeed("GET", f"{store}/entries/after-a-move")

    cluster.stop()
    for host in cluster.hosts:
        host.erase()
    second.run("restore saved --config plimsoll.yaml")
    cluster.start()
    assert first.succeed("GET", f"{RAFT}/entries/register")["revision"] < max(load.tokens)
    assert first.succeed("PUT", f"{RAFT}/entries/register", 1)["revision"] > max(load.tokens)
    restored = third.succeed("GET", f"{CRDT}/entries/cart")
    assert (restored["value"], restored["expires_at_ms"]) == (DOCUMENT, cart["expires_at_ms"])
