//! A simulated network of gossip nodes. It runs thousands of nodes in one thread.
//!
//! The network only delays and loses messages. There are no disks: all replicas are volatile, and reserved
//! clock ranges count as durable at once. Traffic is counted in bytes of messages, without the overhead of
//! connections.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{Incarnation, MemberId, MemberList, Options, Replica, Stamp, StartOptions};
use plimsoll::entry::Key;
use plimsoll::gossip::{Lag, Node, Peer, ReplicaKind, Transmit};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::{Encoded, Value};

use crate::rng::Rng;

/// Interval at which [`Swarm::run_until`] checks its condition while idle, in milliseconds.
const IDLE_CHECK_MS: u64 = 50;
/// Shortest delay of a message, in milliseconds.
const DELAY_MS_MIN: u64 = 1;
/// Longest delay of a message, in milliseconds.
const DELAY_MS_MAX: u64 = 3;
/// Monotonic time at the start of a simulation, in milliseconds.
const MONOTONIC_START_MS: u64 = 1;
/// Wall clock time at the start of a simulation, in November 2023.
const WALL_START_MS: u64 = 1_700_000_000_000;
/// First byte of every SWIM message. SWIM is the protocol that detects failed nodes.
const SWIM_MESSAGE_TYPE: u8 = 0;
/// Placeholder for the member id of a receiver, if the sender knows only the receiver's address.
const UNKNOWN_MEMBER: MemberId = MemberId(0);

/// Simulated cluster of CRDT nodes, with the network between them. Node ids count up from 1.
pub struct Swarm {
    nodes: BTreeMap<u64, Node>,
    /// Current list of the cluster's members.
    member_list: MemberList,
    /// Future events, earliest first.
    events: BTreeMap<EventKey, Event>,
    /// Time of each node's next tick in milliseconds, by node id.
    ///
    /// When a tick is rescheduled, its old event stays in the queue. The simulator ignores a tick
    /// event whose time differs from the time in this map.
    next_tick_ms: BTreeMap<u64, u64>,
    /// Number of events created so far.
    event_count: u64,
    now_ms: u64,
    rng: Rng,
    /// Number of messages lost per million.
    pub lost_per_million: u32,
    /// Ids of the nodes that a network partition separates from all other nodes.
    pub cut_off: BTreeSet<u64>,
    /// Bytes and messages that the nodes have sent. Reset this field to start a new measurement.
    pub sent: Sent,
}

/// Counters for the bytes and messages that the simulated nodes have sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Bytes of messages between replicas.
    pub replica_bytes: u64,
    /// Number of messages between replicas.
    pub replica_messages: u64,
    /// Bytes of SWIM messages, which detect failed nodes.
    pub swim_bytes: u64,
}

/// Sort key of the event queue. Events are ordered by time, and then by order of creation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EventKey {
    at_ms: u64,
    sequence_number: u64,
}

/// Event in the simulated network.
enum Event {
    Deliver {
        to: u64,
        bytes: Bytes,
    },
    /// A node must run its timers. The value is the node's id.
    Tick(u64),
}

impl Swarm {
    /// Starts a new cluster in which all nodes are members.
    #[must_use]
    pub fn new(nodes: u64, seed: u64) -> Self {
        let mut swarm = Self::empty(seed);
        swarm.member_list.members = (1..=nodes).map(MemberId).collect();
        for id in 1..=nodes {
            swarm.start_for_first_time(id);
        }
        swarm
    }

    /// Creates a large cluster quickly, by starting one-node clusters and then merging them.
    ///
    /// Real clusters do not begin like this. It is fast because the nodes need not wait for each
    /// other at their start.
    #[must_use]
    pub fn from_single_nodes(nodes: u64, seed: u64) -> Self {
        let mut swarm = Self::empty(seed);
        for id in 1..=nodes {
            swarm.member_list.members = [MemberId(id)].into();
            swarm.start_for_first_time(id);
        }
        swarm.set_members(1..=nodes);
        swarm
    }

