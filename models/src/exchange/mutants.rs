//! Deliberate bugs in the rules for copying the state of a replica, called *mutants*.
//!
//! Each mutant breaks one of the rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant.
//!
//! The file `models/bugs/exchange/NAME.bug` describes the mutant NAME and contains its code.

use super::ExchangeModel;
use super::bounds::Bounds;
use crate::group::{ModelGroup as _, MutantTest};
use crate::mutant;

/// A deliberate bug in the state transfer between two replicas, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the bug files describe the bugs")]
pub enum Mutant {
    ChunksUnordered,
    StaleAnswersAccepted,
    LaterWritesCountAsReceived,
    ServerCoverageIgnored,
    PushesMerged,
    KeysNotCompared,
    DroppedBeforeEnd,
    UncoveredDropped,
    NewWritesNotRequested,
    NeverRestarted,
    RestartedForEarlierDrops,
    OtherIncarnationsAccepted,
}

/// Selects the rules for copying the state of a replica: the correct ones, or with one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The deliberate bug, or None for the correct code.
    pub mutant: Option<Mutant>,
}

impl Rules {
    /// Calls `run` while the selected bug, if any, is active on this thread.
    pub fn with_injected_bug_if_any<T>(self, run: impl FnOnce() -> T) -> T {
        mutant::with(self.mutant.map(|mutant| ExchangeModel::mutant_test(mutant).name), run)
    }
}

/// The mutation tests. Each injects one deliberate bug, and names the invariant that the bug must
/// violate.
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
