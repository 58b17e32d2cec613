//! The rules that the members of the model follow: the correct ones, or with a deliberate bug in one of them.
//!
//! The model checker must find a violation for each bug. This shows that the rule is necessary, and that the
//! checker notices such a mistake. Each method of [`Rules`] calls the correct function of the same name in the
//! module [`rule`]. With a bug, the method also changes the arguments or the result.

use super::mutants::Mutant;
use super::rule::{self, has_exchanged_with_all, peers};
use super::types::{
    EpochSet, Incarnation, KeyState, MEMBERS_MAX, MemberList, Payload, Replica, Request,
    SenderState, Stamp, WriteSet,
};

/// The protocol rules that decide when a member may garbage-collect a tombstone.
///
/// A test can inject one deliberate bug into the rules, which the model checker must then find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The injected bug, or None for the correct rules.
    pub mutant: Option<Mutant>,
}

impl Rules {
    /// The rules for garbage-collecting tombstones, without any injected bug.
    pub const CORRECT: Self = Self { mutant: None };

    /// Returns true if a test has injected the given deliberate bug (a mutant) into the modelled
    /// protocol.
    #[must_use]
    pub fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Switches a member to a newer version of the member list.
    pub fn set_member_list(self, replica: &mut Replica, own_index: usize, list: MemberList) {
        // We run the correct `rule::set_member_list`, and then apply any bug that a test has
        // injected. Each peer reports which writes it has received. One bug needs these reports, so
        // we save them.
        let old_reported_writes = replica.reported_writes;
        rule::set_member_list(replica, own_index, list);

        // The correct rule has discarded these reports. With this bug, the member keeps them.
        if self.has_injected_bug(Mutant::ReportsOfOldListKept) {
            replica.reported_writes = old_reported_writes;
        }

        // With this bug, the member joins the cluster just because it has exchanged state with all
        // peers on the new list, even if none of them had the cluster's data.
        if self.has_injected_bug(Mutant::ListChangeLetsMemberJoin)
            && has_exchanged_with_all(replica, own_index)
        {
            replica.has_joined = true;
        }
    }

    /// Returns true if the member `server` is willing to send its state to `requester`.
    #[must_use]
    pub fn answers_request(self, server: &Replica, requester: usize, request_epoch: u8) -> bool {
        // A correct server only syncs its state to a requester that is on its member list, and in
        // the same epoch (version of that list). A test may inject a bug that skips either check.
        let is_member = server.has_on_member_list(requester);

        // Deliberate bug: the server answers a requester that was removed from the cluster.
        if self.has_injected_bug(Mutant::RemovedRequestersAnswered) && !is_member {
            return true;
        }
        // Deliberate bug: the server syncs with any member, even with one in another epoch.
        if self.has_injected_bug(Mutant::OtherEpochSyncs) {
            return is_member;
        }

        // Otherwise, apply the correct rule.
        rule::answers_request(server, requester, request_epoch)
    }

    /// Returns the epoch (version number of the member list) that a server puts into its answer
    /// when a peer requests its state.
    ///
    /// A correct server uses its own epoch.
    #[must_use]
    pub fn answer_epoch(self, server: &Replica, requester: usize, request_epoch: u8) -> u8 {
        // Deliberate bug: echo the epoch of a removed requester, so that the requester accepts the answer.
        let is_member = server.has_on_member_list(requester);
        if self.has_injected_bug(Mutant::RemovedRequestersAnswered) && !is_member {
            return request_epoch;
        }
        server.membership_epoch()
    }

    /// Returns true if the sender of a message is on the receiver's member list, and uses the same
    /// version of that list.
    #[must_use]
    pub fn accepts_sender(
        self,
        receiver: &Replica,
        sender: usize,
        message_epochs: EpochSet,
        payload: Payload,
    ) -> bool {
        // An epoch is a version of the member list. A sender sends its writes again after the list
        // changes. We model all these copies as one message, which therefore has a set of epochs.
        //
        // A correct receiver makes two checks: the sender must be on its member list, and the
        // message must have the receiver's epoch. A test may inject a bug that skips either check.
        let is_member = receiver.has_on_member_list(sender);

        // Deliberate bug: the receiver accepts a sender that was removed from the cluster.
        if self.has_injected_bug(Mutant::RemovedSendersAccepted) && !is_member {
            return true;
        }

        // Deliberate bug: the receiver accepts messages from other epochs. Each kind of payload has
        // its own variant of this bug.
        let skips_epoch_check = match payload {
            Payload::Push => self.has_injected_bug(Mutant::OtherEpochPushes),
            Payload::Sync => self.has_injected_bug(Mutant::OtherEpochSyncs),
            Payload::Digest => self.has_injected_bug(Mutant::OtherEpochDigests),
        };
        if skips_epoch_check {
            return is_member;
        }

        // Otherwise, apply the correct rule.
        rule::accepts_sender(receiver, sender, message_epochs)
    }

