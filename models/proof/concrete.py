"""Implements the vocabulary of `logic` with the numbers of a real run."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, Self, get_args, get_origin, get_type_hints

import logic
from logic import Entry, Index, Read, Term, Vote


class Log:
    """A `logic.Log`. For each term, it has a number whose bit i is set if it has the entry at index i."""

    def __init__(self, indexes_by_term: Iterable[tuple[int, int]]) -> None:
        self.bits = {term: indexes for term, indexes in indexes_by_term if indexes}

    @classmethod
    def of(cls, entries: Iterable[Entry]) -> Self:
        """Returns the set of some entries."""
        bits: dict[int, int] = defaultdict(int)
        for entry in entries:
            bits[entry.term] |= 1 << entry.at
        return cls(bits.items())

    def last(self) -> Entry:
        """Returns an entry with the highest index. The rules don't use this; the replay finds arguments with it."""
        return max(Entry(indexes.bit_length() - 1, term) for term, indexes in self.bits.items())

    def has(self, entry: Entry) -> bool:
        return bool(self.bits.get(entry.term, 0) >> entry.at & 1)

    def reaches(self, index: int) -> bool:
        return any(indexes.bit_length() > index for indexes in self.bits.values())

    def ends_with(self, entry: Entry) -> bool:
        return self.has(entry) and not self.reaches(entry.at + 1)

    def is_within(self, other: Self) -> bool:
        return (self & other).equals(self)

    def equals(self, other: Self) -> bool:
        return self.bits == other.bits

    def up_to(self, index: int) -> "Log":
        lower = (2 << index) - 1
        return Log((term, indexes & lower) for term, indexes in self.bits.items())

    def after(self, index: int) -> "Log":
        return Log((term, indexes >> index + 1 << index + 1) for term, indexes in self.bits.items())

    def before_term(self, term: int) -> "Log":
        return Log((earlier, indexes) for earlier, indexes in self.bits.items() if earlier < term)

    def plus(self, entry: Entry) -> "Log":
        return self | Log.of([entry])

    def __or__(self, other: "Log") -> "Log":
        terms = self.bits.keys() | other.bits.keys()
        return Log((term, self.bits.get(term, 0) | other.bits.get(term, 0)) for term in terms)

    def __and__(self, other: "Log") -> "Log":
        return Log((term, indexes & other.bits.get(term, 0)) for term, indexes in self.bits.items())


class Table:
    """A `logic.Table`. It keeps its rows by their first column."""

    def __init__(self) -> None:
        self.rows: dict[Any, set[tuple[Any, ...]]] = defaultdict(set)

    def has(self, *row: Any) -> bool:
        return row in self.rows[row[0]]

    def add(self, *row: Any) -> None:
        self.rows[row[0]].add(row)

    def remove(self, *row: Any) -> None:
        self.rows[row[0]].discard(row)

    def clear(self, node: int) -> None:
        self.rows[node].clear()

    def holds_for_all(self, node: int, claim: Callable[[Any], bool]) -> bool:
        return all(claim(row[1]) for row in self.rows[node])


class Cluster:
    """A `logic.Cluster` whose majorities are more than half of its voters."""

    no_vote = None

    def __init__(self, voters: Iterable[int], first: Entry) -> None:
        self.voters = frozenset(voters)
        self.first = first

    def vote_for(self, node: int) -> int:
        return node

    def majority(self, agrees: Callable[[int], bool]) -> bool:
        return 2 * sum(map(agrees, self.voters)) > len(self.voters)


def initial(kind: Any, cluster: Cluster) -> Any:
    """Returns the value of a kind before any rule has fired."""
    first = cluster.first
    values = {Term: first.term, Index: first.at, Vote: None, Read: 0, logic.Log: Log.of([first]), logic.Cluster: cluster}
    if kind in values:
        return values[kind]
    if get_origin(kind) is logic.Table:
        return Table()
    if get_origin(kind) is logic.Map:
        value = initial(get_args(kind)[1], cluster)
        return defaultdict(lambda: value)
    return kind(**{name: initial(part, cluster) for name, part in get_type_hints(kind, include_extras=True).items()})
