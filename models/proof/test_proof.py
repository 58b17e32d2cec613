"""Tests what the proof and the replay take on trust."""

import json
import random
import re
import unittest
from dataclasses import replace
from itertools import pairwise, product
from pathlib import Path
from unittest import mock

import concrete
import guards
import prove
import replay
import rules
import symbolic
from logic import Entry, Index, Term, all_of, any_of, is_false

SPEC = Path(__file__).parents[2] / "src/core/raft/steps"

ONLY_IN_RAFT_SPEC = {
    # The proof shows these.
    "a term has one leader",
    "a leader has all that was committed up to its term",
    "all nodes commit the same entries, and a leader commits them first",
    "a snapshot contains only committed entries",
    "a read sees every entry that was committed before the read began",
    # Here they follow from other guards, or from the shape of a rule.
    "a restart finds no entry of a later term",
    "a leader sends consecutive entries",
    "a log has no gaps, and its terms never decrease",
    # The proof holds without these.
    "a message carries a term that its sender has had",
    # These concern membership changes.
    "a new node has no vote, and no entries or commits after its snapshot",
    "only a voter campaigns",
    "only a voter leads",
    "a membership change leaves a voter",
    "a joint configuration ends once, and before the next change",
    "a node campaigns only after it has applied its committed membership changes",
    "a leader proposes a membership change only after it has applied the one before",
    "a node writes its commit index when it applies a membership change",
    "all nodes apply the same membership changes",
}


class Names(unittest.TestCase):
    def test_both_specifications_have_the_same_guards(self):
        sources = "".join(path.read_text() for path in [*SPEC.glob("spec/*.rs"), SPEC / "configuration.rs", SPEC / "log.rs"])
        code = re.sub(r"(//|write!).*", "", sources)
        in_rust = {text for text in re.findall(r'"([^"]*)"', code) if " " in text}
        in_proof = {name for rule in rules.RULES for name in guard_names(rule)} - {rules.IN_ORDER}
        in_proof |= {replay.READ_WAITS, replay.VOTERS_STAY}
        self.assertEqual(in_proof, in_rust - ONLY_IN_RAFT_SPEC)
        self.assertLessEqual(ONLY_IN_RAFT_SPEC, in_rust)


def guard_names(rule):
    return [name for name, _ in rule(symbolic.copied(prove.STATE), **prove.unknown_arguments(rule))]


class Failures(unittest.TestCase):
    def test_node_that_votes_twice_breaks_the_proof(self):
        self.assertEqual(guards.judge(prove.unfold(rules.vote), "a node votes once in a term"), "needed")

    def test_solver_that_gives_up_fails_the_proof(self):
        with mock.patch.object(prove, "RULES", []), mock.patch.dict(prove.UPDATES, clear=True), mock.patch("builtins.print"):
            with mock.patch.object(prove, "solve", return_value="unsat"):
                self.assertTrue(prove.prove())
            with mock.patch.object(prove, "solve", return_value="unknown"):
                self.assertFalse(prove.prove())

    def test_rule_that_cannot_fire_is_noticed(self):
        step = prove.unfold(rules.append)
        contradiction = prove.STATE.candidates.has(step.arguments["n"])
        impossible = replace(step, guards=step.guards | {"is also a candidate": contradiction})
        with mock.patch.object(prove, "EXAMPLE_SIZES", (2,)):
            self.assertTrue(prove.has_example(*step.guards.values()))
            self.assertFalse(prove.has_example(*impossible.guards.values()))

    def test_rule_cannot_branch_or_change_the_state_before_a_guard(self):
        def branches(s, n: rules.Node):
            yield "is the leader", s.leaders.has(n) or s.candidates.has(n)

        def is_early(s, n: rules.Node):
            s.leaders.add(n)
            yield "is the leader", s.leaders.has(n)

        self.assertRaises(TypeError, prove.unfold, branches)
        self.assertRaises(AssertionError, prove.unfold, is_early)


