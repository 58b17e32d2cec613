//! The deliberate bugs of the engine's map are found by its model, which runs the engine's own code.
#![cfg(deliberate_bugs)]
#![allow(clippy::unwrap_used)]

use std::collections::{HashSet, VecDeque};

use plimsoll::mutant;
use plimsoll_models::group::ModelGroup as _;
use plimsoll_models::lww_map::LwwMapModel;
use stateright::{Expectation, Model as _};

/// Returns the first violated invariant, if any.
///
/// Searches on the calling thread, because the engine's deliberate bugs are active on one thread only.
fn first_violated_invariant(bounds: &str) -> Option<&'static str> {
    let model = LwwMapModel::for_search(None, bounds.parse().unwrap()).for_browser();
    let mut invariants = model.properties();
    invariants.retain(|property| property.expectation == Expectation::Always);
    let mut queue: VecDeque<_> = model.init_states().into();
    let mut seen: HashSet<_> = queue.iter().cloned().collect();
    while let Some(state) = queue.pop_front() {
        let is_violated =
            |invariant: &&stateright::Property<_>| !(invariant.condition)(&model, &state);
        if let Some(invariant) = invariants.iter().find(is_violated) {
            return Some(invariant.name);
        }
        queue
            .extend(model.next_states(&state).into_iter().filter(|next| seen.insert(next.clone())));
    }
    None
}

#[test]
fn every_lww_map_mutant_breaks_a_guarantee() {
    let bounds = "puts=2,leases=1,faults=1";
    assert_eq!(first_violated_invariant(bounds), None);
    for (name, invariant) in [
        ("merge order is not transitive", "buried"),
        ("equal stamps keep the own value", "winner"),
        ("deadline is not replicated", "restored"),
    ] {
        mutant::set(Some(name));
        assert_eq!(first_violated_invariant(bounds), Some(invariant), "{name}");
        mutant::set(None);
    }
}
