//! Processes a simulated node's outputs: disk writes, messages, applied commands and responses.

use plimsoll::raft::{AppliedCommand, Node, RequestId, Response, StateChange};

use super::network::Packet;
use super::random_faults::draw_message_fault;
use super::{Event, HostIndex, World, host_of};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::Violation;
use crate::rng::mix;
use crate::trace::{EventKind, RaftMessage};

/// Factor that makes network faults more likely for bootstrap messages, because those messages are rare.
const HELLO_FAULT_FACTOR: u32 = 8;

impl World {
    /// Handles a node's pending disk writes, messages, applied commands, responses and snapshot.
    ///
    /// Then checks the node's invariants.
    pub(super) fn process_outputs(&mut self, index: HostIndex) -> Result<(), Violation> {
        while let Some(write) = self.poll_node(index, Node::poll_disk_write) {
            self.enqueue_disk_write(index, write);
        }
        while let Some(envelope) = self.poll_node(index, Node::poll_transmit) {
            let host = &self.hosts[index];
            let durability_check = host.durable.check_message(&envelope, &host.received_entries);
            // Send the message even if the check has failed, so that the trace contains it.
            self.send(index, Packet::Member(Box::new(envelope)));
            durability_check?;
        }

        // Report the applied commands before the responses that depend on them.
        while let Some(change) = self.poll_node(index, Node::poll_state_change) {
            self.handle_state_change(index, &change)?;
        }
        while let Some(response) = self.poll_node(index, Node::poll_response) {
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
        poll(self.hosts[index].node.as_mut()?)
    }

    /// Checks a change of a node's state machine, and reports it to the simulated clients.
    fn handle_state_change(
        &mut self,
        host: HostIndex,
        change: &StateChange,
    ) -> Result<(), Violation> {
        let mut is_first_to_apply = false;
        match change {
            StateChange::Installed { index } => {
                self.run.coverage.count_situation(Situation::SnapshotInstalled);
                self.run.record_and_hash(Some(host), EventKind::Install { index: *index }, *index);
            }
            StateChange::Applied(applied) => {
                let event = EventKind::Apply { index: applied.index, term: applied.term };
                self.record_with_contents(host, event, applied.index);
                // Check each command only once, on the first node that applies it.
                is_first_to_apply = self.checker.machines.is_new(applied);
                if is_first_to_apply {
                    self.check_new_command(host, applied)?;
                }
            }
        }

        // Report the change to the simulated clients.
        self.call_workload(|workload, context| {
            workload.progress(host, change, is_first_to_apply, context);
        });
        Ok(())
    }

    /// Checks the effect of a command, the first time that any node applies it.
    fn check_new_command(
        &mut self,
        index: HostIndex,
        applied: &AppliedCommand,
    ) -> Result<(), Violation> {
        let node = self.hosts[index].node().expect("only a running node applies commands");
        self.checker.machines.check_applied(applied, node.machine().epoch())?;

        // Check that the command expires keys neither too early nor too late. The check also
        // reports the rare case that a key expires under a later leader than the one that wrote it.
        let conditions = self.expiry_conditions(applied);
        let has_expired_under_later_leader =
            self.checker.expiry.check_applied(applied, conditions)?;
        if has_expired_under_later_leader {
            self.run.coverage.count_situation(Situation::ExpiredUnderOther);
        }
        Ok(())
    }

    /// Passes a response to the sender of the request: a simulated client or the operator.
    fn handle_response(&mut self, index: HostIndex, response: Response) -> Result<(), Violation> {
        let open_requests = &mut self.hosts[index].open_requests;
        let Some(request) = open_requests.remove(&response.request) else { return Ok(()) };
        if let Err(failure) = &response.result {
            self.check_read_may_fail(index, failure, &request)?;
        }

        let outcome = match &response.result {
            Ok(_) => "done",
            Err(failure) => failure.outcome.as_str(),
        };
        let event = EventKind::Answer { request: request.id.0, how: outcome };
        self.run.record_and_hash(Some(index), event, response_fingerprint(request.id, outcome));

        // Replace the node's local request id with the sender's id.
        let response = Response { request: request.id, ..response };
        if self.operator.has_sent(request.id) {
            self.operator.handle_response(&response, &mut self.run.coverage);
        } else {
            self.call_workload(|workload, context| workload.respond(index, response, context));
        }
        Ok(())
    }

    /// Sends a message over the simulated network. Faults may drop, duplicate or delay it.
    pub(super) fn send(&mut self, from: HostIndex, packet: Packet) {
        let to = host_of(packet.to());
        if !self.hosts.indexes().contains(&to) {
            return;
        }

        // The id of the message seeds the random choices of its delay and its fault.
        let sequence_number = self.network.next_message_number(from, to);
        let message_id = Subject::Message { from, to, n: sequence_number };

        // A cut link loses the message. A clogged link keeps it until the fault ends.
        let summary = RaftMessage::from_packet(&packet);
        let is_cut = self.network.is_cut(from, to);
        let event = if is_cut { EventKind::SendLost(summary) } else { EventKind::Send(summary) };
        // Scramble the fingerprint, so that sending and receiving add different values to the hash.
        let send_fingerprint = mix(summary.fingerprint());
        self.run.record_and_hash(Some(from), event, send_fingerprint);
        if is_cut {
            return;
        }
        let Some(packet) = self.network.pass_unless_clogged(from, to, packet) else { return };

        // A dropped message has no arrival, and a duplicated message has two.
        let fault = self.choose_message_fault(from, message_id, &packet);
        let delay_us = self.run.link_delay_us(message_id);
        let arrivals = self.network.arrivals((from, to), packet, self.run.now_us, delay_us, fault);
        for (arrival_us, packet) in arrivals {
            self.queue.push(arrival_us, Event::Deliver(packet));
        }
    }

    /// Decides at random whether a message is dropped, duplicated or delayed. Records the fault.
    fn choose_message_fault(
        &mut self,
        from: HostIndex,
        message_id: Subject,
        packet: &Packet,
    ) -> Option<Fault> {
        if self.run.is_healed {
            return None;
        }
        let is_hello = matches!(packet, Packet::Hello { .. });
        let rate_factor = if is_hello { HELLO_FAULT_FACTOR } else { 1 };
        let fault = self
            .run
            .draw_fault(message_id, |rates, rng| draw_message_fault(rates, rate_factor, rng))?;

        self.stability.message_faults += 1;
        self.run.coverage.count_fault(fault.kind);
        let fault_event = EventKind::Troubled(RaftMessage::from_packet(packet), fault);
        self.run.record_and_hash(Some(from), fault_event, fault.kind as u64);
        Some(fault)
    }
}

/// Hashes a response, for the check that two simulations with the same seed are identical.
const fn response_fingerprint(request: RequestId, outcome: &str) -> u64 {
    // The length of the text is a cheap stand-in for a hash of the text.
    request.0 ^ outcome.len() as u64
}
