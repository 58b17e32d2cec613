"""Implements the vocabulary of `logic` with formulas of Z3.

A table or a map is a Python function that builds a formula. A change wraps that function in a new
one, so the formula of a claim about the next state speaks only of the state before.
"""

import operator
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import fields, replace
from inspect import signature
from typing import Annotated, Any, Self, TypeVar, get_args, get_origin, get_type_hints

import z3

import logic
from logic import Entry, Index, Node, Read, Term, Truth, Vote, Write, all_of, any_of, is_false

Majority = Annotated[Any, "Majority"]
Record = TypeVar("Record")

SORTS = {kind: z3.DeclareSort(get_args(kind)[1]) for kind in (Node, Term, Index, Vote, Write, Read, Majority)}
_ORDERS = {
    SORTS[kind]: z3.Function(f"{SORTS[kind]} <=", SORTS[kind], SORTS[kind], z3.BoolSort()) for kind in (Term, Index, Write, Read)
}
KIND_BY_LETTER: dict[str, Any] = {
    "n": Node, "c": Node, "t": Term, "u": Term, "i": Index, "k": Index, "e": Entry, "f": Entry,
    "w": Write, "x": Write, "r": Read, "q": Majority,
}  # fmt: skip
"""In a quantifier, the first letter of a variable gives its kind: `n` is a node, and `e2` an entry."""


class Symbol:
    """A value of any kind, or a truth."""

    def __init__(self, expression: Any) -> None:
        self.expression = expression

    def __le__(self, other: Self) -> Truth:
        return Symbol(_ORDERS[self.expression.sort()](self.expression, other.expression))

    def __lt__(self, other: Self) -> Truth:
        return is_false(other <= self)

    def __eq__(self, other: object) -> Truth:
        assert isinstance(other, Symbol)
        return Symbol(self.expression == other.expression)

    def __and__(self, other: Self) -> Truth:
        return Symbol(z3.And(self.expression, other.expression))

    def __or__(self, other: Self) -> Truth:
        return Symbol(z3.Or(self.expression, other.expression))

    def __xor__(self, other: bool) -> Truth:
        return Symbol(z3.Not(self.expression)) if other else self

    def __bool__(self) -> bool:
        # An `if` in a rule would silently prove only one of its branches.
        raise TypeError("a formula is neither true nor false; use all_of, any_of or is_false")

    def __hash__(self) -> int:
        return hash(self.expression)


TRUE = Symbol(z3.BoolVal(True))
FALSE = Symbol(z3.BoolVal(False))


def given(*parts: Truth) -> Truth:
    """Says that all parts but the last imply the last."""
    return Symbol(z3.Implies(all_of(*parts[:-1]).expression, parts[-1].expression))


def same(left: Any, right: Any) -> Truth:
    """Says that two values, entries or rows are equal."""
    return all_of(TRUE, *map(operator.eq, _flatten(left), _flatten(right)))


def _flatten(value: Any) -> Iterator[Symbol]:
    if isinstance(value, Symbol):
        yield value
    else:
        for part in value:
            yield from _flatten(part)


def _expressions(value: Any) -> list[Any]:
    return [symbol.expression for symbol in _flatten(value)]


def _call(name: str, arguments: Any, result: Any) -> Symbol:
    """Applies the function with this name, about which nothing is known."""
    expressions = _expressions(arguments)
    function = z3.Function(name, *(expression.sort() for expression in expressions), result)
    return Symbol(function(*expressions))


_depth = 0


def for_all(claim: Callable[..., Truth], kinds: Sequence[Any] = ()) -> Truth:
    """Says that a claim holds for all values of its parameters."""
    global _depth
    names = list(signature(claim).parameters)
    kinds = kinds or [KIND_BY_LETTER[name[0]] for name in names]
    # The depth keeps the variables of nested quantifiers apart.
    _depth += 1
    variables = [unknown(f"{name}/{_depth}", kind) for name, kind in zip(names, kinds, strict=True)]
    formula = z3.ForAll(_expressions(variables), claim(*variables).expression)
    _depth -= 1
    return Symbol(formula)


class Log:
    """A `logic.Log`."""

    def __init__(self, has: Callable[[Entry], Truth]) -> None:
        self.has = has

    def reaches(self, index: Index) -> Truth:
        return is_false(for_all(lambda e: given(self.has(e), e.at < index)))

    def ends_with(self, entry: Entry) -> Truth:
        return all_of(self.has(entry), for_all(lambda e: given(self.has(e), e.at <= entry.at)))

    def is_within(self, other: Self) -> Truth:
        return for_all(lambda e: given(self.has(e), other.has(e)))

    def equals(self, other: Self) -> Truth:
        return for_all(lambda e: self.has(e) == other.has(e))

    def up_to(self, index: Index) -> "Log":
        return Log(lambda e: all_of(self.has(e), e.at <= index))

    def after(self, index: Index) -> "Log":
        return Log(lambda e: all_of(self.has(e), index < e.at))

    def before_term(self, term: Term) -> "Log":
        return Log(lambda e: all_of(self.has(e), e.term < term))

    def plus(self, entry: Entry) -> "Log":
        return Log(lambda e: any_of(self.has(e), same(e, entry)))

    def __or__(self, other: Self) -> "Log":
        return Log(lambda e: any_of(self.has(e), other.has(e)))

    def __and__(self, other: Self) -> "Log":
        return Log(lambda e: all_of(self.has(e), other.has(e)))


