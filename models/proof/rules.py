"""The rules of Raft for fixed voters, as raft-rs and Plimsoll follow them.

A rule takes the state `s`, the node `n` that acts, and further parameters. It first yields its
guards, each with a name, and then changes the state. It may fire at any time, with any parameters
that satisfy its guards. `RaftSpec` has the same guards under the same names.

Timers, pre-votes and rejections need no rule. They only make a node enter a term, campaign or step
down, and it may always do that.
"""

from collections.abc import Callable, Iterator

from logic import Entry, Index, Log, Node, Read, Term, Truth, Write, all_of, any_of, is_false
from state import Entries, Image, State

Guards = Iterator[tuple[str, Truth]]
Rule = Callable[..., Guards]
RULES: list[Rule] = []

WAS_SENT = "a node receives only what was sent"
TERM_GROWS = "a node's term only grows"
VOTE_IS_DURABLE = "a vote is durable before it is sent"
ONLY_APPENDS = "a leader only appends, and only entries of its term"
ONLY_LEADER_SENDS = "only a leader sends entries, heartbeats and read indexes"
SENDS_OWN_LOG = "a leader sends entries of its own log"
ANNOUNCES_COMMITTED = "a node announces only what it has committed"
FOLLOWS_OWN_TERM = "only a follower accepts entries, and only from the leader of its term"
ACKNOWLEDGES_ACCEPTED = "an acknowledgement covers only entries of its leader, or committed ones"
COMMIT_GROWS = "a running node's commit index only grows"
COMMIT_IS_TOLD = "a follower commits only what a message has told it"
APPLIES_COMMITTED = "a node applies only committed entries"
CONFIRMS_ON_REQUEST = "a node confirms only a heartbeat of its current term"
READ_INDEX_IS_NOTED = "a read index is at least the leader's commit index after the read began"
MAJORITY_CONFIRMS = "a majority confirms the leader after a read began"
IN_ORDER = "writes and reads are numbered in their order"
"""This guard restricts no node. It only says what the numbers mean."""


def rule(function: Rule) -> Rule:
    """Adds a rule to those that are proved and replayed."""
    RULES.append(function)
    return function


# The disk


@rule
def write(s: State, n: Node, w: Write, image: Image, end: Index) -> Guards:
    """The node starts to write its memory. New entries after `end` may wait for the next write."""
    own = s.memory[n]

    def is_kept(older: Image) -> Truth:
        return all_of(older.commit <= image.commit, (older.log & own.log).is_within(image.log))

    yield IN_ORDER, s.unsynced.holds_for_all(n, lambda older: older < w)
    yield (
        "a node writes the term, vote and entries that it has in memory",
        all_of(
            image.term == own.term,
            image.vote == own.vote,
            image.log.equals(own.log.up_to(end)),
            own.log.before_term(own.term).is_within(image.log),
        ),
    )
    yield "a write keeps the commit index, and the entries that the node still has", s.each_saved(n, is_kept)
    yield "a node writes only a commit index that it has reached", all_of(image.commit <= own.commit, image.commit <= end)
    s.writes[n, w] = image
    s.unsynced.add(n, w)


@rule
def sync(s: State, n: Node, w: Write) -> Guards:
    """The oldest unsynced write becomes durable."""
    yield "a sync follows a write", s.unsynced.has(n, w)
    yield IN_ORDER, s.unsynced.holds_for_all(n, lambda other: w <= other)
    s.disk[n] = s.writes[n, w]
    s.unsynced.remove(n, w)


