//! A node that takes part in gossip: the failure detector, and the CRDT replicas of the node.
//!
//! The node routes each message to the failure detector or to the disseminator of one replica, and
//! queues what they send.
//!
//! Two writes must never have the same timestamp, even if the clock was set back before a restart.
//! The caller therefore saves a *timestamp limit* on disk. Both replicas use only timestamps below
//! the limit, and continue at the limit after a restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::call_context::CallContext;
use super::copying::CopyState;
use super::dissemination::Disseminator;
use super::failure_detector::{FailureDetector, KnownPeer};
use super::farewell::{Farewells, OwnFarewell};
use super::lag::Lag;
use super::message::{
    Farewell, Message, Outgoing, RemovalMessage, ReplicaKind, encode_failure_detector_packet,
    encode_farewell,
};
use super::peer::Peer;
use super::random::Random;
use super::removal::{Evidence, GROUND_MS, Removals, Verdict};
use crate::core::crdt::{MemberId, MemberList, Replica, ReplicaRejection, WriteResult};
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::codec::DecodeError;
use crate::core::types::entry::Ttl;
use crate::core::types::value::Encoded;

/// A message that the caller must send to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// Id of the node to send the message to. The id 0 stands for any node at `address`.
    pub to: MemberId,
    /// Address of the receiver, if gossip knows it.
    pub address: Option<Arc<str>>,
    /// Encoded message.
    pub bytes: Bytes,
}

/// A node that takes part in gossip.
pub struct Node {
    failure_detector: FailureDetector,
    /// One disseminator for each running replica. It owns the replica and spreads its writes.
    disseminators: BTreeMap<ReplicaKind, Disseminator>,
    /// All other members of the cluster. Empty if this node is not a member.
    other_members: BTreeSet<MemberId>,
    farewells: Farewells,
    own_farewell: Option<OwnFarewell>,
    removals: Removals,
    random: Random,
    /// Messages to send, each with its [`Outgoing::is_bulk`].
    outbox: VecDeque<(Transmit, bool)>,
    /// Number of invalid messages received.
    malformed_messages: u64,
}

impl Node {
    /// Creates a gossip node. Its CRDT replicas are added afterwards, with `start`.
    ///
    /// `seed` initializes the node's random number generator.
    #[must_use]
    pub fn new(me: Peer, seed: u64) -> Self {
        Self {
            failure_detector: FailureDetector::new(me, seed),
            disseminators: BTreeMap::new(),
            other_members: BTreeSet::new(),
            farewells: Farewells::default(),
            own_farewell: None,
            removals: Removals::default(),
            // Invert the seed, so that we don't repeat the failure detector's random numbers.
            random: Random::new(!seed),
            outbox: VecDeque::new(),
            malformed_messages: 0,
        }
    }

    /// Sets the configured addresses at which this node looks for other nodes.
    pub fn set_seeds(&mut self, addresses: impl IntoIterator<Item = Arc<str>>) {
        self.failure_detector.set_seeds(addresses);
    }

    /// Adds a replica that has just started, so that gossip spreads its writes.
    ///
    /// The caller must then pass the member list to [`Node::set_list`], so that the node knows
    /// which members to gossip with.
    pub fn start(&mut self, kind: ReplicaKind, replica: Replica, now: Now) {
        self.disseminators.insert(kind, Disseminator::new(replica, now));
    }

    /// Removes a replica, for example because its disk has failed.
    pub fn stop(&mut self, kind: ReplicaKind) -> Option<Replica> {
        self.disseminators.remove(&kind).map(|disseminator| disseminator.replica)
    }

    /// Installs a newer list of the cluster's members. The caller must have saved it on disk.
    ///
    /// # Panics
    /// Panics if a replica already has a newer list.
    pub fn set_list(&mut self, list: &MemberList, now: Now) {
        // A node that is not a member exchanges no writes with members.
        let mut others = list.members.clone();
        let is_member = others.remove(&self.me().id);
        // The operator asks for a farewell just after the removal, so it lasts until the next change.
        if others != self.other_members {
            self.farewells.retain(|farewell| {
                others.contains(&farewell.sender) || self.other_members.contains(&farewell.sender)
            });
        }
        self.other_members = if is_member { others } else { BTreeSet::new() };
        for disseminator in self.disseminators.values_mut() {
            disseminator.set_list(list, now);
        }
    }

