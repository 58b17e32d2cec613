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

/// The rules for dropping tombstones, into which a test can inject one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The injected bug, or None for the correct rules.
    pub mutant: Option<Mutant>,
}

impl Rules {
    /// The correct rules, without a deliberate bug.
    pub const CORRECT: Self = Self { mutant: None };

    /// Returns true if a test has injected the given bug into the rules.
    #[must_use]
    pub fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Calls [`rule::set_member_list`] and applies any injected bug.
    pub fn set_member_list(self, replica: &mut Replica, own_index: usize, list: MemberList) {
        // This method wraps the correct rule in the module `rule`, so that a test can inject a bug.
        // One bug needs the writes that the peers have reported so far, so we save them first.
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

    /// Calls [`rule::answers_request`] and applies any injected bug.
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

    /// Returns the version of the member list that the server names in its answer to a state request.
    ///
    /// Without an injected bug, this is the version that the server uses.
    #[must_use]
    pub fn answer_epoch(self, server: &Replica, requester: usize, request_epoch: u8) -> u8 {
        // Deliberate bug: echo the epoch of a removed requester, so that the requester accepts the answer.
        let is_member = server.has_on_member_list(requester);
        if self.has_injected_bug(Mutant::RemovedRequestersAnswered) && !is_member {
            return request_epoch;
        }
        server.membership_epoch()
    }

    /// Calls [`rule::accepts_sender`] and applies any injected bug.
    #[must_use]
    pub fn accepts_sender(
        self,
        receiver: &Replica,
        sender: usize,
        message_epochs: EpochSet,
        payload: Payload,
    ) -> bool {
        // An epoch is a version of the member list. A message can have several epochs, because it
        // may be resent after the list changes.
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

    /// Returns true if a requester accepts the answer in which `server` sends its full state.
    pub(super) fn accepts_answer(self, requester: &Replica, server: usize, epoch: u8) -> bool {
        self.accepts_sender(requester, server, EpochSet::single(epoch), Payload::Sync)
    }

    /// Calls [`rule::accepts_message`] and applies any injected bug.
    #[must_use]
    pub fn accepts_message(
        self,
        receiver: &Replica,
        sender: usize,
        sender_data_loss_count: Incarnation,
        payload: Payload,
    ) -> bool {
        // A test can inject a bug into these rules, to prove that the model checker finds it. We
        // simulate such a bug by showing the correct rule a falsified copy of the receiver.
        let mut receiver = *receiver;

        // Deliberate bug: the receiver forgets that the sender has lost its data, and so accepts
        // stale messages from before the loss. Each kind of payload has its own variant of the bug.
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

        rule::accepts_message(&receiver, sender, sender_data_loss_count, payload)
    }

    /// Records how many times a peer has lost its data.
    ///
    /// Calls [`rule::record_data_loss_count`] and applies any injected bug.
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

    /// Learns from an incoming message which peers have lost their data.
    ///
    /// Calls [`rule::merge_data_loss_counts`] and applies any injected bug.
    pub fn merge_data_loss_counts(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        // This method wraps the correct rule in the module `rule`, so that a test can inject a bug.
        // The correct rule learns from the sender how often each member has lost its data.
        if !self.has_injected_bug(Mutant::IncarnationsNotShared) {
            rule::merge_data_loss_counts(self, replica, own_index, sender);
            return;
        }

        // With the bug, we learn only the sender's own count, and ignore those of other members.
        let senders_own_count = sender.data_loss_count(sender.index());
        self.record_data_loss_count(replica, sender.index(), senders_own_count);
    }

    /// Merges a write into a member's entry. Calls [`rule::merge_entry`] and applies any injected bug.
    pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
        // Deliberate bug: remove the write from the received writes, so that a duplicate looks new.
        if self.has_injected_bug(Mutant::ReplacedWritesReturn) {
            replica.coverage = replica.received_writes().difference(WriteSet::single(write));
        }
        rule::merge_entry(replica, write);
    }

    /// Calls [`rule::merge_state`] and applies any injected bug.
    pub fn merge_state(
        self,
        replica: &mut Replica,
        peer_entry: Option<Stamp>,
        peer_received_writes: WriteSet,
    ) {
        // This method wraps the correct rule in the module `rule`, so that a test can inject a bug.
        // The rule calls other rules, so we pass it `self`, the set of rules under test.
        let entry_before_merge = replica.entry;
        rule::merge_state(self, replica, peer_entry, peer_received_writes);

        // If the peer has deleted our entry, the correct rule removes it. This bug restores it.
        if self.has_injected_bug(Mutant::DeletedEntriesKept) && replica.entry.is_none() {
            replica.entry = entry_before_merge;
        }
    }

    /// Calls [`rule::merge_partial_state`] and applies any injected bug.
    pub fn merge_partial_state(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        // This method wraps the correct rule in the module `rule`, so that a test can inject a bug.
        // The rule merges the part of the sender's state that arrived before the connection failed.
        if !self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            rule::merge_partial_state(self, replica, own_index, sender);
            return;
        }

        // The buggy version begins like the correct rule: it learns which members have lost their
        // data, so that it can reject their outdated messages.
        self.merge_data_loss_counts(replica, own_index, sender);

        // But then it marks the sender's writes as received (it adds them to our "coverage"),
        // although the entries with their data never arrived.
        replica.mark_received(sender.received_writes());
    }

