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

    // Visit all reachable states, breadth-first.
    let mut queue: VecDeque<_> = model.init_states().into();
    let mut seen: HashSet<_> = queue.iter().cloned().collect();
    while let Some(state) = queue.pop_front() {
        for invariant in &invariants {
            let holds = (invariant.condition)(&model, &state);
            if !holds {
                return Some(invariant.name);
            }
        }
        for next in model.next_states(&state) {
            if seen.insert(next.clone()) {
                queue.push_back(next);
            }
        }
    }
    None
}

#[test]
fn every_lww_map_mutant_breaks_a_guarantee() {
    let bounds = "puts=2,leases=1,faults=1";
    assert_eq!(first_violated_invariant(bounds), None);

    // Each deliberate bug in the engine must make the model violate the given invariant.
    for (bug, invariant) in [
        ("merge order is not transitive", "buried"),
        ("equal stamps keep the own value", "winner"),
        ("deadline is not replicated", "restored"),
    ] {
        mutant::set(Some(bug));
        assert_eq!(first_violated_invariant(bounds), Some(invariant), "{bug}");
        mutant::set(None);
    }
}
