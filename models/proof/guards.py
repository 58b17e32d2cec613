"""Removes one guard at a time, and requires that the proof then fails.

A guard is *needed* if Z3 finds a state that satisfies the invariant, and a step without the guard that
leaves it. A cluster need not be able to reach that state. Each other guard has its reason below.
"""

import argparse
import sys
from dataclasses import replace

import rules
from logic import is_false
from prove import EFFORT, Step, check_step, has_example, unfold

NOT_NEEDED = {
    ("restart", "a restart keeps the durable term, vote and commit index"): (
        "The term and the vote follow from the guard that they were written. Only membership changes need the commit index."
    ),
    ("accept_known", rules.FOLLOWS_OWN_TERM): "A candidate or a leader could acknowledge entries that it has.",
    ("accept_committed", rules.FOLLOWS_OWN_TERM): "A candidate or a leader could acknowledge entries that it has committed.",
    ("apply", "a node applies entries in order"): "The rules have no state machine. The replay shows that it misses no entry.",
    ("install", "a node installs only a newer snapshot that it has accepted and made durable"): (
        "The rules have no state machine, so any committed index would do."
    ),
    ("send_probe", rules.ONLY_LEADER_SENDS): "Anybody could ask, because only the leader counts the confirmations.",
    ("give_read_index", rules.ONLY_LEADER_SENDS): "The other guards read the leader's records, which no other node has.",
}
"""Why a rule has a guard that the proof does not need, by rule and guard."""


def judge(step: Step, guard: str) -> str:
    """Returns "needed", "not needed" or "undecided"."""
    others = {name: formula for name, formula in step.guards.items() if name != guard}
    verdict = "not needed"
    # Without a guard, Z3 often searches until it gives up. A search for a small example ends sooner.
    for name, answer in check_step(replace(step, guards=others), EFFORT // 4):
        if answer != "unsat" and name in step.claims:
            if has_example(*others.values(), is_false(step.claims[name]), effort=3 * EFFORT):
                return "needed"
            verdict = "undecided"
    return verdict


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    unused_reasons = dict(NOT_NEEDED)
    needed = 0
    failures = 0
    for step in map(unfold, rules.RULES):
        for guard in step.guards:
            verdict = judge(step, guard)
            reason = unused_reasons.pop((step.rule, guard), None)
            is_expected = verdict == ("not needed" if reason else "needed")
            needed += verdict == "needed"
            failures += not is_expected
            print(f"{'' if is_expected else 'FAILED: '}{verdict}: {step.rule}: {guard}", flush=True)
    for rule, guard in unused_reasons:
        print(f"FAILED: there is a reason, but no guard: {rule}: {guard}")
    print(f"{needed} guards are needed, and {len(NOT_NEEDED)} are explained")
    return 1 if failures or unused_reasons else 0


if __name__ == "__main__":
    sys.exit(main())