    /// Returns true if `requester`, which has asked the member `server` for a copy of its state,
    /// accepts the answer.
    ///
    /// `epoch` is the version number of the member list that the answer carries.
    pub(super) fn accepts_answer(self, requester: &Replica, server: usize, epoch: u8) -> bool {
        self.accepts_sender(requester, server, EpochSet::single(epoch), Payload::Sync)
    }

    /// Returns true if the receiver accepts a message from `sender`.
    ///
    /// A correct receiver rejects the message if it knows that the sender has lost its data since
    /// sending it. While it is still joining the cluster, it also rejects everything but a full
    /// state.
    #[must_use]
    pub fn accepts_message(
        self,
        receiver: &Replica,
        sender: usize,
        sender_incarnation: Incarnation,
        payload: Payload,
    ) -> bool {
        // A test can inject a bug into these rules, to prove that the model checker finds it. We
        // simulate such a bug by showing the correct rule a falsified copy of the receiver.
        let mut receiver = *receiver;

        // The sender's incarnation counts how often it has lost its data. With this deliberate bug,
        // the receiver forgets these losses, and so accepts stale messages from before a loss. Each
        // kind of payload has its own variant of the bug.
        let accepts_stale_messages = match payload {
            Payload::Push => self.has_injected_bug(Mutant::StalePushesAccepted),
            Payload::Sync => self.has_injected_bug(Mutant::StaleSyncsAccepted),
            Payload::Digest => self.has_injected_bug(Mutant::StaleDigestsAccepted),
        };
        if accepts_stale_messages {
            receiver.forget_data_losses_of(sender);
        }

        // Deliberate bug: the receiver accepts messages as if it had already joined the cluster.
        if self.has_injected_bug(Mutant::MessagesBeforeJoin) {
            receiver.has_joined = true;
        }

        rule::accepts_message(&receiver, sender, sender_incarnation, payload)
    }

    /// Records how many times a peer has lost its data. This number is called the peer's
    /// incarnation.
    pub fn record_data_loss_count(self, replica: &mut Replica, peer: usize, count: Incarnation) {
        // Deliberate bug: keep trusting the writes that the peer reported before it lost its data.
        if self.has_injected_bug(Mutant::OldDigestsKept) {
            let old_reported_writes = replica.reported_writes[peer];
            rule::record_data_loss_count(replica, peer, count);
            replica.reported_writes[peer] = old_reported_writes;
            return;
        }
        rule::record_data_loss_count(replica, peer, count);
    }

    /// Updates the replica's counts of how often each peer has lost its data, from the counts in an
    /// incoming message.
    pub fn merge_data_loss_counts(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        // Each member counts how often it has lost its data. This count is called its incarnation.
        // Unless a test has injected a bug, we learn the counts of all members from the sender.
        if !self.has_injected_bug(Mutant::IncarnationsNotShared) {
            rule::merge_data_loss_counts(self, replica, own_index, sender);
            return;
        }

        // With the bug, we learn only the sender's own count, and ignore those of other members.
        let senders_own_count = sender.data_loss_count(sender.index());
        self.record_data_loss_count(replica, sender.index(), senders_own_count);
    }

