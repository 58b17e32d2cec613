"""Shrinks deliberate bugs as a user would, checks each result, and prints a table.

Usage: shrunk_bugs.py SIMULATOR few|all [FOLDER]. The simulator is the build of `cargo madsim`, with the bugs.
"""

import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# Scenario, bug, and the most faults that may remain.
FEW = [
    ("partitions", "read without ReadIndex", 1),
    ("crash-recovery", "sync is skipped", 1),
    ("crdt", "tombstone is dropped before other members have it", 2),
    ("madsim", "broken connection fails its requests", 2),
]
MORE = {
    "elections": ["vote sent before it is durable", "read at an old commit index"],
    "membership": ["configuration missing in the snapshot", "joint phase is left early", "removed node votes"],
    "clocks": ["new leader trusts its own clock", "stamps follow the wall clock"],
    "restarts": ["torn tail is accepted", "valid tail is dropped", "segment is deleted too early"],
    "disks": ["sync error is ignored", "snapshot is not atomic", "response from before a restart is accepted"],
    "power-failures": ["name of a new segment is not synced"],
    "crash-recovery": ["repeated command is applied again", "sessions missing from the snapshot"],
    "ttl": ["overwriting keeps the old deadline", "absent condition sees an expired entry"],
    "founding": ["node pledges twice"],
    "lost-majority": ["restore keeps the epoch"],
    "locks": ["lock counts from the answer"],
    "crdt": [
        "deadline is not replicated",
        "repeated write brings a deleted value back",
        "replica accepts answers requested before it lost data",
        "replica without data accepts reads and writes",
        "restarted replica reuses write numbers",
        "unsaved record counts as durable",
    ],
    "madsim": [
        "served read without ReadIndex",
        "missed ticks run at once after a pause",
        "requests never time out while connected",
        "sync acknowledges work that arrived during it",
    ],
}


def shrink(simulator, folder, scenario, bug, options):
    def failure(*arguments):
        command = [simulator, *(["madsim"] if scenario == "madsim" else []), "--json", "--once", *arguments]
        result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert result.returncode in (0, 1), result.stderr
        return json.loads(result.stdout.splitlines()[0]) if result.returncode else {}

    search = ["--mutant", bug, "--schedules", bug, "--scenario", "nodes" if scenario == "madsim" else scenario]
    first = failure(*search, "--seeds", "300", "--jobs", "1", "--no-shrink")
    assert first["faults"] == first["shrunk_faults"], first
    start = time.monotonic()
    found = failure(*search, "--seed", first["failed"].split()[1], *options)
    seconds = time.monotonic() - start

    def violated(lines, *arguments):
        (folder / "trial.schedule").write_text("\n".join(lines))
        return failure("--replay", "trial.schedule", *arguments).get("promise")

    lines = (folder / found["schedule"]).read_text().splitlines()
    faults = [line for line in lines if ": " in line and not line.startswith(("#", "operation"))]
    assert len(faults) == found["shrunk_faults"] <= found["faults"], found
    assert violated(lines, "--mutant", bug) == found["promise"], found
    assert violated(lines) is None, f"the schedule of {bug} fails without the bug"
    for fault in faults if found["minimal"] else []:
        assert violated([line for line in lines if line != fault], "--mutant", bug) != found["promise"], (bug, fault)

    page = (folder / found["page"]).read_bytes()
    shown = sum("s" in row[3] for row in json.loads(re.search(rb"application/json>(.*?)</script>", page, re.S)[1]))
    assert len(page) <= 2_000_000 and 2 <= shown <= 50, (bug, len(page), shown)
    cells = [scenario, bug, found["faults"], len(faults), found["minimal"], f"{seconds:.0f}", shown, len(page) // 1000]
    print("|", " | ".join(map(str, cells)), "|", flush=True)
    return found


def main(simulator, selection, folder):
    simulator, folder = Path(simulator).resolve(), Path(folder)
    print("| scenario | bug | faults | shrunk | 1-minimal | seconds | events shown | kB |\n|" + "---|" * 8)
    if selection == "few":
        # With this much time, the result does not depend on the speed of the machine.
        for scenario, bug, faults_max in FEW:
            found = shrink(simulator, folder, scenario, bug, ["--shrink", "20m"])
            assert found["minimal"] and found["shrunk_faults"] <= faults_max, found
        return
    cases = [case[:2] for case in FEW] + [(scenario, bug) for scenario, bugs in MORE.items() for bug in bugs]
    results = {case: shrink(simulator, folder, *case, []) for case in cases}
    for name in ["sim", "madsim"]:
        own = [found for (scenario, _), found in results.items() if (scenario == "madsim") == (name == "madsim")]
        before, after = (statistics.median(it[key] for it in own) for key in ["faults", "shrunk_faults"])
        print(f"{name}: {len(own)} bugs, {sum(it['minimal'] for it in own)} 1-minimal, median {before} to {after} faults")
        assert after <= 3


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as default_folder:
        main(*[*sys.argv, default_folder][1:4])
