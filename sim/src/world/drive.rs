//! Passes inputs to the nodes of a simulated cluster, and carries out their outputs.
//!
//! This module does the work of the production driver. Each wait becomes an event in simulated
//! time.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait in an inbox; messages
//! beyond a limit are lost.

use std::collections::VecDeque;

use plimsoll::limits::RAFT_PERSISTS_MAX;
use plimsoll::raft::{
    AppliedCommand, Body, Bootstrap, DiskWrite, Envelope, Node, Now, Request, RequestId, Response,
    Role, StateChange,
};

use super::network::Packet;
use super::node::OpenRequest;
use super::random_faults::draw_message;
use super::{Event, HashedEvent, SentRequest, World, host_of};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::invariants::{OPERATION_ENDS, Violation};
use crate::names::NodeName;
use crate::rng::mix;
use crate::trace::{EventKind, RaftMessage, Seconds};

impl World {
    /// Advances the timer of a node by one tick, and schedules the next one.
    pub(super) fn tick(&mut self, index: u8) -> Result<(), Violation> {
        // Each node counts its timeouts in ticks of a timer. A paused node does not tick, and the
        // end of the pause starts its timer again.
        let host = &mut self.hosts[usize::from(index)];
        if host.is_paused() {
            return Ok(());
        }
        let generation = host.generation;
        let next_us = host.clock.after(self.run.now_us, self.run.plan.tick_ms * 1_000);
        self.queue.push(next_us, Event::Tick { host: index, generation });
        self.run.record_and_hash(Some(index), EventKind::Tick, HashedEvent::Tick as u64);

        let host = &mut self.hosts[usize::from(index)];
        if host.founder.is_some() {
            return self.call_founder(index, Bootstrap::handle_tick);
        }
        host.campaign_monitor.tick();
        self.call_node(index, Node::handle_tick)?;
        self.check_deadlines(index)
    }

    /// Checks that a node has responded to all requests whose deadline has passed. The node checks
    /// the deadlines at each tick.
    fn check_deadlines(&self, index: u8) -> Result<(), Violation> {
        // A node checks the deadlines of its open requests at each tick, and responds to those that
        // have timed out. It has just done this, so no open request may be overdue.
        let host = &self.hosts[usize::from(index)];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let mut requests = host.open_requests.values();
        match requests.find(|request| request.deadline_ms <= now_ms) {
            None => Ok(()),
            Some(overdue) => Err(OPERATION_ENDS.broken(format!(
                "{} received request {} at {} and has not responded, although the deadline has passed {} ms ago",
                NodeName(index),
                overdue.id.0,
                Seconds(overdue.received_us),
                now_ms - overdue.deadline_ms
            ))),
        }
    }

    /// Pauses a node. Its events wait in an inbox until the pause ends.
    pub(super) fn pause(&mut self, index: u8, for_us: u64) {
        let host = &mut self.hosts[usize::from(index)];
        host.was_leader_at_pause = host.node().is_some_and(|node| node.role() == Role::Leader);
        host.inbox = Some(VecDeque::new());
        let generation = host.generation;
        self.queue.push(self.run.now_us + for_us, Event::Resume { host: index, generation });
    }

    /// Keeps an event of a paused node in its inbox. A full inbox accepts no more messages, so that
    /// they are lost.
    pub(super) fn postpone(&mut self, index: u8, event: Event) {
        let inbox = self.hosts[usize::from(index)].inbox.as_mut().expect("the node is paused");
        let is_message = matches!(event, Event::Deliver(_));
        if !is_message || inbox.len() < INBOX_MAX {
            inbox.push_back(event);
        }
    }

    /// Ends a pause and processes all events that have waited.
    pub(super) fn resume(&mut self, index: u8) -> Result<(), Violation> {
        // A pause simulates a process that the operating system has suspended for a while. The
        // events of the node have waited in its inbox.
        let host = &mut self.hosts[usize::from(index)];
        let Some(inbox) = host.inbox.take() else { return Ok(()) };
        let generation = host.generation;

        // The other nodes may have elected a new leader during the pause of the old one.
        let (was_leader, own_term) = (host.was_leader_at_pause, host.last_check.led_term);
        if was_leader && self.hosts.iter().any(|other| other.last_check.led_term > own_term) {
            self.run.coverage.mark(Mark::PausedLeaderReturns);
        }
        self.set_disturbed_until(self.run.now_us);
        let event = EventKind::Word("continues after a pause");
        self.run.record_and_hash(Some(index), event, HashedEvent::Resume as u64);

        for event in inbox {
            self.handle(event)?;
        }
        // The timer did not run during the pause. One of the events may have ended the process.
        if self.is_current(index, generation) { self.tick(index) } else { Ok(()) }
    }

