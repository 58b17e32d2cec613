//! Passes timer ticks, messages and requests to the Raft members.
//!
//! A node does no IO itself. This module and `outputs` do the work of the production driver, and
//! each wait becomes an event in simulated time.

use plimsoll::raft::{Body, Bootstrap, Envelope, Node, Now, RequestId};

use super::RaftPart;
use crate::coverage::Situation;
use crate::names::{NodeName, host_of};
use crate::packet::RaftPacket;
use crate::promises::{OPERATION_ENDS, Violation};
use crate::trace::{EventKind, RaftMessage, Seconds};
use crate::world::events::{Event, HostIndex, RaftEvent, RaftProcessEvent, SentRequest};
use crate::world::host::raft::OpenRequest;

impl RaftPart<'_> {
    /// Passes an input to a running node, and processes the node's outputs.
    pub(super) fn call_node(
        &mut self,
        index: HostIndex,
        handle_input: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.raft.node.as_mut() else { return Ok(()) };
        handle_input(node, now);
        self.process_outputs(index)
    }

    /// Schedules the next timer tick of a node. The interval follows the node's own clock, which
    /// may drift.
    pub(super) fn schedule_next_tick(&mut self, index: HostIndex) {
        let host = &self.hosts[index];
        let tick_us = host.clock.timer_expiry_us(self.run.now_us, self.run.plan.tick_ms * 1_000);
        let tick =
            Event::Process(self.run.current_process(host.index), RaftProcessEvent::Tick.into());
        self.run.queue.push(tick_us, tick);
    }

    /// Advances a Raft member by one tick, and schedules the next tick.
    pub(crate) fn tick(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A paused node has no ticks. `resume` restarts the timer when the pause ends.
        if let Some(pause) = &mut self.hosts[index].pause {
            pause.has_missed_raft_tick = true;
            return Ok(());
        }
        self.schedule_next_tick(index);
        self.run.trace_tick(index);

        let host = &mut self.hosts[index];
        if host.is_bootstrapping() {
            return self.call_bootstrap_node(index, Bootstrap::handle_tick);
        }

        // Count the tick, so that we can detect an election that starts too early.
        host.raft.campaign_monitor.tick();
        self.call_node(index, Node::handle_tick)?;

        self.check_no_request_is_overdue(index)
    }

    /// Checks that a node has responded to all requests whose deadline has passed.
    fn check_no_request_is_overdue(&self, index: HostIndex) -> Result<(), Violation> {
        let host = &self.hosts[index];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let overdue =
            host.raft.open_requests.values().find(|request| request.deadline_ms <= now_ms);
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

    /// Simulates a refused connection: after a network delay, the sender learns the peer is down.
    pub(crate) fn refuse_connection(&mut self, packet: &RaftPacket) {
        let refusal = RaftProcessEvent::Unreachable { peer: packet.to() };
        self.run.schedule_for_process(host_of(packet.from()), self.run.plan.link_us_min, refusal);
    }

    /// Passes a message to a node that is listening and not paused.
    pub(crate) fn receive_raft_packet(&mut self, packet: RaftPacket) -> Result<(), Violation> {
        let receiver = host_of(packet.to());
        let message = RaftMessage::from_packet(&packet);
        let event = EventKind::Receive(message);
        self.run.record_and_hash(Some(receiver), event, message.fingerprint());
        match packet {
            RaftPacket::Hello { hello, .. } => self.handle_hello(receiver, *hello),
            RaftPacket::Member(envelope) => self.handle_member_message(receiver, *envelope),
        }
    }

    pub(crate) fn is_listening_for_raft(&self, packet: &RaftPacket) -> bool {
        let host = &self.hosts[host_of(packet.to())];
        match packet {
            RaftPacket::Member(_) => host.is_up(),
            // A node with a new disk has a new id, and refuses bootstrap messages to its old id.
            RaftPacket::Hello { to, .. } => host.is_up_or_bootstrapping() && host.id == *to,
        }
    }

    fn handle_member_message(
        &mut self,
        receiver: HostIndex,
        envelope: Envelope,
    ) -> Result<(), Violation> {
        let coverage = &mut self.run.coverage;
        match &envelope.body {
            Body::Forward { .. } => coverage.count_situation(Situation::Forwarded),
            Body::Decline { .. } => coverage.count_situation(Situation::Declined),
            Body::NotMember { .. } => coverage.count_situation(Situation::RemovedTold),
            _ => {}
        }

        // Remember which log entries the node receives, to check its acknowledgements later.
        // `record_append` ignores all messages except appends.
        let host = &mut self.hosts[receiver];
        host.raft.received_entries.record_append(&envelope);

        // A node must not campaign (start an election) while it hears from a leader. The monitor
        // checks this rule, so it must see the message too.
        let node = host.raft.node.as_ref().expect("only a running node receives messages");
        host.raft.campaign_monitor.record_message(&envelope, node);
        host.raft.observer.record_received(node, &envelope);

        // The pre-votes of an earlier campaign can wait for a sync, and leave after the notice.
        let is_synced = host.raft.disk_queue.entries_to_check.is_empty();
        if is_synced {
            host.raft.campaign_monitor.record_removal_notice(&envelope, node);
        }

        self.call_node(receiver, |node, now| node.handle_message(envelope, now))
    }

    /// Passes a request to a node. A node that is down refuses the request immediately.
    pub(super) fn receive_request(
        &mut self,
        index: HostIndex,
        mut sent: Box<SentRequest>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if !host.is_up() {
            if self.raft.operator.has_sent(sent.id) {
                self.raft.operator.forget_request(sent.id);
            } else {
                self.call_workload(|workload, context| workload.refuse(index, sent.id, context));
            }
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(RaftEvent::ReceiveRequest { node: index, request: sent }.into());
            return Ok(());
        }
        self.record_with_contents(index, EventKind::Ask { request: sent.id.0 }, sent.id.0);
        self.add_deadlines(&mut sent.request);

        // The node measures the timeout on its own clock, which may drift.
        let node_now_ms = self.hosts[index].now(self.run.now_us).monotonic_ms;
        let open_request = OpenRequest {
            id: sent.id,
            deadline_ms: node_now_ms + sent.timeout_ms,

            // If the request fails, we use these fields to check that a fault explains the failure.
            is_read_that_must_succeed: self.is_read_that_must_succeed(index, &sent),
            received_us: self.run.now_us,
            message_faults_at_arrival: self.raft.stability.message_faults,
        };
        let deadline_ms = open_request.deadline_ms;

        // The node doesn't see the sender's request id. We give it a local id instead, and store
        // the open request under that id until the response arrives.
        let host = &mut self.hosts[index];
        host.raft.last_local_request_id += 1;
        let local_id = RequestId(host.raft.last_local_request_id);
        host.raft.open_requests.insert(local_id, open_request);
        host.raft.observer.record_request(local_id, &sent.request);

        // A leader counts its timestamps from its election, so no request can be older.
        let since_election_ms = self.run.now_us / 1_000 - host.raft.leader_since_us / 1_000;
        let backdating_ms = since_election_ms.min(host.raft.backdating_ms.into());
        self.call_node(index, |node, now| {
            let now = Now { monotonic_ms: now.monotonic_ms - backdating_ms, ..now };
            node.handle_request(local_id, sent.request, deadline_ms, now);
        })
    }
}
