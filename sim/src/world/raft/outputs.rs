//! Processes a Raft member's outputs: disk writes, messages, applied commands and responses.

use plimsoll::raft::{AppliedCommand, Node, Response, StateChange};

use super::RaftPacket;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::faults::random::draw_message_fault;
use crate::promises::Violation;
use crate::world::{HostIndex, Packet, World};

/// Factor that makes network faults more likely for hello messages.
///
/// Nodes send hellos only to start a cluster, so the usual fault rate would rarely hit one.
const HELLO_FAULT_RATE_FACTOR: u32 = 8;

impl World {
    /// Carries out the work that a node has requested, such as disk writes and messages.
    ///
    /// Then checks the node's invariants.
    pub(super) fn process_outputs(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A node does no IO itself. After each input, we poll it for the work that it wants done.
        while let Some(write) = self.poll_node(index, Node::poll_disk_write) {
            self.hosts[index].raft.observer.record_write(&write);
            self.enqueue_disk_write(index, write);
        }

        // A node must sync a vote or a log entry before it acknowledges it. We send the message
        // even if the check fails, so that the failure report shows the message.
        while let Some(envelope) = self.poll_node(index, Node::poll_transmit) {
            let host = &mut self.hosts[index];
            host.raft.observer.record_sent(&envelope);
            let check_result = host.check_synced_before_sending(&envelope);
            let check_result = check_result.and(host.raft.campaign_monitor.check_sent(&envelope));
            self.send(index, Packet::Raft(RaftPacket::Member(Box::new(envelope))));
            check_result?;
        }

        // Handle state machine changes first, because the responses depend on them.
        while let Some(change) = self.poll_node(index, Node::poll_state_change) {
            self.hosts[index].raft.observer.record_state_change(&change);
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
        // A node's state machine changes by installing a snapshot or by applying a command.
        let mut is_new_command = false;
        match change {
            StateChange::Installed { index: snapshot_index } => {
                self.run.coverage.count_situation(Situation::SnapshotInstalled);
                self.trace_installed_snapshot(host, *snapshot_index);
            }
            StateChange::Applied(command) => {
                self.trace_applied_command(host, command);

                // All nodes apply the same commands. Check each only when the first node does.
                is_new_command = self.raft.checker.machines.is_new(command);
                if is_new_command {
                    self.check_new_command(host, command)?;
                }
            }
        }

        // Tell the workload (the simulated clients) that this node's state machine has changed.
        self.call_workload(|workload, context| {
            workload.progress(host, change, is_new_command, context);
        });
        Ok(())
    }

    /// Checks a command's result against the invariants of the state machine and of key expiry.
    ///
    /// Called only for the first node that applies the command.
    fn check_new_command(
        &mut self,
        host: HostIndex,
        applied: &AppliedCommand,
    ) -> Result<(), Violation> {
        // Check the command's result, such as the versions of the keys that it wrote.
        let node = self.hosts[host].node().expect("only a running node applies commands");
        self.raft.checker.machines.check_applied(node, applied)?;
        self.check_format(host, applied)?;

        // Check that keys expire on time, and count a rare case for the coverage report.
        let has_expired_key_of_earlier_leader = self.check_key_expiry(applied)?;
        if has_expired_key_of_earlier_leader {
            self.run.coverage.count_expiry_under_later_leader();
        }
        Ok(())
    }

    /// Passes a response to the sender of the request: a simulated client or the operator.
    fn handle_response(&mut self, index: HostIndex, response: Response) -> Result<(), Violation> {
        // A request has two ids: the sender's own, and a local id that the node uses. The node
        // responds with the local id, by which we find the request.
        let local_id = response.request;
        let Some(request) = self.hosts[index].raft.open_requests.remove(&local_id) else {
            return Ok(());
        };

        // If the request has failed, check that it was allowed to fail.
        if let Err(failure) = &response.result {
            self.check_failure_is_justified(index, failure, &request)?;
        }

        // Pass the response on under the sender's id. The sender is either the simulated operator
        // (an administrator who changes the membership) or the workload (the simulated clients).
        let response = Response { request: request.id, ..response };
        self.trace_response(index, &response);
        if self.raft.operator.has_sent(request.id) {
            self.raft.operator.handle_response(&response, &mut self.run.coverage);
        } else {
            self.call_workload(|workload, context| workload.respond(index, response, context));
        }
        Ok(())
    }

    /// Decides at random whether a packet is dropped, duplicated or delayed. Records the fault.
    pub(crate) fn choose_raft_packet_fault(
        &mut self,
        from: HostIndex,
        packet_id: Subject,
        packet: &RaftPacket,
    ) -> Option<Fault> {
        // A hello is a packet with which nodes find each other to start a cluster. Hellos are rare,
        // so we raise their fault rate.
        let is_hello = matches!(packet, RaftPacket::Hello { .. });
        let rate_factor = if is_hello { HELLO_FAULT_RATE_FACTOR } else { 1 };
        let fault = self
            .run
            .draw_fault(packet_id, |rates, rng| draw_message_fault(rates, rate_factor, rng))?;

        // Count the fault, because it may explain a failed read. Also report it and trace it.
        self.raft.stability.message_faults += 1;
        self.run.coverage.count_fault(fault.kind);
        self.trace_packet_fault(from, packet, fault);
        Some(fault)
    }
}
