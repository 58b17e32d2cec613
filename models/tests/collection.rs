//! Checks the tombstone model within small bounds: the invariants hold, each deliberate bug has a shortest
//! counterexample, and symmetry reduction loses no state.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/support/search.rs"]
mod search;
mod support;

use std::collections::{BTreeSet, VecDeque};

use plimsoll_models::collection::TombstoneModel;
use plimsoll_models::collection::bounds::Bounds;
use plimsoll_models::collection::mutants::{Mutant, Rules};
use plimsoll_models::collection::rule;
use plimsoll_models::collection::state::State;
use plimsoll_models::collection::types::{Incarnation, Payload, Replica};
use plimsoll_models::group::ModelGroup as _;
use search::search;
use stateright::Model;
use support::{
    assert_bounds_are_rejected, assert_bug_files_match_the_list, assert_mutant_list_is_consistent,
    assert_mutants_are_detected, bounds, check_model, printed_counterexample,
};

#[test]
fn tombstone_rule_holds_without_restarts() {
    let result = check_model::<TombstoneModel>(None, bounds("puts=1,deletes=1,plain=1"));
    assert_eq!(result.violation, None);
    assert_eq!(result.unreached_situations, Vec::<&str>::new());
    assert_eq!(result.unique_states, 8_370);
}

#[test]
fn tombstone_rule_holds_when_all_members_start_for_the_first_time() {
    let result = check_model::<TombstoneModel>(None, bounds("first=1,deletes=1,plain=2"));
    assert_eq!(result.violation, None);
    assert_eq!(result.unique_states, 269);
}

#[test]
fn events_that_never_happen_are_reported() {
    let result = check_model::<TombstoneModel>(None, bounds("puts=1"));
    let missing = result.unreached_situations;
    assert!(missing.contains(&"a tombstone is collected"), "{missing:?}");
}

/// Deliberate bugs that the model checker finds within a second; `cargo models --all` runs the others.
const QUICK_MUTANTS: &[Mutant] = &[
    Mutant::SnapshotRestartHidesDataLoss,
    Mutant::LateWritesRejected,
    Mutant::JoinWithoutData,
    Mutant::JoinNeedsJoinedMember,
    Mutant::ReportsStopAtGaps,
    Mutant::CoverageBeforeEntries,
    Mutant::DroppedAfterOneReport,
    Mutant::DroppedWithoutPeerReports,
    Mutant::NewMembersIgnored,
    Mutant::ReplacedWritesReturn,
    Mutant::OtherEpochPushes,
    Mutant::DroppedAtDeadline,
    Mutant::ExpiryWritesDelete,
];

fn every_weakened_tombstone_rule_has_a_shortest_counterexample(events_max: usize) {
    let mut mutants = QUICK_MUTANTS.to_vec();
    mutants.retain(|mutant| TombstoneModel::mutant_test(*mutant).events <= events_max);
    assert_mutants_are_detected::<TombstoneModel>(&mutants);
}
search!(every_weakened_tombstone_rule_has_a_shortest_counterexample, 4, usize::MAX);

#[test]
fn counterexample_is_printed_as_one_run() {
    assert_eq!(
        printed_counterexample::<TombstoneModel>(Mutant::DroppedAfterOneReport),
        [
            "   0  all members have joined and met, and nothing is written",
            "   1  n0 puts X1                                             n0.0 holds X1 {X1}",
            "   2  n1 deletes: T2                                         n1.0 holds T2 {T2}",
            "   3  n2 exchanges with n1.0                                 n2.0 holds T2 {T2}, n1.0: {T2}",
            "   4  n2 collects T2                                         n2.0 holds nothing {T2}, n1.0: {T2}",
            "      stamps in order: X1 < T2",
            "      not buried: after all members knew of a delete, or one dropped it, no older value appears",
        ]
    );
}

/// Returns all reachable states, found by a breadth-first search that is independent of the model checker.
fn reachable_states(model: &TombstoneModel) -> BTreeSet<State> {
    let mut seen: BTreeSet<_> = model.init_states().into_iter().collect();
    let mut queue: VecDeque<_> = seen.iter().cloned().collect();
    while let Some(state) = queue.pop_front() {
        for next in model.next_states(&state) {
            if seen.insert(next.clone()) {
                queue.push_back(next);
            }
        }
    }
    seen
}

#[test]
fn reduced_search_visits_a_representative_of_every_state() {
    let model = TombstoneModel::new(Rules::CORRECT, bounds("deletes=1,empty=1,plain=2"));
    let all_states = reachable_states(&model.for_browser());
    let reduced = reachable_states(&model);
    let representatives: BTreeSet<_> = all_states.iter().map(State::canonical).collect();
    assert!(all_states.len() > 4 * reduced.len(), "{} and {}", all_states.len(), reduced.len());
    assert_eq!(representatives, reduced);
}

/// Symmetry reduction must also handle members that are missing from some versions of the member list.
#[test]
fn reduced_search_covers_added_and_removed_members() {
    let bounds = bounds("members=2,additions=1,removals=1,first=1,plain=2");
    let model = TombstoneModel::new(Rules::CORRECT, bounds);
    let all_states = reachable_states(&model.for_browser());
    let reduced = reachable_states(&model);
    let representatives: BTreeSet<_> = all_states.iter().map(State::canonical).collect();
    assert!(all_states.len() > reduced.len(), "{} and {}", all_states.len(), reduced.len());
    assert_eq!(representatives, reduced);
}

#[test]
fn invalid_search_bounds_are_rejected() {
    let parsed: Bounds = bounds("puts=2,empty=1,delayed=1");
    assert_eq!(
        (parsed.puts, parsed.empty_restarts, parsed.delayed_messages, parsed.members),
        (2, 1, 1, 3)
    );
    assert_bounds_are_rejected::<Bounds>(&[
        "",
        "puts",
        "puts=x",
        "pots=1",
        "puts=9",
        "puts=3,deletes=3",
        "leases=2",
        "delayed=3",
        "members=0",
        "members=3,additions=2",
        "removals=3",
        "leases=1,members=2,additions=1",
    ]);
}

#[test]
fn every_sentence_and_guarantee_of_the_rule_has_a_mutant() {
    let weakened = TombstoneModel::MUTANTS.iter().map(|test| test.weakens.to_owned());
    let rules = (1..=12).map(|rule| format!("rule {rule}"));
    let expected: BTreeSet<_> = rules.chain(["expiry".to_owned()]).collect();
    assert_eq!(weakened.collect::<BTreeSet<_>>(), expected);
    assert_mutant_list_is_consistent::<TombstoneModel>();
    assert_bug_files_match_the_list::<TombstoneModel>("collection");
}

#[test]
fn bug_is_active_only_during_a_call_with_its_rules() {
    let (joining, incarnation) = (Replica::default(), Incarnation(0));
    let accepts_push = || rule::accepts_message(&joining, 1, incarnation, Payload::Push);
    let rules = Rules { mutant: Some(Mutant::MessagesBeforeJoin) };
    assert!(rules.with_injected_bug_if_any(accepts_push));
    assert!(
        !rules.with_injected_bug_if_any(|| Rules::CORRECT.with_injected_bug_if_any(accepts_push))
    );
    assert!(!accepts_push());
}
