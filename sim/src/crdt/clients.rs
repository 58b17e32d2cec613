//! Simulated clients of CRDT nodes. They write, delete, read and list a few keys in the volatile
//! and the durable replicas.
//!
//! Each client uses one node and sometimes changes to another. It remembers the greatest stamp of
//! each key that it has seen at its current replica, and so detects reads that return older values.
//! The random numbers of an operation depend only on its client and its number.

use std::collections::BTreeMap;

use plimsoll::crdt::{Author, ReplicaRejection, Stamp, WriteId};
use plimsoll::entry::Ttl;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::requests::{ReplicaRequest, SeenStamps, keys, record_seen_stamp};
use super::{CrdtWorld, Event, SPACES, space_index};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::invariants::{CLOCKS_REFUSE, OPERATION_ENDS, Violation, check_deadline};
use crate::names::NodeName;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::trace::{self, EventKind, Seconds};
use crate::world::Summary;

/// Number, client and replica of an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// Number of the operation among those of all clients.
    pub number: u64,
    pub client: u8,
    /// Kind of replica that the operation uses.
    pub space: ReplicaKind,
}

/// Operation that a client has sent to a node.
#[derive(Debug)]
pub(super) struct Operation {
    pub call: Call,
    pub request: ReplicaRequest,
}

/// Write that a node has accepted. The client gets a response once the write is durable.
#[derive(Clone, Debug)]
pub(super) struct AcceptedWrite {
    pub call: Call,
    /// Time on the node's monotonic clock at which the client stops waiting, in milliseconds.
    pub deadline_ms: u64,
    key: QualifiedKey,
    stamp: Stamp,
    /// Identifier of the write: its author and number.
    id: WriteId,
    /// Number of the disk record that contains the write. The client gets a response once this
    /// record is durable. 0 for a write to the volatile replica, which is only in memory.
    record: u64,
}

/// All clients of a run.
#[derive(Debug)]
pub(super) struct Clients {
    clients: Vec<Client>,
    /// Operations without a response, by their number.
    open_operations: BTreeMap<u64, OpenOperation>,
    /// Keys of the volatile and of the durable replicas, in the order of their use.
    pub keys: [Vec<QualifiedKey>; 2],
    /// Number of operations so far, which is also the number of the last one.
    operation_count: u64,
    /// Text of each operation for traces and reports, by its number. For example:
    /// `put volatile/k3 (client 2)`.
    descriptions: BTreeMap<u64, String>,
    /// Number of operations with a known outcome.
    definite: u64,
}

/// Operation that a node has not answered yet.
#[derive(Clone, Copy, Debug)]
struct OpenOperation {
    /// Index of the node.
    node: u8,
    /// Time at which the client sent the operation, in microseconds.
    sent_us: u64,
}

/// Client with its current node.
#[derive(Debug, Default)]
struct Client {
    /// Index of the node that the client uses.
    node: u8,
    operation_count: u32,
    /// Timestamps of the newest writes that the client has seen in the volatile replica of its
    /// node, and in the durable one. A later read must not return an older write.
    ///
    /// They are valid only as long as the client uses the same replica. The index of the node and
    /// the id with which the replica makes its writes identify it.
    seen_stamps: [SeenStamps<(u8, Author)>; 2],
}

impl Clients {
    /// Creates the clients and distributes them over the nodes.
    pub fn new(plan: &Plan) -> Self {
        // These simulated clients read and write keys while faults disturb the nodes. At first, the
        // clients are distributed evenly over the nodes.
        let nodes = u8::try_from(plan.nodes).expect("few nodes");
        let clients = 0..u8::try_from(plan.clients).expect("few clients");
        Self {
            clients: clients.map(|n| Client { node: n % nodes, ..Client::default() }).collect(),
            open_operations: BTreeMap::new(),
            keys: keys(plan),
            operation_count: 0,
            descriptions: BTreeMap::new(),
            definite: 0,
        }
    }

    /// Describes the client operation that an event of the trace names by its number, for example
    /// as `put volatile/k3 (client 2)`.
    ///
    /// Returns None for a Raft command, because CRDT nodes do not use Raft.
    pub fn describe_payload(&self, payload: trace::Payload) -> Option<String> {
        match payload {
            trace::Payload::Request(operation) => self.descriptions.get(&operation).cloned(),
            // Only Raft nodes execute commands, and this simulation has none.
            trace::Payload::Command(_) => None,
        }
    }