    /// Replaces the cluster's list of members, and passes the new list to every running node.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = u64>) {
        let members = members.into_iter().map(MemberId).collect();
        self.member_list = MemberList { epoch: self.member_list.epoch + 1, members };
        let now = self.now();
        for node in self.nodes.values_mut() {
            node.set_list(&self.member_list, now);
        }
    }

    fn empty(seed: u64) -> Self {
        Self {
            nodes: BTreeMap::new(),
            member_list: MemberList { epoch: 1, members: BTreeSet::new() },
            events: BTreeMap::new(),
            next_tick_ms: BTreeMap::new(),
            event_count: 0,
            now_ms: MONOTONIC_START_MS,
            rng: Rng::new(seed),
            // The network loses no messages, cuts off no nodes, and has sent nothing yet.
            lost_per_million: 0,
            cut_off: BTreeSet::new(),
            sent: Sent::default(),
        }
    }

    fn start_for_first_time(&mut self, id: u64) {
        let incarnation_number = 1;
        let existing_replica = None;
        self.start(id, incarnation_number, existing_replica);
    }

    /// Starts a stopped node again with the replica that [`Self::stop`] has returned.
    pub(super) fn restart_with_data(&mut self, id: u64, replica: Replica) {
        // A node's incarnation number changes only when the node loses data, so we keep the number.
        let incarnation_number = replica.author().incarnation.0;
        self.start(id, incarnation_number, Some(replica));
    }

    /// Stops a running node, and starts it again with an empty replica.
    pub(super) fn restart_without_data(&mut self, id: u64) {
        // The node forgets which write ids it has used. To keep them unique, write ids contain an
        // incarnation number, which we must now increase.
        let old_replica = self.stop(id).expect("the node runs");
        let incarnation_number = old_replica.author().incarnation.0 + 1;
        let existing_replica = None;
        self.start(id, incarnation_number, existing_replica);
    }

    /// Starts a node with the given replica, or else with an empty replica.
    ///
    /// If the node has lost any data since its previous start, pass a higher `incarnation_number`
    /// than at that start.
    pub fn start(&mut self, id: u64, incarnation_number: u64, existing_replica: Option<Replica>) {
        // Create the node. Its incarnation number grows each time it loses its data.
        let now = self.now();
        let no_metadata = Bytes::new();
        let identity = Peer::new(MemberId(id), incarnation_number, &address(id), no_metadata);
        let mut node = Node::new(identity, self.rng.next());

        // Every node discovers its peers through the address of node 1.
        node.set_seeds([address(1).as_str().into()]);

        // Give the node an in-memory replica and the list of cluster members.
        let replica =
            existing_replica.unwrap_or_else(|| self.empty_replica(id, incarnation_number));
        node.start(ReplicaKind::Volatile, replica, now);
        node.set_list(&self.member_list, now);
        self.nodes.insert(id, node);

        // Delay the first tick by up to a second, so that the nodes do not all gossip at once.
        let first_tick_ms = self.now_ms + self.rng.below(1_000);
        self.schedule_tick(id, first_tick_ms);
    }

    fn empty_replica(&self, id: u64, incarnation_number: u64) -> Replica {
        let no_saved_state = None;
        let no_earlier_incarnation = Incarnation(0);
        Replica::begin(
            self.start_parameters(id, incarnation_number),
            no_saved_state,
            no_earlier_incarnation,
        )
    }

    /// Returns the options for starting a node's in-memory replica.
    #[must_use]
    pub fn start_parameters(&self, id: u64, incarnation_number: u64) -> StartOptions {
        StartOptions {
            member: MemberId(id),
            restart_counter: incarnation_number,
            members: self.member_list.clone(),
            saved_timestamp_limit: UnixMillis(0),
            is_durable: false,
            options: Options::default(),
        }
    }

    /// Stops a node and returns its replica. Messages in transit to the node are lost.
    pub fn stop(&mut self, id: u64) -> Option<Replica> {
        self.nodes.remove(&id)?.stop(ReplicaKind::Volatile)
    }

    /// Writes a value on a node.
    ///
    /// # Panics
    /// Panics if the node is not running or rejects the write.
    pub fn put(&mut self, id: u64, key: &QualifiedKey, value: &Encoded) -> Stamp {
        let now = self.now();
        let node = self.nodes.get_mut(&id).expect("the node runs");
        reserve_timestamps_if_needed(node, now);
        let written = node.put(ReplicaKind::Volatile, key, value.clone(), None, now);
        let stamp = written.expect("the replica accepts writes").stamp;
        self.send_messages_and_update_tick(id);
        stamp
    }

    /// Deletes a key on a node.
    ///
    /// # Panics
    /// Panics if the node is not running or rejects the delete.
    pub fn delete(&mut self, id: u64, key: &QualifiedKey) -> Stamp {
        let now = self.now();
        let node = self.nodes.get_mut(&id).expect("the node runs");
        reserve_timestamps_if_needed(node, now);
        let written = node.delete(ReplicaKind::Volatile, key, now);
        let stamp = written.expect("the replica accepts deletes").stamp;
        self.send_messages_and_update_tick(id);
        stamp
    }

    /// Processes the next event. If no event is due by `until_ms`, advances the time to `until_ms` and
    /// returns false.
    pub fn step(&mut self, until_ms: u64) -> bool {
        // If no event is due by `until_ms`, only advance the simulated time.
        let due_entry = self.events.first_entry().filter(|entry| entry.key().at_ms <= until_ms);
        let Some(entry) = due_entry else {
            self.now_ms = self.now_ms.max(until_ms);
            return false;
        };

        // Jump to the time of the event, and handle it.
        self.now_ms = entry.key().at_ms;
        let event = entry.remove();
        self.handle_event(event);
        true
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Deliver { to, bytes } => {
                // If the receiver has stopped in the meantime, the message is lost.
                let now = self.now();
                let Some(node) = self.nodes.get_mut(&to) else { return };
                node.handle(bytes, now).expect("nodes send only valid messages");
                self.send_messages_and_update_tick(to);
            }
            Event::Tick(id) => {
                // A rescheduled tick leaves its old event in the queue, so compare the times.
                let is_current_tick = self.next_tick_ms.get(&id) == Some(&self.now_ms);
                if is_current_tick {
                    self.tick(id);
                }
            }
        }
    }

    /// Processes all events of the next `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while self.step(until_ms) {}
    }

    /// Processes events until `is_done` returns true. Returns false if `timeout_ms` passes first.
    pub fn run_until(&mut self, timeout_ms: u64, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let deadline_ms = self.now_ms + timeout_ms;
        while !is_done(self) {
            // Process the next event, or else advance the clock to the next check of `is_done`.
            let next_check_ms = (self.now_ms + IDLE_CHECK_MS).min(deadline_ms);
            let was_event_due = self.step(next_check_ms);

            // Events that are due exactly at the deadline still get processed.
            let has_timed_out = self.now_ms >= deadline_ms && !was_event_due;
            if has_timed_out {
                return is_done(self);
            }
        }
        true
    }

    /// Sends arbitrary bytes to a node. Returns true if the node rejects them.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn deliver(&mut self, to: u64, bytes: &[u8]) -> bool {
        let now = self.now();
        let node = self.nodes.get_mut(&to).expect("the node runs");
        node.handle(Bytes::copy_from_slice(bytes), now).is_err()
    }

    /// Returns the replica of a node.
    ///
    /// # Panics
    /// Panics if the node is not running.
    #[must_use]
    pub fn replica(&self, id: u64) -> &Replica {
        self.nodes[&id].replica(ReplicaKind::Volatile).expect("each node has a replica")
    }

    /// Returns the replication lag that node `id` observes between itself and its peer `member`.
    ///
    /// Returns None if the peer has not reported its writes yet.
    #[must_use]
    pub fn lag(&self, id: u64, member: u64) -> Option<Lag> {
        let mut lags = self.nodes[&id].lags(ReplicaKind::Volatile, self.now());
        lags.find(|(other, _)| other.0 == member).map(|(_, lag)| lag)
    }

    /// Returns the ids of the running nodes.
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.nodes.keys().copied()
    }

    pub(super) fn have_running_nodes_joined(&self) -> bool {
        self.ids().all(|id| self.replica(id).has_joined())
    }

    /// Returns true if all nodes have joined the cluster and have received the same writes.
    #[must_use]
    pub fn has_converged(&self) -> bool {
        let mut replicas = self.ids().map(|id| self.replica(id));
        let Some(first) = replicas.next() else { return true };
        let write_ids = first.received_writes();
        let is_equal = |other: &Replica| other.has_joined() && other.received_writes() == write_ids;
        first.has_joined() && replicas.all(is_equal)
    }

    pub(super) fn reset_traffic_counters(&mut self) {
        self.sent = Sent::default();
    }

    /// Returns the virtual time in milliseconds.
    #[must_use]
    pub const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the current simulated time, which is the same on all nodes.
    #[must_use]
    pub const fn now(&self) -> Now {
        Now { monotonic_ms: self.now_ms, wall: UnixMillis(WALL_START_MS + self.now_ms) }
    }

    /// Runs the due timers of a node, and schedules its next tick. Ignores a stopped node.
    fn tick(&mut self, id: u64) {
        let now = self.now();
        let Some(node) = self.nodes.get_mut(&id) else { return };
        reserve_timestamps_if_needed(node, now);

        if node.due_ms() <= now.monotonic_ms {
            node.tick(now);
        }

        // Tick again when the next timer is due, but at least 1 ms from now, so time advances.
        let next_tick_ms = node.due_ms().max(now.monotonic_ms + 1);
        self.schedule_tick(id, next_tick_ms);
        self.send_outgoing_messages(id);
    }

    fn schedule_tick(&mut self, id: u64, at_ms: u64) {
        self.next_tick_ms.insert(id, at_ms);
        self.schedule(at_ms, Event::Tick(id));
    }

    /// Sends a node's outgoing messages, and ticks the node earlier if it has set an earlier timer.
    fn send_messages_and_update_tick(&mut self, node_id: u64) {
        // The node may have set a timer that expires before its next tick. If so, tick earlier.
        let next_timer_ms = self.nodes[&node_id].due_ms();
        if next_timer_ms > self.now_ms && next_timer_ms < self.next_tick_ms[&node_id] {
            self.schedule_tick(node_id, next_timer_ms);
        }
        self.send_outgoing_messages(node_id);
    }

    fn send_outgoing_messages(&mut self, node_id: u64) {
        // Move the node's outgoing messages to the network, except those with an invalid address.
        while let Some(message) = self.take_outgoing_message(node_id) {
            if let Some(receiver) = receiver_id(&message) {
                self.transmit(node_id, receiver, message.bytes);
            }
        }
    }

    fn take_outgoing_message(&mut self, node_id: u64) -> Option<Transmit> {
        self.nodes.get_mut(&node_id).expect("the node runs").poll_transmit()
    }

    /// Adds a message to the traffic counters, and schedules its arrival unless the network loses it.
    fn transmit(&mut self, from: u64, to: u64, bytes: Bytes) {
        // Count the message even if it is lost below. SWIM is the failure detection protocol.
        let message_type = bytes[0];
        let length = bytes.len() as u64;
        if message_type == SWIM_MESSAGE_TYPE {
            self.sent.swim_bytes += length;
        } else {
            self.sent.replica_bytes += length;
            self.sent.replica_messages += 1;
        }

        // The message is lost if a network partition separates the two nodes, or else by chance.
        let is_lost = self.partition_separates(from, to) || self.rng.chance(self.lost_per_million);
        if is_lost {
            return;
        }

        // Otherwise, deliver it after a random delay.
        let delay_ms = self.rng.between(DELAY_MS_MIN, DELAY_MS_MAX);
        self.schedule(self.now_ms + delay_ms, Event::Deliver { to, bytes });
    }

    fn partition_separates(&self, from: u64, to: u64) -> bool {
        // The nodes that are cut off form one side of the partition, and all other nodes the other.
        self.cut_off.contains(&from) != self.cut_off.contains(&to)
    }

    fn schedule(&mut self, at_ms: u64, event: Event) {
        self.event_count += 1;
        self.events.insert(EventKey { at_ms, sequence_number: self.event_count }, event);
    }
}

