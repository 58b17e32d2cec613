//! Deliberate bugs in the rules for copying the state of a replica, called *mutants*.
//!
//! Each mutant breaks one of the rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant.

use super::bounds::Bounds;
use crate::group::MutantTest;

/// A deliberate bug in the state transfer between two replicas, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Deliberate bug: the server sends chunks in write order instead of key order, so pagination skips keys.
    ChunksUnordered,
    /// Deliberate bug: the requester accepts late answers to requests that it has abandoned.
    StaleAnswersAccepted,
    /// Deliberate bug: writes that reach the server during a state transfer count as copied.
    ///
    /// Only the writes that the server had at its first answer are guaranteed to be transferred.
    LaterWritesCountAsReceived,
    /// Deliberate bug: a state transfer does not copy the server's list of received writes.
    ///
    /// Writes that the server had already overwritten then never count as received.
    ServerCoverageIgnored,
    /// Deliberate bug: during a state transfer, a replica accepts the server's writes from other peers too.
    ///
    /// The server may have deleted such a write, which then reappears.
    PushesMerged,
    /// Deliberate bug: the requester does not compare its keys with the server's, so it misses deleted keys.
    KeysNotCompared,
    /// Deliberate bug: the requester drops deleted keys before the end of the state transfer.
    DroppedBeforeEnd,
    /// Deliberate bug: the requester deletes every key that the server lacks, even one too new to be there.
    UncoveredDropped,
    /// Deliberate bug: the requester does not fetch writes that reached the server during the state transfer.
    NewWritesNotRequested,
    /// Deliberate bug: a state transfer never restarts, even if the server drops tombstones during it.
    NeverRestarted,
    /// Deliberate bug: a state transfer restarts endlessly because of tombstones dropped before it began.
    RestartedForEarlierDrops,
    /// Deliberate bug: a state transfer continues although the server has restarted without its data.
    OtherIncarnationsAccepted,
}

/// One test for each deliberate bug, with the violation that the model checker must find.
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

/// Default bounds for the tests that inject a bug: two puts and one delete.
const DEFAULT_BOUNDS: Bounds = Bounds { puts: 2, deletes: 1, ..Bounds::NO_EVENTS };
