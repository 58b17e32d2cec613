//! Checks the engine's last-writer-wins map within small bounds: the invariants hold, and each deliberate bug
//! has a shortest counterexample.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/support/search.rs"]
mod search;
mod support;

use plimsoll_models::group::ModelGroup as _;
use plimsoll_models::lww_map::LwwMapModel;
use plimsoll_models::lww_map::bounds::Bounds;
use plimsoll_models::lww_map::mutants::Mutant;
use search::search;
use support::{
    assert_bounds_are_rejected, assert_bug_files_match_the_list, assert_mutant_list_is_consistent,
    assert_mutants_are_detected, bounds, check_model, printed_counterexample,
};

fn lww_map_keeps_its_guarantees_in_any_order_of_events(models: usize) {
    let all = [("puts=1,leases=1,deletes=1", 2_912), ("puts=2,leases=1,deletes=1,faults=1", 9_824)];
    for &(limits, expected_states) in &all[..models] {
        let result = check_model::<LwwMapModel>(None, bounds(limits));
        assert_eq!(result.violation, None, "{limits}");
        assert_eq!(result.unreached_situations, Vec::<&str>::new(), "{limits}");
        assert_eq!(result.unique_states, expected_states, "{limits}");
    }
}
search!(lww_map_keeps_its_guarantees_in_any_order_of_events, 1, 2);

#[test]
fn lww_map_keeps_its_guarantees_after_restarts_from_snapshots() {
    let result = check_model::<LwwMapModel>(None, bounds("leases=1,deletes=1,snapshots=1"));
    assert_eq!(result.violation, None);
    assert_eq!(result.unique_states, 1_424);
}

fn every_weakened_lww_map_has_a_shortest_counterexample(events_max: usize) {
    let tests = LwwMapModel::MUTANTS.iter().filter(|test| test.events <= events_max);
    let mutants: Vec<_> = tests.map(|test| test.mutant).collect();
    assert_mutants_are_detected::<LwwMapModel>(&mutants);
}
search!(every_weakened_lww_map_has_a_shortest_counterexample, 1, usize::MAX);

#[test]
fn counterexample_is_printed_as_one_run() {
    assert_eq!(
        printed_counterexample::<LwwMapModel>(Mutant::FreedAtDeadline),
        [
            "   0  all replicas are empty; later writes to a: {L1}, to b: {}",
            "   1  n0 gets L1                               n0 holds L1 {L1}",
            "   2  the deadline passes for n0               n0 holds L1, freed {L1}",
            "   3  n1 merges all that n0 holds              n1 holds L1, freed {L1}",
            "      not shown: a replica shows the newest value that it received, until its deadline",
        ]
    );
}

#[test]
fn invalid_search_bounds_are_rejected() {
    let parsed: Bounds = bounds("puts=2,faults=1");
    assert_eq!((parsed.puts, parsed.deletes, parsed.equal_stamps), (2, 0, 1));
    assert_eq!((parsed.replicas, parsed.keys), (2, 1));
    assert_bounds_are_rejected::<Bounds>(&[
        "",
        "puts",
        "pots=1",
        "puts=3,leases=3",
        "replicas=0",
        "replicas=4",
        "keys=3",
        "snapshots=2",
        "puts=1,faults=1",
    ]);
}

#[test]
fn every_lww_map_guarantee_has_a_mutant_with_a_unique_name() {
    assert_mutant_list_is_consistent::<LwwMapModel>();
    assert_bug_files_match_the_list::<LwwMapModel>("lww_map");
}