    /// Delivers a message to its receiver. If the receiver is down, the sender learns that its
    /// connection was refused.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        // A message has reached the host of its receiver, which may be down. Nodes that belong to
        // no cluster yet send *hellos* to find each other. A node that has got a new disk has a new
        // id, and no longer accepts hellos to its old one.
        let (from, to) = (host_of(packet.from()), host_of(packet.to()));
        let receiver = &self.hosts[usize::from(to)];
        let is_accepted = match packet {
            Packet::Member(_) => receiver.is_up(),
            Packet::Hello { .. } => receiver.is_running() && receiver.id == packet.to(),
        };
        if !is_accepted {
            let generation = self.hosts[usize::from(from)].generation;
            let refusal = Event::Unreachable { host: from, generation, peer: packet.to() };
            self.queue.push(self.run.now_us + self.run.plan.link_us_min, refusal);
            return Ok(());
        }
        if receiver.is_paused() {
            self.postpone(to, Event::Deliver(packet));
            return Ok(());
        }

        let message = RaftMessage::of(&packet);
        self.run.record_and_hash(Some(to), EventKind::Receive(message), message.number());
        match packet {
            Packet::Hello { hello, .. } => self.handle_hello(to, *hello),
            Packet::Member(envelope) => {
                self.count_message(&envelope);
                // The checks of durable state and of elections depend on what a node has received.
                let host = &mut self.hosts[usize::from(to)];
                host.received_entries.record(&envelope);
                let node = host.node.as_ref().expect("it accepts messages");
                host.campaign_monitor.record_message(&envelope, node);
                self.call_node(to, |node, now| node.handle_message(*envelope, now))
            }
        }
    }

    /// Counts the kinds of messages that occur only in special situations.
    fn count_message(&mut self, envelope: &Envelope) {
        // The coverage of a run shows which rare situations have occurred in it.
        match &envelope.body {
            Body::Forward { .. } => self.run.coverage.mark(Mark::Forwarded),
            Body::Decline { .. } => self.run.coverage.mark(Mark::Declined),
            Body::NotMember { .. } => self.run.coverage.mark(Mark::RemovedTold),
            // All other kinds of messages occur in every run.
            Body::Raft(_)
            | Body::ForwardChange { .. }
            | Body::Chunk { .. }
            | Body::ChunkReceived { .. } => {}
        }
    }

    /// Passes a request to a node. A node that is down refuses the request immediately.
    pub(super) fn receive_request(
        &mut self,
        index: u8,
        request: Box<SentRequest>,
    ) -> Result<(), Violation> {
        // The request comes from the workload (the simulated clients) or from the simulated
        // operator, who changes the membership.
        let host = &self.hosts[usize::from(index)];
        if !host.is_up() {
            // The operator repeats its requests later. The workload learns of the refusal.
            let id = request.id;
            if !self.operator.remove_request(id) {
                self.call_workload(|workload, context| workload.refuse(index, id, context));
            }
            return Ok(());
        }
        if host.is_paused() {
            self.postpone(index, Event::ReceiveRequest { host: index, request });
            return Ok(());
        }

        // While the cluster is stable, a read must succeed unless its timeout is very short.
        let SentRequest { id, request, timeout_ms } = *request;
        self.record_with_contents(index, EventKind::Ask { request: id.0 }, id.0);
        let must_succeed = request == Request::Read
            && timeout_ms >= READ_TIMEOUT_MIN_MS
            && self.must_serve_reads(index);

        // The node numbers its requests from 1 after each start, as in production.
        let now_us = self.run.now_us;
        let host = &mut self.hosts[usize::from(index)];
        host.request_count += 1;
        let own_id = RequestId(host.request_count);
        let deadline_ms = host.now(now_us).monotonic_ms + timeout_ms;
        let open_request = OpenRequest {
            id,
            deadline_ms,
            must_succeed,
            received_us: now_us,
            earlier_message_faults: self.message_faults,
        };
        host.open_requests.insert(own_id, open_request);
        self.call_node(index, |node, now| node.handle_request(own_id, request, deadline_ms, now))
    }

    /// Passes an input to a running node, and carries out the outputs of the node.
    pub(super) fn call_node(
        &mut self,
        index: u8,
        input: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        // A node does no IO itself. The simulator passes each input to it, such as a message or a
        // timer tick, and then carries out the outputs: messages, responses and disk writes.
        let host = &mut self.hosts[usize::from(index)];
        let now = host.now(self.run.now_us);
        let Some(node) = host.node.as_mut() else { return Ok(()) };
        input(node, now);
        self.process_outputs(index)
    }

    /// Carries out all outputs of a node, and checks its new state.
    pub(super) fn process_outputs(&mut self, index: u8) -> Result<(), Violation> {
        // A node does no IO itself. It has just handled an input, and the simulator now carries out
        // the results. They begin with data to save and messages to send.
        while let Some(persist) = self.poll_node(index, Node::poll_persist) {
            self.enqueue_disk_write(index, persist);
        }
        while let Some(envelope) = self.poll_node(index, Node::poll_transmit) {
            let host = &self.hosts[usize::from(index)];
            let checked = host.durable.check_message(&envelope, &host.received_entries);
            // The message is sent even if it violates the invariant, so that the trace contains it.
            self.send(index, Packet::Member(Box::new(envelope)));
            checked?;
        }

        // The workload learns what the node has applied before it receives the responses.
        while let Some(progress) = self.poll_node(index, Node::poll_progress) {
            self.handle_progress(index, &progress)?;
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

    /// Takes one output from a node. Returns None if there is none, or if the node is down.
    fn poll_node<T>(&mut self, index: u8, poll: impl FnOnce(&mut Node) -> Option<T>) -> Option<T> {
        poll(self.hosts[usize::from(index)].node.as_mut()?)
    }

    /// Adds log entries and other data that a node must persist to the queue of its disk.
    fn enqueue_disk_write(&mut self, index: u8, persist: DiskWrite) {
        // A simulated node has new log entries to save. They wait in a queue until the disk is
        // ready.
        let host = &mut self.hosts[usize::from(index)];
        let node = host.node.as_ref().expect("it was just polled");
        let queue = &mut host.disk_queue;

        // Later checks need to know how long ago a client can have proposed each entry. Usually, a
        // node saves a proposed entry immediately. While the queue is full, however, the node keeps
        // new entries back, so they may date from the moment when the queue became full.
        let earliest_proposal_us = queue.full_since_us.unwrap_or(self.run.now_us);
        let raft_logs = &mut self.checker.raft;
        let fingerprints = raft_logs.record_entries(node, &persist.batch, earliest_proposal_us);
        queue.unsynced_entries.push_back((persist.number, fingerprints));
        let is_full = queue.unsynced_entries.len() >= RAFT_PERSISTS_MAX;
        queue.full_since_us = is_full.then_some(self.run.now_us);

        // Count how often a new leader replaces entries at the end of a follower's log. The old
        // entries are already on disk or in the queue.
        let last_waiting = queue.waiting.back().and_then(|step| step.batch.entries.last());
        let last_index = last_waiting.map_or(host.durable.last_index, |entry| entry.index);
        if persist.batch.entries.first().is_some_and(|first| first.index <= last_index) {
            self.run.coverage.mark(Mark::LogCut);
        }
        queue.waiting.push_back(persist);
    }

    /// Checks what a node has applied to its state machine, and reports it to the workload.
    fn handle_progress(&mut self, index: u8, progress: &StateChange) -> Result<(), Violation> {
        // A node has applied a command from the log to its state machine, or has replaced the state
        // machine by a snapshot. Only the first node that applies a command reveals something new.
        // The states of the others are compared by their digests.
        let mut is_new = false;
        match progress {
            StateChange::Installed { index: log_index } => {
                self.run.coverage.mark(Mark::SnapshotInstalled);
                let event = EventKind::Install { index: *log_index };
                self.run.record_and_hash(Some(index), event, *log_index);
            }
            StateChange::Applied(applied) => {
                let event = EventKind::Apply { index: applied.index, term: applied.term };
                self.record_with_contents(index, event, applied.index);
                is_new = self.checker.machines.is_new(applied);
                if is_new {
                    self.check_new_command(index, applied)?;
                }
            }
        }
        self.call_workload(|workload, context| workload.progress(index, progress, is_new, context));
        Ok(())
    }

    /// Checks a command that no node has applied before this one.
    fn check_new_command(&mut self, index: u8, applied: &AppliedCommand) -> Result<(), Violation> {
        // A node is the first to apply this command to its state machine. The simulator checks the
        // effect, which must be the same on all other nodes.
        let node = self.hosts[usize::from(index)].node().expect("it was just polled");
        self.checker.machines.check_applied(applied, node.machine().epoch())?;

        // The command may remove entries whose time to live has ended. Leaders measure this time
        // with clocks that may be wrong. The conditions determine how early or late an entry may
        // expire.
        let conditions = self.expiry_conditions(applied);
        let has_expired_under_other_leader =
            self.checker.expiry.check_applied(applied, conditions)?;

        // The entry was written under one leader and has expired under another with its own clock.
        if has_expired_under_other_leader {
            self.run.coverage.mark(Mark::ExpiredUnderOther);
        }
        Ok(())
    }

    /// Passes a response to the sender of the request: the workload or the operator.
    fn handle_response(&mut self, index: u8, response: Response) -> Result<(), Violation> {
        // A node responds to a request. While the cluster is stable, some requests must not fail.
        let host = &mut self.hosts[usize::from(index)];
        let Some(request) = host.open_requests.remove(&response.request) else { return Ok(()) };
        if let Err(failure) = &response.result {
            self.check_failed_request(index, failure, &request)?;
        }

        // Two runs of the same seed must have the same hash. The hash covers the request and the
        // length of the word for its outcome.
        let outcome = match &response.result {
            Ok(_) => "done",
            Err(failure) => failure.outcome.as_str(),
        };
        let id = request.id;
        let event = EventKind::Answer { request: id.0, how: outcome };
        self.run.record_and_hash(Some(index), event, id.0 ^ outcome.len() as u64);

        // The sender knows the request by another id than the node. The operator, who changes the
        // membership, takes the responses to its own requests. All others belong to the workload.
        let response = Response { request: id, ..response };
        let workload_response = self.operator.take_response(response, &mut self.run.coverage);
        if let Some(response) = workload_response {
            self.call_workload(|workload, context| workload.respond(index, response, context));
        }
        Ok(())
    }

    /// Sends a message. Faults may drop, duplicate or delay it.
    pub(super) fn send(&mut self, from: u8, packet: Packet) {
        // This is the simulated network. A message to a node that does not exist is lost.
        let to = host_of(packet.to());
        if usize::from(to) >= self.hosts.len() {
            return;
        }

        // The link and the number of the message on it determine all random decisions about the
        // message.
        let n = self.network.count(from, to);
        let subject = Subject::Message { from, to, n };

        // A partition loses all messages. A clogged link keeps them until the fault ends.
        let message = RaftMessage::of(&packet);
        let is_cut = self.network.is_cut(from, to);
        let event = if is_cut { EventKind::SendLost(message) } else { EventKind::Send(message) };
        self.run.record_and_hash(Some(from), event, mix(message.number()));
        if is_cut {
            return;
        }
        let Some(packet) = self.network.hold(from, to, packet) else { return };

        // Any other message may suffer a fault of its own.
        let mut fault = None;
        if !self.run.is_healed {
            let is_hello = matches!(packet, Packet::Hello { .. });
            let factor = if is_hello { HELLO_FAULT_FACTOR } else { 1 };
            fault = self.run.draw_fault(subject, |rates, rng| draw_message(rates, factor, rng));
        }
        if let Some(fault) = fault {
            self.message_faults += 1;
            self.run.coverage.fault(fault.kind);
            let event = EventKind::Troubled(message, fault);
            self.run.record_and_hash(Some(from), event, fault.kind as u64);
        }

        // A lost message has no arrival, and a duplicated one has two.
        let delay_us = self.run.link_delay_us(subject);
        let arrivals = self.network.arrivals((from, to), packet, self.run.now_us, delay_us, fault);
        for (at_us, packet) in arrivals {
            self.queue.push(at_us, Event::Deliver(packet));
        }
    }
}

/// Reason that a node reports when it stops after a storage failure.
pub(super) const STORAGE_FAILED: &str = "storage failed";
/// Maximum number of events in a paused node's inbox; further messages are lost.
const INBOX_MAX: usize = 2_000;
/// Shortest timeout of a read that must succeed while the cluster is stable, in milliseconds.
const READ_TIMEOUT_MIN_MS: u64 = 2_000;
/// A *hello* is this many times as likely to be lost, repeated or delayed as other messages. Hellos
/// are rare, because only nodes without a cluster send them, to find each other.
const HELLO_FAULT_FACTOR: u32 = 8;
