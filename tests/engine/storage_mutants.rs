//! Checks that the trials in `storage_runs.rs` find every deliberate bug in the storage.
//!
//! `cargo mutants` prints which trial found each bug, and with which seed.

use crate::helpers::storage_runs as runs;
use crate::support::mutants;
use plimsoll::mutant;

/// Each mutant must be caught within this many seeds, as many as the trials make at least.
const SEEDS: std::ops::Range<u64> = 0..3;

type Trial = (&'static str, fn(u64));

const TRIALS: &[Trial] = &[
    ("a crash", |seed| _ = runs::crash_everywhere(seed)),
    ("a failed operation", |seed| runs::fail_everywhere(seed)),
    ("corruption", |seed| _ = runs::corrupt_everywhere(seed)),
    ("a failure, then a crash", |seed| _ = runs::fail_then_lose_power_everywhere(seed)),
    ("the end of a process, then a crash", runs::end_process_everywhere),
    ("a second crash", |seed| _ = runs::crash_again(seed)),
];

/// Returns the name and seed of the first trial that fails, or None.
fn first_failure() -> Option<String> {
    SEEDS
        .flat_map(|seed| TRIALS.iter().map(move |(name, trial)| (*name, *trial, seed)))
        .find(|(_, trial, seed)| mutants::caught(|| trial(*seed)).is_err())
        .map(|(name, _, seed)| format!("{name}, seed {seed}"))
}

#[test]
fn every_mutant_is_caught_and_unchanged_storage_passes() {
    mutants::all_are_caught(mutant::STORAGE, first_failure);
}
