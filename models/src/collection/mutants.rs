//! Deliberate bugs in the rules for dropping tombstones, called *mutants*.
//!
//! Each mutant breaks one of the twelve rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant. This proves that the rule is necessary, and that the checker notices such a mistake.
//!
//! The file `models/bugs/collection/NAME.bug` describes the mutant NAME and contains its code.

use super::bounds::{Bounds, OMIT_ALL_BUT_FULL_STATES, OMIT_NOTHING, OMIT_RARE_MESSAGES};
use super::events::{self, Event};
use super::state::State;
use super::{TombstoneModel, effects};
use crate::group::{ModelGroup as _, MutantTest};
use crate::mutant;

/// A deliberate bug in the rules for dropping tombstones, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the bug files describe the bugs")]
pub enum Mutant {
    OldDigestsKept,
    JoinerNotRecorded,
    IncarnationsNotShared,
    DroppedBeforeAllExchanges,
    ReportsBeforeAllExchanges,
    JoinWithoutData,
    JoinWithUnjoined,
    JoinNeedsJoinedMember,
    JoinByOldAnswer,
    MessagesBeforeJoin,
    StalePushesAccepted,
    StaleSyncsAccepted,
    StaleDigestsAccepted,
    LateWritesRejected,
    ReportsStopAtGaps,
    CoverageBeforeEntries,
    ReplacedWritesReturn,
    DeletedEntriesKept,
    DroppedDespiteMissingWrites,
    DroppedAfterOneReport,
    DroppedWithoutPeerReports,
    SnapshotRestartHidesDataLoss,
    OldSnapshotAccepted,
    DroppedAtDeadline,
    ExpiryWritesDelete,
    JoinAfterOneRound,
    OtherEpochPushes,
    OtherEpochSyncs,
    OtherEpochDigests,
    RemovedSendersAccepted,
    RemovedRequestersAnswered,
    OldListRestored,
    ReportsOfOldListKept,
    ListChangeLetsMemberJoin,
    NewMembersIgnored,
}

/// Selects the rules for dropping tombstones: the correct ones, or with one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The deliberate bug, or None for the correct code.
    pub mutant: Option<Mutant>,
}

impl Rules {
    /// The rules without a deliberate bug.
    pub const CORRECT: Self = Self { mutant: None };

    /// Calls `run` while the selected bug, if any, is active on this thread.
    pub fn with_injected_bug_if_any<T>(self, run: impl FnOnce() -> T) -> T {
        mutant::with(self.mutant.map(|mutant| TombstoneModel::mutant_test(mutant).name), run)
    }

    /// Appends every event that could happen next in a cluster that follows these rules.
    pub(super) fn add_possible_events(self, state: &State, events: &mut Vec<Event>) {
        self.with_injected_bug_if_any(|| events::add_possible_events(state, events));
    }

    /// Returns the state after an event, in a cluster that follows these rules.
    pub(super) fn state_after_event(self, state: &State, event: Event) -> State {
        self.with_injected_bug_if_any(|| effects::state_after_event(state, event))
    }
}