    /// Merges an incoming write into the replica, where the newest write wins, and marks it as
    /// received.
    pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
        // Deliberate bug: remove the write from the received writes, so that a duplicate looks new.
        if self.has_injected_bug(Mutant::ReplacedWritesReturn) {
            replica.coverage = replica.received_writes().difference(WriteSet::single(write));
        }
        rule::merge_entry(replica, write);
    }

    /// Merges a peer's full state into the replica: the peer's stored write, and the ids of all its
    /// received writes.
    pub fn merge_state(
        self,
        replica: &mut Replica,
        peer_entry: Option<Stamp>,
        peer_received_writes: WriteSet,
    ) {
        // We run the correct merge, and then apply a bug if a test has injected one. The merge
        // takes `self`, so that injected bugs also affect its inner steps.
        let entry_before_merge = replica.entry;
        rule::merge_state(self, replica, peer_entry, peer_received_writes);

        // If the peer has deleted our entry, the correct rule removes it. This bug restores it.
        if self.has_injected_bug(Mutant::DeletedEntriesKept) && replica.entry.is_none() {
            replica.entry = entry_before_merge;
        }
    }

    /// Handles an interrupted copy of a peer's state: merges the data that arrived before the
    /// connection failed.
    pub fn merge_partial_state(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        // The connection failed while we were copying the sender's state. A correct member merges
        // the entries that have arrived. A test can inject a bug that instead copies only the
        // sender's coverage (the ids of all writes that the sender has received).
        if !self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            rule::merge_partial_state(self, replica, own_index, sender);
            return;
        }

        // The buggy version begins like the correct one: it learns how often each member has lost
        // its data.
        self.merge_data_loss_counts(replica, own_index, sender);

        // But then it marks the sender's writes as received, although their data never arrived.
        replica.mark_received(sender.received_writes());
    }

    /// Lets the member `server` record how many times `requester` has lost its data.
    ///
    /// The server calls this before it sends its state to the requester.
    pub fn record_requester_data_losses(
        self,
        server: &mut Replica,
        requester: usize,
        data_loss_count: Incarnation,
    ) {
        // When a joining member requests the server's state, the server must record how often that
        // member has lost its data (its `Incarnation`). To verify that the model checker notices
        // mistakes, a test can inject a bug that skips this step.
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            return;
        }
        rule::record_requester_data_losses(self, server, requester, data_loss_count);
    }

    /// Handles a sync, which is a message with a peer's full state. A receiver that is still
    /// joining the cluster may finish joining as a result.
    pub fn receive_sync(
        self,
        receiver: &mut Replica,
        own_index: usize,
        sender: &SenderState,
        mut answered_request: Option<Request>,
    ) {
        // A sync message carries the sender's full state. `answered_request` is the receiver's
        // request for that state, or None if the sync arrives unrequested. An unrequested sync may
        // be old, so a receiver that is still joining the cluster must ignore it.
        let is_unrequested_sync_to_joining_member =
            !receiver.has_joined && answered_request.is_none();

        // A test can inject a bug with which the receiver accepts the sync anyway. We simulate the
        // bug by making up a request, so that the sync looks like a requested one.
        if is_unrequested_sync_to_joining_member && self.has_injected_bug(Mutant::JoinByOldAnswer) {
            let made_up_request = Request::new(receiver, own_index);
            answered_request = Some(made_up_request);
        }

        rule::receive_sync(self, receiver, own_index, sender, answered_request);
    }

    /// Returns true if a member may join the cluster, now that it has copied the state of a peer
    /// (`sender`).
    #[must_use]
    pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
        // The member has just copied the sender's state. By the correct rule, the member may now
        // join the cluster if the sender has joined, or if no peer has joined because the cluster
        // is new. A peer can join right after it has answered, so proving the latter takes two
        // rounds of requests.
        //
        // A test may inject one of these bugs, which replace the correct rule.

        // Deliberate bug: the member always needs a joined sender, so a new cluster never starts.
        if self.has_injected_bug(Mutant::JoinNeedsJoinedMember) {
            return sender.has_joined;
        }
        // Deliberate bug: any sender will do, even one that lacks the cluster's data.
        if self.has_injected_bug(Mutant::JoinWithUnjoined) {
            return true;
        }
        // Deliberate bug: one round of requests is enough. This misses a peer that joins and
        // accepts writes right after its answer.
        if self.has_injected_bug(Mutant::JoinAfterOneRound) {
            let has_finished_one_round = has_exchanged_with_all(replica, own_index);
            return sender.has_joined || has_finished_one_round;
        }

        rule::may_join(replica, own_index, sender)
    }

    /// Stores a peer's report of the writes that it has received.
    pub fn record_reported_writes(self, replica: &mut Replica, sender: &SenderState) {
        // Deliberate bug: trust the report even if the sender has not yet copied the state of all its peers.
        let mut sender = *sender;
        if self.has_injected_bug(Mutant::ReportsBeforeAllExchanges) {
            sender.has_exchanged_with_all = true;
        }
        rule::record_reported_writes(replica, &sender);
    }

    /// Returns true if a member may garbage-collect its tombstone. That is safe only once no peer
    /// can bring the deleted value back.
    #[must_use]
    pub fn may_drop_tombstone(
        self,
        replica: &Replica,
        own_index: usize,
        mut key_state: KeyState,
    ) -> bool {
        // `self` holds the bug that a test has injected, if any. Several bugs drop tombstones too
        // early. We simulate them by showing the correct rule a falsified copy of its inputs.
        // Without an injected bug, the inputs stay as they are.
        let mut replica = *replica;
        self.falsify_peer_reports_if_bug_injected(&mut replica, own_index);

        // Deliberate bug: treat a value as a tombstone as soon as it expires on our own clock. This
        // is too early, because the value may still be live on a peer with a slower clock.
        if self.has_injected_bug(Mutant::DroppedAtDeadline) && key_state == KeyState::Expired {
            key_state = KeyState::Tombstone;
        }
        // Deliberate bug: pretend that we have copied the state of every peer. We really must copy
        // it before we drop a tombstone, since any peer may still hold the deleted value.
        if self.has_injected_bug(Mutant::DroppedBeforeAllExchanges) {
            replica.set_peers_copied_from(replica.list.members);
        }
        // Deliberate bug: ignore new peers, whose state we have not copied yet.
        if self.has_injected_bug(Mutant::NewMembersIgnored) {
            replica.list.members = replica.list.members.intersection(replica.peers_copied_from());
        }

        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    fn falsify_peer_reports_if_bug_injected(self, replica: &mut Replica, own_index: usize) {
        // Each peer reports which writes it has received. We may drop a tombstone under two
        // conditions: every report contains the tombstone, and we have received every reported
        // write ourselves. A test can inject bugs that falsify the reports, so that the conditions
        // hold too early.
        let received_writes = replica.received_writes();

        // Deliberate bug: we need no reports at all, and pretend that every peer has our writes.
        if self.has_injected_bug(Mutant::DroppedWithoutPeerReports) {
            replica.reported_writes = [received_writes; MEMBERS_MAX];
        }
        // Deliberate bug: we erase the writes that we're missing from each report.
        if self.has_injected_bug(Mutant::DroppedDespiteMissingWrites) {
            for report in &mut replica.reported_writes {
                *report = report.intersection(received_writes);
            }
        }
        // Deliberate bug: once one peer reports a write, we pretend that every peer has done so.
        if self.has_injected_bug(Mutant::DroppedAfterOneReport) {
            replica.reported_writes = [union_of_usable_reports(replica, own_index); MEMBERS_MAX];
        }
    }

    /// Returns a member's state after a restart in which it has lost some or all of its data.
    #[must_use]
    pub fn restart_with_data_loss(
        self,
        before_restart: &Replica,
        snapshot: &Replica,
        own_index: usize,
        member_list: MemberList,
    ) -> Replica {
        // A correct restart has three steps: restore the snapshot if it is recent enough, count the
        // data loss, and make the member rejoin the cluster. A test may inject a bug into each
        // step.
        let earlier_losses = before_restart.data_loss_count(own_index);
        let mut snapshot = *snapshot;

        // A snapshot is too old if the member has already lost its data once since taking it. This
        // bug updates the snapshot's count of losses, so that every snapshot looks recent enough.
        if self.has_injected_bug(Mutant::OldSnapshotAccepted) {
            snapshot.set_data_loss_count(own_index, earlier_losses);
        }

        let mut replica =
            rule::restart_with_data_loss(before_restart, &snapshot, own_index, member_list);

        // With this bug, the member rejoins at once, without first copying a peer's data.
        if self.has_injected_bug(Mutant::JoinWithoutData) {
            replica.has_joined = true;
        }
        // With this bug, the member acts as if it had lost nothing. It doesn't count the loss, and
        // it resumes its role in the cluster as the snapshot recorded it.
        if self.has_injected_bug(Mutant::SnapshotRestartHidesDataLoss) {
            replica.set_data_loss_count(own_index, earlier_losses);
            replica.has_joined = snapshot.has_joined;
            replica.set_peers_copied_from(snapshot.peers_copied_from());
        }
        replica
    }
}

/// Merges the peers' reports into one set. Each report lists the writes that a peer has received.
///
/// Skips any report with a write that this member lacks, because such a report would keep the
/// member from dropping any tombstone.
fn union_of_usable_reports(replica: &Replica, own_index: usize) -> WriteSet {
    // Each peer reports which writes it has received. A report is usable only if we have received
    // every write in that report ourselves. For example, if we have {A, B}, the reports {A} and {B}
    // are usable, but {B, C} is not. The union then holds each write that some usable report lists.
    let mut combined_report = WriteSet::default();
    for peer in peers(replica, own_index) {
        let report = replica.writes_reported_by(peer);
        let is_usable = report.is_subset_of(replica.received_writes());
        if is_usable {
            combined_report = combined_report.union(report);
        }
    }
    combined_report
}