@rule
def restart(s: State, n: Node, found: Image, end: Index, snapshot: Index) -> Guards:
    """The node crashes. It finds a term with its vote, and a log up to `end`, each from its disk or an unsynced write.

    The storage must never let the entries of a write, or its removal of entries, survive without the write's term.
    """
    own = s.memory[n]
    disk = s.disk[n]

    def is_source_of_log(saved: Image) -> Truth:
        return all_of(saved.term <= found.term, found.log.equals(saved.log.up_to(end)))

    def explains_losses(saved: Image) -> Truth:
        return all_of(saved.term <= found.term, (disk.log & saved.log).is_within(found.log))

    def is_source_of_vote(saved: Image) -> Truth:
        return all_of(saved.term == found.term, saved.vote == found.vote)

    keeps_vote = any_of(disk.vote == s.cluster.no_vote, found.keeps_vote(disk.term, disk.vote))
    yield (
        "a restart keeps the durable term, vote and commit index",
        all_of(disk.term <= found.term, keeps_vote, disk.commit <= found.commit),
    )
    yield "a restart keeps durable entries", s.some_saved(n, explains_losses)
    yield "a restart finds only entries that the node has written", s.some_saved(n, is_source_of_log)
    yield "a restart finds only a term and a vote that the node has written", s.some_saved(n, is_source_of_vote)
    # A node saves its own snapshots apart from its writes, so `found.commit` can exceed them all.
    yield (
        "a restart finds only commits that the node has saved",
        all_of(
            any_of(snapshot <= s.applied[n], s.restored.has(n, snapshot)),
            snapshot <= found.commit,
            found.commit <= own.commit,
            found.log.up_to(found.commit).equals(own.log.up_to(found.commit)),
        ),
    )
    s.memory[n] = found
    s.disk[n] = found
    s.applied[n] = snapshot
    _become_follower(s, n)
    for lost in (s.unsynced, s.restored, s.held_requests, s.held_votes, s.held_acknowledgements, s.held_confirmations):
        lost.clear(n)
    # If the candidate asks again, the node repeats its vote.
    s.held_votes.add(n, found.term, found.vote)


# Elections


@rule
def enter_term(s: State, n: Node, t: Term) -> Guards:
    """The node becomes a follower in a later term."""
    yield TERM_GROWS, s.memory[n].term < t
    s.memory[n] = s.memory[n]._replace(term=t, vote=s.cluster.no_vote)
    _become_follower(s, n)


@rule
def step_down(s: State, n: Node) -> Guards:
    """The node becomes a follower in the same term."""
    yield from ()
    _become_follower(s, n)


def _become_follower(s: State, n: Node) -> None:
    s.candidates.remove(n)
    s.leaders.remove(n)


@rule
def campaign(s: State, n: Node, t: Term, last: Entry) -> Guards:
    """The node becomes a candidate in a later term, and votes for itself."""
    own = s.memory[n]
    yield TERM_GROWS, own.term < t
    yield "a candidate reports the last entry of its log", own.log.ends_with(last)
    s.memory[n] = own._replace(term=t, vote=s.cluster.vote_for(n))
    s.leaders.remove(n)
    s.candidates.add(n)
    s.held_requests.add(n, t, last)


@rule
def request_vote(s: State, n: Node, t: Term, last: Entry) -> Guards:
    """The node sends the request of a campaign, which may have ended meanwhile."""
    yield "a node asks for votes only in a term of its campaign", s.held_requests.has(n, t, last)
    yield VOTE_IS_DURABLE, s.disk[n].keeps_vote(t, s.cluster.vote_for(n))
    s.requests.add(n, t, last)


@rule
def vote(s: State, n: Node, candidate: Node, theirs: Entry, ours: Entry) -> Guards:
    """The node votes in memory. `theirs` and `ours` are the last entries of the two logs."""
    own = s.memory[n]
    is_up_to_date = any_of(ours.term < theirs.term, all_of(ours.term == theirs.term, ours.at <= theirs.at))
    yield "a node votes once in a term", own.vote == s.cluster.no_vote
    yield "a node votes only on request", s.requests.has(candidate, own.term, theirs)
    yield (
        "a node votes only for a log that is at least as up to date as its own",
        all_of(own.log.ends_with(ours), is_up_to_date),
    )
    s.memory[n] = own._replace(vote=s.cluster.vote_for(candidate))
    s.held_votes.add(n, own.term, s.cluster.vote_for(candidate))


@rule
def grant_vote(s: State, n: Node, t: Term, candidate: Node) -> Guards:
    """The node sends its vote, perhaps from a later term."""
    yield "a node sends only a vote that it has cast", s.held_votes.has(n, t, s.cluster.vote_for(candidate))
    yield VOTE_IS_DURABLE, s.disk[n].keeps_vote(t, s.cluster.vote_for(candidate))
    s.votes.add(n, t, candidate)


@rule
def receive_vote(s: State, n: Node, voter: Node) -> Guards:
    """The node counts a vote of its term."""
    t = s.memory[n].term
    yield WAS_SENT, s.votes.has(voter, t, n)
    s.received_votes.add(n, t, voter)


