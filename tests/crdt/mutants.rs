//! Checks that the CRDT tests find every deliberate bug of the CRDT engine, including each refuted
//! variant of the rule for collecting tombstones.
//!
//! The random schedules or one of the trials must find each bug. A bug counts as found if an
//! invariant is violated that is checked between the steps, or one that the engine asserts. A panic
//! in the tests, or a trace that cannot be replayed, does not count.
//!
//! `cargo mutants` prints what found each bug.

use crate::helpers::run::World;
use crate::helpers::trials::{self, Wrong};
use crate::support::mutants;
use plimsoll::mutant;

/// Random schedules are tried up to this seed.
const SEEDS: std::ops::Range<u64> = 0..800;

/// The promise that is broken, if one is.
fn broken<E: Into<Wrong>>(run: impl FnOnce() -> Result<(), E>) -> Option<String> {
    match mutants::caught(run) {
        Ok(Ok(())) => None,
        Ok(Err(wrong)) => match wrong.into() {
            Wrong::Broken(words) => Some(words),
            Wrong::NotReplayed(_) => None,
        },
        Err(panic) => panic.is_in_engine().then_some(panic.message),
    }
}

/// Describes the first trace, trial or seed that fails, or returns None.
fn first_failure() -> Option<String> {
    let mut traces = trials::TRACES.iter();
    let trace = traces.find(|(_, _, trace)| broken(|| trials::replay(trace)).is_some());
    let trial = || trials::TRIALS.iter().find(|(_, trial)| broken(trial).is_some());
    let named = trace.map(|(name, ..)| *name).or_else(|| trial().map(|(name, _)| *name));
    if let Some(name) = named {
        return Some(format!("{name:?}"));
    }
    let mut seeds = SEEDS;
    let is_broken = |seed: &u64| broken(|| World::run(*seed).map(drop)).is_some();
    seeds.find(is_broken).map(|seed| format!("seed {seed}"))
}

#[test]
fn every_mutant_is_caught_and_unchanged_crdt_engine_passes() {
    mutants::all_are_caught(mutant::CRDT, first_failure);
}

/// A trace that was found for a weaker rule breaks the promise that it was found to break.
#[test]
fn every_counterexample_breaks_the_weakened_rule_it_belongs_to() {
    let mut others = Vec::new();
    mutants::quietly(|| {
        for (name, expected, trace) in trials::TRACES {
            let told = mutants::with(Some(name), || broken(|| trials::replay(trace)));
            let promise = told.as_ref().and_then(|told| told.lines().last());
            if !promise.is_some_and(|promise| promise.starts_with(expected)) {
                others.push((name, promise.map(str::to_owned)));
            }
        }
    });
    assert!(others.is_empty(), "{others:#?}");
}
