//! Sends the operations of [`ReplicaWorkload`] to the nodes, checks rejections, and times them out.
//!
//! A client sends a *burst* of several operations at once, and then waits for a random time. It
//! uses one node and sometimes changes to another.
//!
//! The random numbers of an operation depend only on its client and on a *stream number*:
//! operations count from 1, and bursts and changes of the node have numbers far above these.

use std::collections::BTreeMap;

use plimsoll::crdt::ReplicaRejection;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::ReplicaPart;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::names::NodeName;
use crate::promises::{OPERATION_ENDS, REJECTION_IS_JUSTIFIED, Violation};
use crate::replica_workload::ReplicaWorkload;
use crate::replica_workload::requests::{Operation, ReplicaRequest};
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::trace::{EventKind, Payload, Seconds};
use crate::world::events::ReplicaEvent;
use crate::world::workload::Summary;

/// Maximum number of unanswered operations to list in a failure report.
const LISTED_OPERATIONS_MAX: usize = 5;
/// First id of the random number streams that decide when a client sends operations, and how many.
///
/// The operations themselves use streams 1, 2, 3 and so on, so this id is far above those.
const FIRST_BURST_RNG_STREAM: u32 = 1 << 30;
/// Id of the random number stream from which a client picks a new node after a failed connection.
const RECONNECT_RNG_STREAM: u32 = FIRST_BURST_RNG_STREAM - 1;
/// Chance per million that a client switches to a random node before it sends its next operations.
const RECONNECT_CHANCE_PER_MILLION: u32 = 50_000;
/// Network delay from a simulated client to its node, in microseconds.
const REQUEST_DELAY_US: u64 = 50;
/// Extra time that a client waits for a response after the node's own timeout, in milliseconds.
const TIMEOUT_GRACE_MS: u64 = 600;

/// Simulated clients of the replicas, with their unanswered operations.
#[derive(Debug)]
pub(crate) struct Clients {
    pub workload: ReplicaWorkload,
    clients: Vec<Client>,
    /// Operations without a response, by their number.
    pub(super) pending: BTreeMap<u64, PendingOperation>,
    /// Text of each operation by its number, for example `put volatile/k3 (client 2)`.
    operation_descriptions: BTreeMap<u64, String>,
    operation_count: u64,
    known_outcome_count: u64,
}

/// Operation that a node has not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingOperation {
    host_index: u8,
    /// Time at which the client sent the operation, in microseconds.
    sent_us: u64,
}

#[derive(Debug)]
struct Client {
    /// Index of the node to which the client sends its operations.
    host_index: u8,
    started_operations: u32,
}

impl Clients {
    pub fn new(plan: &Plan) -> Self {
        let node_count = u8::try_from(plan.nodes).expect("at most 255 nodes");
        let client_count = u8::try_from(plan.clients).expect("at most 255 clients");

        let new_client = |index| Client { host_index: index % node_count, started_operations: 0 };
        Self {
            workload: ReplicaWorkload::new(plan),
            clients: (0..client_count).map(new_client).collect(),
            pending: BTreeMap::new(),
            operation_descriptions: BTreeMap::new(),
            operation_count: 0,
            known_outcome_count: 0,
        }
    }

    fn client(&self, client_index: u8) -> &Client {
        &self.clients[usize::from(client_index)]
    }

    fn client_mut(&mut self, client_index: u8) -> &mut Client {
        &mut self.clients[usize::from(client_index)]
    }

    /// Returns all keys that the clients use in one kind of replica.
    pub fn keys(&self, kind: ReplicaKind) -> &[QualifiedKey] {
        self.workload.keys(kind)
    }

    /// Ends an operation with a known outcome. Does nothing if the client has already timed out.
    pub fn finish(&mut self, operation_number: u64) {
        let was_pending = self.pending.remove(&operation_number).is_some();
        if was_pending {
            self.known_outcome_count += 1;
        }
    }

    pub fn finish_with_unknown_outcome(&mut self, operation_number: u64) {
        self.pending.remove(&operation_number);
    }

