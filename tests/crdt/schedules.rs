//! Tests three replicas under random schedules.
//!
//! A schedule loses, repeats, reorders and delays messages. It restarts replicas with their state,
//! without it, and from older snapshots, and it adds and removes members. All invariants must hold
//! after every step. Once the faults end, every current member must have the newest surviving write
//! of each key, and no tombstone may remain.

use std::collections::BTreeMap;

use crate::helpers::run::World;
use crate::helpers::trials;
use crate::support::search::search;

fn replicas_converge_and_deleted_values_do_not_return(runs: u64) {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (first, runs) = (number("SEED", 0), number("RUNS", runs));
    let mut marks: BTreeMap<_, u64> = BTreeMap::new();
    for seed in first..first + runs {
        let seen = World::run(seed).unwrap_or_else(|wrong| {
            panic!("{wrong}\n\nSEED={seed} RUNS=1 cargo test --test crdt schedules")
        });
        for (mark, count) in seen {
            *marks.entry(mark).or_default() += count;
        }
    }
    println!("{marks:#?}");
    for mark in MARKS {
        assert!(runs < RUNS || marks.contains_key(mark), "never seen: {mark}");
    }
}
search!(replicas_converge_and_deleted_values_do_not_return, RUNS, 3_000);

#[test]
fn counterexamples_to_weaker_rules_do_not_break_the_engine() {
    for (name, _, trace) in trials::TRACES {
        trials::replay(trace).unwrap_or_else(|wrong| panic!("{name}: {wrong:?}"));
    }
}

#[test]
fn rare_schedules_keep_the_crdt_guarantees() {
    for (name, trial) in trials::TRIALS {
        trial().unwrap_or_else(|wrong| panic!("{name}: {wrong}"));
    }
}

/// Number of runs that reach all [`MARKS`].
const RUNS: u64 = 300;

/// Situations that the runs must reach; otherwise the test does not cover them.
const MARKS: [&str; 18] = [
    "a delete",
    "a join",
    "a member hears that it is removed",
    "a member is added",
    "a member is removed",
    "a message is lost",
    "a message of a removed member arrives",
    "a message of an ended incarnation arrives",
    "a message of another epoch arrives",
    "a new incarnation collects",
    "a put",
    "a restart from an older snapshot",
    "a restart with a later list",
    "a restart with the state",
    "a restart without state",
    "a summary is as good as a digest",
    "a tombstone is collected",
    "an added member collects",
];