@rule
def lead(s: State, n: Node) -> Guards:
    """The candidate becomes the leader. Its own vote counts once it is durable, like any other."""
    own = s.memory[n]

    def has_voted(voter: Node) -> Truth:
        is_own_vote = all_of(voter == n, s.disk[n].keeps_vote(own.term, s.cluster.vote_for(n)))
        return any_of(is_own_vote, s.received_votes.has(n, own.term, voter))

    yield "a leader has the votes of a majority of the voters", all_of(s.candidates.has(n), s.cluster.majority(has_voted))
    s.candidates.remove(n)
    s.leaders.add(n)
    s.led.add(n, own.term)
    s.leader_log[own.term] = own.log
    s.leader_commit[own.term] = own.commit


# Replication


@rule
def append(s: State, n: Node, entry: Entry) -> Guards:
    """The leader creates an entry. The next index is one of the choices."""
    own = s.memory[n]
    yield "only a leader creates entries", s.leaders.has(n)
    yield (
        ONLY_APPENDS,
        all_of(is_false(own.log.reaches(entry.at)), own.commit < entry.at, entry.term == own.term),
    )
    s.memory[n] = own._replace(log=own.log.plus(entry))
    s.leader_log[own.term] = own.log.plus(entry)


@rule
def send_entries(s: State, n: Node, t: Term, message: Entries, carried: Log) -> Guards:
    """The leader of t sends any number of entries, also ones that are not on its disk yet.

    A snapshot is the message that has all entries up to its commit index.
    """
    log = s.leader_log[t]
    previous, last, commit = message
    is_slice = carried.equals(log.after(previous.at).up_to(last.at))
    yield ONLY_LEADER_SENDS, s.led.has(n, t)
    yield SENDS_OWN_LOG, all_of(log.has(previous), log.has(last), previous.at <= last.at, is_slice)
    yield ANNOUNCES_COMMITTED, commit <= s.leader_commit[t]
    s.entries.add(t, message)
    s.carried[t] |= carried


def _receive_entries(s: State, n: Node, message: Entries) -> Guards:
    yield WAS_SENT, s.entries.has(s.memory[n].term, message)
    yield FOLLOWS_OWN_TERM, s.is_follower(n)


@rule
def accept(s: State, n: Node, message: Entries) -> Guards:
    """The follower takes entries that are new to it, in place of the rest of its log."""
    own = s.memory[n]
    previous, last, _ = message
    log = own.log.up_to(previous.at) | s.carried[own.term].after(previous.at).up_to(last.at)
    yield from _receive_entries(s, n, message)
    yield "a follower accepts only entries that continue its log", own.log.has(previous)
    yield "a follower removes only entries that conflict with new ones", is_false(own.log.has(last))
    yield "a committed entry is never replaced", own.log.up_to(own.commit).equals(log.up_to(own.commit))
    s.memory[n] = own._replace(log=log)
    s.held_acknowledgements.add(n, own.term, last)


@rule
def restore(s: State, n: Node, last: Entry) -> Guards:
    """The follower replaces its log with a snapshot."""
    own = s.memory[n]
    yield from _receive_entries(s, n, Entries(s.cluster.first, last, last.at))
    yield (
        "a snapshot replaces only the log of a follower that lacks its last entry",
        all_of(own.commit < last.at, is_false(own.log.has(last))),
    )
    s.memory[n] = own._replace(log=s.carried[own.term].up_to(last.at), commit=last.at)
    s.restored.add(n, last.at)
    s.held_acknowledgements.add(n, own.term, last)


@rule
def accept_known(s: State, n: Node, message: Entries) -> Guards:
    """The follower has all entries of a message or snapshot already, and keeps its log."""
    own = s.memory[n]
    yield from _receive_entries(s, n, message)
    yield ACKNOWLEDGES_ACCEPTED, own.log.has(message.last)
    s.held_acknowledgements.add(n, own.term, message.last)


