"""The invariant: it holds at first, every rule keeps it, and it implies the properties.

Its heart is `doomed`. When a node becomes the leader, each entry of an earlier term that it lacks is
doomed: a majority has left that term without vouching for the entry. A log loses only doomed entries,
and a leader cannot commit at a doomed entry, because majorities meet.
"""

from collections.abc import Callable
from typing import Any

from history import History
from logic import Entry, Index, Log, Node, Read, Term, Truth, all_of, any_of, is_false
from properties import Claims
from state import Entries, Image, State
from symbolic import FIRST, Majority, for_all, given, is_member, same

Lemma = Callable[[Term], tuple[Majority, Truth]]
"""For any term: a majority to meet, and the claim that follows."""

ELECTED = "a majority has elected each leader"
"""The one part that maps a term to a node. Nodes map to terms, so Z3 could follow that circle for
ever. A query assumes this part only to keep it, or to prove a lemma."""


def invariant(s: State, h: History) -> Claims:
    """Returns the parts of the invariant."""
    parts = _images(s, h) | _order_of_images(s, h) | _votes(s, h) | _leaders(s, h) | _leader_logs(s, h)
    return parts | _acknowledgements(s, h) | _commits(s, h) | _reads(s, h)


def lemmas(s: State, h: History, rule: str, arguments: dict[str, Any]) -> dict[str, Lemma]:
    """Returns what follows from a rule's guards because its majority meets another one.

    Only the proof of a lemma knows that majorities meet, and only for the one that the lemma names.
    """
    if rule == "lead":
        n = arguments["n"]
        own = s.memory[n]
        is_first = all_of(own.term <= s.disk[n].term, is_false(h.has_leader.has(own.term)))
        return {
            "the term is durable and has had no leader": lambda _: (h.electors[own.term], is_first),
            "the candidate has the last commit of each earlier term": lambda t: (
                h.holders[t],
                given(t < own.term, FIRST.at < h.top[t], own.log.has(Entry(h.top[t], t))),
            ),
        }
    if rule == "commit":
        entry = Entry(arguments["index"], s.memory[arguments["n"]].term)
        return {"the entry is not doomed": lambda _: (h.blockers[entry], is_false(h.doomed.has(entry)))}
    if rule == "count_confirmations":
        r = arguments["r"]
        is_newest = h.due[r].term <= s.memory[arguments["n"]].term
        return {"no later leader had committed when the read began": lambda _: (h.due_holders[r], is_newest)}
    return {}


def _agree(left: Log, right: Log, index: Index) -> Truth:
    return for_all(lambda f: given(f.at <= index, left.has(f) == right.has(f)))


def _is_committed_up_to(s: State, h: History, log: Log, index: Index) -> Truth:
    return all_of(index <= h.top[h.newest], _agree(log, s.leader_log[h.newest], index))


def _is_committed(s: State, h: History, entry: Entry) -> Truth:
    return all_of(entry.at <= h.top[h.newest], s.leader_log[h.newest].has(entry))


def _is_durable(s: State, h: History, n: Node, entry: Entry) -> Truth:
    """Says that a node vouches for an entry, and that no crash can undo that."""
    disk = s.disk[n]
    return all_of(h.vouched.has(n, entry), entry.term <= disk.term, any_of(disk.log.has(entry), h.doomed.has(entry)))


def _images(s: State, h: History) -> Claims:
    """What holds alike for memory, unsynced writes and disk."""

    def each(name: str, claim: Callable[[Node, Image], Truth]) -> Claims:
        return {
            f"memory: {name}": for_all(lambda n: claim(n, s.memory[n])),
            f"write: {name}": for_all(lambda n, w: given(s.unsynced.has(n, w), claim(n, s.writes[n, w]))),
            f"disk: {name}": for_all(lambda n: claim(n, s.disk[n])),
        }

    def has_valid_log(_: Node, image: Image) -> Truth:
        log = image.log
        return all_of(
            log.has(FIRST),
            for_all(lambda e: given(log.has(e), all_of(e.term <= image.term, s.leader_log[e.term].has(e)))),
            for_all(lambda e: given(log.has(e), _agree(log, s.leader_log[e.term], e.at))),
        )

    def has_real_vote(n: Node, image: Image) -> Truth:
        return for_all(lambda c: given(image.vote == s.cluster.vote_for(c), h.voted.has(n, image.term, c)))

    def keeps_earlier_terms(n: Node, image: Image) -> Truth:
        return for_all(lambda e: given(h.vouched.has(n, e), e.term < image.term, any_of(image.log.has(e), h.doomed.has(e))))

    return {
        **each("a log follows the leader of each entry", has_valid_log),
        **each("a commit index is right", lambda _, image: _is_committed_up_to(s, h, image.log, image.commit)),
        **each("a vote was cast", has_real_vote),
        **each("entries of earlier terms that were vouched for are kept or doomed", keeps_earlier_terms),
    }