    /// Writes a value to the local replica selected by `kind`, and starts to replicate the write.
    ///
    /// # Errors
    /// Fails if the replica rejects the write.
    ///
    /// # Panics
    /// Panics if the replica was not started.
    pub fn put(
        &mut self,
        kind: ReplicaKind,
        key: &QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        let result = self.replica_mut(kind).put(key, value, ttl, now)?;
        self.gossip_new_writes(kind, now);
        Ok(result)
    }

    /// Deletes a key, even if this node has no value for it: another node may have one.
    ///
    /// # Errors
    /// If the replica rejects the delete.
    ///
    /// # Panics
    /// If the replica was not started.
    pub fn delete(
        &mut self,
        kind: ReplicaKind,
        key: &QualifiedKey,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        let result = self.replica_mut(kind).delete(key, now)?;
        self.gossip_new_writes(kind, now);
        Ok(result)
    }

    /// Handles a message from another node.
    ///
    /// # Errors
    /// If the message is invalid. It has no effect then.
    pub fn handle(&mut self, message: Bytes, now: Now) -> Result<(), DecodeError> {
        let message = Message::decode(message).inspect_err(|_| self.malformed_messages += 1)?;
        match message {
            Message::FailureDetector(packet) => {
                self.failure_detector.handle(&packet, now.monotonic_ms);
                self.queue_failure_detector_packets();
            }
            Message::Replica(kind, message) => {
                self.with_disseminator(kind, now, |disseminator, context| {
                    disseminator.handle(message, context);
                });
            }
            Message::Farewell(farewell) => self.handle_farewell(farewell, now.monotonic_ms),
            Message::Removal(message) => self.handle_removal_message(message, now.monotonic_ms),
        }
        // A node that has started again may have new writes.
        self.farewells.retain(|farewell| {
            let sender = self.failure_detector.known_peer(farewell.sender);
            sender.is_none_or(|sender| sender.peer.start <= farewell.start)
        });
        Ok(())
    }

    fn handle_farewell(&mut self, farewell: Farewell, now_ms: u64) {
        let durable = self.replica(ReplicaKind::Durable);
        let has_writes =
            durable.is_some_and(|replica| farewell.durable.is_subset(replica.received_writes()));
        // A node that stops too would take the farewell with it.
        if has_writes && self.own_farewell.is_none() {
            let confirmation = RemovalMessage::ConfirmedFarewell { start: farewell.start };
            self.queue_short_message(farewell.sender, confirmation.encode());
        }
        self.farewells.record(farewell, now_ms);
    }

    fn handle_removal_message(&mut self, message: RemovalMessage, now_ms: u64) {
        match message {
            RemovalMessage::Inquiry { sender, member, asked_ms, asks_to_pause } => {
                if let Some((farewell, remaining_ms)) = self.farewells.of(member, now_ms) {
                    let farewell = farewell.clone();
                    let answer = RemovalMessage::RelayedFarewell { remaining_ms, farewell };
                    self.queue_short_message(sender, answer.encode());
                }
                // The disk may hold writes of a replica that has not started.
                if member == self.me().id
                    && asks_to_pause
                    && let Some(durable) = self.replica(ReplicaKind::Durable)
                {
                    // The node still acknowledges the writes that wait for its disk.
                    let writes = durable.arrived_writes().clone();
                    self.removals.pause(now_ms);
                    let answer = RemovalMessage::Pause { sender: member, asked_ms, writes };
                    self.queue_short_message(sender, answer.encode());
                }
            }
            RemovalMessage::Pause { sender, asked_ms, writes } => {
                self.removals.record_pause(sender, asked_ms, writes, now_ms);
            }
            RemovalMessage::RelayedFarewell { remaining_ms, farewell } => {
                self.farewells.record_relayed(farewell, remaining_ms, now_ms);
            }
            RemovalMessage::AcceptedLoss(member) => self.removals.accept_loss(member, now_ms),
            RemovalMessage::ConfirmedFarewell { start } => {
                if let Some(own) = &mut self.own_farewell {
                    own.is_confirmed |= own.farewell.start == start;
                }
            }
        }
    }

