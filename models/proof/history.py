"""What has happened in a cluster, as far as the properties and the invariant speak of it.

No rule can read the history, so it restricts nothing, and the replay does not need it. Each function
below updates the history when the rule of the same name fires. It gets the state before that step.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from logic import Entry, Index, Log, Map, Node, Read, Table, Term, Truth, all_of, any_of, is_false
from state import Entries, Image, State
from symbolic import CHOSEN_MAJORITY, Majority, choose


@dataclass
class History:
    """The history of a cluster."""

    # The properties speak of these.
    committed: Map[Term, Log]  # What the leader of a term has committed by the rule `commit`.
    due: Map[Read, Entry]  # The last committed entry when a read began.
    answers: Table[Read, Index]

    # Only the invariant needs these.
    voted: Table[Node, Term, Node]  # Without the votes that a crash has undone.
    has_leader: Table[Term]
    leader_of: Map[Term, Node]
    electors: Map[Term, Majority]
    vouched: Table[Node, Entry]  # The node has taken the entry in the entry's term, and no crash undid that.
    doomed: Table[Entry]  # A leader of a later term lacks the entry. The entry need not exist.
    blockers: Map[Entry, Majority]  # They have left the term of a doomed entry without vouching for it.
    top: Map[Term, Index]  # The highest index that the leader of a term has committed.
    holders: Map[Term, Majority]  # They have acknowledged `top`.
    newest: Term  # The last term with a commit.
    due_holders: Map[Read, Majority]  # The holders of `due`.


UPDATES: dict[str, Callable[..., None]] = {}


def update(function: Callable[..., None]) -> Callable[..., None]:
    """Ties a function to the rule of its name."""
    UPDATES[function.__name__] = function
    return function


def _keep(table: Any, is_kept: Callable[..., Truth]) -> None:
    old = table.has
    table.has = lambda *row: all_of(old(*row), is_kept(*row))


def _extend(table: Any, is_new: Callable[..., Truth]) -> None:
    old = table.has
    table.has = lambda *row: any_of(old(*row), is_new(*row))


def _set_where(values: Any, is_changed: Callable[[Any], Truth], value: Any) -> None:
    old = values.get
    values.get = lambda key: choose(is_changed(key), value, old(key))


@update
def restart(h: History, s: State, n: Node, found: Image, **_: Any) -> None:
    def is_vote_kept(voter: Node, t: Term, candidate: Node) -> Truth:
        return any_of(is_false(voter == n), found.keeps_vote(t, s.cluster.vote_for(candidate)))

    def is_entry_kept(holder: Node, e: Entry) -> Truth:
        is_found = all_of(e.term <= found.term, any_of(found.log.has(e), h.doomed.has(e)))
        return any_of(is_false(holder == n), is_found)

    _keep(h.voted, is_vote_kept)
    _keep(h.vouched, is_entry_kept)


@update
def campaign(h: History, _s: State, n: Node, t: Term, **_: Any) -> None:
    h.voted.add(n, t, n)


@update
def vote(h: History, s: State, n: Node, candidate: Node, **_: Any) -> None:
    h.voted.add(n, s.memory[n].term, candidate)


@update
def lead(h: History, s: State, n: Node) -> None:
    """An election dooms each entry of an earlier term that the winner lacks."""
    own = s.memory[n]
    was_doomed = h.doomed.has
    h.has_leader.add(own.term)
    h.leader_of[own.term] = n
    h.electors[own.term] = CHOSEN_MAJORITY
    _set_where(h.blockers, lambda e: is_false(was_doomed(e)), CHOSEN_MAJORITY)
    _extend(h.doomed, lambda e: all_of(e.term < own.term, is_false(own.log.has(e))))


@update
def append(h: History, _s: State, n: Node, entry: Entry) -> None:
    h.vouched.add(n, entry)


def _vouch(h: History, s: State, n: Node, last: Entry) -> None:
    """An acknowledgement vouches for all entries of its term up to its index, if they exist or are doomed."""
    t = s.memory[n].term

    def is_covered(holder: Node, e: Entry) -> Truth:
        is_known = any_of(s.leader_log[last.term].has(e), h.doomed.has(e))
        return all_of(holder == n, e.term == t, e.at <= last.at, is_known)

    _extend(h.vouched, is_covered)


@update
def accept(h: History, s: State, n: Node, message: Entries) -> None:
    _vouch(h, s, n, message.last)


@update
def restore(h: History, s: State, n: Node, last: Entry) -> None:
    _vouch(h, s, n, last)


@update
def accept_known(h: History, s: State, n: Node, message: Entries) -> None:
    _vouch(h, s, n, message.last)


@update
def accept_committed(h: History, s: State, n: Node, entry: Entry, **_: Any) -> None:
    _vouch(h, s, n, entry)


@update
def commit(h: History, s: State, n: Node, index: Index) -> None:
    own = s.memory[n]
    h.committed[own.term] |= own.log.up_to(index)
    h.top[own.term] = index
    h.holders[own.term] = CHOSEN_MAJORITY
    h.newest = choose(h.newest < own.term, own.term, h.newest)


@update
def start_read(h: History, s: State, **_: Any) -> None:
    def is_new(other: Read) -> Truth:
        return s.newest_read < other

    _set_where(h.due, is_new, Entry(h.top[h.newest], h.newest))
    _set_where(h.due_holders, is_new, h.holders[h.newest])


@update
def answer_read(h: History, _s: State, r: Read, index: Index, **_: Any) -> None:
    h.answers.add(r, index)
