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

    /// Switches a member to a newer member list. Calls [`rule::set_list`] and applies any injected bug.
    pub fn set_list(self, replica: &mut Replica, own_index: usize, list: MemberList) {
        let old_reported_writes = replica.reported_writes;
        rule::set_list(replica, own_index, list);

        match self.mutant {
            // Bug: keep trusting the writes that peers reported under the old member list.
            Some(Mutant::DigestsOfOldList) => replica.reported_writes = old_reported_writes,
            // Bug: join the cluster because all remaining peers were copied. The correct rule also
            // requires that one of these peers had the cluster's data.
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
        let is_member = server.list.members.contains(requester);
        match self.mutant {
            // Bug: answer removed members.
            Some(Mutant::RemovedAskersAnswered) if !is_member => true,
            // Bug: skip the epoch check.
            Some(Mutant::OtherEpochSyncs) => is_member,
            _ => rule::answers_request(server, requester, request_epoch),
        }
    }

    /// Returns the membership epoch that the server puts into its answer, which is normally its own epoch.
    #[must_use]
    pub fn answer_epoch(self, server: &Replica, requester: usize, request_epoch: u8) -> u8 {
        let is_member = server.list.members.contains(requester);
        if self.has_injected_bug(Mutant::RemovedAskersAnswered) && !is_member {
            // Bug: echo the epoch of a removed requester, so that the requester accepts the answer.
            return request_epoch;
        }
        server.list.epoch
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
        let is_member = receiver.list.members.contains(sender);
        match (self.mutant, payload) {
            // Bug: accept messages from removed members.
            (Some(Mutant::RemovedSendersAccepted), _) if !is_member => true,
            // Bug: skip the epoch check for one kind of message.
            (Some(Mutant::OtherEpochPushes), Payload::Push)
            | (Some(Mutant::OtherEpochSyncs), Payload::Sync)
            | (Some(Mutant::OtherEpochDigests), Payload::Digest) => is_member,
            // A message that was resent after a membership change has several epochs, of which one must match.
            _ => rule::accepts_sender(receiver, sender, sender_epochs),
        }
    }

    /// Returns true if the receiver accepts a message from the given incarnation of the sender.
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
        // An injected bug passes a falsified copy of the receiver to the correct rule.
        let mut receiver = *receiver;
        match (self.mutant, payload) {
            // Bug: pretend that the sender never restarted, so that its stale messages pass.
            (Some(Mutant::StaleWritesAccepted), Payload::Push)
            | (Some(Mutant::StaleFullStatesAccepted), Payload::Sync)
            | (Some(Mutant::StaleReportsAccepted), Payload::Digest) => {
                receiver.incarnations[sender] = Incarnation::default();
            }
            // Bug: pretend that the receiver has already joined the cluster.
            (Some(Mutant::MessagesBeforeJoin), _) => receiver.has_joined = true,
            _ => {}
        }
        rule::accepts_message(&receiver, sender, incarnation, payload)
    }

    /// Records a peer's incarnation (data loss counter).
    ///
    /// Calls [`rule::record_incarnation`] and applies any injected bug.
    pub fn record_incarnation(self, replica: &mut Replica, peer: usize, incarnation: Incarnation) {
        let old_reported_writes = replica.reported_writes[peer];
        rule::record_incarnation(replica, peer, incarnation);

        if self.has_injected_bug(Mutant::OldDigestsKept) {
            // Bug: keep trusting the writes that the peer reported before it lost its data.
            replica.reported_writes[peer] = old_reported_writes;
        }
    }

    /// Records the incarnations (data loss counters) of all peers from a received message.
    ///
    /// Calls [`rule::record_incarnations`] and applies any injected bug.
    pub fn record_incarnations(
        self,
        replica: &mut Replica,
        own_index: usize,
        sender: &SenderState,
    ) {
        if self.has_injected_bug(Mutant::IncarnationsNotShared) {
            // Bug: record only the sender's own incarnation, not those of the other members.
            self.record_incarnation(replica, sender.index(), sender.incarnation());
            return;
        }
        rule::record_incarnations(self, replica, own_index, sender);
    }

    /// Merges a write into a member's entry. Calls [`rule::merge_entry`] and applies any injected bug.
    pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
        if self.has_injected_bug(Mutant::ReplacedWritesReturn) {
            // Bug: remove the write from the received writes, so that a duplicate looks new.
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
        let old_entry = replica.entry;
        rule::merge_state(self, replica, peer_entry, peer_received_writes);

        if self.has_injected_bug(Mutant::DroppedEntriesKept) && replica.entry.is_none() {
            // Bug: keep the entry although the peer has deleted it.
            replica.entry = old_entry;
        }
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
        if self.has_injected_bug(Mutant::CoverageBeforeEntries) {
            // Bug: copy the sender's coverage (its set of received writes) before its entry. The connection
            // fails in between, so the writes count as received although the entry never arrives.
            self.record_incarnations(replica, own_index, sender);
            replica.mark_received(sender.received_writes());
            return;
        }
        rule::merge_partial_state(self, replica, own_index, sender);
    }

    /// Records the incarnation (data loss counter) of a joining member that requests the server's state.
    ///
    /// Calls [`rule::record_joiner`] and applies any injected bug.
    pub fn record_joiner(self, server: &mut Replica, joiner: usize, incarnation: Incarnation) {
        if self.has_injected_bug(Mutant::JoinerNotRecorded) {
            // Bug: ignore that the joining member has lost its data.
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
        let is_unrequested = answered_request.is_none();
        if self.has_injected_bug(Mutant::JoinByOldAnswer) && !receiver.has_joined && is_unrequested
        {
            // Bug: forge a request, so that a stale message looks like a fresh answer.
            answered_request = Some(Request::new(receiver, own_index));
        }
        rule::receive_sync(self, receiver, own_index, sender, answered_request);
    }

    /// Returns true if a member may join the cluster after it has copied the sender's state.
    ///
    /// Calls [`rule::may_join`] and applies any injected bug.
    #[must_use]
    pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
        match self.mutant {
            // Bug: always require a joined peer, so that a new cluster never starts.
            Some(Mutant::JoinNeedsJoinedMember) => sender.has_joined,
            // Bug: join even if the sender lacks the cluster's data too.
            Some(Mutant::JoinWithUnjoined) => true,
            // Bug: treat the cluster as new after one answer from each peer, without confirmation.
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
        let mut sender = *sender;
        if self.has_injected_bug(Mutant::DigestsBeforeAllExchanges) {
            // Bug: trust the report even if the sender has not yet copied the state of all its peers.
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
        // An injected bug passes falsified inputs to the correct rule, which then drops too early.
        let mut replica = *replica;
        let own_writes = replica.received_writes();
        match self.mutant {
            // Bug: pretend that a value has expired everywhere once it has expired locally.
            Some(Mutant::DroppedAtDeadline) if key_state == KeyState::Expired => {
                key_state = KeyState::Tombstone;
            }
            // Bug: pretend to have exchanged state with all peers.
            Some(Mutant::DroppedBeforeAllExchanges) => {
                replica.exchanged_with = replica.list.members;
            }
            // Bug: ignore new peers, with which no state has been exchanged yet.
            Some(Mutant::NewMembersIgnored) => {
                replica.list.members = replica.list.members.intersection(replica.exchanged_with);
            }
            // Bug: pretend that all peers have reported our writes as received.
            Some(Mutant::DroppedWithoutPeerReports) => {
                replica.reported_writes = [own_writes; MEMBERS_MAX]
            }
            // Bug: hide the writes that peers have reported but that we are still missing.
            Some(Mutant::DroppedDespiteMissingWrites) => {
                replica.reported_writes =
                    replica.reported_writes.map(|writes| writes.intersection(own_writes));
            }
            // Bug: pretend that all peers have the writes that any one peer has reported.
            Some(Mutant::DroppedAfterOneReport) => {
                replica.reported_writes =
                    [union_of_usable_reports(&replica, own_index); MEMBERS_MAX];
            }
            _ => {}
        }
        rule::may_drop_tombstone(&replica, own_index, key_state)
    }

    /// Returns a member's state after a restart with data loss, which begins a new incarnation.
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
        // An incarnation number counts a member's data losses. The correct rule increments this number,
        // and restores only a snapshot that carries the last number.
        let last_incarnation = before_restart.incarnations[own_index];
        let mut snapshot = *snapshot;
        if self.has_injected_bug(Mutant::OldSnapshotAccepted) {
            // Bug: make an outdated snapshot look recent, so that it is restored.
            snapshot.incarnations[own_index] = last_incarnation;
        }

        let mut replica = rule::new_incarnation(before_restart, &snapshot, own_index, list);
        match self.mutant {
            // Bug: rejoin the cluster without copying a peer's state first.
            Some(Mutant::JoinWithoutData) => replica.has_joined = true,
            // Bug: undo the increment, and continue from the snapshot as if no data had been lost.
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

/// Returns the union of the writes that peers have reported as received.
///
/// Skips any report that contains writes unknown to this member, because such a report blocks every drop.
fn union_of_usable_reports(replica: &Replica, own_index: usize) -> WriteSet {
    let mut all_reported = WriteSet::default();
    for peer in peers(replica, own_index) {
        // A report is usable only if we have received all of its writes ourselves.
        let reported_writes = replica.reported_writes[peer];
        if reported_writes.is_subset_of(replica.received_writes()) {
            all_reported = all_reported.union(reported_writes);
        }
    }
    all_reported
}
