//! Records the events of the Raft members in the trace and in the hash of the run.

use plimsoll::raft::{AppliedCommand, DiskWrite, Identity, RequestId, Response};

use super::RaftPacket;
use crate::faults::Fault;
use crate::rng::mix;
use crate::trace::{EventKind, RaftMessage};
use crate::world::{HashedEvent, HostIndex, WHOLE_CLUSTER, World};

// Processes.
impl World {
    pub(super) fn trace_member_start(
        &mut self,
        host: HostIndex,
        identity: &Identity,
        last_log_index: u64,
        node_seed: u64,
    ) {
        // At the first start on a replacement disk, explain why the node's data is gone.
        let start_count = identity.start;
        if start_count == 1 && self.hosts[host].has_replacement_disk() {
            self.trace_remark(host, "has a new, empty disk");
        }

        // Trace the start. The fingerprint goes into a hash that checks that runs are repeatable.
        let event = EventKind::node_start(start_count, last_log_index);
        let fingerprint = node_seed ^ last_log_index;
        self.run.record_and_hash(Some(host), event, fingerprint);
    }

    pub(super) fn trace_refused_damaged_disk(&mut self, host: HostIndex) {
        let text = "refuses to start, because its disk is damaged";
        self.run.record_text(Some(host), text, HashedEvent::DamagedDisk.fingerprint());
    }

    /// Adds a line of text about a node to the trace for failure reports.
    pub(super) fn trace_remark(&mut self, host: HostIndex, text: &'static str) {
        self.run.record_unhashed_text(host, text);
    }
}

// Bootstrap.
impl World {
    pub(super) fn trace_bootstrap_node_start(&mut self, host: HostIndex, has_pledge: bool) {
        // The node has no log yet, and doesn't count its starts, so we use our own counter.
        let start_number = u64::from(self.hosts[host].current_process().generation);
        let last_log_index = 0;
        let event = EventKind::node_start(start_number, last_log_index);
        self.run.record_and_hash(Some(host), event, u64::from(has_pledge));
    }

    pub(super) fn trace_saved_pledge(&mut self, host: HostIndex, identity: &Identity) {
        let pledged_cluster_id = identity.pledge.as_ref().map_or(0, |pledge| pledge.cluster.0);
        self.run.record_text(Some(host), "has saved its pledge", pledged_cluster_id);
    }

    pub(super) fn trace_saved_cluster(
        &mut self,
        host: HostIndex,
        text: &'static str,
        identity: &Identity,
    ) {
        let cluster_id = identity.cluster.map_or(0, |cluster| cluster.0);
        self.run.record_text(Some(host), text, cluster_id);
    }

    pub(super) fn trace_bootstrap_node_crash(
        &mut self,
        host: HostIndex,
        identity_on_disk: &Identity,
        is_power_lost: bool,
        crash_seed: u64,
    ) {
        // A pledge is the node's promise to start a cluster. An unsynced one may be lost.
        let text = if !is_power_lost {
            "is killed before it joins a cluster"
        } else if identity_on_disk.pledge.is_some() {
            "loses power before it joins a cluster; its disk kept a pledge"
        } else {
            "loses power before it joins a cluster; its disk has no pledge"
        };
        self.run.record_text(Some(host), text, crash_seed);
    }
}

// Disks.
impl World {
    pub(super) fn trace_disk_write(&mut self, host: HostIndex, write: &DiskWrite) {
        let last_log_index = write.batch.entries.last().map_or(0, |entry| entry.index);
        let event = EventKind::disk_write(write.number, last_log_index);
        let fingerprint = write_fingerprint(write.number, last_log_index);
        self.run.record_and_hash(Some(host), event, fingerprint);
    }
}

// Packets and requests.
impl World {
    pub(crate) fn trace_sent_packet(
        &mut self,
        sender: HostIndex,
        packet: &RaftPacket,
        is_lost: bool,
    ) {
        let message = RaftMessage::from_packet(packet);
        let event = if is_lost { EventKind::SendLost(message) } else { EventKind::Send(message) };

        // The simulator hashes all events to check that runs are repeatable. `mix` gives the send
        // a different hash than the receipt of the same message.
        self.run.record_and_hash(Some(sender), event, mix(message.fingerprint()));
    }

    pub(super) fn trace_packet_fault(
        &mut self,
        sender: HostIndex,
        packet: &RaftPacket,
        fault: Fault,
    ) {
        let event = EventKind::Troubled(RaftMessage::from_packet(packet), fault);
        self.run.record_and_hash(Some(sender), event, fault.kind as u64);
    }

    pub(super) fn trace_received_packet(&mut self, receiver: HostIndex, packet: &RaftPacket) {
        let message = RaftMessage::from_packet(packet);
        let event = EventKind::Receive(message);
        self.run.record_and_hash(Some(receiver), event, message.fingerprint());
    }

    pub(super) fn trace_received_request(&mut self, host: HostIndex, RequestId(id): RequestId) {
        self.record_with_contents(host, EventKind::Ask { request: id }, id);
    }

    pub(super) fn trace_response(&mut self, host: HostIndex, response: &Response) {
        let request_id = response.request;
        let outcome = match &response.result {
            Ok(_) => "done",
            Err(failure) => failure.outcome.as_str(),
        };
        let event = EventKind::Answer { request: request_id.0, how: outcome };
        self.run.record_and_hash(Some(host), event, response_fingerprint(request_id, outcome));
    }
}

// Raft and state machines.
impl World {
    pub(super) fn trace_new_leader(&mut self, leader: HostIndex, term: u64) {
        self.run.record_and_hash(Some(leader), EventKind::Lead { term }, term);
    }

    pub(super) fn trace_installed_snapshot(&mut self, host: HostIndex, log_index: u64) {
        self.run.record_and_hash(Some(host), EventKind::Install { index: log_index }, log_index);
    }

    pub(super) fn trace_applied_command(&mut self, host: HostIndex, command: &AppliedCommand) {
        let event = EventKind::Apply { index: command.index, term: command.term };
        self.record_with_contents(host, event, command.index);
    }

    /// Records an event about a request or a command, and shows its contents in the trace.
    ///
    /// `fingerprint` represents the event in the hash that shows whether two runs are identical.
    fn record_with_contents(&mut self, host: HostIndex, event: EventKind, fingerprint: u64) {
        let describe = |payload| self.raft.describe(&self.hosts, payload);
        self.run.record_with_contents(host, event, fingerprint, describe);
    }
}

// The whole cluster.
impl World {
    pub(super) fn trace_end_of_run(&mut self, last_applied_index: u64) {
        self.run.record_text(WHOLE_CLUSTER, "end of the run", last_applied_index);
    }
}

/// Combines a disk write's sequence number and last log index into a hash.
///
/// The simulator uses the hash to check that two runs with the same seed are identical.
const fn write_fingerprint(write_number: u64, last_log_index: u64) -> u64 {
    // Shift the index, so that two equal numbers do not cancel each other out.
    const INDEX_SHIFT_BITS: u32 = 20;
    write_number ^ (last_log_index << INDEX_SHIFT_BITS)
}

/// Combines a response's request id and the length of its outcome text into a cheap hash.
///
/// The simulator uses the hash to check that two runs with the same seed are identical.
const fn response_fingerprint(request: RequestId, outcome: &str) -> u64 {
    request.0 ^ outcome.len() as u64
}