def _order_of_images(s: State, h: History) -> Claims:
    """What holds between an older and a newer image of a node."""

    def precedes(old: Image, new: Image) -> Truth:
        def is_replaced_in_term(e: Entry) -> Truth:
            return all_of(h.has_leader.has(new.term), e.term < new.term, is_false(s.leader_log[new.term].has(e)))

        return all_of(
            old.term <= new.term,
            any_of(old.vote == s.cluster.no_vote, new.keeps_vote(old.term, old.vote)),
            for_all(lambda e: given(old.log.has(e), any_of(new.log.has(e), h.doomed.has(e)))),
            for_all(lambda e: given(old.log.has(e), old.term == new.term, any_of(new.log.has(e), is_replaced_in_term(e)))),
        )

    unsynced = s.unsynced.has
    return {
        "disk precedes memory": for_all(lambda n: precedes(s.disk[n], s.memory[n])),
        "disk precedes writes": for_all(lambda n, w: given(unsynced(n, w), precedes(s.disk[n], s.writes[n, w]))),
        "writes precede memory": for_all(lambda n, w: given(unsynced(n, w), precedes(s.writes[n, w], s.memory[n]))),
        "writes are in order": for_all(
            lambda n, w, x: given(unsynced(n, w), unsynced(n, x), w < x, precedes(s.writes[n, w], s.writes[n, x]))
        ),
    }


def _votes(s: State, h: History) -> Claims:
    memory = s.memory
    vote_for = s.cluster.vote_for

    def campaigns(c: Node, t: Term) -> Truth:
        return all_of(s.candidates.has(c), memory[c].term == t)

    return {
        "a node votes once in a term": for_all(
            lambda n, t, c1, c2: given(h.voted.has(n, t, c1), h.voted.has(n, t, c2), c1 == c2)
        ),
        "a vote is remembered, and follows a durable campaign": for_all(
            lambda n, t, c: given(
                h.voted.has(n, t, c), all_of(memory[n].keeps_vote(t, vote_for(c)), any_of(n == c, t <= s.disk[c].term))
            )
        ),
        "a held vote was cast": for_all(lambda n, t, c: given(s.held_votes.has(n, t, vote_for(c)), h.voted.has(n, t, c))),
        "a sent vote is durable": for_all(
            lambda n, t, c: given(s.votes.has(n, t, c), all_of(h.voted.has(n, t, c), s.disk[n].keeps_vote(t, vote_for(c))))
        ),
        "a received vote was sent": for_all(lambda c, t, n: given(s.received_votes.has(c, t, n), s.votes.has(n, t, c))),
        "a request has a term that the candidate keeps": for_all(
            lambda c, t, e: all_of(
                given(s.held_requests.has(c, t, e), t <= memory[c].term), given(s.requests.has(c, t, e), t <= s.disk[c].term)
            )
        ),
        "a request reports an entry of the candidate": for_all(
            lambda c, t, e: given(
                any_of(s.held_requests.has(c, t, e), s.requests.has(c, t, e)), campaigns(c, t), memory[c].log.has(e)
            )
        ),
        "a candidate has what its voters vouch for, unless it is doomed": for_all(
            lambda n, c, t, e: given(
                h.voted.has(n, t, c), campaigns(c, t), h.vouched.has(n, e), e.term < t,
                any_of(memory[c].log.has(e), h.doomed.has(e)),
            )
        ),
    }  # fmt: skip


def _leaders(s: State, h: History) -> Claims:
    memory = s.memory

    def has_elected(n: Node, t: Term) -> Truth:
        return all_of(h.voted.has(n, t, h.leader_of[t]), s.disk[n].keeps_vote(t, s.cluster.vote_for(h.leader_of[t])))

    def is_candidate(c: Node) -> Truth:
        own = memory[c]
        return all_of(FIRST.term < own.term, own.vote == s.cluster.vote_for(c), is_false(s.led.has(c, own.term)))

    def is_leader(n: Node) -> Truth:
        own = memory[n]
        return all_of(
            s.led.has(n, own.term),
            own.log.equals(s.leader_log[own.term]),
            own.commit == s.leader_commit[own.term],
            for_all(lambda e: given(own.log.has(e), e.term == own.term, h.vouched.has(n, e))),
        )

    return {
        "a candidate has voted for itself, and has not led its term": for_all(
            lambda c: given(s.candidates.has(c), is_candidate(c))
        ),
        "a leader has the log and the commit index of its term": for_all(lambda n: given(s.leaders.has(n), is_leader(n))),
        "a leader has a durable term of its own": for_all(
            lambda n, t: given(s.led.has(n, t), all_of(h.has_leader.has(t), FIRST.term < t, t <= s.disk[n].term))
        ),
        "a term has one leader": for_all(lambda n, c, t: given(s.led.has(n, t), s.led.has(c, t), n == c)),
        ELECTED: for_all(
            lambda t: given(
                h.has_leader.has(t),
                all_of(s.led.has(h.leader_of[t], t), for_all(lambda n: given(is_member(n, h.electors[t]), has_elected(n, t)))),
            )
        ),
    }


