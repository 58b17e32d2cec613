//! Records the events of the replicas in the trace and in the hash of the run.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::WriteResult;
use plimsoll::gossip::ReplicaKind;

use super::checks::contents_hash;
use super::metadata::ReplicaMetadata;
use crate::clients::replicas::requests::Operation;
use crate::faults::Fault;
use crate::rng::mix;
use crate::trace::{CrdtMessage, EventKind};
use crate::world::{HashedEvent, World};

impl World {
    /// Adds an event on one host to the trace, and mixes `hash_input` into the determinism check.
    fn trace_on_host(&mut self, host_index: u8, event: EventKind, hash_input: u64) {
        self.run.record_and_hash(Some(host_index), event, hash_input);
    }

    /// Adds a cluster-wide event to the trace, and mixes `hash_input` into the determinism check.
    fn trace_on_cluster(&mut self, text: &'static str, hash_input: u64) {
        let no_single_host = None;
        self.run.record_text(no_single_host, text, hash_input);
    }

    pub(super) fn trace_start(&mut self, host_index: u8, node_seed: u64, last_log_index: u64) {
        // If the host also runs Raft, its Raft member has already traced the start of the process.
        let event = if self.run.plan.has_raft() {
            EventKind::Detail("starts its replicas")
        } else {
            EventKind::node_start(self.hosts[host_index].replicas.start_count, last_log_index)
        };

        // The run hashes its events, to check that a rerun with the same seed is identical.
        let hash_input = node_seed ^ last_log_index;
        self.trace_on_host(host_index, event, hash_input);
    }

    pub(super) fn trace_crash_with_unreadable_disk(&mut self, host_index: u8) {
        self.run.record_unhashed_text(host_index, "ends, and its disk cannot be opened");
    }

    pub(super) fn trace_durable_replica_stop(&mut self, host_index: u8) {
        let text = "stops its durable replica after a disk failure";
        self.run.record_text(Some(host_index), text, HashedEvent::ReplicaStop as u64);
    }

    pub(super) fn trace_saved_metadata(&mut self, host_index: u8, metadata: &ReplicaMetadata) {
        let event = EventKind::Detail("has saved its clock range and member list");
        self.trace_on_host(host_index, event, metadata.timestamp_limit.0);
    }

    pub(super) fn trace_replica_write(&mut self, host_index: u8, last_record_number: u64) {
        let last_log_index = self.hosts[host_index].replicas.disk.log_index(last_record_number);
        let event = EventKind::disk_write(last_record_number, last_log_index);
        self.trace_on_host(host_index, event, last_record_number);
    }

    pub(crate) fn trace_sent_message(&mut self, message: CrdtMessage, is_lost: bool) {
        let (sender, _) = message.link;
        let sent = if is_lost { EventKind::SayLost(message) } else { EventKind::Say(message) };
        self.trace_on_host(sender, sent, mix(message.fingerprint()));
    }

    pub(super) fn trace_received_message(&mut self, message: CrdtMessage) {
        let (_, receiver) = message.link;
        let received = EventKind::Hear(message);
        self.trace_on_host(receiver, received, mix(message.fingerprint()));
    }

    pub(super) fn trace_message_fault(&mut self, message: CrdtMessage, fault: Fault) {
        let (sender, _) = message.link;
        self.trace_on_host(sender, EventKind::Disturbed(message, fault), fault.kind as u64);
    }

    pub(super) fn trace_replica_request(&mut self, host_index: u8, operation: Operation) {
        let received = EventKind::Ask { request: operation.number };
        let describe = |payload| self.replicas.clients.describe_payload(payload);
        self.run.record_with_contents(host_index, received, operation.number, describe);
    }

    pub(super) fn trace_accepted_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        written: &WriteResult,
    ) {
        // The trace identifies a write by its wall clock time and its replica's write counter. It
        // uses the `Put` event for every write, even a delete.
        let UnixMillis(wall) = written.stamp.time.wall;
        let counter = written.dot.counter;
        let is_durable = replica_kind == ReplicaKind::Durable;
        let event = EventKind::Put { is_durable, wall, counter };

        // Hash both numbers, so that we can compare two runs with the same seed.
        self.trace_on_host(host_index, event, wall ^ counter);
    }

    pub(super) fn trace_acknowledgement(&mut self, host_index: u8, operation: Operation) {
        self.trace_on_host(host_index, operation.success_event(), operation.number);
    }

    pub(super) fn trace_rejection(&mut self, host_index: u8, operation: Operation) {
        // A success hashes the operation number. Invert it, so that a rejection hashes differently.
        let hash_input = !operation.number;
        self.trace_on_host(host_index, operation.rejection_event(), hash_input);
    }

    pub(super) fn trace_member_list_change(&mut self, epoch: u64) {
        self.trace_on_cluster("the list of members changes", epoch);
    }

    pub(super) fn trace_clock_synchronization(&mut self, time: UnixMillis) {
        self.trace_on_cluster("all clocks are set to the same time", time.0);
    }

    pub(super) fn trace_converged_replicas(&mut self) {
        // Two runs with the same seed must end with the same data, so we record a hash of the data.
        // The durable replicas of all members are equal by now, and any one of them will do.
        let first_member =
            self.replicas.member_hosts.first().map(|host_index| &self.hosts[*host_index]);
        let replica = first_member.and_then(|host| host.replica(ReplicaKind::Durable));
        let data_hash = replica.map_or(0, contents_hash);
        self.trace_on_cluster("end of the run", data_hash);
    }
}
