"""Proves by induction that the rules are safe for a cluster of any size.

To prove a claim, Z3 looks for a counterexample. "unsat" means that there is none, "sat" that Z3 has
found one, and "unknown" that it has given up. Only "unsat" is a proof.
"""

import argparse
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, get_type_hints

import z3

from history import UPDATES, History
from invariant import ELECTED, invariant, lemmas
from logic import Term, Truth, is_false
from properties import Claims, properties, step_properties
from rules import RULES, Rule
from state import State
from symbolic import AXIOMS, CHOSEN_MAJORITY, SORTS, copied, for_all, has_at_most, initial, meet, unknown

EFFORT = 40_000_000
"""Steps after which Z3 gives up: ten times what the hardest query needs. Unlike a timeout, this is the same on every machine."""
EXAMPLE_SIZES = (2, 3, 4, 5)

STATE: State = unknown("state", State)
HISTORY: History = unknown("history", History)
INVARIANT = invariant(STATE, HISTORY)
PREMISES = [part for name, part in INVARIANT.items() if name != ELECTED]
STANDSTILL = step_properties(STATE, HISTORY, STATE, HISTORY)


@dataclass
class Step:
    """A rule that fires with any arguments, in any state."""

    rule: str
    arguments: dict[str, Any]
    guards: dict[str, Truth]
    claims: Claims
    """The claims about the next state, without those whose formula the rule does not change."""


def solve(*formulas: Truth, effort: int = EFFORT, **options: bool) -> str:
    """Returns whether the formulas can all hold: "sat", "unsat" or "unknown"."""
    solver = z3.SimpleSolver()
    solver.set(rlimit=effort, **options)
    solver.add(*(formula.expression for formula in (AXIOMS, *formulas)))
    return str(solver.check())


def has_example(*formulas: Truth, effort: int = EFFORT // 4) -> bool:
    """Looks for a small state that satisfies all axioms, the whole invariant and the formulas."""
    facts = [for_all(lambda q1, q2: meet(q1, q2)), *INVARIANT.values(), *formulas]
    for size in EXAMPLE_SIZES:
        # There is one vote for each node, and one for nobody.
        limits = [has_at_most(kind, size + (str(sort) == "Vote")) for kind, sort in SORTS.items()]
        if solve(*facts, *limits, effort=effort, ematching=False) == "sat":
            return True
    return False


def unknown_arguments(rule: Rule) -> dict[str, Any]:
    """Returns an unknown value for each parameter of a rule, apart from the state."""
    kinds = get_type_hints(rule, include_extras=True)
    return {name: unknown(name, kind) for name, kind in kinds.items() if name not in ("s", "return")}


def unfold(rule: Rule) -> Step:
    """Fires a rule with unknown arguments in the unknown state."""
    arguments = unknown_arguments(rule)
    after = copied(STATE)
    guards: dict[str, Truth] = {}
    for name, guard in rule(after, **arguments):
        assert name not in guards, f"{rule.__name__} has two guards of one name"
        # The replay drops a rule at its first false guard, and relies on an unchanged state.
        assert _is_unchanged(after), f"{rule.__name__} changes the state before its last guard"
        guards[name] = guard

    later = copied(HISTORY)
    if rule.__name__ in UPDATES:
        UPDATES[rule.__name__](later, STATE, **arguments)
    before = INVARIANT | STANDSTILL
    claims = invariant(after, later) | step_properties(STATE, HISTORY, after, later)
    changed = {name: claim for name, claim in claims.items() if not claim.expression.eq(before[name].expression)}
    return Step(rule.__name__, arguments, guards, changed)


def _is_unchanged(state: State) -> bool:
    def contents(state: State) -> list[int]:
        return [id(content) for part in vars(state).values() for content in vars(part).values()]

    return contents(state) == contents(STATE)


def check_step(step: Step, effort: int = EFFORT) -> Iterator[tuple[str, str]]:
    """Yields Z3's answer for each lemma of a rule, and then for each claim."""
    known = [*PREMISES, *step.guards.values()]
    for name, lemma in lemmas(STATE, HISTORY, step.rule, step.arguments).items():
        other, claim = lemma(unknown("any term", Term))
        answer = solve(*known, INVARIANT[ELECTED], meet(CHOSEN_MAJORITY, other), is_false(claim), effort=effort)
        if answer == "unsat":
            known.append(for_all(lambda t: lemma(t)[1]))  # noqa: B023
        yield name, answer
    for name, claim in step.claims.items():
        own = [INVARIANT[name]] if name == ELECTED else []
        yield name, solve(*known, *own, is_false(claim), effort=effort)


def check_all(steps: list[Step]) -> Iterator[tuple[str, str]]:
    """Yields the name and Z3's answer for each query of the proof."""
    for name, claim in invariant(initial("state", State), initial("history", History)).items():
        yield f"at first, {name}", solve(is_false(claim))
    for name, claim in (properties(STATE, HISTORY) | STANDSTILL).items():
        yield f"the invariant implies that {name}", solve(*PREMISES, is_false(claim))
    for step in steps:
        for name, answer in check_step(step):
            yield f"after {step.rule}, {name}", answer


def prove() -> bool:
    """Proves the properties, and shows that each rule can fire."""
    steps = [unfold(rule) for rule in RULES]
    assert set(UPDATES) <= {step.rule for step in steps}, "an update of the history has no rule"
    queries = 0
    failures = 0
    for name, answer in check_all(steps):
        queries += 1
        if answer != "unsat":
            failures += 1
            print(f"FAILED: {name}: {answer}", flush=True)

    # Guards that contradict the invariant would prove anything.
    for step in steps:
        if not has_example(*step.guards.values()):
            failures += 1
            print(f"FAILED: no state was found in which {step.rule} can fire", flush=True)

    guards = sum(len(step.guards) for step in steps)
    print(f"{len(steps)} rules, {guards} guards, {len(INVARIANT)} parts of the invariant, {queries} queries")
    return failures == 0


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    is_proved = prove()
    print(f"{'proved' if is_proved else 'FAILED'} in {time.process_time():.0f} CPU seconds")
    return 0 if is_proved else 1


if __name__ == "__main__":
    sys.exit(main())
