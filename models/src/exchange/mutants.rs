//! Deliberate bugs in the rules for copying the state of a replica, called *mutants*.
//!
//! Each mutant breaks one of the rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant.

use super::bounds::Bounds;
use crate::group::MutantTest;

/// A deliberate bug in the state transfer between two replicas, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Deliberate bug: a replica sends its entries oldest first, instead of in key order. The
    /// receiver always asks for the entries after the last key, so it misses some.
    ChunksUnordered,
    /// Deliberate bug: a replica that copies a peer's state accepts late answers to requests that
    /// it has abandoned.
    StaleAnswersAccepted,
    /// Deliberate bug: after copying a peer's state, a replica marks all of the peer's current
    /// writes as received.
    ///
    /// It should mark only the writes that the peer had when the copy began. The copy may have
    /// missed later ones.
    LaterWritesCountAsReceived,
    /// Deliberate bug: a replica copies a peer's entries, but ignores the peer's coverage (the ids
    /// of all writes that the peer has received).
    ///
    /// As a result, the replica never marks the peer's overwritten writes as received.
    ServerCoverageIgnored,
    /// Deliberate bug: a replica merges every write that is pushed to it while it copies a peer's
    /// state.
    ///
    /// It should ignore the writes that the peer already had. The peer may have deleted their
    /// values, and merging them would bring the values back.
    PushesMerged,
    /// Deliberate bug: a replica that copies a peer's state never asks which of its own keys the
    /// peer still has. It therefore misses deletes.
    KeysNotCompared,
    /// Deliberate bug: a replica that copies a peer's state removes a key as soon as it finds that
    /// the peer has deleted the key.
    ///
    /// It should wait until the copy is complete, because only then does it mark the delete as
    /// received.
    DroppedBeforeEnd,
    /// Deliberate bug: a replica that copies a peer's state deletes every key that the peer lacks.
    ///
    /// It should keep a key if the peer has simply not received (covered) the write yet.
    UncoveredDropped,
    /// Deliberate bug: a replica that copies a peer's state does not fetch the writes that reach
    /// the peer during the copy.
    NewWritesNotRequested,
    /// Deliberate bug: a replica never restarts its copy of a peer's state.
    ///
    /// It should start over if the peer garbage-collects a tombstone meanwhile, and it may have
    /// missed that delete.
    NeverRestarted,
    /// Deliberate bug: a replica restarts its copy of a peer's state even if the peer
    /// garbage-collected a tombstone before the copy began.
    ///
    /// Every new attempt finds the same reason to restart, so the copy never finishes.
    RestartedForEarlierDrops,
    /// Deliberate bug: a replica keeps copying a peer's state although the peer has lost its data
    /// meanwhile, and so has begun a new incarnation.
    OtherIncarnationsAccepted,
}

/// The mutation tests. Each injects one deliberate bug (a mutant), and names the invariant that the
/// model checker must then report as violated.
pub const MUTANTS: &[MutantTest<Mutant, Bounds>] = &[
    MutantTest {
        mutant: Mutant::ChunksUnordered,
        name: "chunks-unordered",
        model: "exchange",
        weakens: "rule 1",
        bounds: Bounds { deletes: 0, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::StaleAnswersAccepted,
        name: "late-answers",
        model: "exchange",
        weakens: "rule 1",
        bounds: Bounds { deletes: 0, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::LaterWritesCountAsReceived,
        name: "last-coverage",
        model: "exchange",
        weakens: "rule 2",
        bounds: DEFAULT_BOUNDS,
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::ServerCoverageIgnored,
        name: "coverage-not-taken",
        model: "exchange",
        weakens: "rule 2",
        bounds: Bounds { puts: 1, ..DEFAULT_BOUNDS },
        events: 4,
        violates: "moment",
    },
    MutantTest {
        mutant: Mutant::PushesMerged,
        name: "pushes-merged",
        model: "exchange",
        weakens: "rule 3",
        bounds: DEFAULT_BOUNDS,
        events: 10,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::KeysNotCompared,
        name: "no-walk",
        model: "exchange",
        weakens: "rule 4",
        bounds: Bounds { puts: 1, ..DEFAULT_BOUNDS },
        events: 5,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::DroppedBeforeEnd,
        name: "dropped-at-once",
        model: "exchange",
        weakens: "rule 4",
        bounds: Bounds { puts: 1, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::UncoveredDropped,
        name: "uncovered-dropped",
        model: "exchange",
        weakens: "rule 4",
        bounds: DEFAULT_BOUNDS,
        events: 9,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::NewWritesNotRequested,
        name: "hidden-not-asked",
        model: "exchange",
        weakens: "rule 4",
        bounds: DEFAULT_BOUNDS,
        events: 10,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::NeverRestarted,
        name: "never-anew",
        model: "exchange",
        weakens: "rule 5",
        bounds: DEFAULT_BOUNDS,
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::RestartedForEarlierDrops,
        name: "always-anew",
        model: "exchange",
        weakens: "rule 5",
        bounds: DEFAULT_BOUNDS,
        events: 2,
        violates: "ends",
    },
    MutantTest {
        mutant: Mutant::OtherIncarnationsAccepted,
        name: "other-incarnations",
        model: "exchange-anew",
        weakens: "rule 6",
        bounds: Bounds { deletes: 0, server_data_losses: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
];

/// Default limits for the model checker in a mutation test: clients make at most two puts and one
/// delete.
const DEFAULT_BOUNDS: Bounds = Bounds { puts: 2, deletes: 1, ..Bounds::NO_EVENTS };
