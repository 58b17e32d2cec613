//! Processes a Raft member's outputs: disk writes, messages, applied commands and responses.

use plimsoll::raft::{Node, Response, StateChange};

use super::RaftPart;
use crate::coverage::Situation;
use crate::faults::random::draw_message_fault;
use crate::names::host_of;
use crate::packet::RaftPacket;
use crate::promises::Violation;
use crate::rng::mix;
use crate::trace::{EventKind, RaftMessage};
use crate::world::events::{HostIndex, Packet};

/// Factor that makes network faults more likely for hello messages.
///
/// Nodes send hellos only to start a cluster, so the usual fault rate would rarely hit one.
const HELLO_FAULT_RATE_FACTOR: u32 = 8;

impl RaftPart<'_> {
    /// Carries out the work that a node has requested, such as disk writes and messages.
    ///
    /// Then checks the node's invariants.
    pub(super) fn process_outputs(&mut self, index: HostIndex) -> Result<(), Violation> {
        while let Some(write) = self.poll_node(index, Node::poll_disk_write) {
            self.hosts[index].raft.observer.record_write(&write);
            self.enqueue_disk_write(index, write);
        }

        // A node must sync a vote or a log entry before it acknowledges it. We send the message
        // even if the check fails, so that the failure report shows the message.
        while let Some(envelope) = self.poll_node(index, Node::poll_transmit) {
            let host = &mut self.hosts[index];
            host.raft.observer.record_sent(&envelope);
            let check_result =
                host.raft.durable.check_message(&envelope, &host.raft.received_entries);
            let check_result = check_result.and(host.raft.campaign_monitor.check_sent(&envelope));
            self.send(index, RaftPacket::Member(Box::new(envelope)));
            check_result?;
        }

        // Handle state machine changes first, because the responses depend on them.
        while let Some(change) = self.poll_node(index, Node::poll_state_change) {
            let raft = &mut self.hosts[index].raft;
            raft.observer.record_state_change(&change);
            raft.disk_queue.commands_since_snapshot = match change {
                StateChange::Applied(_) => raft.disk_queue.commands_since_snapshot + 1,
                StateChange::Installed { .. } => 0,
            };
            self.handle_state_change(index, &change)?;
        }
        while let Some(response) = self.poll_node(index, Node::poll_response) {
            self.hosts[index].raft.observer.record_response(&response);
            self.handle_response(index, response)?;
        }

        if let Some(job) = self.poll_node(index, Node::poll_snapshot) {
            self.schedule_snapshot(index, job);
        }
        self.schedule_disk_write(index);

        self.check_node(index)
    }

    /// Returns the next output of a node, or None if the node has no output or is down.
    fn poll_node<T>(
        &mut self,
        index: HostIndex,
        poll: impl FnOnce(&mut Node) -> Option<T>,
    ) -> Option<T> {
        poll(self.hosts[index].raft.node.as_mut()?)
    }

    /// Handles a command that a node has applied, or a snapshot that it has installed.
    ///
    /// Checks the invariants for a new command, and notifies the simulated clients.
    fn handle_state_change(
        &mut self,
        host: HostIndex,
        change: &StateChange,
    ) -> Result<(), Violation> {
        let mut is_new_command = false;
        match change {
            StateChange::Installed { index: snapshot_index } => {
                self.run.coverage.count_situation(Situation::SnapshotInstalled);
                self.run.record_and_hash(
                    Some(host),
                    EventKind::Install { index: *snapshot_index },
                    *snapshot_index,
                );
            }
            StateChange::Applied(command) => {
                let event = EventKind::Apply { index: command.index, term: command.term };
                self.record_with_contents(host, event, command.index);

                // All nodes apply the same commands. Check each only when the first node does.
                is_new_command = self.raft.checker.machines.is_new(command);
                if is_new_command {
                    let node =
                        self.hosts[host].node().expect("only a running node applies commands");
                    self.raft.checker.machines.check_applied(node, command)?;
                    crate::promises::check_format_of_command(node, command)?;

                    let has_expired_key_of_earlier_leader = self.check_key_expiry(command)?;
                    if has_expired_key_of_earlier_leader {
                        self.run.coverage.count_situation(Situation::ExpiredUnderOther);
                    }
                }
            }
        }

        self.call_workload(|workload, context| {
            workload.progress(host, change, is_new_command, context);
        });
        Ok(())
    }

    /// Passes a response to the sender of the request: a simulated client or the operator.
    fn handle_response(&mut self, index: HostIndex, response: Response) -> Result<(), Violation> {
        let local_id = response.request;
        let Some(request) = self.hosts[index].raft.open_requests.remove(&local_id) else {
            return Ok(());
        };

        if let Err(failure) = &response.result {
            self.check_failure_is_justified(index, failure, &request)?;
        }

        let response = Response { request: request.id, ..response };
        let outcome = match &response.result {
            Ok(_) => "done",
            Err(failure) => failure.outcome.as_str(),
        };
        let event = EventKind::Answer { request: request.id.0, how: outcome };
        self.run.record_and_hash(Some(index), event, request.id.0 ^ outcome.len() as u64);
        if self.raft.operator.has_sent(request.id) {
            self.raft.operator.handle_response(&response, &mut self.run.coverage);
        } else {
            self.call_workload(|workload, context| workload.respond(index, response, context));
        }
        Ok(())
    }

    /// Sends a packet over the simulated network, which may drop, duplicate or delay it.
    pub(super) fn send(&mut self, from: HostIndex, packet: RaftPacket) {
        let to = host_of(packet.to());
        if to >= self.hosts.count() {
            return;
        }
        let message = RaftMessage::from_packet(&packet);
        let is_lost = self.network.is_cut(from, to);
        let event = if is_lost { EventKind::SendLost(message) } else { EventKind::Send(message) };
        // `mix` gives the send another fingerprint than the receipt of the same message.
        self.run.record_and_hash(Some(from), event, mix(message.fingerprint()));

        let is_hello = matches!(packet, RaftPacket::Hello { .. });
        let factor = if is_hello { HELLO_FAULT_RATE_FACTOR } else { 1 };
        let id = self.network.next_message_id(from, to);
        self.network.send(self.run, from, id, Packet::Raft(packet), |run| {
            let fault = run.draw_fault(id, |rates, rng| draw_message_fault(rates, factor, rng))?;
            // The fault may explain a failed read.
            self.raft.stability.message_faults += 1;
            run.coverage.count_fault(fault.kind);
            run.record_and_hash(Some(from), EventKind::Troubled(message, fault), fault.kind as u64);
            Some(fault)
        });
    }
}
