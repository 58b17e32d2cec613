//! A node that takes part in gossip: the failure detector, and the CRDT replicas of the node.
//!
//! ```text
//! message: type: byte; types 1 to 3: replica: byte (0 volatile, 1 durable)
//! 0: SWIM packet                     see `peer.rs`
//! 1: message between replicas        see `docs/design/crdt.md`
//! 2: hint: member: fixed, coverage   recent writes that the sender has
//! 3: pull: member: fixed, coverage   writes that the sender requests
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::dissemination::{Context, Disseminator, Outgoing};
use super::failure_detector::{FailureDetector, KnownPeer};
use super::lag::Lag;
use super::peer::Peer;
use super::random::Random;
use crate::clock::{Now, UnixMillis};
use crate::codec::{DecodeError, Reader, Writer};
use crate::crdt::{
    Envelope, MemberId, MemberList, Replica, ReplicaRejection, WriteIdSet, WriteResult,
};
use crate::entry::Ttl;
use crate::kv::QualifiedKey;
use crate::value::Encoded;

// Types of messages.
const PACKET: u8 = 0;
const ENVELOPE: u8 = 1;
const HINT: u8 = 2;
const PULL: u8 = 3;

/// Selects one of the two replicas of a node. Each namespace is stored in one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicaKind {
    /// Replica in memory only. A node that restarts gets the data from other nodes.
    Volatile,
    /// Replica on disk.
    Durable,
}

impl ReplicaKind {
    /// Returns the name of the replica.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Volatile => "volatile",
            Self::Durable => "durable",
        }
    }
}

/// A message that the caller must send to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// Receiver, or 0 for any node at the address.
    pub to: MemberId,
    /// Address of the receiver, if gossip knows it.
    pub address: Option<Arc<str>>,
    /// Encoded message.
    pub bytes: Bytes,
}

/// A node that takes part in gossip.
pub struct Node {
    failure_detector: FailureDetector,
    disseminators: BTreeMap<ReplicaKind, Disseminator>,
    /// Members of the cluster but this one. Empty if this node is not a member.
    other_members: BTreeSet<MemberId>,
    random: Random,
    /// Messages to send.
    transmits: VecDeque<Transmit>,
    /// Number of invalid messages received.
    malformed: u64,
}

impl Node {
    /// Creates a node without replicas. `seed` determines its random choices.
    #[must_use]
    pub fn new(me: Peer, seed: u64) -> Self {
        Self {
            failure_detector: FailureDetector::new(me, seed),
            // A disseminator sends the writes of one replica to other nodes. `start` adds it.
            disseminators: BTreeMap::new(),
            other_members: BTreeSet::new(),
            // The failure detector uses `seed` itself. Inverting the bits gives other random choices here.
            random: Random::new(!seed),
            // Messages that wait to be sent.
            transmits: VecDeque::new(),
            malformed: 0,
        }
    }

    /// Sets the configured addresses at which this node looks for other nodes.
    pub fn set_seeds(&mut self, addresses: impl IntoIterator<Item = Arc<str>>) {
        self.failure_detector.set_seeds(addresses);
    }

    /// Adds a replica that has just started, so that gossip spreads its writes.
    ///
    /// Call [`Node::set_list`] afterwards.
    pub fn start(&mut self, space: ReplicaKind, replica: Replica, now: Now) {
        self.disseminators.insert(space, Disseminator::new(replica, now));
    }

    /// Removes a replica, for example because its disk has failed.
    pub fn stop(&mut self, space: ReplicaKind) -> Option<Replica> {
        self.disseminators.remove(&space).map(|disseminator| disseminator.replica)
    }

    /// Changes all replicas to a newer member list, which the caller must have saved on disk.
    ///
    /// # Panics
    /// If a replica has a newer list.
    pub fn set_list(&mut self, list: &MemberList, now: Now) {
        // A node that is not a member exchanges no writes with members.
        let mut others = list.members.clone();
        let is_member = others.remove(&self.me().id);
        self.other_members = if is_member { others } else { BTreeSet::new() };
        for disseminator in self.disseminators.values_mut() {
            disseminator.set_list(list, now);
        }
    }

    /// Writes a value.
    ///
    /// # Errors
    /// If the replica rejects the write.
    ///
    /// # Panics
    /// If the replica was not started.
    pub fn put(
        &mut self,
        space: ReplicaKind,
        key: &QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        // Each node has two replicas, one in memory and one on disk. `space` selects one of them. Its
        // disseminator sends the write to other nodes.
        let written = self.replica_mut(space).put(key, value, ttl, now)?;
        self.with_disseminator(space, now, Disseminator::push_new_writes);
        Ok(written)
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
        space: ReplicaKind,
        key: &QualifiedKey,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        let written = self.replica_mut(space).delete(key, now)?;
        self.with_disseminator(space, now, Disseminator::push_new_writes);
        Ok(written)
    }