/// The mutation tests. Each injects one deliberate bug (a mutant), and names the invariant that the
/// model checker must then report as violated.
pub const MUTANTS: &[MutantTest<Mutant, Bounds>] = &[
    MutantTest {
        mutant: Mutant::SnapshotRestartHidesDataLoss,
        name: "old-snapshot-counts-as-the-latest-state",
        model: "collection",
        weakens: "rule 1",
        bounds: Bounds { snapshot_restarts: 1, ..DEFAULT_BOUNDS },
        events: 6,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::OldSnapshotAccepted,
        name: "snapshot-from-before-an-earlier-data-loss-is-used",
        model: "collection",
        weakens: "rule 1",
        bounds: Bounds {
            empty_restarts: 1,
            snapshot_restarts: 1,
            message_omission_level: OMIT_ALL_BUT_FULL_STATES,
            ..DEFAULT_BOUNDS
        },
        events: 10,
        violates: "kept",
    },
    MutantTest {
        mutant: Mutant::IncarnationsNotShared,
        name: "replicas-do-not-share-which-members-lost-data",
        model: "collection",
        weakens: "rule 2",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::OldDigestsKept,
        name: "report-still-counts-after-its-sender-lost-data",
        model: "collection",
        weakens: "rule 3",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::StalePushesAccepted,
        name: "write-sent-before-its-sender-lost-data-is-accepted",
        model: "collection",
        weakens: "rule 3",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 9,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::StaleSyncsAccepted,
        name: "answer-sent-before-its-sender-lost-data-is-accepted",
        model: "collection",
        weakens: "rule 3",
        bounds: Bounds { empty_restarts: 1, ..DELAYED_MESSAGE_BOUNDS },
        events: 9,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::StaleDigestsAccepted,
        name: "report-sent-before-its-sender-lost-data-is-accepted",
        model: "collection",
        weakens: "rule 3",
        bounds: Bounds { empty_restarts: 1, ..DELAYED_MESSAGE_BOUNDS },
        events: 9,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::LateWritesRejected,
        name: "forwarded-write-from-before-a-data-loss-is-ignored",
        model: "collection",
        weakens: "rule 3",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 3,
        violates: "converges",
    },
    MutantTest {
        mutant: Mutant::JoinWithoutData,
        name: "replica-without-data-accepts-reads-and-writes",
        model: "collection",
        weakens: "rule 4",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 5,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::JoinWithUnjoined,
        name: "replica-accepts-reads-after-copying-one-that-does-not",
        model: "collection",
        weakens: "rule 4",
        bounds: Bounds { empty_restarts: 2, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::JoinNeedsJoinedMember,
        name: "new-replicas-wait-for-each-other-forever",
        model: "collection",
        weakens: "rule 4",
        bounds: Bounds { starts_as_new_cluster: 1, ..Bounds::NO_EVENTS },
        events: 0,
        violates: "joins",
    },
    MutantTest {
        mutant: Mutant::JoinAfterOneRound,
        name: "new-replicas-ask-each-other-only-once",
        model: "all-restart",
        weakens: "rule 4",
        bounds: Bounds { empty_restarts: 3, ..DEFAULT_BOUNDS },
        events: 10,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::MessagesBeforeJoin,
        name: "replica-without-data-accepts-unrequested-messages",
        model: "collection",
        weakens: "rule 4",
        bounds: Bounds { empty_restarts: 2, ..DEFAULT_BOUNDS },
        events: 10,
        violates: "kept",
    },
    MutantTest {
        mutant: Mutant::JoinerNotRecorded,
        name: "data-loss-of-a-requesting-member-is-ignored",
        model: "collection",
        weakens: "rule 5",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::JoinByOldAnswer,
        name: "replica-accepts-answers-requested-before-it-lost-data",
        model: "collection",
        weakens: "rule 5",
        bounds: Bounds { empty_restarts: 1, ..DELAYED_MESSAGE_BOUNDS },
        events: 7,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::DroppedBeforeAllExchanges,
        name: "replica-drops-tombstones-before-copying-all-others",
        model: "collection",
        weakens: "rule 6",
        bounds: Bounds { empty_restarts: 2, ..DELAYED_MESSAGE_BOUNDS },
        events: 10,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::ReportsBeforeAllExchanges,
        name: "report-counts-before-its-sender-has-copied-all-others",
        model: "collection",
        weakens: "rule 6",
        bounds: Bounds { empty_restarts: 2, ..DEFAULT_BOUNDS },
        events: 9,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::ReportsStopAtGaps,
        name: "report-leaves-out-writes-after-a-missing-one",
        model: "collection",
        weakens: "rule 7",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 4,
        violates: "collected",
    },
    MutantTest {
        mutant: Mutant::CoverageBeforeEntries,
        name: "writes-count-as-received-before-they-arrive",
        model: "collection",
        weakens: "rule 7",
        bounds: Bounds { message_omission_level: OMIT_NOTHING, ..DEFAULT_BOUNDS },
        events: 2,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::DroppedDespiteMissingWrites,
        name: "replica-drops-tombstones-while-it-lacks-reported-writes",
        model: "collection",
        weakens: "rule 8",
        bounds: Bounds { message_omission_level: OMIT_NOTHING, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::DroppedAfterOneReport,
        name: "tombstone-is-dropped-once-one-other-member-has-it",
        model: "collection",
        weakens: "rule 8",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 4,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::DroppedWithoutPeerReports,
        name: "tombstone-is-dropped-before-other-members-have-it",
        model: "collection",
        weakens: "rule 8",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 3,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::NewMembersIgnored,
        name: "tombstone-is-dropped-without-waiting-for-new-members",
        model: "addition",
        weakens: "rule 8",
        bounds: Bounds { members: 2, additions: 1, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::ReplacedWritesReturn,
        name: "repeated-write-brings-a-deleted-value-back",
        model: "collection",
        weakens: "rule 9",
        bounds: Bounds { empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 7,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::DeletedEntriesKept,
        name: "replica-keeps-entries-deleted-on-the-copied-one",
        model: "collection",
        weakens: "rule 9",
        bounds: Bounds { snapshot_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "converges",
    },
    MutantTest {
        mutant: Mutant::OldListRestored,
        name: "restarted-replica-uses-an-old-member-list",
        model: "removal",
        weakens: "rule 10",
        bounds: Bounds { removals: 1, empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::OtherEpochPushes,
        name: "writes-are-accepted-despite-different-member-lists",
        model: "removal",
        weakens: "rule 11",
        bounds: Bounds { members: 2, removals: 1, empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::OtherEpochSyncs,
        name: "data-is-exchanged-despite-different-member-lists",
        model: "removal",
        weakens: "rule 11",
        bounds: Bounds { removals: 1, empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::OtherEpochDigests,
        name: "reports-are-accepted-despite-different-member-lists",
        model: "removal",
        weakens: "rule 11",
        bounds: Bounds {
            removals: 1,
            empty_restarts: 1,
            message_omission_level: OMIT_NOTHING,
            ..DEFAULT_BOUNDS
        },
        events: 9,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::RemovedSendersAccepted,
        name: "message-from-a-removed-member-is-accepted",
        model: "removal",
        weakens: "rule 11",
        bounds: Bounds { removals: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::RemovedRequestersAnswered,
        name: "request-from-a-removed-member-is-answered",
        model: "removal",
        weakens: "rule 11",
        bounds: Bounds { removals: 1, empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "covered",
    },
    MutantTest {
        mutant: Mutant::ReportsOfOldListKept,
        name: "reports-still-count-after-the-member-list-changes",
        model: "removal",
        weakens: "rule 12",
        bounds: Bounds { removals: 1, empty_restarts: 1, ..DEFAULT_BOUNDS },
        events: 8,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::ListChangeLetsMemberJoin,
        name: "new-member-list-lets-a-waiting-replica-accept-reads",
        model: "removal",
        weakens: "rule 12",
        bounds: Bounds {
            removals: 1,
            empty_restarts: 2,
            message_omission_level: OMIT_ALL_BUT_FULL_STATES,
            ..DEFAULT_BOUNDS
        },
        events: 10,
        violates: "buried",
    },
    MutantTest {
        mutant: Mutant::DroppedAtDeadline,
        name: "value-is-dropped-before-all-clocks-reach-its-deadline",
        model: "expiry",
        weakens: "rule 8",
        bounds: Bounds { expiring_puts: 1, deletes: 0, ..DEFAULT_BOUNDS },
        events: 2,
        violates: "kept",
    },
    MutantTest {
        mutant: Mutant::ExpiryWritesDelete,
        name: "expiry-writes-a-delete-that-replaces-newer-values",
        model: "expiry",
        weakens: "expiry",
        bounds: Bounds { expiring_puts: 1, deletes: 0, ..DEFAULT_BOUNDS },
        events: 6,
        violates: "kept",
    },
];

/// Default limits for the model checker in a mutation test: clients make at most one put and one
/// delete.
const DEFAULT_BOUNDS: Bounds =
    Bounds { puts: 1, deletes: 1, message_omission_level: OMIT_RARE_MESSAGES, ..Bounds::NO_EVENTS };

/// Limits for the model checker in a mutation test whose bug causes harm only if the network delays
/// a message.
const DELAYED_MESSAGE_BOUNDS: Bounds = Bounds {
    delayed_messages: 1,
    message_omission_level: OMIT_ALL_BUT_FULL_STATES,
    ..DEFAULT_BOUNDS
};