@rule
def accept_committed(s: State, n: Node, message: Entries, entry: Entry) -> Guards:
    """The follower answers a message with a committed entry, as raft-rs does for outdated messages.

    The follower compares nothing, so a leader that has been replaced may have another entry there.
    """
    own = s.memory[n]
    yield from _receive_entries(s, n, message)
    yield ACKNOWLEDGES_ACCEPTED, all_of(own.log.has(entry), entry.at <= own.commit)
    s.held_acknowledgements.add(n, own.term, entry)


@rule
def acknowledge(s: State, n: Node, t: Term, entry: Entry) -> Guards:
    """The node sends an acknowledgement of term t. By now, a later leader may have replaced the entry."""
    disk = s.disk[n]
    yield ACKNOWLEDGES_ACCEPTED, s.held_acknowledgements.has(n, t, entry)
    yield "a term is durable before a message carries it", t <= disk.term
    yield "an acknowledgement covers only durable entries", any_of(disk.log.has(entry), t < disk.term)
    s.acknowledgements.add(n, t, entry)


@rule
def receive_acknowledgement(s: State, n: Node, follower: Node, entry: Entry) -> Guards:
    """The leader notes an acknowledgement of its term. It will look only at the index."""
    t = s.memory[n].term
    yield WAS_SENT, all_of(s.leaders.has(n), s.acknowledgements.has(follower, t, entry))
    s.acknowledged[t, follower] = s.acknowledged[t, follower].plus(entry)


# Commits


@rule
def commit(s: State, n: Node, index: Index) -> Guards:
    """The leader commits up to an index. The majority need not include the leader."""
    own = s.memory[n]
    entry = Entry(index, own.term)

    def has_entry(voter: Node) -> Truth:
        is_on_own_disk = all_of(voter == n, s.disk[n].log.has(entry))
        return any_of(is_on_own_disk, s.acknowledged[own.term, voter].reaches(index))

    yield COMMIT_GROWS, own.commit < index
    yield (
        "a leader commits only up to an entry of its term that a majority has acknowledged",
        all_of(s.leaders.has(n), own.log.has(entry), s.cluster.majority(has_entry)),
    )
    s.memory[n] = own._replace(commit=index)
    s.leader_commit[own.term] = index


@rule
def send_heartbeat(s: State, n: Node, t: Term, follower: Node, entry: Entry) -> Guards:
    """The leader of t tells one follower to commit up to the index of an entry."""
    yield ONLY_LEADER_SENDS, s.led.has(n, t)
    yield ANNOUNCES_COMMITTED, all_of(s.leader_log[t].has(entry), entry.at <= s.leader_commit[t])
    yield "a heartbeat commits only entries that its receiver has acknowledged", s.acknowledged[t, follower].reaches(entry.at)
    s.heartbeats.add(t, follower, entry)


@rule
def send_commit_notice(s: State, n: Node, entry: Entry) -> Guards:
    """Any node tells of a committed entry, as raft-rs does in the messages of an election."""
    own = s.memory[n]
    yield ANNOUNCES_COMMITTED, all_of(own.log.has(entry), entry.at <= own.commit)
    s.commit_notices.add(entry)


def _follow_commit(s: State, n: Node, index: Index, is_told: Truth) -> Guards:
    yield COMMIT_GROWS, s.memory[n].commit < index
    yield COMMIT_IS_TOLD, all_of(is_false(s.leaders.has(n)), is_told)
    s.memory[n] = s.memory[n]._replace(commit=index)


@rule
def commit_by_entries(s: State, n: Node, index: Index, message: Entries) -> Guards:
    """The follower commits on a message whose entries it has."""
    own = s.memory[n]
    is_told = all_of(own.log.has(message.last), index <= message.last.at, index <= message.commit)
    yield WAS_SENT, s.entries.has(own.term, message)
    yield from _follow_commit(s, n, index, is_told)


@rule
def commit_by_heartbeat(s: State, n: Node, entry: Entry) -> Guards:
    """The follower commits on a heartbeat. It uses only the index, and does not look at its log."""
    yield from _follow_commit(s, n, entry.at, s.heartbeats.has(s.memory[n].term, n, entry))


@rule
def commit_by_notice(s: State, n: Node, entry: Entry) -> Guards:
    """The node commits an entry that it has, on the word of a node of any term."""
    yield WAS_SENT, s.commit_notices.has(entry)
    yield from _follow_commit(s, n, entry.at, s.memory[n].log.has(entry))


