//! Deliberate bugs in the rules for dropping tombstones, called *mutants*.
//!
//! Each mutant breaks one of the twelve rules in `docs/design/crdt.md`. The model checker must then find a
//! violated invariant. This proves that the rule is necessary, and that the checker notices such a mistake.

use super::bounds::{Bounds, OMIT_ALL_BUT_FULL_STATES, OMIT_NOTHING, OMIT_RARE_MESSAGES};
use crate::group::MutantTest;

/// A deliberate bug in the rules for dropping tombstones, which the model checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Deliberate bug: a member keeps trusting a peer's digest after the peer has lost its data.
    ///
    /// A digest is a message that lists the writes that its sender has received.
    OldDigestsKept,
    /// Deliberate bug: a member helps a peer to rejoin after a data loss, but does not record that
    /// the peer has lost its data.
    JoinerNotRecorded,
    /// Deliberate bug: members do not pass on the incarnation numbers of other members.
    ///
    /// An incarnation number counts how often a member has lost its data.
    IncarnationsNotShared,
    /// Deliberate bug: a restarted member garbage-collects a tombstone before it has copied the
    /// state of every peer. A remaining peer may still hold the deleted value.
    DroppedBeforeAllExchanges,
    /// Deliberate bug: a member trusts a peer's report of received writes too early, and may
    /// garbage-collect a tombstone because of it.
    ///
    /// A report should count only after the peer has exchanged state with all other members.
    ReportsBeforeAllExchanges,
    /// Deliberate bug: a member that has lost its data rejoins at once, without copying a peer's data.
    JoinWithoutData,
    /// Deliberate bug: a member joins the cluster after copying the state of a peer that is still
    /// joining, and that may therefore lack data.
    JoinWithUnjoined,
    /// Deliberate bug: a member always waits for a peer that has already joined the cluster. In a
    /// new cluster, all members then wait for each other forever.
    JoinNeedsJoinedMember,
    /// Deliberate bug: a member that has lost its data accepts an old answer, and rejoins the
    /// cluster with the stale state in it.
    ///
    /// The member should accept only an answer to a request that it sent after the loss.
    JoinByOldAnswer,
    /// Deliberate bug: a restarted member accepts every kind of message while it is still rejoining
    /// the cluster. It should accept only a peer's full state.
    MessagesBeforeJoin,
    /// Deliberate bug: members accept a stale push (a message that carries one write).
    ///
    /// A message is stale if the sender has lost its data since sending it.
    StalePushesAccepted,
    /// Deliberate bug: members accept a stale sync (a message that carries the sender's full
    /// state).
    ///
    /// A message is stale if the sender has lost its data since sending it.
    StaleSyncsAccepted,
    /// Deliberate bug: members accept a stale digest (a message that lists the sender's received
    /// writes).
    ///
    /// A message is stale if the sender has lost its data since sending it.
    StaleDigestsAccepted,
    /// Deliberate bug: members reject a write once they know that the author has lost its data
    /// since.
    ///
    /// Other members may have accepted the same write earlier, so the replicas never converge.
    LateWritesRejected,
    /// Deliberate bug: a member's report of received writes stops at the first missing write of
    /// each author. For example, a member with writes 1, 2 and 4 reports only 1 and 2.
    ReportsStopAtGaps,
    /// Deliberate bug: a member that copies a peer's state marks the peer's writes as received
    /// before the data has arrived.
    CoverageBeforeEntries,
    /// Deliberate bug: a duplicate message brings back a write that was already overwritten or deleted.
    ReplacedWritesReturn,
    /// Deliberate bug: a member keeps a deleted value when the peer that deleted it has already
    /// garbage-collected the tombstone.
    DeletedEntriesKept,
    /// Deliberate bug: a member garbage-collects a tombstone although it lacks writes that a peer
    /// has.
    ///
    /// A missing write may be an older put. If that put arrives later, it revives the deleted key.
    DroppedDespiteMissingWrites,
    /// Deliberate bug: a member drops a tombstone as soon as one peer reports it, instead of all peers.
    DroppedAfterOneReport,
    /// Deliberate bug: a member drops a tombstone after a timeout, even if peers have not received it.
    DroppedWithoutPeerReports,
    /// Deliberate bug: a member restarts from an old snapshot and carries on as if it had lost
    /// nothing. It should announce the data loss, and rejoin the cluster.
    SnapshotRestartHidesDataLoss,
    /// Deliberate bug: a member restores a snapshot that is too old.
    ///
    /// For example, the member takes a snapshot, loses its data, and restores that snapshot in a
    /// later restart.
    OldSnapshotAccepted,
    /// Deliberate bug: a member garbage-collects a value as soon as it expires on the member's own
    /// clock. The member should wait until the value has expired on all clocks.
    DroppedAtDeadline,
    /// Deliberate bug: when a value expires, a member deletes it with a new write. That delete can
    /// overwrite a concurrent put.
    ExpiryWritesDelete,
    /// Deliberate bug: a member concludes that the cluster is new after asking each peer only once
    /// whether it has joined.
    ///
    /// The member must ask again, because a peer can join and accept writes right after its first
    /// answer.
    JoinAfterOneRound,
    /// Deliberate bug: members accept a push (a message with one write) from another epoch.
    ///
    /// An epoch is a version of the member list. Sender and receiver should use the same one.
    OtherEpochPushes,
    /// Deliberate bug: members accept a sync (a message with the sender's full state) from another
    /// epoch.
    ///
    /// An epoch is a version of the member list. Sender and receiver should use the same one.
    OtherEpochSyncs,
    /// Deliberate bug: members accept a digest (a report of received writes) from another epoch.
    ///
    /// An epoch is a version of the member list. Sender and receiver should use the same one.
    OtherEpochDigests,
    /// Deliberate bug: members accept messages from members that were removed from the cluster.
    RemovedSendersAccepted,
    /// Deliberate bug: members still answer a request for their state after the requester was
    /// removed from the cluster.
    RemovedRequestersAnswered,
    /// Deliberate bug: a member that restarts with data loss uses an outdated member list. It
    /// should keep the list that it had before the restart.
    OldListRestored,
    /// Deliberate bug: after the member list has changed, a member keeps its peers' earlier reports
    /// of received writes. It should discard them and wait for new reports.
    ReportsOfOldListKept,
    /// Deliberate bug: a member that has lost its data rejoins the cluster just because the member
    /// list has changed. It should first copy the data of a peer that has joined.
    ListChangeLetsMemberJoin,
    /// Deliberate bug: a member garbage-collects the tombstone of a deleted key without waiting for
    /// newly added members to receive the delete.
    NewMembersIgnored,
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

/// Model checker limits that also let the network delay one message. Some injected bugs cause harm
/// only then.
const DELAYED_MESSAGE_BOUNDS: Bounds = Bounds {
    delayed_messages: 1,
    message_omission_level: OMIT_ALL_BUT_FULL_STATES,
    ..DEFAULT_BOUNDS
};