    /// Runs all timers that have expired. Call it at the time that [`Node::due_ms`] returns.
    pub fn tick(&mut self, now: Now) {
        self.farewells.expire(now.monotonic_ms);
        self.send_farewells_if_due(now.monotonic_ms);
        self.failure_detector.tick(now.monotonic_ms);
        self.queue_failure_detector_packets();
        for kind in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            self.with_disseminator(kind, now, Disseminator::tick);
        }
    }

    /// Returns the time of the next [`Node::tick`], on the monotonic clock in milliseconds.
    #[must_use]
    pub fn due_ms(&self) -> u64 {
        let mut due_ms = self.failure_detector.due_ms();
        for disseminator in self.disseminators.values() {
            due_ms = due_ms.min(disseminator.due_ms());
        }
        due_ms
    }

    /// Returns the next message to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.poll_transmit_and_bulk().map(|(transmit, _)| transmit)
    }

    /// Returns the next message to send, and true if it carries entries or must not overtake them.
    pub(crate) fn poll_transmit_and_bulk(&mut self) -> Option<(Transmit, bool)> {
        self.outbox.pop_front()
    }

    /// Returns the next log record that the caller must save on disk, with its sequence number.
    pub fn poll_record(&mut self) -> Option<(u64, Bytes)> {
        self.disseminators.get_mut(&ReplicaKind::Durable)?.replica.poll_record()
    }

    /// Notifies the node that all log records up to `number` are on disk.
    ///
    /// The node then starts to send the writes in those records to other members.
    pub fn handle_durable(&mut self, number: u64, now: Now) {
        self.with_disseminator(ReplicaKind::Durable, now, |disseminator, context| {
            disseminator.replica.handle_durable(number);
            disseminator.push_new_writes(context);
        });
    }

    /// Returns the time up to which this node wants to reserve timestamps for future writes.
    ///
    /// Reserving prevents the reuse of a timestamp after a restart. The caller saves the time on
    /// disk, then passes it to [`Node::reserve`]. Returns None if enough timestamps are still
    /// reserved, or if the local clock is wrong.
    #[must_use]
    pub fn wanted_reservation(&self, now: Now) -> Option<UnixMillis> {
        // Our clock may be wrong. If some replicas can check it against the clocks of other
        // members, we rely only on those replicas.
        let can_any_check_clock = self.can_check_clock(now);
        let is_reliable = |replica: &&Replica| !can_any_check_clock || replica.can_check_clock(now);
        let reliable_replicas = self.replicas().filter(is_reliable);

        // Each replica wants to reserve timestamps up to some time. The latest time covers all.
        reliable_replicas.filter_map(|replica| replica.wanted_reservation(now)).max()
    }

    /// Returns true if this node knows another member's clock, and can check its own against it.
    ///
    /// A node that is the only member needs no check, and also returns true.
    #[must_use]
    pub fn can_check_clock(&self, now: Now) -> bool {
        self.replicas().any(|replica| replica.can_check_clock(now))
    }

    /// Returns a time later than every write of this node, or None if no replica has started.
    ///
    /// After a clean stop, the caller may restart the replicas with this time as
    /// [`StartOptions::saved_timestamp_limit`](crate::crdt::StartOptions::saved_timestamp_limit). Their clocks then need not
    /// jump ahead over timestamps that were never used.
    #[must_use]
    pub fn first_unused_time(&self) -> Option<UnixMillis> {
        self.replicas().map(Replica::timestamp_upper_bound).max()
    }

    /// Allows this node's writes to use timestamps before `until`.
    ///
    /// The caller must first save `until` on disk. After a restart, the node's clock starts at the
    /// saved time, so no timestamp is used twice.
    pub fn reserve(&mut self, until: UnixMillis) {
        for disseminator in self.disseminators.values_mut() {
            disseminator.replica.reserve(until);
        }
    }

    /// Returns a replica, or None if it was not started.
    #[must_use]
    pub fn replica(&self, kind: ReplicaKind) -> Option<&Replica> {
        self.disseminators.get(&kind).map(|disseminator| &disseminator.replica)
    }

    /// Returns the replication lag to each other member, which counts missing writes on both sides.
    ///
    /// The result is sorted by member id. It omits members that have not reported their writes yet.
    pub fn lags(&self, kind: ReplicaKind, now: Now) -> impl Iterator<Item = (MemberId, Lag)> {
        let disseminator = self.disseminators.get(&kind);
        self.other_members.iter().filter_map(move |member| {
            let lag = disseminator?.lag(*member, now.monotonic_ms)?;
            Some((*member, lag))
        })
    }

    /// Returns this node's own id, address and metadata, as other nodes see them.
    #[must_use]
    pub fn me(&self) -> &Peer {
        self.failure_detector.me()
    }

    /// Returns the last known state of the other nodes that this node remembers, sorted by id.
    pub fn peers(&self) -> impl Iterator<Item = &KnownPeer> {
        self.failure_detector.peers()
    }

    /// Returns the number of invalid messages received.
    #[must_use]
    pub const fn malformed(&self) -> u64 {
        self.malformed_messages + self.failure_detector.invalid_packet_count()
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.disseminators.values().map(|disseminator| &disseminator.replica)
    }

    fn replica_mut(&mut self, kind: ReplicaKind) -> &mut Replica {
        let disseminator = self.disseminators.get_mut(&kind);
        &mut disseminator.expect("the replica was started before the write").replica
    }

    fn gossip_new_writes(&mut self, kind: ReplicaKind, now: Now) {
        self.with_disseminator(kind, now, Disseminator::push_new_writes);
    }

    /// Runs `action` on the gossip logic of one replica, and queues the messages that it sends.
    fn with_disseminator(
        &mut self,
        kind: ReplicaKind,
        now: Now,
        action: impl FnOnce(&mut Disseminator, &mut CallContext<'_>),
    ) {
        // Each running replica has a disseminator, which spreads its writes to the other members.
        // If this replica hasn't started yet, there is nothing to do.
        let Some(disseminator) = self.disseminators.get_mut(&kind) else { return };

        // We only gossip with live members. The others fetch missing writes when they return.
        let down_nodes = self.failure_detector.down_nodes();
        let live_members: Vec<_> = self.other_members.difference(&down_nodes).copied().collect();

        // The disseminator does no IO. The context gives it the inputs for this one call, and
        // collects the messages that it wants to send.
        let mut context = CallContext {
            now,
            live_members: &live_members,
            random: &mut self.random,
            outgoing: Vec::new(),
        };
        action(disseminator, &mut context);
        let is_up = |member| self.failure_detector.known_peer(member).is_some_and(|it| it.is_up);
        disseminator.update_copy_state(is_up);
        for message in context.outgoing {
            self.queue_replica_message(kind, &message);
        }
    }

    fn queue_replica_message(&mut self, kind: ReplicaKind, message: &Outgoing) {
        let to = message.receiver();
        let bytes = message.encode(self.me().id, kind);
        // If the failure detector does not know the receiver, the caller must find the address.
        let receiver = self.failure_detector.known_peer(to);
        let address = receiver.map(|receiver| Arc::clone(&receiver.peer.address));
        self.outbox.push_back((Transmit { to, address, bytes }, message.is_bulk()));
    }

    fn queue_short_message(&mut self, to: MemberId, bytes: Bytes) {
        let receiver = self.failure_detector.known_peer(to);
        let address = receiver.map(|receiver| Arc::clone(&receiver.peer.address));
        self.outbox.push_back((Transmit { to, address, bytes }, false));
    }

    fn queue_failure_detector_packets(&mut self) {
        while let Some((receiver, packet)) = self.failure_detector.poll_transmit() {
            let bytes = encode_failure_detector_packet(&packet);
            let transmit = Transmit { to: receiver.id, address: Some(receiver.address), bytes };
            self.outbox.push_back((transmit, false));
        }
    }
}