def _leader_logs(s: State, h: History) -> Claims:
    log = s.leader_log

    def is_from_leader(t: Term, message: Entries) -> Truth:
        previous, last, commit = message
        return all_of(
            h.has_leader.has(t),
            log[t].has(previous),
            log[t].has(last),
            previous.at <= last.at,
            log[t].after(previous.at).up_to(last.at).is_within(s.carried[t]),
            commit <= s.leader_commit[t],
        )

    return {
        "a term without a leader has only the first entry": for_all(
            lambda t, e: all_of(log[t].has(FIRST), given(log[t].has(e), any_of(h.has_leader.has(t), same(e, FIRST))))
        ),
        "the first term and the first index have only the first entry": all_of(
            is_false(h.has_leader.has(FIRST.term)), for_all(lambda t, e: given(log[t].has(e), e.at == FIRST.at, same(e, FIRST)))
        ),
        "an entry comes from the leader of its term": for_all(
            lambda t, e: given(log[t].has(e), all_of(e.term <= t, log[e.term].has(e)))
        ),
        "a leader's log follows the leader of each entry": for_all(
            lambda t, e: given(log[t].has(e), _agree(log[t], log[e.term], e.at))
        ),
        "terms never decrease in a log": for_all(
            lambda t, e, f: given(log[t].has(e), log[t].has(f), e.at <= f.at, e.term <= f.term)
        ),
        "an earlier entry that a leader lacks is doomed": for_all(
            lambda t, e: given(h.has_leader.has(t), e.term < t, any_of(log[t].has(e), h.doomed.has(e)))
        ),
        "a majority blocks each doomed entry": for_all(
            lambda n, e: given(
                h.doomed.has(e), is_member(n, h.blockers[e]), all_of(e.term < s.disk[n].term, is_false(h.vouched.has(n, e)))
            )
        ),
        "a message is a part of its leader's log": for_all(
            lambda t, e, f, k: given(s.entries.has(t, Entries(e, f, k)), is_from_leader(t, Entries(e, f, k)))
        ),
        "messages carry only the leader's entries": for_all(
            lambda t: all_of(s.carried[t].has(FIRST), s.carried[t].is_within(log[t]))
        ),
    }


def _acknowledgements(s: State, h: History) -> Claims:
    log = s.leader_log

    def covers(t: Term, last: Entry, claim: Callable[[Entry], Truth]) -> Truth:
        """Says that the claim holds for each entry of term t that the leader of t has, or can still get, up to `last`."""
        is_leaders = log[t].has(last)
        return all_of(
            h.has_leader.has(t),
            last.term <= t,
            any_of(is_leaders, _is_committed(s, h, last)),
            for_all(lambda i: given(i <= last.at, any_of(log[t].has(Entry(i, t)), is_false(is_leaders)), claim(Entry(i, t)))),
        )

    return {
        "an entry that was vouched for is kept or doomed": for_all(
            lambda n, e: given(
                h.vouched.has(n, e), all_of(e.term <= s.memory[n].term, any_of(s.memory[n].log.has(e), h.doomed.has(e)))
            )
        ),
        "a held acknowledgement vouches for its entries": for_all(
            lambda n, t, e: given(s.held_acknowledgements.has(n, t, e), covers(t, e, lambda f: h.vouched.has(n, f)))
        ),
        "a sent acknowledgement is durable": for_all(
            lambda n, t, e: given(
                s.acknowledgements.has(n, t, e), all_of(t <= s.disk[n].term, covers(t, e, lambda f: _is_durable(s, h, n, f)))
            )
        ),
        "within a term, a disk keeps the leader's entries that it has acknowledged": for_all(
            lambda n, t, e, f: given(
                s.acknowledgements.has(n, t, e), s.disk[n].term == t, f.at <= e.at, log[t].has(f), log[e.term].has(f),
                s.disk[n].log.has(f),
            )
        ),
        "a received acknowledgement was sent": for_all(
            lambda n, t, e: given(s.acknowledged[t, n].has(e), any_of(same(e, FIRST), s.acknowledgements.has(n, t, e)))
        ),
    }  # fmt: skip