    /// Returns how many operations the clients have sent, and how many have a known outcome.
    pub fn summary(&self) -> Summary {
        Summary { operations: self.operation_count, definite: self.known_outcome_count }
    }

    /// Describes a client request for the trace, for example `put volatile/k3 (client 2)`.
    pub fn describe_payload(&self, payload: Payload) -> Option<String> {
        match payload {
            Payload::Request(number) => self.operation_descriptions.get(&number).cloned(),
            // Only Raft members execute commands.
            Payload::Command(_) => None,
        }
    }

    /// Describes the oldest few operations without a response, one per line.
    pub fn describe_pending(&self) -> String {
        let mut text = String::new();
        for (number, pending) in self.pending.iter().take(LISTED_OPERATIONS_MAX) {
            let description = self.description(*number);
            let node = NodeName(pending.host_index);
            let sent_at = Seconds(pending.sent_us);
            text += &format!("\n  request {number}: {description}, sent to {node} at {sent_at}");
        }
        text
    }

    fn description(&self, operation_number: u64) -> &str {
        self.operation_descriptions.get(&operation_number).map_or("", String::as_str)
    }
}

impl ReplicaPart<'_> {
    /// Sends a burst of random operations for a client, and schedules the client's next burst.
    pub(super) fn send_burst(&mut self, client_index: u8) {
        // Clients stop when the faults end, so that the replicas can converge.
        if self.run.have_faults_ended {
            return;
        }

        // The count grows with each burst, so each burst gets different random numbers.
        let started_operations = self.replicas.clients.client(client_index).started_operations;
        let mut rng = self.client_rng(client_index, FIRST_BURST_RNG_STREAM + started_operations);
        let pause_ms = rng.between(1, 2 * self.run.plan.burst_period_ms);
        self.run.schedule_after(pause_ms * 1_000, ReplicaEvent::ClientBurst { client_index });

        if rng.chance(RECONNECT_CHANCE_PER_MILLION) {
            self.connect_to_random_member(client_index, &mut rng);
        }

        let burst_size = rng.between(1, self.run.plan.burst_max);
        for _ in 0..burst_size {
            self.send_random_operation(client_index);
        }
    }

    /// Returns a random number generator for a client. Each `stream_number` gives other numbers.
    fn client_rng(&self, client_index: u8, stream_number: u32) -> Rng {
        self.run.rng_for(Subject::Operation { client: client_index, n: stream_number })
    }

    fn connect_to_random_member(&mut self, client_index: u8, rng: &mut Rng) {
        let member_hosts: Vec<u8> = self.replicas.member_hosts.iter().copied().collect();
        self.replicas.clients.client_mut(client_index).host_index = rng.pick(&member_hosts);
    }

    /// Records that an operation is sent to a node, and returns the number of the operation.
    pub(super) fn begin_operation(&mut self, host_index: u8) -> u64 {
        let number = self.run.next_request_number();
        let clients = &mut self.replicas.clients;
        clients.operation_count += 1;
        clients.pending.insert(number, PendingOperation { host_index, sent_us: self.run.now_us });
        number
    }

    fn send_random_operation(&mut self, client_index: u8) {
        let client = self.replicas.clients.client_mut(client_index);
        client.started_operations += 1;
        let Client { host_index, started_operations } = *client;
        if self
            .run
            .choices
            .omits(Subject::Operation { client: client_index, n: started_operations })
        {
            return;
        }
        let number = self.begin_operation(host_index);

        let mut rng = self.client_rng(client_index, started_operations);
        let workload = &mut self.replicas.clients.workload;
        let (kind, request) =
            workload.draw_request(&self.run.plan, self.run.now_us, number, &mut rng);
        let description = format!("{} (client {client_index})", request.text(kind));
        self.replicas.clients.operation_descriptions.insert(number, description);

        // Send the request. The client gives up a little later than the node's own timeout.
        let operation = Operation { number, client_index, replica_kind: kind };
        self.run.schedule_after(
            REQUEST_DELAY_US,
            ReplicaEvent::ReceiveRequest { host_index, operation, request: Box::new(request) },
        );
        let timeout_ms = self.run.plan.patience_ms + TIMEOUT_GRACE_MS;
        self.run.schedule_after(
            timeout_ms * 1_000,
            ReplicaEvent::ClientTimeout { operation_number: number },
        );
    }

    /// Ends an operation whose client has stopped waiting.
    pub(super) fn time_out(&mut self, operation_number: u64) -> Result<(), Violation> {
        let Some(pending) = self.replicas.clients.pending.remove(&operation_number) else {
            return Ok(());
        };

        // A node that has crashed or paused is allowed to leave a request unanswered.
        let host = &self.hosts[pending.host_index];
        let was_interrupted = host.last_crash_or_pause_us >= pending.sent_us;
        let is_down = !host.runs_replicas();
        if was_interrupted || is_down || host.is_paused() {
            self.run.coverage.count_situation(Situation::ClientGaveUp);
            return Ok(());
        }

        Err(OPERATION_ENDS.broken(format!(
            "{} has not responded to request {operation_number} ({}), sent at {}",
            NodeName(pending.host_index),
            self.replicas.clients.description(operation_number),
            Seconds(pending.sent_us)
        )))
    }

    /// Executes a client request that has arrived at a simulated node.
    pub(super) fn receive_replica_request(
        &mut self,
        host_index: u8,
        operation: Operation,
        request: Box<ReplicaRequest>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if !host.runs_replicas() {
            self.replicas.clients.finish(operation.number);
            let client_seed = self.client_rng(operation.client_index, RECONNECT_RNG_STREAM).next();
            let mut rng = Rng::for_purpose(client_seed, operation.number);
            self.connect_to_random_member(operation.client_index, &mut rng);
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(ReplicaEvent::ReceiveRequest { host_index, operation, request }.into());
            return Ok(());
        }
        let received = EventKind::Ask { request: operation.number };
        let describe = |payload| self.replicas.clients.describe_payload(payload);
        self.run.record_with_contents(host_index, received, operation.number, describe);

        // The request also fails if a disk error has stopped the replica.
        if self.hosts[host_index].replica(operation.replica_kind).is_none() {
            self.replicas.clients.finish(operation.number);
            return Ok(());
        }

        match *request {
            ReplicaRequest::Write { key, change } => {
                self.write(host_index, operation, &key, change)?;
            }
            ReplicaRequest::Get { key } => self.get_and_check(host_index, operation, &key)?,
            ReplicaRequest::List => self.list_and_check(host_index, operation)?,
        }
        Ok(())
    }

    /// Ends an operation that a replica has rejected, and checks that the rejection is justified.
    pub(super) fn handle_rejection(
        &mut self,
        host_index: u8,
        operation: Operation,
        rejection: ReplicaRejection,
    ) -> Result<(), Violation> {
        // A success hashes the operation number. Invert it, so that a rejection hashes differently.
        let hash_input = !operation.number;
        // The trace shows the outcome "none" for an operation that had no effect.
        self.run.record_and_hash(
            Some(host_index),
            EventKind::Answer { request: operation.number, how: "none" },
            hash_input,
        );
        self.replicas.clients.finish(operation.number);

        let situation = match rejection {
            ReplicaRejection::Removed => Situation::RefusedRemoved,
            ReplicaRejection::NotJoined => Situation::RefusedNotJoined,
            ReplicaRejection::Tombstones => Situation::RefusedByTombstones,
            ReplicaRejection::Clock(reason) => {
                self.check_clock_rejection(host_index, operation.replica_kind, reason)?;
                Situation::RefusedByClock
            }
            // The replica believes that a second process is running with the same member id. The
            // simulator never starts such a process, so this rejection is a bug.
            ReplicaRejection::Superseded(newer_incarnation) => {
                return Err(REJECTION_IS_JUSTIFIED.broken(format!(
                    "{} rejects a write because its member seems to run elsewhere with incarnation {}",
                    NodeName(host_index),
                    newer_incarnation.0
                )));
            }
        };
        self.run.coverage.count_situation(situation);
        Ok(())
    }
}

impl Operation {
    /// Returns a trace event that records the success of this operation.
    pub(super) const fn success_event(self) -> EventKind {
        EventKind::Answer { request: self.number, how: "done" }
    }
}