@rule
def apply(s: State, n: Node, entry: Entry) -> Guards:
    """The node applies the next entry to its state machine."""
    own = s.memory[n]
    yield "a node applies entries in order", own.log.up_to(entry.at).equals(own.log.up_to(s.applied[n]).plus(entry))
    yield APPLIES_COMMITTED, entry.at <= own.commit
    s.applied[n] = entry.at


@rule
def install(s: State, n: Node, index: Index) -> Guards:
    """The node replaces its state machine with a snapshot."""
    is_newer = all_of(s.applied[n] < index, s.restored.has(n, index), s.disk[n].log.reaches(index))
    yield "a node installs only a newer snapshot that it has accepted and made durable", is_newer
    yield APPLIES_COMMITTED, index <= s.memory[n].commit
    s.applied[n] = index


# Reads


@rule
def start_read(s: State, r: Read) -> Guards:
    """A client starts a read, or a node creates a context for the reads that it knows of."""
    yield IN_ORDER, s.newest_read < r
    s.newest_read = r


@rule
def note_commit(s: State, n: Node, r: Read) -> Guards:
    """The leader learns of a read, and notes its commit index for it."""
    own = s.memory[n]
    yield READ_INDEX_IS_NOTED, all_of(s.leaders.has(n), r <= s.newest_read)
    s.noted_commits.add(own.term, r, own.commit)


@rule
def send_probe(s: State, n: Node, t: Term, r: Read) -> Guards:
    """The leader of t asks whether it still leads, in a heartbeat with the context r."""
    yield ONLY_LEADER_SENDS, s.led.has(n, t)
    yield IN_ORDER, r <= s.newest_read
    s.probes.add(t, r)


@rule
def receive_probe(s: State, n: Node, r: Read) -> Guards:
    """The node prepares the confirmation that it is still in the leader's term."""
    t = s.memory[n].term
    yield CONFIRMS_ON_REQUEST, s.probes.has(t, r)
    s.held_confirmations.add(n, t, r)


@rule
def confirm(s: State, n: Node, t: Term, r: Read) -> Guards:
    """The node sends a confirmation, perhaps from a later term."""
    yield CONFIRMS_ON_REQUEST, s.held_confirmations.has(n, t, r)
    s.confirmations.add(n, t, r)


@rule
def receive_confirmation(s: State, n: Node, follower: Node, r: Read) -> Guards:
    """The leader notes a confirmation of its term."""
    t = s.memory[n].term
    yield WAS_SENT, all_of(s.leaders.has(n), s.confirmations.has(follower, t, r))
    s.received_confirmations.add(t, follower, r)


@rule
def count_confirmations(s: State, n: Node, r: Read) -> Guards:
    """The leader finds that a majority was still in its term after r began."""
    t = s.memory[n].term

    def has_confirmed(voter: Node) -> Truth:
        return any_of(voter == n, s.received_confirmations.has(t, voter, r))

    yield MAJORITY_CONFIRMS, all_of(s.leaders.has(n), r <= s.newest_read, s.cluster.majority(has_confirmed))
    s.confirmed_reads.add(t, r)


@rule
def give_read_index(s: State, n: Node, r: Read, entry: Entry, noted: Index, confirmed: Read) -> Guards:
    """The leader of the entry's term gives out its index for r, to a follower or to itself."""
    t = entry.term
    yield ONLY_LEADER_SENDS, s.led.has(n, t)
    yield READ_INDEX_IS_NOTED, all_of(s.noted_commits.has(t, r, noted), noted <= entry.at)
    yield "a read index is an entry of the leader's term", s.leader_log[t].has(entry)
    yield ANNOUNCES_COMMITTED, entry.at <= s.leader_commit[t]
    yield MAJORITY_CONFIRMS, all_of(s.confirmed_reads.has(t, confirmed), r <= confirmed)
    s.read_indexes.add(r, entry.at)
    s.commit_notices.add(entry)


@rule
def answer_read(s: State, n: Node, r: Read, index: Index, context: Read, read_index: Index) -> Guards:
    """Any node answers a read with its state at an index."""
    yield (
        "a read waits for a read index that is not older than the read",
        all_of(s.read_indexes.has(context, read_index), r <= context, read_index <= index),
    )
    yield "a read sees only applied entries", index <= s.applied[n]