    /// Handles a message from another node.
    ///
    /// # Errors
    /// If the message is invalid. It has no effect then.
    pub fn handle(&mut self, message: Bytes, now: Now) -> Result<(), DecodeError> {
        let message = Message::decode(message).inspect_err(|_| self.malformed += 1)?;
        // Each node has two replicas, one in memory and one on disk. `space` selects one of them, and its
        // disseminator exchanges writes with other nodes.
        match message {
            // Ping or response, to find out which nodes are running.
            Message::Packet(packet) => {
                self.failure_detector.handle(&packet, now.monotonic_ms);
                self.queue_packets();
            }
            // New writes, a list of all writes that the sender has, or missing data.
            Message::Envelope(space, envelope) => {
                self.with_disseminator(space, now, |disseminator, context| {
                    disseminator.handle(*envelope, context);
                });
            }
            // Ids of recent writes that the sender has.
            Message::Hint { space, from, writes } => {
                self.with_disseminator(space, now, |disseminator, context| {
                    disseminator.handle_hint(from, &writes, context);
                });
            }
            // Ids of writes that the sender requests.
            Message::Pull { space, from, writes } => {
                self.with_disseminator(space, now, |disseminator, context| {
                    disseminator.handle_pull(from, &writes, context);
                });
            }
        }
        Ok(())
    }

    /// Runs all timers that are due: pings, messages about writes, expiry. Call it at [`Node::due_ms`].
    pub fn tick(&mut self, now: Now) {
        self.failure_detector.tick(now.monotonic_ms);
        self.queue_packets();
        for space in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            self.with_disseminator(space, now, Disseminator::tick);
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
        self.transmits.pop_front()
    }

    /// Returns the next record of the durable replica to save, and its number.
    pub fn poll_record(&mut self) -> Option<(u64, Bytes)> {
        self.disseminators.get_mut(&ReplicaKind::Durable)?.replica.poll_record()
    }

    /// Reports that all records up to `number` are on disk. The node may now send the writes in them.
    pub fn handle_durable(&mut self, number: u64, now: Now) {
        self.with_disseminator(ReplicaKind::Durable, now, |disseminator, context| {
            disseminator.replica.handle_durable(number);
            disseminator.push_new_writes(context);
        });
    }

    /// Returns a new limit for the timestamps of writes. Returns None if the current limit is sufficient, or
    /// if the clock is wrong.
    ///
    /// All writes have timestamps below the limit, and a restarted node continues at the limit. So it never
    /// uses a timestamp twice. The caller saves a new limit on disk, then passes it to [`Node::reserve`].
    #[must_use]
    pub fn wanted_reservation(&self, now: Now) -> Option<UnixMillis> {
        // Two writes must never have the same timestamp, even if the clock was set back before a restart.
        // The node therefore saves a limit on disk, uses only timestamps below it, and continues above it
        // after a restart. Each of the node's two replicas requests a later limit before its clock
        // reaches the current one.
        //
        // A replica that knows the clocks of other nodes notices if the local clock is wrong, and requests
        // no limit then. If one of the replicas knows them, the request of the other one does not count.
        let can_any_replica_check_clock = self.hears_clocks(now);
        let mut latest_limit: Option<UnixMillis> = None;
        for Disseminator { replica, .. } in self.disseminators.values() {
            let can_check_clock = replica.hears_clocks(now);
            if can_check_clock || !can_any_replica_check_clock {
                latest_limit = latest_limit.max(replica.wanted_reservation(now));
            }
        }
        latest_limit
    }

    /// Returns true if a replica can compare its clock with other nodes, or there are no others.
    #[must_use]
    pub fn hears_clocks(&self, now: Now) -> bool {
        self.disseminators.values().any(|disseminator| disseminator.replica.hears_clocks(now))
    }

    /// Returns a time that is later than all writes of this node, or None before a replica has started.
    ///
    /// After a clean stop, the caller may pass it to the next start as [`Start::reserved`], so that new
    /// writes continue from here. After a crash, only a limit is known that was saved in advance. It is later
    /// than necessary.
    ///
    /// [`Start::reserved`]: crate::crdt::Start::reserved
    #[must_use]
    pub fn stamped_below(&self) -> Option<UnixMillis> {
        self.disseminators.values().map(|disseminator| disseminator.replica.stamped_below()).max()
    }

    /// Allows writes with timestamps before `until`. The caller has saved this limit on disk.
    pub fn reserve(&mut self, until: UnixMillis) {
        for disseminator in self.disseminators.values_mut() {
            disseminator.replica.reserve(until);
        }
    }

    /// Returns a replica, or None if it was not started.
    #[must_use]
    pub fn replica(&self, space: ReplicaKind) -> Option<&Replica> {
        self.disseminators.get(&space).map(|disseminator| &disseminator.replica)
    }

    /// Returns how far a replica and each other member differ, sorted by member.
    ///
    /// The result lacks members that have not reported their writes since they or this node started.
    pub fn lags(&self, space: ReplicaKind, now: Now) -> impl Iterator<Item = (MemberId, Lag)> {
        let disseminator = self.disseminators.get(&space);
        self.other_members.iter().filter_map(move |member| {
            let lag = disseminator?.lag(*member, now.monotonic_ms)?;
            Some((*member, lag))
        })
    }

