//! Checks that `plimsoll fuzz` finds the deliberate bugs of the state machine, with short programs.
//!
//! A bug must be found in a memory store, unless one of the lists here names it.

use plimsoll::mutant;
use serde_json::Value as Json;
use tempfile::{TempDir, tempdir};

use super::new_cluster;
use crate::support::program::plimsoll;

const STEPS_MAX: u64 = 6;

/// Bugs that need a Raft node, each with the fault that makes its client send a write again.
const BUGS_OF_RETRIES: [(&str, &str); 8] = [
    ("repeated command is applied again", "drop-answer"),
    ("only the last reply is kept", "drop-answer"),
    ("late retry is applied again", "late-request"),
    ("response is matched to the wrong request", "delay"),
    ("failed retry reports the write as not executed", "overload"),
    ("failed resolve reports the write as not executed", "overload"),
    ("resolve uses a new sequence number", "overload"),
    ("unknown session is opened silently", "eviction"),
];

/// Bugs that no program can show, by reason. `tests/engine/machine_mutants.rs` finds them.
const INVISIBLE_BUGS: [(&str, &[&str]); 5] = [
    (
        "only a watch sees revisions and events",
        &[
            "delete takes no revision",
            "expired entry is overwritten without its expire event",
            "failed write takes a revision",
            "write and expiry get separate revisions",
        ],
    ),
    (
        "needs a snapshot, a backup, or the digests of two replicas",
        &[
            "digest forgets the deadline",
            "restore keeps the epoch",
            "restore keeps the sessions",
            "sessions missing from the snapshot",
            "snapshot is not compared with its digest",
        ],
    ),
    (
        "costs memory or time, and changes no answer",
        &[
            "history is never compacted",
            "one command removes all expired entries",
            "unresolved commands have no limit",
        ],
    ),
    (
        "a client must accept an eviction at any time",
        &["sessions are evicted by age", "eviction trusts an old use"],
    ),
    ("needs a second store with the same keys", &["listing continues into other keyspaces"]),
];

/// Runs `plimsoll fuzz` with a bug in all its processes. Returns the number of steps that show it.
fn steps_to_show(bug: &str, folder: &TempDir, arguments: &[String]) -> u64 {
    // The run ends at its first failure. The long time is for a busy machine.
    let mut fuzz = plimsoll(folder, &["fuzz", "--json", "--for", "120s", "--promise", "programs"]);
    let output = fuzz.args(arguments).env(mutant::VARIABLE, bug).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "not caught: {bug}: {output:?}");

    let Json::Object(report) = serde_json::from_slice(&output.stdout).unwrap() else { panic!() };
    println!("{bug}: {} s: {}", report["seconds"], report["failure"]["program"]);
    report["failure"]["steps"].as_u64().unwrap()
}

#[test]
fn every_mutant_of_conditions_and_expiry_is_caught() {
    let mut listed: Vec<_> = INVISIBLE_BUGS.iter().flat_map(|(_, bugs)| *bugs).copied().collect();
    assert!(listed.iter().all(|bug| mutant::MACHINE.contains(bug)), "a listed bug does not exist");
    listed.extend(BUGS_OF_RETRIES.map(|(bug, _)| bug));

    let arguments = ["app:cache", "--mode=one", "--seed=1"].map(String::from);
    for bug in mutant::MACHINE.iter().filter(|bug| !listed.contains(bug)) {
        assert!(steps_to_show(bug, &tempdir().unwrap(), &arguments) <= STEPS_MAX, "{bug}");
    }
}

#[test]
fn every_mutant_of_retries_is_caught() {
    let is_shown_by_short_program = |bug, fault| {
        let folder = tempdir().unwrap();
        let mut arguments = new_cluster(&folder, 1);
        arguments.extend(["--mode=many".to_owned(), format!("--faults={fault}")]);
        steps_to_show(bug, &folder, &arguments) <= STEPS_MAX
    };
    // The runs mostly wait for faults. Shrinking under faults needs luck, so it gets several tries.
    std::thread::scope(|scope| {
        for (bug, fault) in BUGS_OF_RETRIES {
            scope.spawn(move || {
                assert!((0..5).any(|_| is_shown_by_short_program(bug, fault)), "{bug}")
            });
        }
    });
}
