//! Replays traces of the CRDT models on real replicas, and compares both after each event.
//!
//! The models `collection` and `exchange` have rules of their own. What they prove holds for the engine only
//! if `plimsoll::crdt::Replica` follows the same rules. Each trace is a random walk through a model, drawn
//! from a seed.
#![allow(clippy::unwrap_used)]

mod collection;
mod exchange;
mod node;
#[path = "../../../tests/support/search.rs"]
mod search;

use std::fmt::Debug;

use plimsoll_models::exchange::ExchangeModel;
use plimsoll_models::exchange::mutants::Rules;
use plimsoll_models::group::ModelGroup as _;
use search::search;

const COLLECTION_WALKS: u64 = 500;
const EXCHANGE_WALKS: u64 = 1_500;

fn replicas_follow_the_model_of_tombstones(walks: u64) {
    for seed in 0..walks {
        collection::walk(seed).unwrap_or_else(|trace| panic!("seed {seed}:\n{trace}"));
    }
}
search!(replicas_follow_the_model_of_tombstones, 75, COLLECTION_WALKS);

fn replicas_follow_the_model_of_an_exchange(walks: u64) {
    for seed in 0..walks {
        let result = exchange::walk(seed, Rules { mutant: None });
        result.unwrap_or_else(|trace| panic!("seed {seed}:\n{trace}"));
    }
}
search!(replicas_follow_the_model_of_an_exchange, 300, EXCHANGE_WALKS);

#[test]
fn replicas_differ_from_each_mutant_of_the_exchange_model() {
    let unnoticed = ExchangeModel::MUTANTS.iter().filter(|test| {
        let rules = Rules { mutant: Some(test.mutant) };
        (0..EXCHANGE_WALKS).all(|seed| exchange::walk(seed, rules).is_ok())
    });
    assert_eq!(unnoticed.map(|test| test.name).collect::<Vec<_>>(), [""; 0]);
}

/// Each bug of the model `collection` has a twin of the same name in `bugs/crdt`.
#[cfg(deliberate_bugs)]
#[test]
fn models_differ_from_each_mutant_of_the_engines_rules() {
    use plimsoll_models::collection::TombstoneModel;
    use plimsoll_models::engine_bug::EngineBug;

    let unnoticed = TombstoneModel::MUTANTS.iter().map(|test| test.name).filter(|name| {
        EngineBug::activate(Some(EngineBug(name)));
        let first = (0..COLLECTION_WALKS).find(|seed| {
            collection::walk(*seed).is_err()
                || exchange::walk(*seed, Rules { mutant: None }).is_err()
        });
        println!("{name}: first difference with seed {first:?}");
        first.is_none()
    });
    assert_eq!(unnoticed.collect::<Vec<_>>(), [""; 0]);
}

/// Returns an error with both values, unless the model and a real replica show the same.
fn compare<T: PartialEq + Debug>(subject: impl Debug, model: &T, real: &T) -> Result<(), String> {
    if model == real {
        return Ok(());
    }
    Err(format!("{subject:?} differs\n  model: {model:?}\n  real:  {real:?}"))
}

/// Formats the events of a walk, and the difference after the last one.
fn describe_failure(events: &[impl Debug], difference: &str) -> String {
    let lines = events.iter().enumerate().map(|(step, event)| format!("{step:4}  {event:?}\n"));
    lines.collect::<String>() + difference
}

/// Draws an event, with a probability that is proportional to its weight.
fn draw<E: Copy>(rng: &mut fastrand::Rng, events: &[E], weight: impl Fn(&E) -> u32) -> E {
    let mut rest = rng.u32(..events.iter().map(&weight).sum::<u32>());
    for event in events {
        match rest.checked_sub(weight(event)) {
            Some(smaller) => rest = smaller,
            None => return *event,
        }
    }
    unreachable!("the number is below the sum of the weights")
}
