//! The rules that the members of the model follow: the correct ones, or with a deliberate bug in one of them.
//!
//! The model checker must find a violation for each bug. This shows that the rule is necessary, and that the
//! checker notices such a mistake. Each method of [`Rules`] calls the correct function of the same name in the
//! module [`rule`]. With a bug, the method also changes the arguments or the result.
//! A correct function that calls other rules takes the [`Rules`], so a bug affects its inner steps.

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
        // Apply the correct rule, then any bug (`Mutant`) that a test has injected.
        let old_reported_writes = replica.reported_writes;
        rule::set_member_list(replica, own_index, list);

        // Deliberate bug: keep the peers' reports of received writes, which should be discarded.
        if self.has_injected_bug(Mutant::ReportsOfOldListKept) {
            replica.reported_writes = old_reported_writes;
        }

        // Deliberate bug: join the cluster once we have copied all peers, even if none has joined.
        if self.has_injected_bug(Mutant::ListChangeLetsMemberJoin)
            && has_exchanged_with_all(replica, own_index)
        {
            replica.has_joined = true;
        }
    }

    /// Returns true if the member `server` is willing to send its state to `requester`.
    #[must_use]
    pub fn answers_request(self, server: &Replica, requester: usize, request_epoch: u8) -> bool {
        // A correct server answers only members that are in its epoch (member list version).
        // A test may inject a bug (`Mutant`) that skips either check.
        let is_member = server.has_on_member_list(requester);

        // Deliberate bug: answer a requester that was removed from the cluster.
        if self.has_injected_bug(Mutant::RemovedRequestersAnswered) && !is_member {
            return true;
        }
        // Deliberate bug: answer a member in any epoch.
        if self.has_injected_bug(Mutant::OtherEpochSyncs) {
            return is_member;
        }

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
        // A correct receiver accepts only members' messages from its own epoch (member list
        // version). A resent message has several epochs.
        let is_member = receiver.has_on_member_list(sender);

        // Deliberate bug: accept a sender that was removed from the cluster.
        if self.has_injected_bug(Mutant::RemovedSendersAccepted) && !is_member {
            return true;
        }

        // Deliberate bug: accept one kind of message from any epoch.
        let skips_epoch_check = match payload {
            Payload::Push => self.has_injected_bug(Mutant::OtherEpochPushes),
            Payload::Sync => self.has_injected_bug(Mutant::OtherEpochSyncs),
            Payload::Digest => self.has_injected_bug(Mutant::OtherEpochDigests),
        };
        if skips_epoch_check {
            return is_member;
        }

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
        // A test can inject a bug (`Mutant`), which we simulate by altering a copy of the receiver.
        let mut receiver = *receiver;

        // Deliberate bug: accept one kind of message even if the sender has since lost its data.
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

        // Apply the correct rule to the copy.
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
        // Deliberate bug: learn only how often the sender has lost its data, not the other members.
        if self.has_injected_bug(Mutant::IncarnationsNotShared) {
            let senders_own_count = sender.data_loss_count(sender.index());
            self.record_data_loss_count(replica, sender.index(), senders_own_count);
            return;
        }

        // Without the bug, run the correct version of this function.
        rule::merge_data_loss_counts(self, replica, own_index, sender);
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
        // Run the correct version of this function, then apply any bug that a test has injected.
        let entry_before_merge = replica.entry;
        rule::merge_state(self, replica, peer_entry, peer_received_writes);

        // Deliberate bug: keep our entry although the peer has deleted it.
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
        // The connection failed while we were copying the sender's state.
        if self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            // Deliberate bug: mark the sender's writes as received, although they never arrived.
            self.merge_data_loss_counts(replica, own_index, sender);
            replica.mark_received(sender.received_writes());
            return;
        }

        // Without the bug, run the correct version, which merges only what has arrived.
        rule::merge_partial_state(self, replica, own_index, sender);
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
        // Deliberate bug: don't record that the requester, which is rejoining, has lost its data.
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            return;
        }

        // Without the bug, run the correct version of this function.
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
        // Deliberate bug: a joining member accepts a sync (a full state) that it never requested,
        // and that may be old. We simulate this by making up a request.
        let is_unrequested_while_joining = !receiver.has_joined && answered_request.is_none();
        if is_unrequested_while_joining && self.has_injected_bug(Mutant::JoinByOldAnswer) {
            answered_request = Some(Request::new(receiver, own_index));
        }

        // Run the correct version of this function.
        rule::receive_sync(self, receiver, own_index, sender, answered_request);
    }

    /// Returns true if a member may join the cluster, now that it has copied the state of a peer
    /// (`sender`).
    #[must_use]
    pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
        // We have just copied the sender's state. By the correct rule, we may join the cluster if
        // the sender has joined, or if the cluster is new. A test may inject a bug instead.

        // Deliberate bug: always require a joined sender, so a new cluster never starts.
        if self.has_injected_bug(Mutant::JoinNeedsJoinedMember) {
            return sender.has_joined;
        }
        // Deliberate bug: any sender will do, even one that lacks the cluster's data.
        if self.has_injected_bug(Mutant::JoinWithUnjoined) {
            return true;
        }
        // Deliberate bug: assume a new cluster after asking each peer once, instead of twice.
        if self.has_injected_bug(Mutant::JoinAfterOneRound) {
            let has_asked_each_peer_once = has_exchanged_with_all(replica, own_index);
            return sender.has_joined || has_asked_each_peer_once;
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
        // A test can inject a bug that drops tombstones too early. We simulate such a bug by
        // altering a copy of the replica, which we then pass to the correct rule.
        let mut replica = *replica;
        self.falsify_peer_reports_if_bug_injected(&mut replica, own_index);

        // Deliberate bug: drop a value once it expires on our clock, ignoring slower clocks.
        if self.has_injected_bug(Mutant::DroppedAtDeadline) && key_state == KeyState::Expired {
            key_state = KeyState::Tombstone;
        }
        // Deliberate bug: pretend that we have copied the state of every member.
        if self.has_injected_bug(Mutant::DroppedBeforeAllExchanges) {
            let all_members = replica.list.members;
            replica.set_peers_copied_from(all_members);
        }
        // Deliberate bug: ignore new members, whose state we have not copied yet.
        if self.has_injected_bug(Mutant::NewMembersIgnored) {
            replica.list.members = replica.list.members.intersection(replica.peers_copied_from());
        }

        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    fn falsify_peer_reports_if_bug_injected(self, replica: &mut Replica, own_index: usize) {
        // Each peer reports which writes it has received. A test can inject a bug that falsifies
        // these reports, so that we drop a tombstone too early.
        let received_writes = replica.received_writes();

        // Deliberate bug: pretend that every peer has reported exactly the writes that we have.
        if self.has_injected_bug(Mutant::DroppedWithoutPeerReports) {
            replica.reported_writes = [received_writes; MEMBERS_MAX];
        }
        // Deliberate bug: pretend that no peer has reported a write that we lack.
        if self.has_injected_bug(Mutant::DroppedDespiteMissingWrites) {
            for report in &mut replica.reported_writes {
                *report = report.intersection(received_writes);
            }
        }
        // Deliberate bug: pretend that a write reported by one peer was reported by all.
        if self.has_injected_bug(Mutant::DroppedAfterOneReport) {
            replica.reported_writes =
                [union_of_fully_received_reports(replica, own_index); MEMBERS_MAX];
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
        let earlier_losses = before_restart.data_loss_count(own_index);
        let mut snapshot = *snapshot;

        // Deliberate bug: accept a snapshot that is too old, by making it look recent.
        if self.has_injected_bug(Mutant::OldSnapshotAccepted) {
            snapshot.set_data_loss_count(own_index, earlier_losses);
        }

        // Run the correct version of this function.
        let mut replica =
            rule::restart_with_data_loss(before_restart, &snapshot, own_index, member_list);

        // Deliberate bug: rejoin the cluster at once, without first copying a peer's data.
        if self.has_injected_bug(Mutant::JoinWithoutData) {
            replica.has_joined = true;
        }
        // Deliberate bug: carry on from the snapshot as if no data had been lost.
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
fn union_of_fully_received_reports(replica: &Replica, own_index: usize) -> WriteSet {
    // Each peer reports which writes it has received. Skip reports with a write that we lack.
    peers(replica, own_index)
        .map(|peer| replica.writes_reported_by(peer))
        .filter(|report| report.is_subset_of(replica.received_writes()))
        .fold(WriteSet::default(), WriteSet::union)
}
