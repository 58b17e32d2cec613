//! Tests the search for an order: its verdicts, its cost and its limits.

use plimsoll::check::history::{Call, CallResult, History, Observation, Request, ReturnValue};
use plimsoll::check::search::{Limits, SearchResult, check, check_within};
use plimsoll::check::spec::Rejection;
use plimsoll::entry::{Condition, PutOptions, Version};
use plimsoll::error::ErrorKind;
use plimsoll::kv::Increment;
use plimsoll::value::Value;

use crate::helpers::histories::{Shape, generate, key, keyspace};
use crate::helpers::searches;
use crate::support::search::search;

/// Leaves only the allowance for each call, so that the cost must be linear.
const LINEAR: Limits = Limits { states_max: 0, steps_max: 0 };

fn version(number: u64) -> Version {
    Version::Numbered { epoch: 1, revision: number }
}

/// Returns the result of a call that saw the value `number` with the version `number`.
fn entry(number: u64) -> CallResult {
    let value = Value::from(number as i64).into();
    CallResult::Ok(ReturnValue::entry(Observation {
        value,
        version: version(number),
        expires_at: None,
    }))
}

fn put(number: u64) -> Request {
    Request::put(key(0), Value::from(number as i64), PutOptions::default())
}

fn get() -> Request {
    Request::Get(key(0))
}

/// Returns a history in which each call ends before the next one starts.
fn sequential(calls: impl IntoIterator<Item = (Request, CallResult)>) -> History {
    let keyspace = keyspace(0);
    let call = |(id, (request, outcome))| Call {
        id,
        client: 0,
        node: 0,
        keyspace: keyspace.clone(),
        request,
        command: None,
        called_at: 2 * id,
        returned_at: Some(2 * id + 1),
        outcome,
        log_position: None,
    };
    History { calls: (0..).zip(calls).map(call).collect(), ..History::default() }
}

fn search_agrees_with_brute_force(count: u64) {
    let first = std::env::var("SEED").map_or(0, |seed| seed.parse::<u64>().unwrap()) * 1_000_003;
    let (mut wrong, mut with_unknown) = (0, 0);
    for seed in first..first + count {
        wrong += u64::from(!searches::compare(seed).unwrap_or_else(|error| panic!("{error}")));
        let calls = searches::history(seed).calls;
        with_unknown += u64::from(calls.iter().any(|call| call.outcome == CallResult::Unknown));
    }
    println!("{wrong} of {count} are wrong; {with_unknown} have unknown outcomes");
    assert!((count / 6..count * 5 / 6).contains(&wrong), "both verdicts are frequent: {wrong}");
    assert!(with_unknown > count / 3, "unknown outcomes are frequent: {with_unknown}");
}
search!(search_agrees_with_brute_force, 3_000, 150_000);

fn search_accepts_long_correct_histories(count: u64) {
    for seed in 0..count {
        for increments in [0, 20] {
            let result = check(&generate(Shape { increments, ..Shape::FULL }, seed));
            assert!(matches!(result, SearchResult::Linearizable), "seed {seed}: {result:?}");
        }
    }
}
search!(search_accepts_long_correct_histories, 15, 100);

fn sequential_calls_take_linear_work(count: u64) {
    let calls = (0..count / 2).flat_map(|it| [(put(it), entry(it)), (get(), entry(it))]);
    let result = check_within(&sequential(calls.chain([(get(), entry(0))])), LINEAR);
    let SearchResult::Violated(violation) = result else { panic!("{result:?}") };
    let ids: Vec<u64> = violation.calls.iter().map(|call| call.id).collect();
    assert_eq!(ids, [0, count - 2, count]);
}
search!(sequential_calls_take_linear_work, 20_000, 1_000_000);

#[test]
fn lost_increment_is_found_with_linear_work() {
    let options = PutOptions { ttl: None, condition: Increment::condition(true) };
    let add = |outcome| (Request::put(key(0), Value::from(1), options), outcome);
    let repeated =
        Observation { value: Value::from(5_000).into(), version: version(5_001), expires_at: None };
    let outcomes = (1..=5_000).map(entry).chain([CallResult::Ok(ReturnValue::entry(repeated))]);
    let result = check_within(&sequential(outcomes.map(add)), LINEAR);
    let SearchResult::Violated(violation) = result else { panic!("{result:?}") };
    assert!(violation.explanation.contains("holds the sum of call 4999"), "{violation}");
    assert!(violation.calls.len() <= 3, "{violation}");
}

#[test]
fn unseen_unknown_writes_take_linear_work() {
    let round =
        |it| [(put(it), entry(it)), (put(9_000 + it), CallResult::Unknown), (get(), entry(it))];
    let calls = (0..2_000).flat_map(round).chain([(get(), entry(0))]);
    let result = check_within(&sequential(calls), LINEAR);
    assert!(matches!(result, SearchResult::Violated(_)), "{result:?}");
}

#[test]
fn unknown_write_cannot_have_a_version_that_a_conflict_excluded() {
    for (required, is_linearizable) in [(1, false), (2, true)] {
        let options = PutOptions { ttl: None, condition: Condition::Version(version(required)) };
        let conflict = Rejection { kind: ErrorKind::Conflict, current: None, index: None };
        let result = check(&sequential([
            (put(1), CallResult::Unknown),
            (Request::Has(key(0)), CallResult::Ok(ReturnValue::Present(true))),
            (Request::put(key(0), Value::from(5), options), CallResult::failed(conflict)),
            (get(), entry(1)),
        ]));
        assert_eq!(matches!(result, SearchResult::Linearizable), is_linearizable, "{result:?}");
    }
}

#[test]
fn search_names_the_limit_that_it_reached() {
    let writes = (0..12).map(|it| (put(it), entry(it)));
    let mut history = sequential(writes.chain([(get(), entry(99))]));
    history.calls[..12].iter_mut().for_each(|call| call.returned_at = Some(23));
    assert!(matches!(check(&history), SearchResult::Violated(_)));
    for (limits, name) in [
        (Limits { states_max: 10, ..Limits::default() }, "limit of 10 states in memory on \"a/0\""),
        (Limits { steps_max: 10, ..Limits::default() }, "limit of 10 steps on \"a/0\""),
    ] {
        let result = check_within(&history, limits);
        assert!(
            matches!(&result, SearchResult::Undecided(why) if why.contains(name)),
            "{result:?}"
        );
    }
}
