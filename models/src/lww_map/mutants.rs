//! Deliberate bugs in the last-writer-wins map, called *mutants*. The checker must find a violation for each.
//!
//! The file `models/bugs/lww_map/NAME.bug` describes the mutant NAME and contains its code.

use super::LwwMapModel;
use super::bounds::Bounds;
use crate::group::{ModelGroup as _, MutantTest};
use crate::mutant;

/// A deliberate bug in the last-writer-wins map, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the bug files describe the bugs")]
pub enum Mutant {
    LastArrivalWins,
    TiesByArrival,
    DeletesNotStored,
    ExpiredValuesForgotten,
    FreedAtDeadline,
    DeadlineNotSent,
    DeadlineNotCompared,
    FreedValuesCompared,
    TiesKeepOwnWrite,
    DeletesNotSaved,
}

/// Selects the operations of the map: the correct ones, or with one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MapImplementation {
    /// The deliberate bug, or None for the correct code.
    pub mutant: Option<Mutant>,
}

impl MapImplementation {
    /// Calls `run` while the selected bug, if any, is active on this thread.
    pub fn with_injected_bug_if_any<T>(self, run: impl FnOnce() -> T) -> T {
        mutant::with(self.mutant.map(|mutant| LwwMapModel::mutant_test(mutant).name), run)
    }
}

/// The mutation tests. Each injects one deliberate bug, and names the invariant that the bug must
/// violate.
pub const MUTANTS: &[MutantTest<Mutant, Bounds>] = &[
    MutantTest {
        mutant: Mutant::LastArrivalWins,
        name: "last-arrival-wins",
        model: "lww-map",
        weakens: "the promise \"buried\"",
        bounds: DEFAULT_BOUNDS,
        events: 2,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::TiesByArrival,
        name: "ties-by-arrival",
        model: "lww-map",
        weakens: "the promise \"buried\"",
        bounds: DEFAULT_BOUNDS,
        events: 2,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::DeletesNotStored,
        name: "delete-is-absence",
        model: "lww-map",
        weakens: "the promise \"buried\"",
        bounds: DEFAULT_BOUNDS,
        events: 2,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::ExpiredValuesForgotten,
        name: "expired-forgotten",
        model: "lww-map",
        weakens: "the promise \"buried\"",
        bounds: Bounds { replicas: 1, ..DEFAULT_BOUNDS },
        events: 3,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::FreedAtDeadline,
        name: "freed-at-deadline",
        model: "lww-map",
        weakens: "the promise \"shown\"",
        bounds: DEFAULT_BOUNDS,
        events: 3,
        violates: "shown",
    },
    MutantTest {
        mutant: Mutant::DeadlineNotSent,
        name: "deadline-not-sent",
        model: "lww-map",
        weakens: "the promise \"winner\"",
        bounds: DEFAULT_BOUNDS,
        events: 1,
        violates: "winner",
    },
    MutantTest {
        mutant: Mutant::DeadlineNotCompared,
        name: "deadline-not-compared",
        model: "lww-map-faults",
        weakens: "the promise \"winner\"",
        bounds: Bounds { deletes: 0, equal_stamps: 1, ..DEFAULT_BOUNDS },
        events: 2,
        violates: "winner",
    },
    MutantTest {
        mutant: Mutant::FreedValuesCompared,
        name: "freed-counts",
        model: "lww-map",
        weakens: "the promise \"equal\"",
        bounds: DEFAULT_BOUNDS,
        events: 5,
        violates: "equal",
    },
    MutantTest {
        mutant: Mutant::TiesKeepOwnWrite,
        name: "ties-kept-in-maps",
        model: "lww-map",
        weakens: "the promise \"join\"",
        bounds: DEFAULT_BOUNDS,
        events: 2,
        violates: "join",
    },
    MutantTest {
        mutant: Mutant::DeletesNotSaved,
        name: "deletes-not-saved",
        model: "lww-map",
        weakens: "the promise \"restored\"",
        bounds: DEFAULT_BOUNDS,
        events: 1,
        violates: "restored",
    },
];

/// Default size of the model check in a mutation test: one put, one expiring put and one delete.
/// Replicas may also restart from a snapshot.
const DEFAULT_BOUNDS: Bounds =
    Bounds { puts: 1, expiring_puts: 1, deletes: 1, snapshot_restarts: 1, ..Bounds::NO_WRITES };