    /// Records on `server` how many times a member that requests its state has lost its data.
    ///
    /// Calls [`rule::record_requester_data_losses`] and applies any injected bug.
    pub fn record_requester_data_losses(
        self,
        server: &mut Replica,
        requester: usize,
        data_loss_count: Incarnation,
    ) {
        // When a joining member requests the server's state, the server must record how often that
        // requester has lost its data. The correct rule in the module `rule` does so. To verify
        // that the model checker notices mistakes, a test can inject a bug that skips this step.
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            return;
        }
        rule::record_requester_data_losses(self, server, requester, data_loss_count);
    }

    /// Calls [`rule::receive_sync`] and applies any injected bug.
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
        let should_be_ignored = !receiver.has_joined && answered_request.is_none();

        // A test can inject a bug with which the receiver accepts the sync instead. We simulate the
        // bug by making up a request, so that the correct rule takes the sync for an answer.
        if should_be_ignored && self.has_injected_bug(Mutant::JoinByOldAnswer) {
            let made_up_request = Request::new(receiver, own_index);
            answered_request = Some(made_up_request);
        }

        rule::receive_sync(self, receiver, own_index, sender, answered_request);
    }

    /// Calls [`rule::may_join`] and applies any injected bug.
    #[must_use]
    pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
        // The member has just copied the sender's state. By the correct rule, it may now join the
        // cluster if the sender has joined. It may also join if the cluster is new. To prove that,
        // it asks every peer whether it has joined, and then repeats this round of requests.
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

    /// Records which writes a peer reports as received.
    ///
    /// Calls [`rule::record_reported_writes`] and applies any injected bug.
    pub fn record_reported_writes(self, replica: &mut Replica, sender: &SenderState) {
        // Deliberate bug: trust the report even if the sender has not yet copied the state of all its peers.
        let mut sender = *sender;
        if self.has_injected_bug(Mutant::ReportsBeforeAllExchanges) {
            sender.has_exchanged_with_all = true;
        }
        rule::record_reported_writes(replica, &sender);
    }

    /// Calls [`rule::may_drop_tombstone`] and applies any injected bug.
    #[must_use]
    pub fn may_drop_tombstone(
        self,
        replica: &Replica,
        own_index: usize,
        mut key_state: KeyState,
    ) -> bool {
        // A test can inject a bug that drops tombstones too early, to prove that the model checker
        // notices. We simulate such a bug by showing the correct rule a falsified copy of its
        // inputs. Without an injected bug, the inputs stay as they are.
        let mut replica = *replica;
        self.falsify_peer_reports_if_bug_injected(&mut replica, own_index);

        // The replicas' clocks differ, so an expired value may still be live on a peer. With this
        // bug, the replica treats the value as a tombstone anyway.
        if self.has_injected_bug(Mutant::DroppedAtDeadline) && key_state == KeyState::Expired {
            key_state = KeyState::Tombstone;
        }
        // A replica must copy the state of every peer before it drops a tombstone, since any peer
        // may still hold the deleted value. With this bug, it only pretends to have done so.
        if self.has_injected_bug(Mutant::DroppedBeforeAllExchanges) {
            replica.set_peers_copied_from(replica.list.members);
        }
        // With this bug, the replica ignores new peers, whose state it has not copied yet.
        if self.has_injected_bug(Mutant::NewMembersIgnored) {
            replica.list.members = replica.list.members.intersection(replica.peers_copied_from());
        }

        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    fn falsify_peer_reports_if_bug_injected(self, replica: &mut Replica, own_index: usize) {
        // Each peer reports which writes it has received. We must keep a tombstone until every peer
        // reports it. We must also keep it while we're missing a reported write, which could be an
        // older put. A test can inject bugs that falsify the reports, so that we drop it too early.
        let own_writes = replica.received_writes();

        // Deliberate bug: we need no reports at all, and pretend that every peer has our writes.
        if self.has_injected_bug(Mutant::DroppedWithoutPeerReports) {
            replica.reported_writes = [own_writes; MEMBERS_MAX];
        }
        // Deliberate bug: we erase the writes that we're missing from each report.
        if self.has_injected_bug(Mutant::DroppedDespiteMissingWrites) {
            for report in &mut replica.reported_writes {
                *report = report.intersection(own_writes);
            }
        }
        // Deliberate bug: once one peer reports a write, we pretend that every peer has done so.
        if self.has_injected_bug(Mutant::DroppedAfterOneReport) {
            replica.reported_writes = [union_of_usable_reports(replica, own_index); MEMBERS_MAX];
        }
    }

    /// Calls [`rule::restart_with_data_loss`] and applies any injected bug.
    #[must_use]
    pub fn restart_with_data_loss(
        self,
        before_restart: &Replica,
        snapshot: &Replica,
        own_index: usize,
        member_list: MemberList,
    ) -> Replica {
        // The correct rule restores the snapshot, counts the data loss, and makes the member rejoin
        // the cluster. A test may inject a bug into each step.
        let earlier_losses = before_restart.data_loss_count(own_index);
        let mut snapshot = *snapshot;

        // The correct rule rejects a snapshot whose data loss count is out of date. This bug
        // updates the snapshot's count, so that the rule accepts any snapshot.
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
        // it takes from the snapshot whether it has joined and which peers it has copied data from.
        if self.has_injected_bug(Mutant::SnapshotRestartHidesDataLoss) {
            replica.set_data_loss_count(own_index, earlier_losses);
            replica.has_joined = snapshot.has_joined;
            replica.set_peers_copied_from(snapshot.peers_copied_from());
        }
        replica
    }
}

/// Returns the union of the peers' reports that this member can use to drop a tombstone.
fn union_of_usable_reports(replica: &Replica, own_index: usize) -> WriteSet {
    // Each peer reports which writes it has received. We can use a report to drop a tombstone only
    // if we have all of its writes, because a missing write could be an older put that revives the
    // key. For example, if we have {A, B}, the reports {A} and {B} are usable, but {B, C} is not.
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