    /// Describes the first operations without a response, one in each line.
    pub fn describe_pending(&self) -> String {
        let mut text = String::new();
        for (number, operation) in self.open_operations.iter().take(PENDING_MAX) {
            let contents = self.descriptions.get(number).map_or("", String::as_str);
            let (node, sent_at) = (NodeName(operation.node), Seconds(operation.sent_us));
            text += &format!("\n  request {number}: {contents}, sent to {node} at {sent_at}");
        }
        text
    }

    /// Returns the number of operations, and of those with a known outcome.
    pub fn summary(&self) -> Summary {
        Summary { operations: self.operation_count, definite: self.definite }
    }

    /// Records an operation that is sent to a node, and returns its number.
    pub fn begin_operation(&mut self, node: u8, now_us: u64) -> u64 {
        self.operation_count += 1;
        let operation = OpenOperation { node, sent_us: now_us };
        self.open_operations.insert(self.operation_count, operation);
        self.operation_count
    }

    /// Returns the number of operations without a response.
    pub fn pending(&self) -> usize {
        self.open_operations.len()
    }

    /// Ends an operation with an unknown outcome.
    pub fn finish_unknown(&mut self, operation: u64) {
        self.open_operations.remove(&operation);
    }

    /// Ends an operation with a known outcome. Does nothing if the client has given up before.
    pub fn finish(&mut self, operation: u64) {
        if self.open_operations.remove(&operation).is_some() {
            self.definite += 1;
        }
    }

    /// Returns the stamps that a client has seen in the replica on a node, by key.
    pub fn seen_stamps(
        &mut self,
        call: Call,
        node: u8,
        author: Author,
    ) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let client = &mut self.clients[usize::from(call.client)];
        client.seen_stamps[space_index(call.space)].for_source((node, author))
    }
}

impl CrdtWorld {
    /// Starts a burst of operations of a client, and schedules the next burst.
    pub(super) fn run_burst(&mut self, client: u8) {
        // A simulated client sends several operations at once, and then waits for a random time. It
        // sends none after the repair at the end of the run.
        if self.run.is_healed {
            return;
        }

        // The random numbers depend only on the client and on a number, so that they are the same
        // in every run with this seed. The offset keeps them apart from those of each operation.
        let operation_count = self.clients.clients[usize::from(client)].operation_count;
        let burst = Subject::Operation { client, n: BURST_OFFSET + operation_count };
        let mut rng = self.run.rng_for(burst);
        let wait_ms_max = 2 * self.run.plan.burst_period_ms;
        let wait_us = rng.between(1, wait_ms_max) * 1_000;
        self.queue.push(self.run.now_us + wait_us, Event::Wake { client });

        if rng.chance(NODE_CHANGES_PER_MILLION) {
            self.change_node(client, &mut rng);
        }
        for _ in 0..rng.between(1, self.run.plan.burst_max) {
            self.start_operation(client);
        }
    }

    /// Makes a client use a random member from now on.
    fn change_node(&mut self, client: u8, rng: &mut Rng) {
        let members: Vec<u8> = self.listed_nodes.iter().copied().collect();
        self.clients.clients[usize::from(client)].node = rng.pick(&members);
    }

    /// Sends a random operation of a client to its node.
    fn start_operation(&mut self, index: u8) {
        // A simulated client reads or writes a random key. The random numbers depend only on the
        // client and on the number of its operation, so that a replay of the run repeats them.
        let client = &mut self.clients.clients[usize::from(index)];
        client.operation_count += 1;
        let node = client.node;
        let subject = Subject::Operation { client: index, n: client.operation_count };
        let mut rng = self.run.rng_for(subject);
        let space = rng.pick(&SPACES);

        // All clients use the same few keys, and change to new ones from time to time.
        let now_ms = self.run.now_us / 1_000;
        let key_changes = now_ms.checked_div(self.run.plan.key_life_ms).unwrap_or(0);
        let position = key_changes * self.run.plan.keys + rng.below(self.run.plan.keys);
        let keys = &self.clients.keys[space_index(space)];
        let key = keys[usize::try_from(position).expect("few keys")].clone();

        let number = self.clients.begin_operation(node, self.run.now_us);
        let request = ReplicaRequest::random(&self.run.plan, key, number, &mut rng);
        let description = format!("{} (client {index})", request.text(space));
        self.clients.descriptions.insert(number, description);

        // The operation arrives at the node after a short delay. The client stops waiting for the
        // response after a timeout.
        let call = Call { number, client: index, space };
        let operation = Box::new(Operation { call, request });
        let receive = Event::ReceiveOperation { host: node, operation };
        self.queue.push(self.run.now_us + CLIENT_DELAY_US, receive);
        let timeout_us = (self.run.plan.patience_ms + GRACE_MS) * 1_000;
        self.queue.push(self.run.now_us + timeout_us, Event::GiveUp { operation: number });
    }