#[cfg_attr(
    not(feature = "node"),
    allow(dead_code, reason = "only a running node starts and stops")
)]
impl Node {
    /// Reports that long messages of a member are arriving, so that the replicas wait for them.
    pub(crate) fn handle_slow_link(&mut self, sender: MemberId, now: Now) {
        for disseminator in self.disseminators.values_mut() {
            disseminator.handle_slow_link(sender, now.monotonic_ms);
        }
    }

    /// Returns whether a replica still has data to copy. One that has not started does.
    pub(crate) fn copy_state(&self, kind: ReplicaKind) -> CopyState {
        self.disseminators.get(&kind).map(|it| it.copy_state.clone()).unwrap_or_default()
    }

    /// Estimates the memory of the entries that other members admit at the same time, in bytes.
    pub(super) fn crossing_bytes(&self, kind: ReplicaKind) -> u64 {
        let Some(it) = self.disseminators.get(&kind) else { return 0 };
        let map = it.replica.map();
        it.crossing_writes * (map.memory_bytes / map.len().max(1) as u64)
    }

    /// Returns the name and amount of what the replicas hold for unfinished work.
    #[cfg(simulated)]
    pub(crate) fn leftovers(&self) -> Vec<(&'static str, u64)> {
        let replicas = || self.disseminators.values();
        vec![
            ("reservations for crossing writes", replicas().map(|one| one.crossing_writes).sum()),
            ("fetches", replicas().map(Disseminator::fetch_count).sum()),
        ]
    }

