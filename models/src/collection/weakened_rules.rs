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

    /// Switches a member to a newer member list. Calls [`rule::set_member_list`] and applies any injected bug.
    pub fn set_member_list(self, replica: &mut Replica, own_index: usize, list: MemberList) {
        // Deliberate bug: a mutant can change the result of the correct rule.
        let old_reported_writes = replica.reported_writes;
        rule::set_member_list(replica, own_index, list);

        match self.mutant {
            // Keep trusting what the peers reported under the old member list.
            Some(Mutant::ReportsOfOldListKept) => replica.reported_writes = old_reported_writes,
            // Join the cluster after contact with all peers, even if none of them had the cluster's data.
            Some(Mutant::ListChangeLetsMemberJoin)
                if has_exchanged_with_all(replica, own_index) =>
            {
                replica.has_joined = true;
            }
            _ => {}
        }
    }

    /// Returns true if the server would answer a request for its state.
    ///
    /// Calls [`rule::answers_request`] and applies any injected bug.
    #[must_use]
    pub fn answers_request(self, server: &Replica, requester: usize, request_epoch: u8) -> bool {
        // Deliberate bug: a mutant can skip one of the server's checks.
        let is_member = server.list.members.contains(requester);
        match self.mutant {
            // Answer removed members.
            Some(Mutant::RemovedRequestersAnswered) if !is_member => true,
            // Skip the epoch check.
            Some(Mutant::OtherEpochSyncs) => is_member,
            _ => rule::answers_request(server, requester, request_epoch),
        }
    }

    /// Returns the version of the member list that the server names in its answer to a state request.
    ///
    /// Without an injected bug, this is the version that the server uses.
    #[must_use]
    pub fn answer_epoch(self, server: &Replica, requester: usize, request_epoch: u8) -> u8 {
        // Deliberate bug: echo the epoch of a removed requester, so that the requester accepts the answer.
        let is_member = server.list.members.contains(requester);
        if self.has_injected_bug(Mutant::RemovedRequestersAnswered) && !is_member {
            return request_epoch;
        }
        server.membership_epoch()
    }

    /// Returns true if the receiver accepts messages from the given sender.
    ///
    /// Calls [`rule::accepts_sender`] and applies any injected bug.
    #[must_use]
    pub fn accepts_sender(
        self,
        receiver: &Replica,
        sender: usize,
        sender_epochs: EpochSet,
        payload: Payload,
    ) -> bool {
        // Deliberate bug: a mutant can skip one of the receiver's checks.
        let is_member = receiver.list.members.contains(sender);
        match (self.mutant, payload) {
            // Accept messages from removed members.
            (Some(Mutant::RemovedSendersAccepted), _) if !is_member => true,
            // Accept one kind of message from any membership epoch.
            (Some(Mutant::OtherEpochPushes), Payload::Push)
            | (Some(Mutant::OtherEpochSyncs), Payload::Sync)
            | (Some(Mutant::OtherEpochDigests), Payload::Digest) => is_member,
            _ => rule::accepts_sender(receiver, sender, sender_epochs),
        }
    }

    /// Returns true if the receiver accepts a message. It rejects any from before its sender's data loss.
    ///
    /// Calls [`rule::accepts_message`] and applies any injected bug.
    #[must_use]
    pub fn accepts_message(
        self,
        receiver: &Replica,
        sender: usize,
        incarnation: Incarnation,
        payload: Payload,
    ) -> bool {
        // Deliberate bug: a mutant can make the receiver accept a message that it must reject.
        let mut receiver = *receiver;
        match (self.mutant, payload) {
            // Forget the sender's restarts, so that its stale messages pass.
            (Some(Mutant::StalePushesAccepted), Payload::Push)
            | (Some(Mutant::StaleSyncsAccepted), Payload::Sync)
            | (Some(Mutant::StaleDigestsAccepted), Payload::Digest) => {
                receiver.incarnations[sender] = Incarnation::default();
            }
            // Pretend that the receiver has already joined the cluster.
            (Some(Mutant::MessagesBeforeJoin), _) => receiver.has_joined = true,
            _ => {}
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
    /// Calls [`rule::record_data_losses`] and applies any injected bug.
    pub fn record_data_losses(self, replica: &mut Replica, own_index: usize, sender: &SenderState) {
        // Deliberate bug: learn only of the sender's own data losses, not of those of other members.
        if self.has_injected_bug(Mutant::IncarnationsNotShared) {
            // A member's incarnation number counts its data losses.
            self.record_incarnation(replica, sender.index(), sender.incarnation());
            return;
        }
        rule::record_data_losses(self, replica, own_index, sender);
    }

    /// Merges a write into a member's entry. Calls [`rule::merge_entry`] and applies any injected bug.
    pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
        // Deliberate bug: remove the write from the received writes, so that a duplicate looks new.
        if self.has_injected_bug(Mutant::ReplacedWritesReturn) {
            replica.coverage = replica.received_writes().difference(WriteSet::single(write));
        }
        rule::merge_entry(replica, write);
    }

    /// Merges a peer's full state. Calls [`rule::merge_state`] and applies any injected bug.
    pub fn merge_state(
        self,
        replica: &mut Replica,
        peer_entry: Option<Stamp>,
        peer_received_writes: WriteSet,
    ) {
        // Deliberate bug: keep an entry although the peer has deleted it.
        if self.has_injected_bug(Mutant::DeletedEntriesKept) {
            let old_entry = replica.entry;
            rule::merge_state(self, replica, peer_entry, peer_received_writes);
            let was_entry_deleted = replica.entry.is_none();
            if was_entry_deleted {
                replica.entry = old_entry;
            }
            return;
        }
        rule::merge_state(self, replica, peer_entry, peer_received_writes);
    }

    /// Merges the part of a peer's state that arrived before the connection failed.
    ///
    /// Calls [`rule::merge_partial_state`] and applies any injected bug.
    pub fn merge_partial_state(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        // Deliberate bug: mark the sender's writes as received, although their data has not arrived.
        if self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            self.record_data_losses(replica, own_index, sender);
            replica.mark_received(sender.received_writes());
            return;
        }
        rule::merge_partial_state(self, replica, own_index, sender);
    }

    /// Records on `server` how many times a member that requests its state has lost its data.
    ///
    /// Calls [`rule::record_joiner`] and applies any injected bug.
    pub fn record_joiner(self, server: &mut Replica, joiner: usize, incarnation: Incarnation) {
        // Deliberate bug: ignore that the joining member has lost its data.
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            return;
        }
        rule::record_joiner(self, server, joiner, incarnation);
    }

    /// Handles a message with a peer's full state. Calls [`rule::receive_sync`] and applies any injected bug.
    pub fn receive_sync(
        self,
        receiver: &mut Replica,
        own_index: usize,
        sender: &SenderState,
        mut answered_request: Option<Request>,
    ) {
        // Deliberate bug: let a joining member treat any stale message as the answer to a fresh request.
        let may_forge_request =
            self.has_injected_bug(Mutant::JoinByOldAnswer) && !receiver.has_joined;
        if may_forge_request && answered_request.is_none() {
            answered_request = Some(Request::new(receiver, own_index));
        }
        rule::receive_sync(self, receiver, own_index, sender, answered_request);
    }

    /// Returns true if a member may join the cluster after it has copied the sender's state.
    ///
    /// Calls [`rule::may_join`] and applies any injected bug.
    #[must_use]
    pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
        // Deliberate bug: a mutant can replace the condition for joining the cluster.
        match self.mutant {
            // Join only through a peer that has joined. A new cluster then never starts.
            Some(Mutant::JoinNeedsJoinedMember) => sender.has_joined,
            // Join through any peer, even through one that lacks the cluster's data.
            Some(Mutant::JoinWithUnjoined) => true,
            // Also join after asking each peer only once. A peer may have accepted writes since its answer.
            Some(Mutant::JoinAfterOneRound) => {
                sender.has_joined || has_exchanged_with_all(replica, own_index)
            }
            _ => rule::may_join(replica, own_index, sender),
        }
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

    /// Returns true if a member may drop its tombstone.
    ///
    /// Calls [`rule::may_drop_tombstone`] and applies any injected bug.
    #[must_use]
    pub fn may_drop_tombstone(
        self,
        replica: &Replica,
        own_index: usize,
        mut key_state: KeyState,
    ) -> bool {
        // Deliberate bug: a mutant can forge the inputs of the rule, so that a tombstone is dropped too early.
        let mut replica = *replica;
        self.forge_peer_reports(&mut replica, own_index);
        match self.mutant {
            // Pretend that a value has expired everywhere once it has expired locally.
            Some(Mutant::DroppedAtDeadline) if key_state == KeyState::Expired => {
                key_state = KeyState::Tombstone;
            }
            // Pretend to have exchanged state with all peers.
            Some(Mutant::DroppedBeforeAllExchanges) => {
                replica.exchanged_with = replica.list.members;
            }
            // Ignore new peers, with which no state has been exchanged yet.
            Some(Mutant::NewMembersIgnored) => {
                replica.list.members = replica.list.members.intersection(replica.exchanged_with);
            }
            _ => {}
        }
        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    fn forge_peer_reports(self, replica: &mut Replica, own_index: usize) {
        // Deliberate bug: a mutant can change which writes the peers have reported as received.
        let own_writes = replica.received_writes();
        match self.mutant {
            // Pretend that all peers have exactly our writes.
            Some(Mutant::DroppedWithoutPeerReports) => {
                replica.reported_writes = [own_writes; MEMBERS_MAX];
            }
            // Hide the writes that a peer has and that we lack.
            Some(Mutant::DroppedDespiteMissingWrites) => {
                for peer_writes in &mut replica.reported_writes {
                    *peer_writes = peer_writes.intersection(own_writes);
                }
            }
            // Pretend that all peers have a write as soon as one peer reports the write.
            Some(Mutant::DroppedAfterOneReport) => {
                let writes = writes_reported_by_any_peer(replica, own_index);
                replica.reported_writes = [writes; MEMBERS_MAX];
            }
            _ => {}
        }
    }

    /// Returns a member's state after a restart with data loss, with its data loss count increased.
    ///
    /// Calls [`rule::new_incarnation`] and applies any injected bug.
    #[must_use]
    pub fn new_incarnation(
        self,
        before_restart: &Replica,
        snapshot: &Replica,
        own_index: usize,
        list: MemberList,
    ) -> Replica {
        // Deliberate bug: a mutant can break the restart after a data loss.
        let last_incarnation = before_restart.incarnations[own_index];
        let mut snapshot = *snapshot;
        if self.has_injected_bug(Mutant::OldSnapshotAccepted) {
            // Make an outdated snapshot look recent, so that it is restored.
            snapshot.incarnations[own_index] = last_incarnation;
        }

        let mut replica = rule::new_incarnation(before_restart, &snapshot, own_index, list);
        match self.mutant {
            // Rejoin the cluster without copying a peer's state first.
            Some(Mutant::JoinWithoutData) => replica.has_joined = true,
            // Keep the old incarnation number, and continue as if no data had been lost.
            Some(Mutant::SnapshotRestartHidesDataLoss) => {
                replica.incarnations[own_index] = last_incarnation;
                replica.has_joined = snapshot.has_joined;
                replica.exchanged_with = snapshot.exchanged_with;
            }
            _ => {}
        }
        replica
    }
}

/// Returns all writes that at least one peer has reported as received.
///
/// Ignores a peer that reports writes which this member lacks, because its report would keep this member from
/// dropping any tombstone.
fn writes_reported_by_any_peer(replica: &Replica, own_index: usize) -> WriteSet {
    let mut all_reported = WriteSet::default();
    for peer in peers(replica, own_index) {
        // Skip a report with writes that we lack. Such a report would keep us from dropping any tombstone.
        let reported_writes = replica.reported_writes[peer];
        if reported_writes.is_subset_of(replica.received_writes()) {
            all_reported = all_reported.union(reported_writes);
        }
    }
    all_reported
}