/// Returns the key with this name in the keyspace `app`.
///
/// # Panics
/// Panics if the name is not a valid key.
#[must_use]
pub fn key(name: &str) -> QualifiedKey {
    let keyspace = Keyspace::new("app").expect("the keyspace name is valid");
    QualifiedKey::new(&keyspace, &Key::new(name).expect("the key is valid"))
}

/// Returns a test value that repeats the byte `filled_with` `bytes` times.
///
/// # Panics
/// Panics if the value is too large.
#[must_use]
pub fn value(bytes: usize, filled_with: u8) -> Encoded {
    Encoded::new(&Value::from(vec![filled_with; bytes]))
        .expect("the value is within the size limit")
}

/// Lets a simulated node reserve a new range of timestamps for its writes, if it needs one.
///
/// In production, a node first saves the range on disk, so that it never reuses a timestamp after a
/// restart. This simulation has no disks, and skips that step.
fn reserve_timestamps_if_needed(node: &mut Node, now: Now) {
    if let Some(until) = node.wanted_reservation(now) {
        node.reserve(until);
    }
}

fn address(id: u64) -> String {
    format!("host:{id}")
}

/// Returns the id of the node that receives a message, or None if the address is invalid.
fn receiver_id(transmit: &Transmit) -> Option<u64> {
    match transmit.to {
        // A node that is still discovering the cluster knows only addresses.
        UNKNOWN_MEMBER => id_at(transmit.address.as_deref()?),
        MemberId(id) => Some(id),
    }
}

/// Returns the id of the node at an address, or None if the address is invalid.
fn id_at(address: &str) -> Option<u64> {
    address.strip_prefix("host:")?.parse().ok()
}
