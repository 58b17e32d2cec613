"""The vocabulary in which the rules are written.

It has two implementations. In `symbolic`, a value is a formula for Z3, and a rule speaks about all
states at once. In `concrete`, a value is a number from a run of real nodes.

The vocabulary has no arithmetic. Terms, indexes, writes and reads are only ordered, and a majority
is any set that meets every other majority. So the proof holds for every cluster and every log.
"""

import operator
from collections.abc import Callable
from functools import reduce
from typing import Annotated, Any, NamedTuple, Protocol, Self, TypeVar, TypeVarTuple

Node = Annotated[Any, "Node"]
Term = Annotated[Any, "Term"]
Index = Annotated[Any, "Index"]
Vote = Annotated[Any, "Vote"]
"""The vote for one node, or no vote."""
Write = Annotated[Any, "Write"]
"""The number of a write. A node numbers its writes in their order."""
Read = Annotated[Any, "Read"]
"""A client's read, or a context that messages about reads carry. A later one is greater."""
Truth = Any
"""True or false. Python's `and`, `or`, `not` and `if` don't work on it; use the functions below."""

Key_contra = TypeVar("Key_contra", contravariant=True)
Value = TypeVar("Value")
Row = TypeVarTuple("Row")


def all_of(*parts: Truth) -> Truth:
    """Says that all parts are true."""
    return reduce(operator.and_, parts)


def any_of(*parts: Truth) -> Truth:
    """Says that some part is true."""
    return reduce(operator.or_, parts)


def is_false(part: Truth) -> Truth:
    """Says that a part is not true."""
    return part ^ True


class Entry(NamedTuple):
    """An entry of a log. Its command plays no part in the rules."""

    at: Index
    term: Term


class Log(Protocol):
    """A set of entries. A node's log includes the entries that a snapshot has replaced."""

    def has(self, entry: Entry) -> Truth:
        """Says that the entry is in the set."""

    def reaches(self, index: Index) -> Truth:
        """Says that an entry has this index or a higher one."""

    def ends_with(self, entry: Entry) -> Truth:
        """Says that the entry is in the set, and that no entry has a higher index."""

    def is_within(self, other: Self) -> Truth:
        """Says that the other set has all entries of this one."""

    def equals(self, other: Self) -> Truth:
        """Says that both sets have the same entries."""

    def up_to(self, index: Index) -> Self:
        """Returns the entries with this index or a lower one."""

    def after(self, index: Index) -> Self:
        """Returns the entries with a higher index."""

    def before_term(self, term: Term) -> Self:
        """Returns the entries of earlier terms."""

    def plus(self, entry: Entry) -> Self:
        """Returns the set with one more entry."""

    def __or__(self, other: Self) -> Self:
        """Returns the entries of either set."""

    def __and__(self, other: Self) -> Self:
        """Returns the entries that both sets have."""


class Map(Protocol[Key_contra, Value]):
    """A value for each key. At first, that is the first term, index or entry, or no vote."""

    def __getitem__(self, key: Key_contra) -> Value: ...

    def __setitem__(self, key: Key_contra, value: Value) -> None: ...


class Table(Protocol[*Row]):
    """A set of rows, which is empty at first."""

    def has(self, *row: *Row) -> Truth:
        """Says that the row is in the table."""

    def add(self, *row: *Row) -> None:
        """Adds a row."""

    def remove(self, *row: *Row) -> None:
        """Removes a row, if it is there."""

    def clear(self, node: Node) -> None:
        """Removes the rows that begin with a node."""

    def holds_for_all(self, node: Node, claim: Callable[[Any], Truth]) -> Truth:
        """Says that a claim holds for the second column of all rows that begin with a node."""


class Cluster(Protocol):
    """What never changes: the voters, and the entry with which all logs begin."""

    first: Entry
    no_vote: Vote

    def vote_for(self, node: Node) -> Vote:
        """Returns the vote for a node."""

    def majority(self, agrees: Callable[[Node], Truth]) -> Truth:
        """Says that a majority of the voters agrees. A rule may require this once, and never deny it."""
