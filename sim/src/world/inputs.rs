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
use super::{Event, HostIndex, ProcessEvent, SentRequest, World, host_of};
use crate::coverage::Situation;
use crate::invariants::{OPERATION_ENDS, Violation};
use crate::names::NodeName;
use crate::trace::Seconds;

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

    /// Schedules the next timer tick of a node. The interval follows the node's own clock, which
    /// may drift.
    pub(super) fn schedule_next_tick(&mut self, index: HostIndex) {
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
        self.schedule_next_tick(index);
        self.trace_tick(index);

        // A node that has no cluster yet runs the bootstrap protocol instead of Raft.
        let host = &mut self.hosts[index];
        if host.is_bootstrapping() {
            return self.call_bootstrap_node(index, Bootstrap::handle_tick);
        }

        // Count the tick, so that we can detect an election that starts too early.
        host.campaign_monitor.tick();
        self.call_node(index, Node::handle_tick)?;

        // On each tick, the node must time out the requests that are past their deadline.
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
        let resumed_process = host.current_process();

        // A paused leader may have been replaced meanwhile. The coverage report counts this case.
        let own_term = host.last_term_as_leader();
        let has_newer_leader =
            self.hosts.iter().any(|other| other.last_term_as_leader() > own_term);
        if pause.was_leader && has_newer_leader {
            self.run.coverage.count_situation(Situation::PausedLeaderReturns);
        }
        self.trace_resume(index);

        // The node needs a moment to catch up, so the cluster is unstable and reads may time out.
        self.mark_cluster_unstable();

        // Catch up on the messages, requests and disk operations that waited during the pause.
        for event in pause.postponed_events {
            self.handle_event(event)?;
        }

        // Each tick schedules the next one, and the pause has broken that chain. So we tick once to
        // get it going again, unless one of the postponed events has crashed the process.
        let is_still_running = self.hosts[index].current_process() == resumed_process;
        if is_still_running {
            self.tick(index)?;
        }
        Ok(())
    }

    /// Delivers a message to its receiver, or reports to the sender that the receiver is down.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        let sender = host_of(packet.from());
        let receiver = host_of(packet.to());

        // If the receiver is down, the sender gets a "connection refused" after a network delay.
        if !self.is_receiver_listening(&packet) {
            let connection_refused = ProcessEvent::Unreachable { peer: packet.to() };
            self.schedule_for_process(sender, self.run.min_link_delay_us(), connection_refused);
            return Ok(());
        }

        // A paused receiver gets the packet when it resumes.
        if self.hosts[receiver].is_paused() {
            self.hosts[receiver].postpone(Event::Deliver(packet));
            return Ok(());
        }

        self.trace_received_packet(receiver, &packet);
        match packet {
            // Nodes send hellos to find each other when they start a cluster.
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
        // The simulator observes the message before the node handles it.
        self.count_message_for_coverage(&envelope);

        // Remember which log entries the node receives, to check its acknowledgements later.
        // `record_append` ignores all messages except appends.
        let host = &mut self.hosts[receiver];
        host.received_entries.record_append(&envelope);

        // A node must not campaign (start an election) while it hears from a leader. The monitor
        // checks this rule, so it must see the message too.
        let node = host.node.as_ref().expect("only a running node receives messages");
        host.campaign_monitor.record_message(&envelope, node);

        self.call_node(receiver, |node, now| node.handle_message(envelope, now))
    }

    fn count_message_for_coverage(&mut self, envelope: &Envelope) {
        // Count the rare messages, to show whether the simulations reach them.
        let coverage = &mut self.run.coverage;
        match &envelope.body {
            // A follower forwards a client's request to the leader.
            Body::Forward { .. } => coverage.count_situation(Situation::Forwarded),
            // The receiver of a forwarded request declines it.
            Body::Decline { .. } => coverage.count_situation(Situation::Declined),
            // A node learns that it was removed from the cluster.
            Body::NotMember { .. } => coverage.count_removal_notice(),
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
        sent: Box<SentRequest>,
    ) -> Result<(), Violation> {
        // A node that is down refuses the request, and a paused node gets it when it resumes.
        let host = &mut self.hosts[index];
        if !host.is_up() {
            self.refuse_request(index, sent.id);
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(Event::ReceiveRequest { node: index, request: sent });
            return Ok(());
        }
        self.trace_received_request(index, sent.id);

        // Track the request until the node responds, so that we can check the response.
        let open_request = self.new_request_record(index, &sent);
        let deadline_ms = open_request.deadline_ms;

        // The node doesn't see the sender's request id. We give it a local id instead, and store
        // the open request under that id until the response arrives.
        let host = &mut self.hosts[index];
        host.last_local_request_id += 1;
        let local_id = RequestId(host.last_local_request_id);
        host.open_requests.insert(local_id, open_request);
        self.call_node(index, |node, now| {
            node.handle_request(local_id, sent.request, deadline_ms, now);
        })
    }

    /// Creates the record with which the simulator tracks a request until the node responds.
    fn new_request_record(&self, index: HostIndex, sent: &SentRequest) -> OpenRequest {
        // The node measures the timeout on its own clock, which may drift.
        let node_now_ms = self.hosts[index].now(self.run.now_us).monotonic_ms;
        OpenRequest {
            id: sent.id,
            deadline_ms: node_now_ms + sent.timeout_ms,

            // If the request fails, these fields tell us whether a fault excuses the failure.
            is_read_that_must_succeed: self.is_read_that_must_succeed(index, sent),
            received_us: self.run.now_us,
            message_faults_at_arrival: self.stability.message_faults,
        }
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