    /// Begins to pass the writes on before a stop. Another call adds the writes of the meantime.
    pub(crate) fn leave(&mut self, now: Now) {
        for kind in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            self.with_disseminator(kind, now, |it, context| it.leave(kind, context));
        }
    }

    /// Tells all members which writes this node has. It must accept no more until it starts again.
    pub(crate) fn say_farewell(&mut self, now: Now) {
        // The disk may hold writes of a replica that has not started.
        let Some(volatile) = self.replica(ReplicaKind::Volatile) else { return };
        let Some(durable) = self.replica(ReplicaKind::Durable) else { return };
        let farewell = Farewell {
            sender: self.me().id,
            start: self.me().start,
            volatile: volatile.received_writes().clone(),
            // The node still acknowledges the writes that wait for its disk.
            durable: durable.arrived_writes().clone(),
        };
        self.own_farewell = Some(OwnFarewell::new(farewell, now.monotonic_ms));
        self.send_farewells_if_due(now.monotonic_ms);
    }

    /// Sends the farewells that this node holds, and then its own, whose confirmation so covers them all.
    fn send_farewells_if_due(&mut self, now_ms: u64) {
        let Some(own) = &mut self.own_farewell else { return };
        if !own.starts_round(now_ms) {
            return;
        }
        let mut messages = Vec::new();
        for member in &self.other_members {
            if let Some((farewell, remaining_ms)) = self.farewells.of(*member, now_ms) {
                let farewell = farewell.clone();
                messages.push(RemovalMessage::RelayedFarewell { remaining_ms, farewell }.encode());
            }
        }
        messages.push(encode_farewell(&own.farewell));

        // Unlike `other_members`, the replica also knows the members after this node's removal.
        let Some(durable) = self.replica(ReplicaKind::Durable) else { return };
        let members: Vec<_> = durable.other_members().collect();
        for to in members {
            for message in &messages {
                self.queue_short_message(to, message.clone());
            }
        }
    }

    /// Returns whether a member may be removed. [`Node::inquire`] settles an open verdict.
    ///
    /// `is_store_configured` says that some node has a durable store in its configuration.
    pub(crate) fn judge_removal(
        &self,
        member: MemberId,
        is_store_configured: bool,
        now: Now,
    ) -> Verdict {
        let durable = self.replica(ReplicaKind::Durable);
        let farewell = self.farewells.of(member, now.monotonic_ms);
        let evidence = Evidence {
            is_store_configured,
            has_entries: durable.is_some_and(|replica| !replica.map().is_empty()),
            farewell: farewell.map(|(farewell, _)| &farewell.durable),
            own_writes: durable.map(Replica::received_writes),
        };
        self.removals.verdict(member, &evidence, now.monotonic_ms)
    }

    /// Asks the members for a ground to remove one of them. The leader repeats this until it decides.
    pub(crate) fn inquire(&mut self, member: MemberId, asks_to_pause: bool, now: Now) {
        let asked_ms = now.monotonic_ms;
        // A replacement may need a long time to catch up before it can take the member's vote.
        self.farewells.prolong(member, GROUND_MS, asked_ms);
        if self.removals.inquire(member, asked_ms) {
            let sender = self.me().id;
            self.tell_members(&RemovalMessage::Inquiry { sender, member, asked_ms, asks_to_pause });
        }
    }

    /// Allows the removal of a member for a short time, whatever writes it has. Any member may lead.
    pub(crate) fn accept_loss(&mut self, member: MemberId, now: Now) {
        if member == self.me().id || self.other_members.contains(&member) {
            self.tell_members(&RemovalMessage::AcceptedLoss(member));
        }
        self.removals.accept_loss(member, now.monotonic_ms);
    }

    fn tell_members(&mut self, message: &RemovalMessage) {
        let bytes = message.encode();
        for to in self.other_members.clone() {
            self.queue_short_message(to, bytes.clone());
        }
    }

    /// Returns true while the caller must refuse writes, because the leader is removing this node.
    pub(crate) fn has_paused(&self, kind: ReplicaKind, now: Now) -> bool {
        kind == ReplicaKind::Durable && self.removals.is_paused(now.monotonic_ms)
    }

    /// Returns true if a member has said farewell, and this node has all of its writes.
    pub(crate) fn has_all_writes_of(&self, member: MemberId) -> bool {
        self.confirmed_farewells().any(|(sender, _)| sender == member)
    }

    /// Returns the sender and the start number of each farewell whose writes this node has.
    pub(crate) fn confirmed_farewells(&self) -> impl Iterator<Item = (MemberId, u64)> {
        let confirmed = self.farewells.iter().filter(|farewell| self.has_writes_in(farewell));
        confirmed.map(|farewell| (farewell.sender, farewell.start))
    }

    fn has_writes_in(&self, farewell: &Farewell) -> bool {
        [ReplicaKind::Volatile, ReplicaKind::Durable].into_iter().all(|kind| {
            let Some(replica) = self.replica(kind) else { return false };
            // The copy of a node that was removed itself is of no use to the cluster.
            replica.check_readable() != Err(ReplicaRejection::Removed)
                && farewell.writes_of(kind).is_subset(replica.received_writes())
        })
    }

    /// Returns true while a member may still confirm this node's farewell.
    fn awaits_confirmation(&self, now_ms: u64) -> bool {
        let Some(own) = &self.own_farewell else { return false };
        let Some(volatile) = self.disseminators.get(&ReplicaKind::Volatile) else { return false };
        // Nobody answers a sole or removed member, or one that has been alone since its start.
        if self.other_members.is_empty() || !volatile.has_heard_anyone() {
            return false;
        }
        let have_all_left = self.other_members.iter().all(|member| volatile.has_left(*member));
        own.awaits_confirmation(have_all_left, now_ms)
    }

    /// Returns false while the node waits for confirmations after [`Node::leave`] or its farewell.
    pub(crate) fn may_stop(&mut self, now: Now) -> bool {
        let mut may_stop = !self.awaits_confirmation(now.monotonic_ms);
        // Each replica has to take note of its progress.
        for disseminator in self.disseminators.values_mut() {
            may_stop &= disseminator.may_stop(now.monotonic_ms);
        }
        may_stop
    }

    /// Returns true if other members take the writes only slowly after [`Node::leave`].
    pub(crate) fn is_departure_slow(&self, now: Now) -> bool {
        self.disseminators.values().any(|it| it.is_departure_slow(now.monotonic_ms))
    }

    /// Returns the number of writes that [`Node::leave`] has not been able to pass on.
    pub(crate) fn count_unconfirmed(&self, kind: ReplicaKind) -> usize {
        self.disseminators.get(&kind).map_or(0, Disseminator::count_unconfirmed)
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("me", self.me()).finish_non_exhaustive()
    }
}
