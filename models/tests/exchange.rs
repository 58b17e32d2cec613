//! Checks the exchange model within small bounds: a state transfer in many messages equals an atomic one, and
//! each deliberate bug has a shortest counterexample.
#![allow(clippy::unwrap_used)]

mod support;

use std::collections::BTreeSet;

use plimsoll_models::exchange::ExchangeModel;
use plimsoll_models::exchange::bounds::Bounds;
use plimsoll_models::exchange::mutants::Mutant;
use plimsoll_models::group::ModelGroup as _;
use support::{
    assert_bounds_are_rejected, assert_bug_files_match_the_list, assert_mutant_list_is_consistent,
    assert_mutants_are_detected, bounds, check_model, printed_counterexample,
};

#[test]
fn sync_in_many_messages_equals_a_sync_in_one_step() {
    let result = check_model::<ExchangeModel>(None, bounds("puts=2,deletes=1"));
    assert_eq!(result.violation, None);
    assert_eq!(result.unreached_situations, Vec::<&str>::new());
    assert_eq!(result.unique_states, 66_698);
}

/// Deliberate bugs that the model checker finds within a second; `cargo models --all` runs the others.
const QUICK_MUTANTS: &[Mutant] = &[
    Mutant::ChunksUnordered,
    Mutant::StaleAnswersAccepted,
    Mutant::ServerCoverageIgnored,
    Mutant::KeysNotCompared,
    Mutant::DroppedBeforeEnd,
    Mutant::RestartedForEarlierDrops,
    Mutant::OtherIncarnationsAccepted,
];

#[test]
fn every_weakened_sync_has_a_shortest_counterexample() {
    assert_mutants_are_detected::<ExchangeModel>(QUICK_MUTANTS);
}

/// Merging pushed writes during a state transfer is harmful only if the server has dropped a tombstone that
/// the requester never received.
#[test]
fn merged_pushes_fail_only_if_unknown_tombstones_were_dropped() {
    // With `heard=1`, the server drops only tombstones that the requester has received.
    let no_restarts = bounds("puts=2,deletes=1,heard=1");
    let result = check_model::<ExchangeModel>(Some(Mutant::PushesMerged), no_restarts);
    assert_eq!(result.violation, None);

    let one_restart = bounds("puts=1,deletes=1,snapshots=1,heard=1");
    let result = check_model::<ExchangeModel>(Some(Mutant::KeysNotCompared), one_restart);
    assert!(
        result.violation.is_some(),
        "a requester that restarts from a snapshot can still miss a tombstone"
    );
}

#[test]
fn counterexample_is_printed_as_one_run() {
    assert_eq!(
        printed_counterexample::<ExchangeModel>(Mutant::KeysNotCompared),
        [
            "   0  both replicas are empty; later writes to a: {}, to b: {X1 T2}",
            "   1  the asker begins an exchange",
            "   2  the server learns that T2 was dropped              server holds nothing {X1 T2}",
            "   3  the server answers: nothing, the last",
            "   4  the asker gets X1                                  asker holds X1 {X1}",
            "   5  the answer arrives                                 asker holds X1 {X1 T2}; the exchange is over",
            "      not covered: the asker has the newest write that it covers, or nothing if that was a dropped tombstone",
        ]
    );
}

#[test]
fn invalid_search_bounds_are_rejected() {
    let parsed: Bounds = bounds("puts=2,anew=1");
    assert_eq!(
        (parsed.puts, parsed.deletes, parsed.authors, parsed.server_data_losses),
        (2, 0, 1, 1)
    );
    assert_bounds_are_rejected::<Bounds>(&[
        "",
        "puts",
        "puts=x",
        "pots=1",
        "puts=9",
        "puts=3,deletes=3",
        "authors=3",
    ]);
}

#[test]
fn every_sync_assumption_has_a_mutant_with_a_unique_name() {
    let weakened = ExchangeModel::MUTANTS.iter().map(|test| test.weakens.to_owned());
    let rules: BTreeSet<_> = (1..=6).map(|rule| format!("rule {rule}")).collect();
    assert_eq!(weakened.collect::<BTreeSet<_>>(), rules);
    assert_mutant_list_is_consistent::<ExchangeModel>();
    assert_bug_files_match_the_list::<ExchangeModel>("exchange");
}
