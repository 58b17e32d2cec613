//! Passes timer ticks, messages and requests to the nodes of a simulated cluster.
//!
//! A node does no IO itself. This module and `outputs` do the work of the production driver, and
//! each wait becomes an event in simulated time.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait until the pause ends;
//! messages beyond a limit are lost.

use std::collections::VecDeque;

use plimsoll::raft::{Body, Bootstrap, Envelope, Node, Now, RequestId};

use super::host::{OpenRequest, Pause};
use super::network::Packet;
use super::{Event, HashedEvent, HostIndex, ProcessEvent, SentRequest, World, host_of};
use crate::coverage::Situation;
use crate::invariants::{OPERATION_ENDS, Violation};
use crate::names::NodeName;
use crate::trace::{EventKind, RaftMessage, Seconds};

impl World {
    /// Passes an input to a running node, and processes the node's outputs.
    pub(super) fn call_node(
        &mut self,
        index: HostIndex,
        handle_input: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.node.as_mut() else { return Ok(()) };
        handle_input(node, now);
        self.process_outputs(index)
    }

    /// Schedules the next timer tick of a node. The interval follows the node's own clock, which may drift.
    pub(super) fn schedule_tick(&mut self, index: HostIndex) {
        let host = &self.hosts[index];
        let tick_us = host.clock.timer_expiry_us(self.run.now_us, self.run.plan.tick_ms * 1_000);
        self.queue.push(tick_us, Event::Process(host.current_process(), ProcessEvent::Tick));
    }

    /// Advances the timer of a node by one tick, and schedules the next tick.
    pub(super) fn tick(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A paused node has no ticks. `resume` restarts the timer when the pause ends.
        if self.hosts[index].is_paused() {
            return Ok(());
        }
        self.schedule_tick(index);

        // The tick goes into the trace, and into the hash that compares two runs.
        self.run.record_and_hash(Some(index), EventKind::Tick, HashedEvent::Tick.fingerprint());

        let host = &mut self.hosts[index];
        if host.bootstrap_node.is_some() {
            return self.call_bootstrap_node(index, Bootstrap::handle_tick);
        }
        host.election_checker.tick();
        self.call_node(index, Node::handle_tick)?;
        self.check_no_request_is_overdue(index)
    }

    /// Checks that a node has responded to all requests whose deadline has passed.
    fn check_no_request_is_overdue(&self, index: HostIndex) -> Result<(), Violation> {
        let host = &self.hosts[index];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let overdue = host.open_requests.values().find(|request| request.deadline_ms <= now_ms);
        let Some(overdue) = overdue else { return Ok(()) };
        Err(OPERATION_ENDS.broken(format!(
            "{} received request {} at {} and has not responded, although the deadline has passed \
             {} ms ago",
            NodeName(index),
            overdue.id.0,
            Seconds(overdue.received_us),
            now_ms - overdue.deadline_ms
        )))
    }

    /// Pauses a node, as if the operating system had suspended its process.
    pub(super) fn pause(&mut self, index: HostIndex, duration_us: u64) {
        let host = &mut self.hosts[index];
        host.pause =
            Some(Pause { postponed_events: VecDeque::new(), was_leader: host.is_leader() });
        self.schedule_for_process(index, duration_us, ProcessEvent::Resume);
    }

    /// Ends the pause of a node, and processes all events that have waited.
    pub(super) fn resume(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let Some(pause) = host.pause.take() else { return Ok(()) };
        let process = host.current_process();

        let own_term = host.last_term_as_leader();
        let has_newer_leader =
            self.hosts.iter().any(|other| other.last_term_as_leader() > own_term);
        if pause.was_leader && has_newer_leader {
            self.run.coverage.count_situation(Situation::PausedLeaderReturns);
        }
        let text = "continues after a pause";
        self.run.record_text(Some(index), text, HashedEvent::Resume.fingerprint());

        // The pause is an excuse for reads that have failed until now.
        self.stability.mark_unstable_until(self.run.now_us);

        for event in pause.postponed_events {
            self.handle_event(event)?;
        }

        // Restart the timer, unless one of the events has ended the process.
        if self.hosts[index].current_process() == process {
            self.tick(index)?;
        }
        Ok(())
    }

