//! Checks the model `conditional_write` with small bounds. `cargo models --all` runs the full ones.
#![allow(clippy::unwrap_used)]

mod support;

use plimsoll_models::conditional_write::{
    Bounds, ConditionalWriteModel, IncrementBounds, IncrementModel,
};
use support::{bounds, check_model};

#[test]
fn small_models_hold_and_reach_their_situations() {
    for (text, states) in [
        ("clients=2,conditions=1,deletes=1", 110),
        ("writes=2,delays=1,retries=1,duplicates=1,abandons=1", 254),
        ("writes=2,leases=1,ticks=1,rewinds=1,removals=1", 120),
        ("keys=2,conditions=1,transactions=1", 356),
        ("writes=2,restores=1,snapshots=1,damage=1", 19),
        ("evictions=1,duplicates=1", 64),
    ] {
        let result = check_model::<ConditionalWriteModel>(None, bounds(text));
        assert_eq!(result.violation.map(|violation| violation.invariant), None, "{text}");
        assert_eq!(result.unreached_situations, [""; 0], "{text}");
        assert_eq!(result.unique_states, states, "{text}");
    }
}

#[test]
fn small_model_with_increments_holds_and_reaches_its_situations() {
    let result =
        check_model::<IncrementModel>(None, bounds("increments=2,writes=2,leases=1,ticks=1"));
    assert_eq!(result.violation.map(|violation| violation.invariant), None);
    assert_eq!(result.unreached_situations, [""; 0]);
}

#[test]
fn unreachable_situation_is_reported() {
    // A conflict needs three writes: two versions, and a condition that names the older one.
    let result = check_model::<ConditionalWriteModel>(None, bounds("writes=2,conditions=1"));
    assert_eq!(result.unreached_situations, ["a compare-and-set loses against another write"]);
}

#[test]
fn impossible_bounds_are_rejected() {
    let texts = ["clients=0", "keys=0", "keys=4", "transactions=1", "damage=1", "puts=1"];
    support::assert_bounds_are_rejected::<Bounds>(&texts);
    support::assert_bounds_are_rejected::<IncrementBounds>(&texts);
}

#[cfg(deliberate_bugs)]
mod mutants {
    use plimsoll_models::engine_bug::EngineBug;
    use plimsoll_models::group::ModelGroup as _;

    use super::*;

    fn counterexample(bug: &'static str, text: &str) -> Vec<String> {
        let (bug, bounds) = (Some(EngineBug(bug)), bounds(text));
        let violation = check_model::<ConditionalWriteModel>(bug, bounds).violation.unwrap();
        let model = ConditionalWriteModel::for_search(bug, bounds);
        model.describe(&violation.states, violation.invariant)
    }

    #[test]
    fn counterexample_shows_the_second_execution_of_a_retry() {
        let expected = [
            "   1  c1 sends w0 (put a)",
            "   2  the network delivers w0 (put a); the store applies it: version 1-1",
            "   3  c1 times out and retries w0 (put a)",
            "   4  the network delivers w0 (put a); the store applies it again: version 1-2",
            "   5  w0 has changed the store twice",
            "      not applied-once: a write changes the store at most once",
        ];
        let bug = "repeated-command-is-applied-again";
        assert_eq!(counterexample(bug, "writes=1,delays=1,retries=1"), expected);
    }

    #[test]
    fn other_invariants_explain_their_violation() {
        for (bug, text, explanation) in [
            (
                "delete-finds-an-expired-entry",
                "writes=2,leases=1,deletes=1,ticks=1",
                "w1 returns deleted; expected already absent",
            ),
            ("restore-keeps-the-epoch", "clients=2,restores=1", "1-1 with the values 0 and 1"),
            ("restore-keeps-the-sessions", "restores=1", "version 2-2; expected session expired"),
            ("delete-takes-no-revision", "deletes=1", "the store is at revision 1; expected 2"),
            ("sessions-missing-from-the-snapshot", "snapshots=1", "a snapshot does not load"),
        ] {
            let lines = counterexample(bug, text).join("\n");
            assert!(lines.contains(explanation), "{lines}");
        }
    }
}