class Map:
    """A `logic.Map`."""

    def __init__(self, get: Callable[[Any], Any]) -> None:
        self.get = get

    def __getitem__(self, key: Any) -> Any:
        return self.get(key)

    def __setitem__(self, key: Any, value: Any) -> None:
        old = self.get
        self.get = lambda other: choose(same(other, key), value, old(other))


class Table:
    """A `logic.Table`."""

    def __init__(self, columns: Sequence[Any], has: Callable[..., Truth]) -> None:
        self.columns = columns
        self.has = has

    def add(self, *row: Any) -> None:
        old = self.has
        self.has = lambda *other: any_of(old(*other), same(other, row))

    def remove(self, *row: Any) -> None:
        old = self.has
        self.has = lambda *other: all_of(old(*other), is_false(same(other, row)))

    def clear(self, node: Node) -> None:
        old = self.has
        self.has = lambda *other: all_of(old(*other), is_false(other[0] == node))

    def holds_for_all(self, node: Node, claim: Callable[[Any], Truth]) -> Truth:
        return for_all(lambda value: given(self.has(node, value), claim(value)), self.columns[1:])


def choose(condition: Truth, then: Any, otherwise: Any) -> Any:
    """Returns the first value if the condition holds, and else the second."""
    if isinstance(then, Symbol):
        return Symbol(z3.If(condition.expression, then.expression, otherwise.expression))
    if isinstance(then, Log):
        return Log(lambda e: choose(condition, then.has(e), otherwise.has(e)))
    return type(then)(*(choose(condition, *parts) for parts in zip(then, otherwise, strict=True)))


def unknown(name: str, kind: Any, key: Any = ()) -> Any:
    """Returns a value of a kind about which nothing is known. It depends on the key, if there is one."""
    if kind in SORTS:
        return _call(name, key, SORTS[kind])
    if kind is logic.Cluster:
        return CLUSTER
    if kind is logic.Log:
        return Log(lambda e: _call(name, (key, e), z3.BoolSort()))
    if get_origin(kind) is logic.Table:
        return Table(get_args(kind), lambda *row: _call(name, row, z3.BoolSort()))
    if get_origin(kind) is logic.Map:
        return Map(lambda key: unknown(name, get_args(kind)[1], key))
    return kind(**{part: unknown(f"{name}.{part}", part_kind, key) for part, part_kind in _parts(kind)})


def initial(name: str, kind: Any) -> Any:
    """Returns the value of a kind before any rule has fired."""
    values = {Term: FIRST.term, Index: FIRST.at, Vote: CLUSTER.no_vote, logic.Cluster: CLUSTER}
    if kind in values:
        return values[kind]
    if kind in SORTS:
        return unknown(name, kind)
    if kind is logic.Log:
        return Log(lambda e: same(e, FIRST))
    if get_origin(kind) is logic.Table:
        return Table(get_args(kind), lambda *_: FALSE)
    if get_origin(kind) is logic.Map:
        return Map(lambda _: initial(name, get_args(kind)[1]))
    return kind(**{part: initial(f"{name}.{part}", part_kind) for part, part_kind in _parts(kind)})


_PARTS: dict[Any, list[tuple[str, Any]]] = {}


def _parts(kind: Any) -> list[tuple[str, Any]]:
    if kind not in _PARTS:
        _PARTS[kind] = list(get_type_hints(kind, include_extras=True).items())
    return _PARTS[kind]


def copied(record: Any) -> Any:
    """Returns a state whose tables and maps can change without those of the original."""
    return replace(record, **{field.name: copy(getattr(record, field.name)) for field in fields(record)})


def is_member(node: Node, majority: Majority) -> Truth:
    """Says that a node belongs to a majority."""
    return _call("member", (node, majority), z3.BoolSort())


def meet(left: Majority, right: Majority) -> Truth:
    """Says that two majorities share a node. That is all that the proof knows about majorities."""
    shared = _call("shared member", (left, right), SORTS[Node])
    return all_of(is_member(shared, left), is_member(shared, right))


FIRST: Entry = unknown("first", Entry)
CHOSEN_MAJORITY: Majority = unknown("chosen majority", Majority)
"""The majority that the guard of a rule has found."""


class Cluster:
    """A `logic.Cluster` of any size."""

    first = FIRST
    no_vote = unknown("no vote", Vote)

    def vote_for(self, node: Node) -> Vote:
        return _call("vote for", node, SORTS[Vote])

    def majority(self, agrees: Callable[[Node], Truth]) -> Truth:
        return for_all(lambda n: given(is_member(n, CHOSEN_MAJORITY), agrees(n)))


CLUSTER = Cluster()


def _is_total_order(kind: Any) -> Truth:
    return all_of(
        for_all(lambda a, b: any_of(a <= b, b <= a), [kind] * 2),
        for_all(lambda a, b: given(a <= b, b <= a, a == b), [kind] * 2),
        for_all(lambda a, b, c: given(a <= b, b <= c, a <= c), [kind] * 3),
    )


AXIOMS = all_of(
    *map(_is_total_order, (Term, Index, Write, Read)),
    for_all(lambda t: FIRST.term <= t),
    for_all(lambda i: FIRST.at <= i),
    for_all(lambda n: is_false(CLUSTER.vote_for(n) == CLUSTER.no_vote)),
    for_all(lambda n, c: given(CLUSTER.vote_for(n) == CLUSTER.vote_for(c), n == c)),
)
"""All that the proof assumes, apart from `meet`."""


def has_at_most(kind: Any, size: int) -> Truth:
    """Says that a kind has at most `size` values. That helps to find examples; no proof uses it."""
    values = [unknown(f"{SORTS[kind]} #{number}", kind) for number in range(size)]
    return for_all(lambda value: any_of(*(value == other for other in values)), [kind])
