"""Checks that a run of real nodes follows the rules of the proof.

The input is a file from `cargo sim --steps`. Each of its events fires the rule that has the same
visible effect, and a false guard ends the replay. This mapping is trusted, so it does little. It finds
the arguments of a rule, where a wrong argument makes a guard false, and requires that the rule's step
is the one that the event reports.

What a node does with a message is not always visible. For those steps, the replay fires each rule that
may fire. That hides no fault, because the proof covers every sequence of rules.
"""

import argparse
import json
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

import rules
from concrete import Cluster, Log, initial
from logic import Entry
from rules import Rule
from state import Entries, Image, State

Event = dict[str, Any]

READ_WAITS = "only a waiting read ends"
VOTERS_STAY = "a configuration changes only as the applied entries say"


class ForbiddenError(Exception):
    """A node has taken a step that no rule allows. The argument is the name of the false guard."""


def require(holds: bool, guard: str) -> None:
    """Ends the replay unless a guard holds."""
    if not holds:
        raise ForbiddenError(guard)


class LeftOutError(Exception):
    """The run has reached something that the rules leave out, such as a membership change."""


class Replay:
    """The state of the rules during one run."""

    def __init__(self, first_start: Event, fired: Counter[str]) -> None:
        if first_start["snapshot"] is None or len(first_start["voters"]) < 2:
            raise LeftOutError("the cluster does not begin with two voters or more")
        self.cluster = Cluster(first_start["voters"], Entry(*first_start["snapshot"]))
        self.state: State = initial(State, self.cluster)
        self.fired = fired

        # The rest only helps to find arguments.
        self.started: set[int] = set()
        self.sent: set[int] = set()  # Hashes of the messages.
        self.write_count = 0
        self.unsynced: dict[int, deque[int]] = defaultdict(deque)
        self.received: dict[int, Event] = defaultdict(dict)  # The last message of each node.
        self.accepted: dict[tuple[int, int, int], Entry] = {}  # By follower, term and index.
        self.contexts: dict[int, int] = {}  # The `Read` of each context.
        self.reads: dict[int, dict[int, int]] = defaultdict(dict)  # The `Read` of each request of a node.
        self.noted: dict[int, dict[int, int]] = defaultdict(dict)  # By `Read` and term.
        self.confirmed: dict[int, int] = defaultdict(int)  # The newest `Read` by term.
        self.read_indexes: dict[int, tuple[int, int]] = {}  # The lowest index for a `Read`, with its context.

    def fire(self, rule: Rule, *arguments: Any) -> None:
        """Fires a rule, or raises the name of its first false guard."""
        for name, holds in rule(self.state, *arguments):
            require(holds, name)
        self.fired[rule.__name__] += 1

    def may_fire(self, rule: Rule, *arguments: Any) -> bool:
        """Fires a rule if its guards allow it."""
        try:
            self.fire(rule, *arguments)
        except ForbiddenError:
            return False
        return True

    def take(self, event: Event) -> None:
        """Takes one event of the run."""
        n = event["node"]
        if n not in self.cluster.voters:
            # A node that waits to be added can only start and fail requests. No voter writes to it.
            require(event["kind"] in ("Start", "Configure", "StartRead", "Fail") and not event.get("voters"), VOTERS_STAY)
            return

        # The rules let any node receive most messages, but a real one reaches only its receiver.
        if event["kind"] in ("Sent", "Received"):
            message = hash(str([value for field, value in event.items() if field not in ("node", "kind")]))
            require(event["kind"] == "Sent" or message in self.sent, rules.WAS_SENT)
            self.sent.add(message)

        for take in (self.take_disk, self.take_election, self.take_log, self.take_read):
            if take(n, event):
                return
        raise ValueError(f"no rule is known for the event {event}")

    def take_disk(self, n: int, event: Event) -> bool:
        unsynced = self.unsynced[n]
        match event["kind"]:
            case "Start":
                if event["snapshot"] is None and n not in self.started:
                    raise LeftOutError("a founder has missed the bootstrap, and starts with an empty log")
                self.started.add(n)
                found = self.image(event, Log.of([self.cluster.first]))
                self.fire(rules.restart, n, found, found.log.last().at, (event["snapshot"] or self.cluster.first)[0])
                require(set(event["voters"]) == self.cluster.voters, VOTERS_STAY)
                unsynced.clear()
                self.reads[n].clear()
                self.received[n] = {}
            case "Write":
                before = self.state.writes[n, unsynced[-1]] if unsynced else self.state.disk[n]
                image = self.image(event, before.log)
                self.write_count += 1
                self.fire(rules.write, n, self.write_count, image, image.log.last().at)
                unsynced.append(self.write_count)
            case "Sync":
                oldest = unsynced.popleft() if unsynced else 0
                self.fire(rules.sync, n, oldest)
                # No rule reads a synced write again, and each write holds a whole log.
                self.state.writes[n, oldest] = self.state.writes[n, 0]
            case _:
                return False
        return True

    def image(self, saved: Event, log: Any) -> Any:
        """Returns the image that results if a node saves something over a log."""
        if saved["snapshot"] is not None:
            # A snapshot names only its last entry. It stands for the log in which that entry was created.
            last = Entry(*saved["snapshot"])
            log = self.state.leader_log[last.term].up_to(last.at).plus(last)
        entries = [Entry(*entry) for entry in saved["entries"]]
        if entries:
            log = log.up_to(entries[0].at - 1) | Log.of(entries)
        return Image(saved["term"], saved["vote"], log, saved["commit"])

    def take_election(self, n: int, event: Event) -> bool:
        log: Any = self.state.memory[n].log
        match event["kind"]:
            case "EnterTerm":
                self.fire(rules.enter_term, n, event["term"])
            case "StepDown":
                self.fire(rules.step_down, n)
            case "Campaign":
                self.fire(rules.campaign, n, event["term"], log.last())
            case "RequestVote":
                self.fire(rules.request_vote, n, event["term"], Entry(*event["last"]))
            case "Vote":
                self.fire(rules.vote, n, event["candidate"], Entry(*event["last"] or self.cluster.first), log.last())
            case "GrantVote":
                self.fire(rules.grant_vote, n, event["term"], event["to"])
            case "ReceiveVote":
                self.fire(rules.receive_vote, n, event["from"])
            case "Lead":
                self.fire(rules.lead, n)
                for r in self.reads[n].values():
                    self.note_commit(n, r)
            case _:
                return False
        return True

    def take_log(self, n: int, event: Event) -> bool:
        own = self.state.memory[n]
        match event:
            case {"kind": "Append", "previous": previous, "last": [last, term]}:
                # The rule allows gaps, because the proof has no arithmetic.
                require(own.log.ends_with(Entry(*previous)), rules.ONLY_APPENDS)
                for index in range(min(previous[0] + 1, last), last + 1):
                    self.fire(rules.append, n, Entry(index, term))
            case {"kind": "SendEntries"}:
                entries = [Entry(*entry) for entry in event["entries"]]
                previous = Entry(*event["previous"])
                message = Entries(previous, entries[-1] if entries else previous, event["commit"])
                self.fire(rules.send_entries, n, event["term"], message, Log.of(entries))
            case {"kind": "Sent", "content": "Snapshot"}:
                message = self.entries_in(event)
                carried = self.state.leader_log[message.last.term].after(message.previous.at).up_to(message.last.at)
                self.fire(rules.send_entries, n, event["term"], message, carried)
            case {"kind": "Received", "content": "Entries" | "Snapshot"}:
                self.receive_entries(n, event)
            case {"kind": "Accept"}:
                message = self.received_entries(n)
                self.fire(rules.accept, n, message._replace(last=Entry(*event["last"])))
                self.accepted[n, own.term, message.last.at] = message.last
            case {"kind": "Restore"}:
                last = Entry(*event["snapshot"])
                require(self.received_entries(n).last == last, rules.WAS_SENT)
                self.fire(rules.restore, n, last)
                self.accepted[n, own.term, last.at] = last
            # With index 0, raft-rs only tells an outdated leader the new term.
            case {"kind": "Acknowledge" | "ReceiveAcknowledgement", "index": 0}:
                pass
            case {"kind": "Acknowledge", "term": term, "index": index}:
                self.fire(rules.acknowledge, n, term, self.accepted.get((n, term, index), Entry(index, term)))
            case {"kind": "ReceiveAcknowledgement", "from": follower, "index": index}:
                entry = self.accepted.get((follower, own.term, index), Entry(index, own.term))
                self.fire(rules.receive_acknowledgement, n, follower, entry)
            case {"kind": "Sent", "content": "Committed"}:
                self.fire(rules.send_commit_notice, n, Entry(*event["entry"]))
            case {"kind": "Received", "content": "Committed"}:
                self.received[n] = event
            case {"kind": "Commit", "index": index}:
                self.commit(n, index)
            case {"kind": "Install", "index": index}:
                self.fire(rules.install, n, index)
            case {"kind": "Apply"}:
                self.fire(rules.apply, n, Entry(*event["entry"]))
                if event["is_change"]:
                    raise LeftOutError("the members change")
            case {"kind": "Configure", "voters": voters}:
                require(set(voters) == self.cluster.voters, VOTERS_STAY)
            # These repeat other events, or say nothing but a term.
            case {"kind": "Send"} | {"kind": "Sent", "content": "Entries"}:
                pass
            case _:
                return False
        return True

    def entries_in(self, message: Event) -> Entries:
        """Returns the entries or the snapshot in a message."""
        match message:
            case {"content": "Entries"}:
                return Entries(Entry(*message["previous"]), Entry(*message["last"]), message["commit"])
            case {"content": "Snapshot"}:
                return Entries(self.cluster.first, Entry(*message["last"]), message["last"][0])
        raise ForbiddenError(rules.WAS_SENT)

    def received_entries(self, n: int) -> Entries:
        """Returns the entries in the message that a node handles, which must be of the node's term."""
        message = self.entries_in(self.received[n])
        require(self.received[n]["term"] == self.state.memory[n].term, rules.FOLLOWS_OWN_TERM)
        return message

    def receive_entries(self, n: int, event: Event) -> None:
        self.received[n] = event
        own = self.state.memory[n]
        message = self.entries_in(event)
        if event["term"] != own.term:
            return
        committed = self.entry_at(own.log, own.commit)
        if self.may_fire(rules.accept_committed, n, message, committed):
            self.accepted[n, own.term, committed.at] = committed
        if self.may_fire(rules.accept_known, n, message):
            self.accepted[n, own.term, message.last.at] = message.last

    def entry_at(self, log: Any, index: int) -> Entry:
        """Returns the entry at an index. Index 0 in a heartbeat commits as little as the first index."""
        index = max(index, self.cluster.first.at)
        return Entry(index, log.up_to(index).last().term)

    def commit(self, n: int, index: int) -> None:
        # After a restart or a snapshot, the node reports the commit index that the rule has set already.
        if index == self.state.memory[n].commit:
            return
        require(index > self.state.memory[n].commit, rules.COMMIT_GROWS)
        message = self.received[n]
        match message.get("content"):
            case _ if self.state.leaders.has(n):
                self.fire(rules.commit, n, index)
            case "Entries" | "Snapshot":
                self.fire(rules.commit_by_entries, n, index, self.received_entries(n))
            case "Heartbeat" if message["term"] == self.state.memory[n].term and message["commit"] == index:
                self.fire(rules.commit_by_heartbeat, n, self.entry_at(self.state.leader_log[message["term"]], message["commit"]))
            case "ReadIndex":
                self.fire(rules.commit_by_notice, n, Entry(message["index"], message["term"]))
            case "Committed":
                self.fire(rules.commit_by_notice, n, Entry(*message["entry"]))
        require(index == self.state.memory[n].commit, rules.COMMIT_IS_TOLD)

    def take_read(self, n: int, event: Event) -> bool:
        match event:
            case {"kind": "StartRead", "request": request}:
                self.reads[n][request] = self.start_read()
                self.note_commit(n, self.reads[n][request])
            case {"kind": "Sent", "content": "ReadRequest", "context": context}:
                self.record_context(context)
            case {"kind": "Sent", "content": "Heartbeat", "term": term, "context": context}:
                self.fire(rules.send_heartbeat, n, term, event["to"], self.entry_at(self.state.leader_log[term], event["commit"]))
                if context is not None:
                    self.fire(rules.send_probe, n, term, self.record_context(context))
            case {"kind": "Sent", "content": "Confirmation", "term": term, "context": context}:
                self.fire(rules.confirm, n, term, self.contexts.get(context, 0))
            case {"kind": "Sent", "content": "ReadIndex", "term": term, "context": context}:
                self.give_read_index(n, self.contexts.get(context, 0), Entry(event["index"], term))
            case {"kind": "Received", "context": _}:
                self.receive_about_reads(n, event)
            case {"kind": "AnswerRead", "request": request, "index": index}:
                require(request in self.reads[n], READ_WAITS)
                self.answer_read(n, self.reads[n].pop(request), index)
            case {"kind": "Fail", "request": request}:
                self.reads[n].pop(request, None)
            case _:
                return False
        return True

    def start_read(self) -> int:
        r: int = self.state.newest_read + 1
        self.fire(rules.start_read, r)
        return r

    def record_context(self, context: int) -> int:
        """Returns the `Read` of a context, which begins when the context is first sent."""
        if context not in self.contexts:
            self.contexts[context] = self.start_read()
        return self.contexts[context]

    def note_commit(self, n: int, r: int) -> None:
        own = self.state.memory[n]
        if self.may_fire(rules.note_commit, n, r):
            self.noted[r].setdefault(own.term, own.commit)

    def receive_about_reads(self, n: int, event: Event) -> None:
        self.received[n] = event
        if event["context"] is None:
            return
        r = self.contexts[event["context"]]
        is_in_term = event["term"] == self.state.memory[n].term
        match event["content"]:
            case "ReadRequest":
                self.note_commit(n, r)
            case "Heartbeat" if is_in_term:
                self.fire(rules.receive_probe, n, r)
            case "Confirmation" if is_in_term and self.state.leaders.has(n):
                self.fire(rules.receive_confirmation, n, event["from"], r)
                if self.may_fire(rules.count_confirmations, n, r):
                    self.confirmed[event["term"]] = max(r, self.confirmed[event["term"]])
            case "ReadIndex":
                for waiting in self.reads[n].values():
                    if waiting <= r:
                        offer = (event["index"], r)
                        self.read_indexes[waiting] = min(offer, self.read_indexes.get(waiting, offer))

    def give_read_index(self, n: int, r: int, entry: Entry) -> None:
        noted = self.noted[r].get(entry.term, entry.at)
        self.fire(rules.give_read_index, n, r, entry, noted, self.confirmed[entry.term])

    def answer_read(self, n: int, r: int, index: int) -> None:
        read_index, context = self.read_indexes.pop(r, (index + 1, r))
        if read_index > index and self.noted[r]:
            # A leader sends itself no message. If it has led several terms, the last confirmed one counts.
            term = max(self.noted[r], key=lambda term: (self.confirmed[term] >= r, term))
            context = r
            read_index = min(index, self.state.leader_commit[term])
            self.give_read_index(n, r, Entry(read_index, term))
        self.fire(rules.answer_read, n, r, index, context, read_index)


