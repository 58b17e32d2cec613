"""Runs the cases of cases.txt through a driver, on each store of the built-in configuration."""

import argparse
import json
import re
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from driver_process import Driver, Failure

STORES = {"memory": "app:cache", "sql": "app:records", "raft": "app:deployments", "crdt": "app:sessions"}
ABILITIES = {"shapes", "int64", "whole_floats", "any_keys", "loops"}
# A Raft leader appends the time every 10 seconds in any case. A longer wait would hide an expiry that depends on that.
SOON_SECONDS = 5


class WrongAnswer(Failure):
    """The call has succeeded, but with another answer than the expected one."""


@dataclass
class Case:
    name: str
    kinds: set[str]
    needs: set[str]
    steps: list[str] = field(default_factory=list)


def read_cases() -> list[Case]:
    cases: list[Case] = []
    for line in Path(__file__).with_name("cases.txt").read_text(encoding="utf-8").splitlines():
        op, _, rest = line.partition(" ")
        if op == "case":
            name, _, tail = rest.partition(" | ")
            words = set(tail.split())
            assert words <= ABILITIES | set(STORES), line
            cases.append(Case(name, words & set(STORES) or set(STORES), words & ABILITIES))
        elif op == "keeps":
            cases[-1].steps += [
                f"set key=a value={rest}",
                f'get key=a -> {{"value":{rest}}}',
                f'entry key=a -> {{"entry":{{"value":{rest}}}}}',
                f'list -> {{"items":[{{"value":{rest}}}]}}',
            ]
        elif op not in ("", "#"):
            cases[-1].steps.append(line)
    return cases


def expand(text: str) -> str:
    """Replaces the abbreviations for large values."""

    def items(match: re.Match[str]) -> str:
        return ",".join(f'"i:{position}":false' for position in range(int(match[1]), int(match[2]) + 1))

    text = re.sub(r"<items (\d+) (\d+)>", items, text)
    return re.sub(r"<text (\d+)>", lambda match: "x" * int(match[1]), text)


class Attempt:
    """One case on one store."""

    def __init__(self, driver: Driver, store: str) -> None:
        self.driver = driver
        self.names: dict[str, Any] = {"$store": store}
        self.start = time.time()

    def step(self, line: str) -> None:
        request, _, expected = expand(line).partition(" -> ")
        op, *words = request.split()
        if op == "sleep":
            time.sleep(float(words[0]))
            return
        if op == "soon":
            self.repeat(line.removeprefix("soon "))
            return
        members = {name: self.names.get(text, text) for name, text in (word.split("=", 1) for word in words)}
        answer = self.driver.ask(op, **members)
        if not self.matches({"error": None, **json.loads(expected or "{}")}, answer):
            failure = Failure if answer.get("error") else WrongAnswer
            raise failure(f"{line}\n  answer: {json.dumps(answer):.2000}\n  with {self.names}")

    def repeat(self, line: str) -> None:
        deadline = time.monotonic() + SOON_SECONDS
        while True:
            try:
                self.step(line)
                return
            except WrongAnswer:
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.02)

    def matches(self, expected: Any, actual: Any, is_value: bool = False) -> bool:
        if is_value or not isinstance(expected, (dict, list, str)):
            # As text, because in Python 1, 1.0 and True are equal.
            return json.dumps(expected, sort_keys=True) == json.dumps(actual, sort_keys=True)
        if isinstance(expected, dict):
            return isinstance(actual, dict) and all(
                self.matches(part, actual.get(name), name == "value") for name, part in expected.items()
            )
        if isinstance(expected, list):
            return isinstance(actual, list) and len(actual) == len(expected) and all(map(self.matches, expected, actual))
        if expected.startswith("$"):
            if actual is not None and actual not in self.names.values():
                self.names.setdefault(expected, actual)
            return expected in self.names and bool(self.names[expected] == actual)
        if expected.startswith(">"):
            return isinstance(actual, int) and actual > self.names[expected[1:]]
        if expected.startswith("+"):
            return isinstance(actual, (int, float)) and self.start - 2 < actual - float(expected) < time.time() + 2
        return bool(expected == actual)


def run_store(command: list[str], store: str, cases: list[Case]) -> tuple[int, int]:
    """Returns the numbers of passed and skipped cases. The first failure ends the run of this store."""
    with tempfile.TemporaryDirectory() as folder:
        driver = Driver(command, folder)
        try:
            lacks = set(driver.call("hello").get("lacks") or [])
            if not lacks <= ABILITIES:
                raise Failure(f"hello: `lacks` has {sorted(lacks)}; use only {sorted(ABILITIES)}")
            driver.call("open")
            driver.call("store", id=store)
            possible = [case for case in cases if not case.needs & lacks]
            for case in possible:
                attempt = Attempt(driver, store)
                try:
                    for line in case.steps:
                        attempt.step(line)
                except Failure as failure:
                    raise Failure(f"{case.name}\n  {failure}") from None
                for entry in driver.call("list").get("items") or []:
                    driver.call("delete", key=entry["key"])
            driver.finish()
        finally:
            driver.kill()
    return len(possible), len(cases) - len(possible)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", metavar="TEXT", help="run the cases whose name contains this text")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="the driver and its arguments")
    arguments = parser.parse_args()
    cases = [case for case in read_cases() if arguments.only in case.name]
    if not arguments.command or not cases:
        parser.error("name a driver, and select at least one case")

    has_failed = False
    for kind, store in STORES.items():
        try:
            passed, skipped = run_store(arguments.command, store, [case for case in cases if kind in case.kinds])
            print(f"{kind}: {passed} cases passed, {skipped} skipped")
        except Failure as failure:
            print(f"{kind}: FAILED: {failure}")
            has_failed = True
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
