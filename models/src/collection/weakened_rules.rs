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
        // Apply the correct rule. A test may have injected a bug, which then spoils the result.
        let old_reported_writes = replica.reported_writes;
        rule::set_member_list(replica, own_index, list);

        // Deliberate bug: the member still trusts the writes that its peers reported under the old
        // member list. The correct rule has just discarded these reports.
        if self.has_injected_bug(Mutant::ReportsOfOldListKept) {
            replica.reported_writes = old_reported_writes;
        }

        // Deliberate bug: the member joins the cluster just because it has exchanged state with all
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
        epochs_when_sent: EpochSet,
        payload: Payload,
    ) -> bool {
        // A correct receiver checks that the sender is on its member list, and that the message was
        // sent or resent in the receiver's epoch (its version of that list). A test may inject a
        // bug that skips either check.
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
        rule::accepts_sender(receiver, sender, epochs_when_sent)
    }

    /// Calls [`rule::accepts_message`] and applies any injected bug.
    #[must_use]
    pub fn accepts_message(
        self,
        receiver: &Replica,
        sender: usize,
        incarnation: Incarnation,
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
            receiver.set_data_loss_count(sender, Incarnation(0));
        }

        // Deliberate bug: the receiver accepts messages as if it had already joined the cluster.
        if self.has_injected_bug(Mutant::MessagesBeforeJoin) {
            receiver.has_joined = true;
        }

        rule::accepts_message(&receiver, sender, incarnation, payload)
    }

    /// Records how many times a peer has lost its data.
    ///
    /// Calls [`rule::record_incarnation`] and applies any injected bug.
    pub fn record_incarnation(self, replica: &mut Replica, peer: usize, incarnation: Incarnation) {
        // Deliberate bug: keep trusting the writes that the peer reported before it lost its data.
        if self.has_injected_bug(Mutant::OldDigestsKept) {
            let old_reported_writes = replica.reported_writes[peer];
            rule::record_incarnation(replica, peer, incarnation);
            replica.reported_writes[peer] = old_reported_writes;
            return;
        }
        rule::record_incarnation(replica, peer, incarnation);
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
        // Deliberate bug: learn only of the sender's own data losses, not of those of other members.
        if self.has_injected_bug(Mutant::IncarnationsNotShared) {
            // A member's incarnation number counts its data losses.
            self.record_incarnation(replica, sender.index(), sender.incarnation());
            return;
        }
        rule::merge_data_loss_counts(self, replica, own_index, sender);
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
        // This method wraps the correct merge in the module `rule`, so that tests can inject a bug.
        let entry_before_merge = replica.entry;
        rule::merge_state(self, replica, peer_entry, peer_received_writes);

        // Deliberate bug: if the merge deleted our entry because the peer had, we put it back.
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
        // The connection failed while we were copying the sender's state, so we only have a part of
        // it. Unless a test has injected a bug, the correct rule merges that part.
        if !self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            rule::merge_partial_state(self, replica, own_index, sender);
            return;
        }

        // Like the correct rule, learn from the sender how often each member has lost its data.
        self.merge_data_loss_counts(replica, own_index, sender);

        // Deliberate bug: we extend our coverage (the set of writes that we have received) before
        // the entries with the data of those writes have arrived.
        replica.mark_received(sender.received_writes());
    }

    /// Records on `server` how many times a member that requests its state has lost its data.
    ///
    /// Calls [`rule::record_requester_data_losses`] and applies any injected bug.
    pub fn record_requester_data_losses(
        self,
        server: &mut Replica,
        requester: usize,
        incarnation: Incarnation,
    ) {
        // Deliberate bug: ignore that the requester, which may be joining, has lost its data.
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            return;
        }
        rule::record_requester_data_losses(self, server, requester, incarnation);
    }

    /// Calls [`rule::receive_sync`] and applies any injected bug.
    pub fn receive_sync(
        self,
        receiver: &mut Replica,
        own_index: usize,
        sender: &SenderState,
        mut answered_request: Option<Request>,
    ) {
        // A sync message carries the sender's full state. While the receiver is joining the
        // cluster, the correct rule ignores a sync unless it answers one of the receiver's current
        // requests, because any other sync may be old.
        let should_be_ignored = !receiver.has_joined && answered_request.is_none();

        // Deliberate bug, which a test can inject: the receiver joins with an old sync anyway. We
        // make up a request for the sync to answer, so that the correct rule accepts it.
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
        // cluster if the sender has joined, or if two rounds of requests show that no peer has.
        // A test may inject a bug that replaces this rule.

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

        // An expired value only becomes a tombstone once its deadline has passed on all clocks.
        // Deliberate bug: the member doesn't wait for that, and goes by its own clock alone.
        if self.has_injected_bug(Mutant::DroppedAtDeadline) && key_state == KeyState::Expired {
            key_state = KeyState::Tombstone;
        }
        // Deliberate bug: the member pretends to have copied the state of all its peers.
        if self.has_injected_bug(Mutant::DroppedBeforeAllExchanges) {
            replica.set_copied_peers(replica.list.members);
        }
        // Deliberate bug: the member ignores new peers, whose state it has not copied yet.
        if self.has_injected_bug(Mutant::NewMembersIgnored) {
            replica.list.members = replica.list.members.intersection(replica.copied_peers());
        }

        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    fn falsify_peer_reports_if_bug_injected(self, replica: &mut Replica, own_index: usize) {
        // Each peer reports which writes it has received. We may only drop a tombstone once every
        // report includes the tombstone, and no report has a write that we're missing. Each of
        // these bugs, which a test can inject, falsifies the reports so that we drop it too early.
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
            let combined_report = combine_reports_without_missing_writes(replica, own_index);
            replica.reported_writes = [combined_report; MEMBERS_MAX];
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
        // The correct rule increases the member's data loss count, restores the snapshot if it is
        // recent, and makes the member rejoin the cluster. A test may inject a bug into each step.
        let earlier_losses = before_restart.data_loss_count(own_index);
        let mut snapshot = *snapshot;

        // Deliberate bug: a snapshot from before an earlier data loss is restored. We give it the
        // current data loss count, so that it looks recent.
        if self.has_injected_bug(Mutant::OldSnapshotAccepted) {
            snapshot.set_data_loss_count(own_index, earlier_losses);
        }

        let mut replica =
            rule::restart_with_data_loss(before_restart, &snapshot, own_index, member_list);

        // Deliberate bug: the member rejoins at once, without first copying a peer's data.
        if self.has_injected_bug(Mutant::JoinWithoutData) {
            replica.has_joined = true;
        }
        // Deliberate bug: the member doesn't count the data loss. It carries on from the snapshot,
        // as if its copies of its peers' state were still up to date.
        if self.has_injected_bug(Mutant::SnapshotRestartHidesDataLoss) {
            replica.set_data_loss_count(own_index, earlier_losses);
            replica.has_joined = snapshot.has_joined;
            replica.set_copied_peers(snapshot.copied_peers());
        }
        replica
    }
}

/// Returns the union of the peers' reports, except those with writes that this member is missing.
///
/// A missing write in the result would keep the member from dropping any tombstone.
fn combine_reports_without_missing_writes(replica: &Replica, own_index: usize) -> WriteSet {
    // Each peer reports which writes it has received. We combine the reports into one, but skip any
    // report that has a write which we're missing. For example, if we have received {A, B}, and our
    // peers report {A}, {B} and {B, C}, we skip the last report and return {A, B}.
    let mut combined_report = WriteSet::default();
    for peer in peers(replica, own_index) {
        let report = replica.writes_reported_by(peer);
        if report.is_subset_of(replica.received_writes()) {
            combined_report = combined_report.union(report);
        }
    }
    combined_report
}