def start(node, **changes):
    first = {"term": 1, "vote": None, "commit": 1, "snapshot": [1, 1], "entries": [], "voters": [1, 2]}
    return {"node": node, "kind": "Start"} | first | changes


def save(node, term, vote, entries):
    write = {"node": node, "kind": "Write", "term": term, "vote": vote, "commit": 1, "snapshot": None, "entries": entries}
    return [write, {"node": node, "kind": "Sync"}]


def heartbeat(kind, commit):
    fields = {"from": 1, "to": 2, "term": 2, "content": "Heartbeat", "commit": commit, "context": None}
    return {"node": 1 if kind == "Sent" else 2, "kind": kind} | fields


ENTRIES = {"from": 1, "to": 2, "term": 2, "content": "Entries", "previous": [1, 1], "last": [2, 2], "commit": 1}
COMMITTED_RUN = [
    start(1),
    start(2),
    {"node": 1, "kind": "Campaign", "term": 2},
    *save(1, 2, 1, []),
    {"node": 1, "kind": "RequestVote", "to": 2, "term": 2, "last": [1, 1]},
    {"node": 2, "kind": "EnterTerm", "term": 2},
    {"node": 2, "kind": "Vote", "candidate": 1, "last": [1, 1]},
    *save(2, 2, 1, []),
    {"node": 2, "kind": "GrantVote", "to": 1, "term": 2},
    {"node": 1, "kind": "ReceiveVote", "from": 2},
    {"node": 1, "kind": "Lead"},
    {"node": 1, "kind": "Append", "previous": [1, 1], "last": [2, 2]},
    *save(1, 2, 1, [[2, 2]]),
    {"node": 1, "kind": "SendEntries", "term": 2, "commit": 1, "previous": [1, 1], "entries": [[2, 2]]},
    {"node": 1, "kind": "Sent"} | ENTRIES,
    {"node": 2, "kind": "Received"} | ENTRIES,
    {"node": 2, "kind": "Accept", "last": [2, 2]},
    *save(2, 2, 1, [[2, 2]]),
    {"node": 2, "kind": "Acknowledge", "term": 2, "index": 2},
    {"node": 1, "kind": "ReceiveAcknowledgement", "from": 2, "index": 2},
    {"node": 1, "kind": "Commit", "index": 2},
]
"""Node 1 leads term 2, and commits entry 2. Node 2 has that entry."""


class Mapping(unittest.TestCase):
    """The replay must not turn a wrong event into a step that the rules allow."""

    def after_commit(self, *events):
        return replay.replay([json.dumps(event) for event in COMMITTED_RUN + list(events)])

    def assert_rejected(self, words, *events):
        self.assertIsNone(self.after_commit(*events[:-1]).broken_rule)
        self.assertIn(words, self.after_commit(*events).broken_rule or "")

    def test_follower_commits_only_on_the_message_that_it_has_received(self):
        commit = {"node": 2, "kind": "Commit", "index": 2}
        sent = [heartbeat("Sent", 1), heartbeat("Sent", 2)]
        self.assertIsNone(self.after_commit(*sent, heartbeat("Received", 2), commit).broken_rule)
        self.assert_rejected("has told it", *sent, heartbeat("Received", 1), commit)
        self.assert_rejected("was sent", heartbeat("Received", 2))

    def test_leader_leaves_no_gap(self):
        self.assert_rejected("only appends", {"node": 1, "kind": "Append", "previous": [5, 2], "last": [6, 2]})

    def test_only_a_real_membership_change_ends_the_replay(self):
        change = {"node": 1, "kind": "Apply", "entry": [2, 2], "is_change": True}
        self.assertIn("the members change", self.after_commit(change).end)
        self.assert_rejected("in order", change | {"entry": [99, 9]})
        self.assert_rejected("durable term", start(2, term=0, commit=0, snapshot=None, voters=[]))
        self.assert_rejected(replay.VOTERS_STAY, start(2, term=2, vote=1, entries=[[2, 2]], voters=[2]))
        self.assert_rejected(replay.VOTERS_STAY, {"node": 9, "kind": "Lead"})

    def test_unknown_event_is_an_error_with_its_line(self):
        with self.assertRaisesRegex(ValueError, f"line {len(COMMITTED_RUN) + 1}"):
            self.after_commit({"node": 1, "kind": "Lease"})