class Result(NamedTuple):
    """How far a run follows the rules."""

    fired: Counter[str]
    """How often each rule has fired."""
    broken_rule: str | None
    end: str
    """Where and why the replay has ended."""


def replay(lines: Iterable[str]) -> Result:
    """Replays the events of a run, up to the first one that the rules forbid or leave out.

    Raises ValueError for a line that is no known event.
    """
    run = None
    fired: Counter[str] = Counter()
    numbered = enumerate(lines, 1)
    for number, line in numbered:
        if not line.strip():
            continue
        try:
            event = json.loads(line)
            run = run or Replay(event, fired)
            run.take(event)
        except ForbiddenError as error:
            return Result(fired, str(error), f"line {number} breaks the rule that {error}: {json.dumps(event)}")
        except LeftOutError as error:
            total = number + sum(1 for _ in numbered)
            return Result(fired, None, f"the replay ends at line {number} of {total}, because {error}")
        except (ValueError, LookupError, TypeError) as error:
            raise ValueError(f"line {number} is no event that the replay knows") from error
    return Result(fired, None, "the replay ends with the run" if run else "the run has no Raft nodes")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, help="a file from cargo sim --steps")
    path = parser.parse_args().file
    try:
        with path.open(encoding="utf-8-sig") as lines:
            result = replay(lines)
    except (OSError, ValueError) as error:
        reason = "it is not in UTF-8" if isinstance(error, UnicodeError) else error
        print(f"error: {path}: {reason}; write the file with cargo sim --steps", file=sys.stderr)
        return 2
    if not result.fired and not result.broken_rule:
        print(f"error: nothing was replayed: {result.end}", file=sys.stderr)
        return 2
    print(f"{result.fired.total()} steps follow the rules; {result.end}")
    return 1 if result.broken_rule else 0


if __name__ == "__main__":
    sys.exit(main())
