"""Replays runs of the simulator in the rules of the proof.

Runs of the correct code must follow the rules, and together use each rule. Runs with a deliberate bug
must break the rule that the bug concerns.
"""

import argparse
import subprocess
import sys
import tempfile
from collections import Counter
from itertools import cycle
from pathlib import Path

import rules
from replay import Result, replay

SCENARIOS = ("elections", "laggards", "crash-recovery", "partitions", "power-failures", "races", "bare-majority", "restarts")
"""Scenarios whose members mostly stay the same until the faults have ended."""
RUNS_MAX = 40
"""Number of runs within which each rule has to fire, and each bug has to show."""

BUGS = {
    "vote-sent-before-it-is-durable": ("elections", rules.VOTE_IS_DURABLE),
    "restart-forgets-the-vote": ("restarts", "a restart keeps the durable term, vote and commit index"),
    "vote-ignores-the-log-of-the-candidate": (
        "bare-majority",
        "a node votes only for a log that is at least as up to date as its own",
    ),
    "candidate-reports-the-new-term-as-that-of-its-log": ("elections", "a node asks for votes only in a term of its campaign"),
    "entries-are-acknowledged-before-they-are-durable": ("elections", "an acknowledgement covers only durable entries"),
    "entries-are-not-written-to-disk": ("elections", "an acknowledgement covers only durable entries"),
    "heartbeat-commits-unconfirmed-entries": (
        "partitions",
        "a heartbeat commits only entries that its receiver has acknowledged",
    ),
    "restart-skips-committed-entries": ("power-failures", "a node applies entries in order"),
    "leader-trusts-its-lease": ("partitions", rules.MAJORITY_CONFIRMS),
    "read-at-an-old-commit-index": ("partitions", rules.MAJORITY_CONFIRMS),
    "read-without-ReadIndex": ("partitions", rules.MAJORITY_CONFIRMS),
    "read-is-answered-before-its-index-is-applied": (
        "partitions",
        "a read waits for a read index that is not older than the read",
    ),
    "read-ids-repeat-after-a-restart": ("restarts", rules.MAJORITY_CONFIRMS),
    "repeated-read-request-confirms-newer-reads": ("races", rules.MAJORITY_CONFIRMS),
}
"""For each deliberate bug, a scenario and the rule that the bug breaks there."""


def run(simulator: Path, scenario: str, seed: int, bug: str | None = None) -> Result:
    """Runs one seed, and replays its steps."""
    with tempfile.TemporaryDirectory() as folder:
        steps = Path(folder, "steps.json")
        command = [str(simulator), "--scenario", scenario, "--seed", str(seed), "--steps", str(steps)]
        ended = subprocess.run(command + (["--mutant", bug] if bug else []), capture_output=True, text=True)
        # With a bug, the simulator's own invariants may end the run.
        if ended.returncode not in ((0, 1) if bug else (0,)):
            sys.exit(f"FAILED: {' '.join(command)}\n{ended.stdout}{ended.stderr}")
        with steps.open() as lines:
            return replay(lines)


def check_correct_code(simulator: Path, first_seed: int, runs_min: int) -> bool:
    """Replays at least `runs_min` runs, and more until each rule has fired."""
    fired: Counter[str] = Counter()
    for count, scenario in zip(range(1, max(runs_min, RUNS_MAX) + 1), cycle(SCENARIOS), strict=False):
        seed = first_seed + count - 1
        result = run(simulator, scenario, seed)
        if result.broken_rule:
            print(f"FAILED: seed {seed} of {scenario}: {result.end}")
            return False
        fired += result.fired
        unused = [rule.__name__ for rule in rules.RULES if not fired[rule.__name__]]
        if count >= runs_min and not unused:
            print(f"seeds={count} steps={fired.total()}: all steps follow the rules, and each rule has fired")
            return True
    print(f"FAILED: these rules have never fired: {', '.join(unused)}")
    return False


def check_bug(simulator: Path, bug: str) -> bool:
    """Replays runs with a bug until one breaks a rule, which must be the expected one."""
    scenario, expected = BUGS[bug]
    for seed in range(1, RUNS_MAX + 1):
        result = run(simulator, scenario, seed, bug)
        if result.broken_rule == expected:
            print(f"rejected: {bug}, in seed {seed} of {scenario}, because {expected}", flush=True)
            return True
        if result.broken_rule:
            print(f"FAILED: {bug} breaks an unexpected rule in seed {seed} of {scenario}: {result.end}")
            return False
    print(f"FAILED: no run with {bug} breaks a rule")
    return False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("simulator", type=Path, help="the program plimsoll-sim, built with PLIMSOLL_BUGS=all")
    parser.add_argument("--start", type=int, default=1, help="first seed of the correct code")
    parser.add_argument("--seeds", type=int, default=6, help="smallest number of runs of the correct code")
    arguments = parser.parse_args()
    simulator = arguments.simulator.resolve()
    results = [check_correct_code(simulator, arguments.start, arguments.seeds)]
    results += [check_bug(simulator, bug) for bug in BUGS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
