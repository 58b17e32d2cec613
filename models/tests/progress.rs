//! Checks the model `progress` with small bounds. `cargo models --all` runs the full ones.
#![allow(clippy::unwrap_used)]

mod support;

use plimsoll_models::progress::{Bounds, ProgressModel};
use support::{bounds, check_model};

#[test]
fn small_models_hold_and_reach_their_situations() {
    for text in ["leader=1,reads=1", "leader=1,crashes=1,priorities=1", "leader=1,joins=1"] {
        let result = check_model::<ProgressModel>(None, bounds(text));
        assert_eq!(result.violation.map(|violation| violation.invariant), None, "{text}");
        assert_eq!(result.unreached_situations, [""; 0], "{text}");
        assert!(result.unique_states > 10, "{text}");
    }
}

#[test]
fn impossible_bounds_are_rejected() {
    support::assert_bounds_are_rejected::<Bounds>(&[
        "joins=1",
        "leader=1,joins=3",
        "leader=1,promotions=1",
        "priorities=2",
        "messages=0",
        "wrong-clocks=1",
        "leader=1,removals=1",
    ]);
}

#[cfg(deliberate_bugs)]
#[test]
fn counterexample_of_a_mutant_says_what_is_stuck() {
    use plimsoll_models::engine_bug::EngineBug;

    let lines =
        support::printed_counterexample::<ProgressModel>(EngineBug("write-is-sent-only-once"));
    let expected = [
        "   0  n0 leads the voters n1 and n2 in term 2",
        "   1  n1 receives put 1 from a client",
        "   2  the faults end for {n0 n1 n2}",
        "      violates \"progress\": put 1 at n1 has not succeeded after 10 election timeouts",
    ];
    assert_eq!(lines, expected);
}
