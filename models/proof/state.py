"""The state of a cluster: its nodes and its network.

A message stays in the network for ever, and a rule may receive it at any time, often or never. That
covers loss, duplication and reordering. Any node may receive a message that names no receiver.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from logic import Cluster, Entry, Index, Log, Map, Node, Read, Table, Term, Truth, Vote, Write, all_of, any_of, is_false


class Image(NamedTuple):
    """What a node has in memory, in one unsynced write or on its disk."""

    term: Term
    vote: Vote
    log: Log
    commit: Index

    def keeps_vote(self, term: Term, vote: Vote) -> Truth:
        """Says that the image has this vote in this term, or a later term."""
        return any_of(term < self.term, all_of(term == self.term, vote == self.vote))


class Entries(NamedTuple):
    """A leader's message with the entries after `previous` up to `last`, and its commit index."""

    previous: Entry
    last: Entry
    commit: Index


@dataclass
class State:
    """Everything that a rule can read or change."""

    cluster: Cluster

    # A node, by its name.
    memory: Map[Node, Image]
    writes: Map[tuple[Node, Write], Image]
    unsynced: Table[Node, Write]
    disk: Map[Node, Image]
    candidates: Table[Node]
    leaders: Table[Node]
    applied: Map[Node, Index]
    restored: Table[Node, Index]  # The snapshots that it has accepted since its start.
    received_votes: Table[Node, Term, Node]  # The candidate, its term and the voter.
    led: Table[Node, Term]

    # Messages that a node has prepared in a term. They wait for its disk, and a crash loses them.
    held_requests: Table[Node, Term, Entry]  # The candidate's last entry.
    held_votes: Table[Node, Term, Vote]
    held_acknowledgements: Table[Node, Term, Entry]
    held_confirmations: Table[Node, Term, Read]

    # What the leader of a term had at its last moment in that role. Its messages can wait too, so it
    # may later send whatever it could have prepared. Only a node that has led the term reads this.
    leader_log: Map[Term, Log]
    leader_commit: Map[Term, Index]
    acknowledged: Map[tuple[Term, Node], Log]  # The entries that a follower has named.
    noted_commits: Table[Term, Read, Index]
    received_confirmations: Table[Term, Node, Read]
    confirmed_reads: Table[Term, Read]

    # The network. A message of a follower or candidate begins with its sender and term.
    requests: Table[Node, Term, Entry]
    votes: Table[Node, Term, Node]
    acknowledgements: Table[Node, Term, Entry]
    confirmations: Table[Node, Term, Read]
    entries: Table[Term, Entries]
    carried: Map[Term, Log]  # All that the messages in `entries` carry.
    heartbeats: Table[Term, Node, Entry]  # The receiver, and the entry at the commit index.
    probes: Table[Term, Read]  # The context of a heartbeat.
    read_indexes: Table[Read, Index]
    commit_notices: Table[Entry]

    # Each read up to this one has begun.
    newest_read: Read

    def is_follower(self, n: Node) -> Truth:
        """Says that a node is neither a candidate nor a leader."""
        return is_false(any_of(self.candidates.has(n), self.leaders.has(n)))

    def each_saved(self, n: Node, claim: Callable[[Image], Truth]) -> Truth:
        """Says that a claim holds for the disk of a node, and for each of its unsynced writes."""
        holds_for_writes = self.unsynced.holds_for_all(n, lambda w: claim(self.writes[n, w]))
        return all_of(claim(self.disk[n]), holds_for_writes)

    def some_saved(self, n: Node, claim: Callable[[Image], Truth]) -> Truth:
        """Says that a claim holds for the disk of a node, or for one of its unsynced writes."""
        return is_false(self.each_saved(n, lambda image: is_false(claim(image))))