    /// Returns the description of this node that it sends to other nodes.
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
        self.malformed + self.failure_detector.malformed()
    }

    fn replica_mut(&mut self, space: ReplicaKind) -> &mut Replica {
        let disseminator = self.disseminators.get_mut(&space);
        &mut disseminator.expect("the replica was started before the write").replica
    }

    /// Calls `action` for the given replica, if it was started, and queues the messages that it creates.
    fn with_disseminator(
        &mut self,
        space: ReplicaKind,
        now: Now,
        action: impl FnOnce(&mut Disseminator, &mut Context<'_>),
    ) {
        // The disseminator sends the writes of this replica to other members, and requests missing ones. A
        // call adds its messages to the list `outgoing`.
        let Some(disseminator) = self.disseminators.get_mut(&space) else { return };
        // Members that are down get no messages. They request missing writes when they return.
        let down = self.failure_detector.down();
        let targets: Vec<_> = self.other_members.difference(&down).copied().collect();
        let mut outgoing = Vec::new();
        let mut context =
            Context { now, targets: &targets, random: &mut self.random, outgoing: &mut outgoing };
        action(disseminator, &mut context);

        for message in outgoing {
            let (to, bytes) = encode(self.failure_detector.me().id, space, message);
            // The failure detector knows the addresses of the nodes from which it has heard. For others,
            // the message has only the id of its receiver, and the caller must find the address.
            let receiver = self.failure_detector.status_of(to);
            let address = receiver.map(|receiver| Arc::clone(&receiver.peer.address));
            self.transmits.push_back(Transmit { to, address, bytes });
        }
    }

    /// Queues the packets with which this node checks whether other nodes are running.
    fn queue_packets(&mut self) {
        while let Some((to, packet)) = self.failure_detector.poll_transmit() {
            let mut writer = Writer::with_capacity(packet.len() + 1);
            writer.byte(PACKET);
            writer.raw(&packet);
            let address = Some(to.address);
            self.transmits.push_back(Transmit { to: to.id, address, bytes: writer.finish() });
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("me", self.me()).finish_non_exhaustive()
    }
}

/// A received message.
enum Message {
    /// Packet of the failure detector.
    Packet(Bytes),
    /// Message between two replicas.
    Envelope(ReplicaKind, Box<Envelope>),
    /// Ids of recent writes that the sender has.
    Hint { space: ReplicaKind, from: MemberId, writes: WriteIdSet },
    /// Ids of writes that the sender requests.
    Pull { space: ReplicaKind, from: MemberId, writes: WriteIdSet },
}

impl Message {
    fn decode(message: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(message);
        let kind = reader.byte("a kind of message")?;
        // Packets contain pings and responses, which show whether nodes are running.
        if kind == PACKET {
            let rest = reader.remaining();
            return Ok(Self::Packet(reader.raw(rest, "a packet")?));
        }

        // Each node has two replicas of the data: one in memory, and one on disk. All other messages are
        // between replicas of the same kind. An envelope contains writes, or lists of writes.
        let space = match reader.byte("a space")? {
            0 => ReplicaKind::Volatile,
            1 => ReplicaKind::Durable,
            _ => return Err(reader.expected("a space")),
        };
        if kind == ENVELOPE {
            let rest = reader.remaining();
            let envelope = Envelope::decode(reader.raw(rest, "an envelope")?)?;
            return Ok(Self::Envelope(space, Box::new(envelope)));
        }

        // The remaining types contain only ids of writes: a hint lists recent writes that the sender has,
        // and a pull requests writes that it lacks.
        let from = MemberId(reader.fixed("a member")?);
        let writes = WriteIdSet::decode(&mut reader)?;
        let message = match kind {
            HINT => Self::Hint { space, from, writes },
            PULL => Self::Pull { space, from, writes },
            _ => return Err(reader.expected("a kind of message")),
        };
        reader.finish("the end of the message")?;
        Ok(message)
    }
}

/// Encodes a message of a replica, and returns it with its receiver.
fn encode(me: MemberId, space: ReplicaKind, message: Outgoing) -> (MemberId, Bytes) {
    // A hint lists recent writes that this node has, and a pull requests writes that it lacks. All other
    // messages between replicas are in an envelope.
    let (kind, to) = match &message {
        Outgoing::Envelope(envelope) => (ENVELOPE, envelope.to),
        Outgoing::Hint(to, _) => (HINT, *to),
        Outgoing::Pull(to, _) => (PULL, *to),
    };

    // Each node has two replicas, and one byte selects that of the receiver.
    let mut writer = Writer::with_capacity(64);
    writer.byte(kind);
    writer.byte(u8::from(space == ReplicaKind::Durable));
    match message {
        Outgoing::Envelope(envelope) => writer.raw(&envelope.encode()),
        // Unlike an envelope, these do not contain their sender yet.
        Outgoing::Hint(_, writes) | Outgoing::Pull(_, writes) => {
            writer.fixed(me.0);
            writes.encode(&mut writer);
        }
    }
    (to, writer.finish())
}