def _commits(s: State, h: History) -> Claims:
    log = s.leader_log

    def top(t: Term) -> Entry:
        return Entry(h.top[t], t)

    def is_safe_heartbeat(t: Term, n: Node, e: Entry) -> Truth:
        is_on_disk = all_of(t <= s.disk[n].term, given(s.disk[n].term == t, s.disk[n].log.has(e)))
        return all_of(h.has_leader.has(t), log[t].has(e), _is_committed(s, h, e), any_of(same(e, FIRST), is_on_disk))

    return {
        "a leader commits at an entry of its term that is not doomed": for_all(
            lambda t: given(FIRST.at < h.top[t], all_of(log[t].has(top(t)), is_false(h.doomed.has(top(t)))))
        ),
        "a majority holds the entry at which a leader has committed": for_all(
            lambda n, t: given(FIRST.at < h.top[t], is_member(n, h.holders[t]), _is_durable(s, h, n, top(t)))
        ),
        "the committed entries are those up to the top": for_all(lambda t: h.committed[t].equals(log[t].up_to(h.top[t]))),
        "later leaders have the committed entries": for_all(
            lambda t, u: given(h.has_leader.has(t), u <= t, _agree(log[t], log[u], h.top[u]))
        ),
        "the newest commit is the highest": all_of(
            log[h.newest].has(top(h.newest)),
            for_all(lambda t: all_of(h.top[t] <= h.top[h.newest], given(FIRST.at < h.top[t], t <= h.newest))),
        ),
        "a leader's commit index is right": for_all(
            lambda t: all_of(h.top[t] <= s.leader_commit[t], _is_committed_up_to(s, h, log[t], s.leader_commit[t]))
        ),
        "a term without a leader has no commit": for_all(lambda t: any_of(h.has_leader.has(t), s.leader_commit[t] == FIRST.at)),
        "the receiver of a heartbeat has its entry while it is in that term": for_all(
            lambda t, n, e: given(s.heartbeats.has(t, n, e), is_safe_heartbeat(t, n, e))
        ),
        "a notice names a committed entry": for_all(lambda e: given(s.commit_notices.has(e), _is_committed(s, h, e))),
        "a node has committed what it has applied": for_all(lambda n: s.applied[n] <= s.memory[n].commit),
    }


def _reads(s: State, h: History) -> Claims:
    due = h.due

    def has_begun(r: Read) -> Truth:
        return r <= s.newest_read

    def holds_due_entry(n: Node, r: Read) -> Truth:
        return all_of(FIRST.term < due[r].term, is_member(n, h.due_holders[r]))

    def has_confirmed(n: Node, t: Term, r: Read) -> Truth:
        return any_of(s.held_confirmations.has(n, t, r), s.confirmations.has(n, t, r), s.received_confirmations.has(t, n, r))

    return {
        "what is due is committed": for_all(
            lambda r: all_of(s.leader_log[due[r].term].has(due[r]), due[r].at <= h.top[due[r].term], due[r].term <= h.newest)
        ),
        "no less is due to a later read": for_all(
            lambda r1, r2: given(r1 <= r2, has_begun(r2), all_of(due[r1].at <= due[r2].at, due[r1].term <= due[r2].term))
        ),
        "the holders of what is due have its term": for_all(
            lambda n, r: given(holds_due_entry(n, r), due[r].term <= s.disk[n].term)
        ),
        "a probe has begun": for_all(lambda t, r: given(s.probes.has(t, r), has_begun(r))),
        "the holders of what is due confirm no earlier term": for_all(
            lambda n, t, r: given(has_confirmed(n, t, r), all_of(has_begun(r), given(holds_due_entry(n, r), due[r].term <= t)))
        ),
        "nothing of a later term is due to a confirmed read": for_all(
            lambda t, r: given(s.confirmed_reads.has(t, r), all_of(has_begun(r), due[r].term <= t))
        ),
        "a noted commit covers what is due from its term": for_all(
            lambda t, r, k: given(s.noted_commits.has(t, r, k), all_of(has_begun(r), given(due[r].term == t, due[r].at <= k)))
        ),
        "an answer is committed": for_all(lambda r, k: given(h.answers.has(r, k), k <= h.top[h.newest])),
        "a read index and an answer cover what is due": for_all(
            lambda r, k: given(any_of(s.read_indexes.has(r, k), h.answers.has(r, k)), all_of(has_begun(r), due[r].at <= k))
        ),
    }