class Vocabulary(unittest.TestCase):
    """Both implementations of `logic` must mean the same."""

    SIZE = 3

    def setUp(self):
        self.indexes = [symbolic.unknown(f"index {number}", Index) for number in range(self.SIZE)]
        self.terms = [symbolic.unknown(f"term {number}", Term) for number in range(self.SIZE)]
        self.order = all_of(*(low < high for values in (self.indexes, self.terms) for low, high in pairwise(values)))
        self.entries = [Entry(*pair) for pair in product(range(self.SIZE), repeat=2)]

    def entry(self, entry):
        return Entry(self.indexes[entry.at], self.terms[entry.term])

    def log(self, entries):
        return symbolic.Log(lambda e: any_of(symbolic.FALSE, *(symbolic.same(e, self.entry(entry)) for entry in entries)))

    def assert_same(self, truth, formula):
        self.assertEqual(prove.solve(self.order, is_false(formula) if truth else formula), "unsat")

    def test_logs_agree(self):
        def operations(left, right, e):
            truths = [left.has(e), left.reaches(e.at), left.ends_with(e), left.is_within(right), left.equals(right)]
            return truths, [
                left.up_to(e.at),
                left.after(e.at),
                left.before_term(e.term),
                left.plus(e),
                left | right,
                left & right,
            ]

        rng = random.Random(1)
        seen = set()
        for _ in range(25):
            left = rng.sample(self.entries, rng.randrange(4))
            right = rng.choice([left, rng.sample(self.entries, 6)])
            entry = rng.choice(left + self.entries[::3])
            truths, logs = operations(concrete.Log.of(left), concrete.Log.of(right), entry)
            formulas, symbolic_logs = operations(self.log(left), self.log(right), self.entry(entry))
            seen |= set(enumerate(truths))
            for truth, formula in zip(truths, formulas, strict=True):
                self.assert_same(truth, formula)
            for log, symbolic_log in zip(logs, symbolic_logs, strict=True):
                self.assert_same(True, symbolic_log.equals(self.log(list(filter(log.has, self.entries)))))
        self.assertEqual(len(seen), 2 * len(truths), "each operation has given both answers")

    def test_tables_agree(self):
        rng = random.Random(1)
        table = concrete.Table()
        symbolic_table = symbolic.Table([Index, Term], lambda *_: symbolic.FALSE)
        for _ in range(30):
            operation = rng.choice(["add", "add", "add", "remove", "clear"])
            row = rng.choice(self.entries)
            width = 1 if operation == "clear" else 2
            getattr(table, operation)(*row[:width])
            getattr(symbolic_table, operation)(*self.entry(row)[:width])
            other = rng.choice(self.entries)
            self.assert_same(table.has(*other), symbolic_table.has(*self.entry(other)))
            self.assert_same(
                table.holds_for_all(row.at, lambda term: term < 2),
                symbolic_table.holds_for_all(self.indexes[row.at], lambda term: term < self.terms[2]),
            )

    def test_real_majorities_meet(self):
        for size in range(1, 7):
            cluster = concrete.Cluster(range(size), Entry(1, 1))
            groups = [{node for node in range(size) if bits >> node & 1} for bits in range(1 << size)]
            majorities = [group for group in groups if cluster.majority(group.__contains__)]
            self.assertTrue(majorities and all(left & right for left in majorities for right in majorities))