    /// Ends an operation whose client has stopped waiting. This is a violation if the node was
    /// running all the time.
    pub(super) fn give_up(&mut self, operation: u64) -> Result<(), Violation> {
        // The timeout of a simulated client ends. Nothing happens if the node has responded. If it
        // has not, it must have been down or paused after the client sent the operation.
        let Some(open) = self.clients.open_operations.remove(&operation) else { return Ok(()) };
        let host = &self.hosts[usize::from(open.node)];
        let was_interrupted = host.interrupted_us >= open.sent_us;
        if host.node.is_some() && !host.is_paused() && !was_interrupted {
            return Err(OPERATION_ENDS.broken(format!(
                "{} has not responded to request {operation} ({}), sent at {}",
                NodeName(open.node),
                self.clients.descriptions.get(&operation).map_or("", String::as_str),
                Seconds(open.sent_us)
            )));
        }
        self.run.coverage.mark(Mark::ClientGaveUp);
        Ok(())
    }

    /// Processes an operation that has arrived at a node.
    pub(super) fn receive_operation(
        &mut self,
        index: u8,
        operation: Box<Operation>,
    ) -> Result<(), Violation> {
        // The read or write of a simulated client arrives at its node, which a fault may have
        // stopped or paused.
        let Call { number, client, space } = operation.call;
        let host = &self.hosts[usize::from(index)];
        if host.node.is_none() {
            // The client cannot connect, and uses another random node from now on. The choice
            // depends only on the client and the operation, so that it is the same in a replay.
            self.clients.finish(number);
            let node_choice = Subject::Operation { client, n: NODE_CHOICE };
            let client_seed = self.run.rng_for(node_choice).next();
            let mut operation_rng = Rng::of(client_seed, number);
            self.change_node(client, &mut operation_rng);
            return Ok(());
        }
        if host.is_paused() {
            // The node processes the operation after its pause.
            self.postpone(index, Event::ReceiveOperation { host: index, operation });
            return Ok(());
        }

        // Each node has a volatile and a durable replica. The operation concerns one of them.
        let clients = &self.clients;
        self.run.record_with_contents(
            index,
            EventKind::Ask { request: number },
            number,
            |payload| clients.describe_payload(payload),
        );
        if self.replica(index, space).is_none() {
            // The durable replica has stopped after a disk failure.
            self.clients.finish(number);
            return Ok(());
        }
        let Operation { call, request } = *operation;
        match request {
            ReplicaRequest::Put { key, value, ttl } => {
                self.write(index, call, &key, Some(value), ttl).map(drop)
            }
            ReplicaRequest::Delete { key } => self.write(index, call, &key, None, None).map(drop),
            ReplicaRequest::Get { key } => self.get(index, call, &key),
            ReplicaRequest::List => self.list(index, call),
        }
    }

    /// Writes a value to a replica, or deletes the key if the value is None.
    ///
    /// Returns the reason if the replica rejects the write, and None if it accepts the write.
    pub(super) fn write(
        &mut self,
        index: u8,
        call: Call,
        key: &QualifiedKey,
        value: Option<Encoded>,
        ttl: Option<Ttl>,
    ) -> Result<Option<ReplicaRejection>, Violation> {
        // The node under test performs the write of a simulated client. `call.space` selects its
        // volatile or its durable replica.
        let now = self.read_clock(index);
        let host = &mut self.hosts[usize::from(index)];
        let node = host.node.as_mut().expect("the caller has checked that it runs");
        let result = match &value {
            Some(value) => node.put(call.space, key, value.clone(), ttl, now),
            None => node.delete(call.space, key, now),
        };
        let written = match result {
            Ok(written) => written,
            Err(refusal) => {
                self.handle_refusal(index, call, refusal)?;
                return Ok(Some(refusal));
            }
        };

        // The simulator records each write, to check later that the replicas contain it.
        let (wall, counter) = (written.stamp.time.wall.0, written.dot.counter);
        let is_durable = call.space == ReplicaKind::Durable;
        let event = EventKind::Put { is_durable, wall, counter };
        self.run.record_and_hash(Some(index), event, wall ^ counter);
        let (is_put, time) = (value.is_some(), self.run.time());
        self.write_log(call.space).record_write(index, key, value, &written, time)?;

        // A write to the durable replica is acknowledged once its record is synced.
        let accepted = AcceptedWrite {
            call,
            deadline_ms: now.monotonic_ms + self.run.plan.patience_ms,
            key: key.clone(),
            stamp: written.stamp,
            id: written.dot,
            record: written.record.unwrap_or(0),
        };
        if written.record.is_some() {
            self.hosts[usize::from(index)].pending_writes.insert(call.number, accepted);
            self.process_outputs(index)?;
        } else {
            self.process_outputs(index)?;
            self.acknowledge(index, &accepted)?;
        }

        // A value with a time to live has a deadline. Other members' clocks can influence it only
        // if a clock was wrong.
        if is_put && self.relies_on_own_clock(index) {
            check_deadline(key, written.deadline, ttl, now.wall)?;
        }
        Ok(None)
    }