    /// Delivers a message to its receiver, or reports to the sender that the receiver is down.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        let sender = host_of(packet.from());
        let receiver = host_of(packet.to());
        if !self.is_receiver_listening(&packet) {
            let connection_refused = ProcessEvent::Unreachable { peer: packet.to() };
            self.schedule_for_process(sender, self.run.plan.link_us_min, connection_refused);
            return Ok(());
        }
        if self.hosts[receiver].is_paused() {
            self.hosts[receiver].postpone(Event::Deliver(packet));
            return Ok(());
        }

        let summary = RaftMessage::from_packet(&packet);
        self.run.record_and_hash(
            Some(receiver),
            EventKind::Receive(summary),
            summary.fingerprint(),
        );
        match packet {
            Packet::Hello { hello, .. } => self.handle_hello(receiver, *hello),
            Packet::Member(envelope) => self.handle_member_message(receiver, *envelope),
        }
    }

    fn is_receiver_listening(&self, packet: &Packet) -> bool {
        let host = &self.hosts[host_of(packet.to())];
        match packet {
            Packet::Member(_) => host.is_up(),
            // A node with a new disk has a new id, and refuses bootstrap messages to its old id.
            Packet::Hello { to, .. } => host.is_up_or_bootstrapping() && host.id == *to,
        }
    }

    fn handle_member_message(
        &mut self,
        receiver: HostIndex,
        envelope: Envelope,
    ) -> Result<(), Violation> {
        self.count_rare_message(&envelope);

        // Later checks of acknowledgements and elections depend on what the node has received.
        let host = &mut self.hosts[receiver];
        host.received_entries.record_append(&envelope);
        let node = host.node.as_ref().expect("only a running node receives messages");
        host.election_checker.record_message(&envelope, node);

        self.call_node(receiver, |node, now| node.handle_message(envelope, now))
    }

    /// Counts a message for the coverage report if its kind is rare, such as a forwarded request.
    fn count_rare_message(&mut self, envelope: &Envelope) {
        match &envelope.body {
            Body::Forward { .. } => self.run.coverage.count_situation(Situation::Forwarded),
            Body::Decline { .. } => self.run.coverage.count_situation(Situation::Declined),
            // A removed node learns of its removal.
            Body::NotMember { .. } => self.run.coverage.count_situation(Situation::RemovedTold),
            Body::Raft(_)
            | Body::ForwardChange { .. }
            | Body::Chunk { .. }
            | Body::ChunkReceived { .. } => {}
        }
    }

    /// Passes a request to a node. A node that is down refuses the request immediately.
    pub(super) fn receive_request(
        &mut self,
        index: HostIndex,
        request: Box<SentRequest>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if !host.is_up() {
            self.refuse_request(index, request.id);
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(Event::ReceiveRequest { node: index, request });
            return Ok(());
        }

        let SentRequest { id, request, timeout_ms } = *request;
        let deadline_ms = host.now(self.run.now_us).monotonic_ms + timeout_ms;
        let RequestId(request_number) = id;
        let fingerprint = request_number;
        self.record_with_contents(index, EventKind::Ask { request: request_number }, fingerprint);

        // Remember the request for later checks. A read in a stable cluster must not time out.
        let open_request = OpenRequest {
            id,
            deadline_ms,
            is_read_in_stable_cluster: self.is_read_in_stable_cluster(index, &request, timeout_ms),
            received_us: self.run.now_us,
            message_faults_at_arrival: self.stability.message_faults,
        };

        // As in production, the node uses its own request ids, which start at 1 in each process.
        let host = &mut self.hosts[index];
        host.request_count += 1;
        let local_id = RequestId(host.request_count);
        host.open_requests.insert(local_id, open_request);
        self.call_node(index, |node, now| node.handle_request(local_id, request, deadline_ms, now))
    }

    /// Reports to the sender of a request that the node is down.
    fn refuse_request(&mut self, index: HostIndex, id: RequestId) {
        if self.operator.has_sent(id) {
            self.operator.forget_request(id);
        } else {
            self.call_workload(|workload, context| workload.refuse(index, id, context));
        }
    }
}
