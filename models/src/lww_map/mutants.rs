//! Deliberate bugs in the last-writer-wins map, called *mutants*. The checker must find a violation for each.

use super::bounds::Bounds;
use crate::group::MutantTest;

/// A deliberate bug in the last-writer-wins map, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Deliberate bug: the write that arrives last wins, not the newest one.
    LastArrivalWins,
    /// Deliberate bug: if two writes have the same time, the one that arrives last wins.
    TiesByArrival,
    /// Deliberate bug: a delete leaves no tombstone in the map.
    DeletesNotStored,
    /// Deliberate bug: an expired value leaves no tombstone. If an older write to the key arrives
    /// later, nothing rejects it, and its value comes back.
    ExpiredValuesForgotten,
    /// Deliberate bug: a replica frees a value's memory right at the expiry deadline. It should
    /// wait, because peers with slower clocks still need the value.
    FreedAtDeadline,
    /// Deliberate bug: replicas do not send the deadline of a value.
    DeadlineNotSent,
    /// Deliberate bug, which the model checker must find: a merge treats two writes as equal
    /// although their expiry deadlines differ.
    DeadlineNotCompared,
    /// Deliberate bug: two replicas with the same writes compare as unequal if only one has freed
    /// the memory of an expired value.
    ///
    /// Each replica frees memory by its own clock, so the comparison should ignore this.
    FreedValuesCompared,
    /// Deliberate bug: when a replica merges a peer's map, its own write wins every timestamp tie.
    TiesKeepOwnWrite,
    /// Deliberate bug: a snapshot does not contain deletes.
    DeletesNotSaved,
}

/// The mutation tests. Each injects one deliberate bug (a mutant), and names the invariant that the
/// model checker must then report as violated.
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