    /// Acknowledges all writes whose records are durable. `last_durable` is the number of the last
    /// durable record.
    pub(super) fn acknowledge_durable_writes(
        &mut self,
        index: u8,
        last_durable: u64,
    ) -> Result<(), Violation> {
        // A node has synced its disk. Each write belongs to a numbered record on the disk. The
        // client may learn of the success only now, because a crash can no longer undo the write.
        let pending_writes = &mut self.hosts[usize::from(index)].pending_writes;
        let is_durable = |_: &u64, write: &mut AcceptedWrite| write.record <= last_durable;
        let durable: Vec<_> = pending_writes.extract_if(.., is_durable).collect();
        for (_, write) in durable {
            self.acknowledge(index, &write)?;
        }
        Ok(())
    }

    /// Sends the response to a successful write.
    fn acknowledge(&mut self, index: u8, write: &AcceptedWrite) -> Result<(), Violation> {
        let AcceptedWrite { call, key, stamp, id, .. } = write;
        let event = EventKind::Answer { request: call.number, how: "done" };
        self.run.record_and_hash(Some(index), event, call.number);
        self.clients.finish(call.number);
        self.write_log(call.space).acknowledge(index, *id)?;
        record_seen_stamp(self.clients.seen_stamps(*call, index, id.author), key, *stamp);
        Ok(())
    }

    /// Ends an operation that a replica has rejected, and checks the reason.
    pub(super) fn handle_refusal(
        &mut self,
        index: u8,
        call: Call,
        refusal: ReplicaRejection,
    ) -> Result<(), Violation> {
        // A replica has rejected the read or write of a simulated client. The hash of the run tells
        // a rejection from a success by the inverted number of the operation.
        let event = EventKind::Answer { request: call.number, how: "none" };
        let rejection_hash = !call.number;
        self.run.record_and_hash(Some(index), event, rejection_hash);
        self.clients.finish(call.number);

        // A replica may reject an operation at any time, but must give the true reason. Each reason
        // is a situation that the simulator counts, to report those that it has never tested.
        let situation = match refusal {
            // The node is no longer a member of the cluster.
            ReplicaRejection::Removed => Mark::RefusedRemoved,
            // The replica has just started, and is still fetching the data of the other members.
            ReplicaRejection::NotJoined => Mark::RefusedNotJoined,
            // The replica contains too many tombstones, which mark deleted keys.
            ReplicaRejection::Tombstones => Mark::RefusedByTombstones,
            // The same member runs elsewhere too. The simulator never does that.
            ReplicaRejection::Superseded(by) => {
                return Err(CLOCKS_REFUSE.broken(format!(
                    "{} rejects a write because start {} of the same member runs elsewhere, but there is none",
                    NodeName(index),
                    by.0
                )));
            }
            // A clock seems wrong, or the node has used up the timestamps that it may use.
            ReplicaRejection::Clock(why) => {
                self.check_clock_refusal(index, call.space, why)?;
                Mark::RefusedByClock
            }
        };
        self.run.coverage.mark(situation);
        Ok(())
    }
}

/// Maximum number of unanswered operations that an error message lists.
const PENDING_MAX: usize = 5;
/// Seed of the random choices for a client's first *burst*: several operations that it sends at
/// once. Later bursts have greater seeds.
///
/// The single operations have the seeds 1, 2, 3 and so on, which never reach this number.
const BURST_OFFSET: u32 = 1 << 30;
/// Seed with which a client chooses another node at random if it cannot connect to its own. All
/// other random choices of clients have different seeds.
const NODE_CHOICE: u32 = BURST_OFFSET - 1;
/// Probability that a client changes its node before a burst, per million.
const NODE_CHANGES_PER_MILLION: u32 = 50_000;
/// Delay between a client and its node, in microseconds.
const CLIENT_DELAY_US: u64 = 50;
/// Time for which a client waits beyond the timeout of its operation, in milliseconds.
const GRACE_MS: u64 = 600;
