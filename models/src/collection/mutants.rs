//! Deliberate bugs in the rules for dropping tombstones, called *mutants*.
//!
//! Each mutant breaks one of the twelve rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant. This proves that the rule is necessary, and that the checker notices such a mistake.

use super::bounds::{Bounds, OMIT_ALL_BUT_FULL_STATES, OMIT_NOTHING, OMIT_RARE_MESSAGES};
use crate::group::MutantTest;

/// A deliberate bug in the rules for dropping tombstones, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Deliberate bug: after a peer has lost its data, a member still trusts the peer's old list of writes.
    OldDigestsKept,
    /// Deliberate bug: a member sends its state to a peer that lost its data, but does not record the loss.
    JoinerNotRecorded,
    /// Deliberate bug: members do not learn from each other which other members have lost their data.
    IncarnationsNotShared,
    /// Deliberate bug: a restarted member drops tombstones before it has exchanged state with all peers.
    DroppedBeforeAllExchanges,
    /// Deliberate bug: members trust a peer's list of received writes before the peer has caught up.
    ///
    /// A peer has caught up once it has copied the state of all other members.
    ReportsBeforeAllExchanges,
    /// Deliberate bug: a member that has lost its data rejoins at once, without copying a peer's data.
    JoinWithoutData,
    /// Deliberate bug: a member joins the cluster by copying from a peer that has not joined itself.
    JoinWithUnjoined,
    /// Deliberate bug: a member can only join through an already joined peer, so a new cluster never starts.
    JoinNeedsJoinedMember,
    /// Deliberate bug: a member that lost its data rejoins with a stale state, requested before the loss.
    JoinByOldAnswer,
    /// Deliberate bug: a restarted member accepts all messages before it has rejoined the cluster.
    MessagesBeforeJoin,
    /// Deliberate bug: members accept a single write that was sent before its sender lost its data.
    StalePushesAccepted,
    /// Deliberate bug: members accept a full state that was sent before its sender lost its data.
    StaleSyncsAccepted,
    /// Deliberate bug: members accept a list of received writes sent before its sender lost its data.
    StaleDigestsAccepted,
    /// Deliberate bug: members reject a write if its author has lost its data since making the write.
    LateWritesRejected,
    /// Deliberate bug: when a member lists the writes that it has received, it omits those after a gap.
    ReportsStopAtGaps,
    /// Deliberate bug: a member marks writes as received before their entries have arrived.
    CoverageBeforeEntries,
    /// Deliberate bug: a duplicate message brings back a write that was already overwritten or deleted.
    ReplacedWritesReturn,
    /// Deliberate bug: a member keeps an entry that its peer has deleted and garbage-collected.
    DeletedEntriesKept,
    /// Deliberate bug: a member drops a tombstone although it lacks writes that a peer has received.
    ///
    /// One of the missing writes may be the deleted value, which can then arrive and reappear.
    DroppedDespiteMissingWrites,
    /// Deliberate bug: a member drops a tombstone as soon as one peer reports it, instead of all peers.
    DroppedAfterOneReport,
    /// Deliberate bug: a member drops a tombstone after a timeout, even if peers have not received it.
    DroppedWithoutPeerReports,
    /// Deliberate bug: a member that restarts from an old snapshot behaves as if it had lost nothing.
    SnapshotRestartHidesDataLoss,
    /// Deliberate bug: a member that loses its data again restores a snapshot from before the earlier loss.
    OldSnapshotAccepted,
    /// Deliberate bug: a member drops an expired value by its own clock, while slower peers still serve it.
    DroppedAtDeadline,
    /// Deliberate bug: expiry writes a new delete, which can overwrite a concurrent put.
    ExpiryWritesDelete,
    /// Deliberate bug: a member joins a new cluster after one round of state requests instead of two.
    ///
    /// The second round detects a peer that has joined and accepted writes during the first round.
    JoinAfterOneRound,
    /// Deliberate bug: members accept a single write from a sender with another version of the member list.
    OtherEpochPushes,
    /// Deliberate bug: members accept a full state from a sender with another version of the member list.
    OtherEpochSyncs,
    /// Deliberate bug: members accept a list of received writes from a sender with a different member list.
    OtherEpochDigests,
    /// Deliberate bug: members accept messages from members that were removed from the cluster.
    RemovedSendersAccepted,
    /// Deliberate bug: members send their state to members that were removed from the cluster.
    RemovedRequestersAnswered,
    /// Deliberate bug: a member that has lost its data falls back to an old member list.
    OldListRestored,
    /// Deliberate bug: after a membership change, members still trust their peers' old lists of writes.
    ReportsOfOldListKept,
    /// Deliberate bug: a change of the member list lets a restarted member join before it has caught up.
    ListChangeLetsMemberJoin,
    /// Deliberate bug: a member drops a tombstone before newly added members have received it.
    NewMembersIgnored,
}

/// One test for each deliberate bug, with the violation that the model checker must find.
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

/// Default bounds for the tests that inject a bug: one put and one delete.
const DEFAULT_BOUNDS: Bounds =
    Bounds { puts: 1, deletes: 1, message_omission_level: OMIT_RARE_MESSAGES, ..Bounds::NO_EVENTS };

/// Bounds for bugs that need a delayed message to cause harm.
const DELAYED_MESSAGE_BOUNDS: Bounds = Bounds {
    delayed_messages: 1,
    message_omission_level: OMIT_ALL_BUT_FULL_STATES,
    ..DEFAULT_BOUNDS
};
