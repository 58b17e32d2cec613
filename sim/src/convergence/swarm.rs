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

/// Time without events after which [`Swarm::run_until`] checks its condition again, in milliseconds.
const IDLE_CHECK_MS: u64 = 50;
/// Shortest delay of a message, in milliseconds.
const DELAY_MS_MIN: u64 = 1;
/// Longest delay of a message, in milliseconds.
const DELAY_MS_MAX: u64 = 3;
/// Wall clock time at the start of a simulation, in November 2023.
const WALL_START_MS: u64 = 1_700_000_000_000;
/// First byte of a message of the failure detector (SWIM).
const FAILURE_DETECTOR_MESSAGE_TYPE: u8 = 0;
/// Placeholder for the member id of a receiver, if the sender knows only the receiver's address.
const UNKNOWN_MEMBER: MemberId = MemberId(0);

/// Gossip nodes with the ids 1, 2 and so on, and the messages in transit between them.
pub struct Swarm {
    nodes: BTreeMap<u64, Node>,
    /// Newest list of members.
    member_list: MemberList,
    /// Future events, ordered by time in milliseconds and then by creation.
    events: BTreeMap<(u64, u64), Event>,
    /// Time of each node's next tick in milliseconds, by node id.
    ///
    /// A replaced tick stays in `events`, but is ignored because its time no longer matches this map.
    next_tick_ms: BTreeMap<u64, u64>,
    /// Number of events created so far.
    event_count: u64,
    now_ms: u64,
    rng: Rng,
    /// Number of messages lost per million.
    pub lost_per_million: u32,
    /// Ids of the nodes that a network partition separates from all other nodes.
    pub cut_off: BTreeSet<u64>,
    /// Traffic since the caller last reset this field.
    pub sent: Sent,
}

/// Traffic between the simulated nodes, by purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Bytes of messages between replicas.
    pub replica_bytes: u64,
    /// Number of messages between replicas.
    pub replica_messages: u64,
    /// Bytes of SWIM messages, which detect failed nodes.
    pub swim_bytes: u64,
}

/// Event in the simulated network.
enum Event {
    Deliver {
        to: u64,
        bytes: Bytes,
    },
    /// The next tick of the node with this id is due.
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

    /// Starts each node in a cluster of its own, and then makes them all members of one cluster.
    ///
    /// Real clusters do not begin like this. It is a fast way to create a large one, because the nodes need
    /// not wait for each other at their start.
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

    /// Gives all nodes a new list of members.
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
            now_ms: 1,
            rng: Rng::new(seed),
            lost_per_million: 0,
            cut_off: BTreeSet::new(),
            sent: Sent::default(),
        }
    }

    fn start_for_first_time(&mut self, id: u64) {
        let start_number = 1;
        let saved_replica = None;
        self.start(id, start_number, saved_replica);
    }

    /// Starts a node with the given saved replica, or else with an empty replica.
    ///
    /// `start_number` must grow each time that the node starts without all of its data.
    pub fn start(&mut self, id: u64, start_number: u64, saved_replica: Option<Replica>) {
        let now = self.now();
        let no_metadata = Bytes::new();
        let peer = Peer::new(MemberId(id), start_number, &address(id), no_metadata);
        let mut node = Node::new(peer, self.rng.next());
        // Every node finds the others through the first one.
        node.set_seeds([address(1).as_str().into()]);

        let replica = saved_replica.unwrap_or_else(|| self.empty_replica(id, start_number));
        node.start(ReplicaKind::Volatile, replica, now);
        // Give the node the current list of members.
        node.set_list(&self.member_list, now);
        self.nodes.insert(id, node);

        // Nodes begin at different times within a second, so that their rounds of gossip do not coincide.
        let at_ms = self.now_ms + self.rng.below(1_000);
        self.schedule_tick(id, at_ms);
    }

    fn empty_replica(&self, id: u64, start_number: u64) -> Replica {
        let no_saved_state = None;
        let no_earlier_incarnation = Incarnation(0);
        Replica::begin(
            self.start_parameters(id, start_number),
            no_saved_state,
            no_earlier_incarnation,
        )
    }

    /// Returns the options for starting a node's in-memory replica. `start_number` counts the starts.
    #[must_use]
    pub fn start_parameters(&self, id: u64, start_number: u64) -> StartOptions {
        StartOptions {
            member: MemberId(id),
            number: start_number,
            members: self.member_list.clone(),
            reserved: UnixMillis(0),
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
        raise_timestamp_limit(node, now);
        let written = node.put(ReplicaKind::Volatile, key, value.clone(), None, now);
        let stamp = written.expect("the replica accepts writes").stamp;
        self.process_outputs(id);
        stamp
    }

    /// Deletes a key on a node.
    ///
    /// # Panics
    /// Panics if the node is not running or rejects the delete.
    pub fn delete(&mut self, id: u64, key: &QualifiedKey) -> Stamp {
        let now = self.now();
        let node = self.nodes.get_mut(&id).expect("the node runs");
        raise_timestamp_limit(node, now);
        let written = node.delete(ReplicaKind::Volatile, key, now);
        let stamp = written.expect("the replica accepts deletes").stamp;
        self.process_outputs(id);
        stamp
    }

    /// Processes the next event. If no event is due by `until_ms`, advances the time to `until_ms` and
    /// returns false.
    pub fn step(&mut self, until_ms: u64) -> bool {
        let due_event = self.events.first_entry().filter(|event| event.key().0 <= until_ms);
        let Some(next) = due_event else {
            self.now_ms = self.now_ms.max(until_ms);
            return false;
        };
        let (at_ms, _) = *next.key();
        let event = next.remove();
        self.now_ms = at_ms;
        self.handle_event(event);
        true
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Deliver { to, bytes } => {
                let now = self.now();
                if let Some(node) = self.nodes.get_mut(&to) {
                    node.handle(bytes, now).expect("nodes send only valid messages");
                    self.process_outputs(to);
                }
            }
            Event::Tick(id) if self.next_tick_ms.get(&id) == Some(&self.now_ms) => self.tick(id),
            // The node has scheduled another tick since.
            Event::Tick(_) => {}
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
            // Advance to the next event, but at most to the next check: the condition may depend on time.
            let next_check_ms = (self.now_ms + IDLE_CHECK_MS).min(deadline_ms);
            let has_processed_event = self.step(next_check_ms);
            if !has_processed_event && self.now_ms >= deadline_ms {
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

    /// Returns the replication lag between the node `id` and the node `member`, as `id` sees it.
    ///
    /// Returns None if `member` has not reported its writes yet.
    #[must_use]
    pub fn lag(&self, id: u64, member: u64) -> Option<Lag> {
        let mut lags = self.nodes[&id].lags(ReplicaKind::Volatile, self.now());
        lags.find(|(other, _)| other.0 == member).map(|(_, lag)| lag)
    }

    /// Returns the ids of the running nodes.
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.nodes.keys().copied()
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

        // A node may stamp its writes only up to a time limit, which must stay ahead of the clock.
        raise_timestamp_limit(node, now);
        if node.due_ms() <= now.monotonic_ms {
            node.tick(now);
        }
        let due_ms = node.due_ms().max(now.monotonic_ms + 1);
        self.schedule_tick(id, due_ms);
        self.process_outputs(id);
    }

    fn schedule_tick(&mut self, id: u64, at_ms: u64) {
        self.next_tick_ms.insert(id, at_ms);
        self.schedule(at_ms, Event::Tick(id));
    }

    /// Moves a node's outgoing messages to the network, and updates the time of its next tick.
    fn process_outputs(&mut self, from: u64) {
        let node = self.nodes.get_mut(&from).expect("the node runs");
        let mut messages = Vec::new();
        while let Some(transmit) = node.poll_transmit() {
            if let Some(to) = receiver_id(&transmit) {
                messages.push((to, transmit.bytes));
            }
        }

        // Schedule an earlier tick if the node has set a timer that is due before its next tick.
        let due_ms = node.due_ms();
        if due_ms > self.now_ms && due_ms < self.next_tick_ms[&from] {
            self.schedule_tick(from, due_ms);
        }
        for (to, bytes) in messages {
            self.transmit(from, to, bytes);
        }
    }

    /// Adds a message to the traffic counters, and schedules its arrival unless the network loses it.
    fn transmit(&mut self, from: u64, to: u64, bytes: Bytes) {
        let length = bytes.len() as u64;
        if bytes[0] == FAILURE_DETECTOR_MESSAGE_TYPE {
            self.sent.swim_bytes += length;
        } else {
            self.sent.replica_bytes += length;
            self.sent.replica_messages += 1;
        }

        let crosses_partition = self.cut_off.contains(&from) != self.cut_off.contains(&to);
        let is_lost = crosses_partition || self.rng.chance(self.lost_per_million);
        if !is_lost {
            let at_ms = self.now_ms + self.rng.between(DELAY_MS_MIN, DELAY_MS_MAX);
            self.schedule(at_ms, Event::Deliver { to, bytes });
        }
    }

    fn schedule(&mut self, at_ms: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((at_ms, self.event_count), event);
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

/// Returns a value of this many bytes.
///
/// # Panics
/// Panics if the value is too large.
#[must_use]
pub fn value(bytes: usize, filled_with: u8) -> Encoded {
    Encoded::new(&Value::from(vec![filled_with; bytes]))
        .expect("the value is within the size limit")
}

/// Raises the limit for the timestamps of a node's writes, if the node asks for a higher limit.
///
/// A real node first saves the limit on disk, so that a restart never reuses a timestamp.
fn raise_timestamp_limit(node: &mut Node, now: Now) {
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
