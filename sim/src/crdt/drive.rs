//! Passes inputs to the simulated CRDT nodes, and carries out their outputs.
//!
//! This module does what the production code must do for a `gossip::Node`. Each wait becomes an
//! event in simulated time.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait in an inbox; messages
//! beyond a limit are lost.

use std::collections::VecDeque;

use plimsoll::clock::Now;
use plimsoll::crdt::WriteIdSet;
use plimsoll::gossip::{Node, ReplicaKind, Transmit};

use super::inject::{draw_message_fault, sender_crash};
use super::packet::{ANSWER, DIGEST, PUSH, Packet, SUMMARY};
use super::{CrdtWorld, Event, SPACES, space_index};
use crate::choices::Subject;
use crate::faults::{Fault, Rates};
use crate::invariants::{Conditions, JOINS_FIRST, NO_ALARM, ReplicaChanges, Violation};
use crate::names::NodeName;
use crate::rng::{Rng, mix};
use crate::trace::{CrdtMessage, EventKind};
use crate::world::HashedEvent;

impl CrdtWorld {
    /// Runs the timers of a node that are due. `number` is that of the scheduled tick.
    pub(super) fn tick(&mut self, index: u8, number: u64) -> Result<(), Violation> {
        // A simulated node runs its timers when it gets a *tick*. A later tick may have replaced
        // this one. A paused node gets a tick at the end of its pause.
        let host = &mut self.hosts[usize::from(index)];
        if host.tick_number != number || host.is_paused() {
            return Ok(());
        }
        host.next_tick_us = 0;
        self.run.record_and_hash(Some(index), EventKind::Tick, HashedEvent::Tick as u64);
        self.call_node(index, Node::tick)?;
        self.end_overdue_writes(index);
        Ok(())
    }

    /// Ends writes whose records are not durable in time. Their outcome is unknown.
    fn end_overdue_writes(&mut self, index: u8) {
        // The client of a write waits until the node has saved the write on its disk, but not for
        // ever. After the repair at the end of the run, each write must become durable.
        if self.run.is_healed {
            return;
        }
        let host = &mut self.hosts[usize::from(index)];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let overdue = host.pending_writes.extract_if(.., |_, write| write.deadline_ms <= now_ms);
        for (operation, _) in overdue {
            self.clients.finish_unknown(operation);
        }
    }

    /// Pauses a node. Its events wait in an inbox until the pause ends.
    pub(super) fn pause(&mut self, index: u8, for_us: u64) {
        let host = &mut self.hosts[usize::from(index)];
        host.inbox = Some(VecDeque::new());
        host.interrupted_us = self.run.now_us;
        let resume = Event::Resume { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + for_us, resume);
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

    /// Ends a pause and processes all events that have waited. Does nothing if the node is not
    /// paused.
    pub(super) fn resume(&mut self, index: u8) -> Result<(), Violation> {
        // A fault has paused the process of a simulated node. Its messages and other events have
        // waited in an inbox.
        let host = &mut self.hosts[usize::from(index)];
        let Some(inbox) = host.inbox.take() else { return Ok(()) };
        let generation = host.generation;
        host.interrupted_us = self.run.now_us;
        let event = EventKind::Word("continues after a pause");
        self.run.record_and_hash(Some(index), event, HashedEvent::Resume as u64);

        for event in inbox {
            self.handle(event)?;
        }
        // The timers did not run during the pause. One of the events may have ended the process.
        if self.is_current(index, generation) { self.call_node(index, Node::tick) } else { Ok(()) }
    }

    /// Delivers a message to its receiver.
    ///
    /// The message is lost if the receiver is down, or if another member runs at its address.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        // A message arrives at a simulated node. The member to which it was sent may have been
        // replaced. The receiver 0 stands for any member at the address.
        let message = packet.message;
        let (_sender, index) = message.link;
        let host = &self.hosts[usize::from(index)];
        let is_receiver = packet.to == 0 || packet.to == host.member().0;
        if host.node.is_none() || !is_receiver {
            return Ok(());
        }
        if host.is_paused() {
            self.postpone(index, Event::Deliver(packet));
            return Ok(());
        }

        // Record what the checks need, and then let the node handle the message.
        self.record_clock_report(&packet);
        self.run.record_and_hash(Some(index), EventKind::Hear(message), mix(message.number()));
        self.count_foreign_list(index, message);
        self.handle_message(index, &packet)
    }

    /// Passes a message to a running node, and checks the effect.
    fn handle_message(&mut self, index: u8, packet: &Packet) -> Result<(), Violation> {
        // A new or restarted replica must first fetch the data of the other members, and has then
        // *joined*. Before that, it must ignore pushed writes: a push must not change its coverage,
        // the set of writes that it has received. Only volatile replicas are checked. In a durable
        // one, a change becomes visible after the next sync, so no message can be blamed for it.
        let message = packet.message;
        let space = packet.space();
        let state_before = self.hosts[usize::from(index)].last_states[space_index(space)];
        let is_volatile_push = message.kind == PUSH && space == ReplicaKind::Volatile;
        let coverage_before =
            if is_volatile_push { self.coverage_if_unjoined(index, space) } else { None };

        // The node under test handles the message. It may reject only malformed ones, and the
        // simulator sends none.
        let bytes = packet.bytes.clone();
        let mut handled = Ok(());
        self.call_node(index, |node, now| handled = node.handle(bytes, now))?;
        if let Err(why) = handled {
            let details = format!("{} rejects the {message}: {why}", NodeName(index));
            return Err(NO_ALARM.broken(details));
        }
        if coverage_before.is_some() && coverage_before != self.coverage_if_unjoined(index, space) {
            let name = NodeName(index);
            let details = format!("{name} has not joined, but accepted the {message}");
            return Err(JOINS_FIRST.broken(details));
        }

        // These messages report which writes their sender has received. The replica may conclude
        // that a write has reached all others, which must be true.
        if [DIGEST, SUMMARY, ANSWER].contains(&message.kind) {
            self.check_known_to_all(index, space)?;
        }
        if message.kind == ANSWER {
            self.count_exchange_situations(index, state_before, packet);
        }
        Ok(())
    }

    /// Returns the set of writes that a replica has received, if the replica is still fetching the
    /// data of the other members. Returns None once that is complete.
    fn coverage_if_unjoined(&self, index: u8, space: ReplicaKind) -> Option<WriteIdSet> {
        let replica = self.hosts[usize::from(index)].replica(space)?;
        if replica.has_joined() { None } else { Some(replica.coverage().clone()) }
    }

    /// Checks that all other replicas have received the writes that this one assumes they have.
    pub(super) fn check_known_to_all(
        &self,
        index: u8,
        space: ReplicaKind,
    ) -> Result<(), Violation> {
        let Some(replica) = self.hosts[usize::from(index)].replica(space) else { return Ok(()) };
        let write_log = &self.write_logs[space_index(space)];
        write_log.check_known_to_all(index, replica, &self.listed_nodes)
    }

    /// Passes an input to a running node, and carries out the outputs of the node.
    pub(super) fn call_node(
        &mut self,
        index: u8,
        input: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        // The node under test performs no input or output itself. The simulator passes each input
        // to it, such as a message, and carries out the outputs that the node then has.
        let now = self.read_clock(index);
        let host = &mut self.hosts[usize::from(index)];
        let Some(node) = host.node.as_mut() else { return Ok(()) };
        input(node, now);
        self.process_outputs(index)
    }

    /// Carries out all outputs of a node, and checks its new state.
    pub(super) fn process_outputs(&mut self, index: u8) -> Result<(), Violation> {
        // The node under test performs no input or output itself. It returns its messages and the
        // records for its disk, and the simulator sends and saves them.
        while let Some(transmit) = self.poll_node(index, Node::poll_transmit) {
            self.send(index, transmit);
        }
        // A node whose disk has failed continues with its volatile replica only.
        if !self.hosts[usize::from(index)].disk_queue.has_failed {
            while let Some(record) = self.poll_node(index, Node::poll_record) {
                self.hosts[usize::from(index)].disk_queue.records.push_back(record);
            }
            self.queue_reservation(index);
            self.schedule_disk_write(index);
        }
        self.schedule_tick(index);
        self.check_node(index)
    }

    /// Takes one output from a node. Returns None if there is none, or if the node is down.
    fn poll_node<T>(&mut self, index: u8, poll: impl FnOnce(&mut Node) -> Option<T>) -> Option<T> {
        poll(self.hosts[usize::from(index)].node.as_mut()?)
    }

    /// Schedules the next tick of a node at the time that the node requests.
    fn schedule_tick(&mut self, index: u8) {
        // A simulated node runs its timers when it gets a *tick*. It requests the next one by its
        // own clock, which may run fast or slow.
        let host = &mut self.hosts[usize::from(index)];
        let Some(node) = &host.node else { return };
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let wait_ms = node.due_ms().saturating_sub(now_ms).max(1);
        let due_us = host.clock.after(self.run.now_us, wait_ms * 1_000);

        // A tick that is already scheduled may come earlier than requested, but not later.
        let has_earlier_tick = host.next_tick_us > self.run.now_us && host.next_tick_us <= due_us;
        if has_earlier_tick {
            return;
        }
        host.next_tick_us = due_us;
        // The new number makes the previous tick invalid.
        host.tick_number += 1;
        let (generation, number) = (host.generation, host.tick_number);
        self.queue.push(due_us, Event::Tick { host: index, generation, number });
    }

    /// Checks the replicas of a node after a step, and counts the situations that have occurred.
    fn check_node(&mut self, index: u8) -> Result<(), Violation> {
        // The simulator checks a node after each event. A node has a volatile and a durable
        // replica. Each *joins* once it has fetched the data of the other members, and only then
        // serves clients.
        let mut joined_spaces = Vec::new();
        for space in SPACES {
            let changes = self.check_replica(index, space)?;
            if changes.has_joined {
                joined_spaces.push(space);
            }
        }

        // Every replica keeps track of the writes that all joined replicas have received. A replica
        // that has just joined must have received these writes too.
        for space in joined_spaces {
            for other in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
                self.check_known_to_all(other, space)?;
            }
        }
        self.count_returned_node(index);
        self.check_expiry_time(index)
    }

    /// Checks one replica of a node after a step. Returns what has changed since the last check.
    fn check_replica(
        &mut self,
        index: u8,
        space: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        // The simulator checks each replica after every event. There is nothing to check if the
        // node is down, or has stopped this replica after a disk failure.
        let replica_index = space_index(space);
        let host = &self.hosts[usize::from(index)];
        let Some(node) = &host.node else { return Ok(ReplicaChanges::default()) };
        let Some(replica) = node.replica(space) else { return Ok(ReplicaChanges::default()) };

        // Compare the replica with the writes that clients have made. It rejects writes whose
        // timestamps are too far ahead of its clock, and deletes expired values, so the check needs
        // the clock times.
        let conditions = Conditions {
            listed_nodes: &self.listed_nodes,
            epoch: self.member_list.epoch,
            wall: host.now(self.run.now_us).wall,
            latest_since_write_arrival: host.latest_since_write_arrival[replica_index],
            latest_on_node: host.latest_wall,
            latest_on_any_node: self.latest_wall,
        };
        let write_log = &mut self.write_logs[replica_index];
        let changes = write_log.check_replica(index, replica, &conditions)?;
        if changes.has_changed {
            // The hash of the run covers the contents of the replica. Half of the 128 bits of their
            // own hash is enough for that.
            let contents_hash = replica.map().trie().root();
            self.run.hash = mix(self.run.hash ^ (contents_hash >> 64) as u64);
        }

        // The engine also reports inconsistencies that it detects itself.
        let status = replica.status();
        let malformed = node.malformed();
        if (status.faults, status.divergences, malformed) != (0, 0, 0) {
            return Err(NO_ALARM.broken(format!(
                "the {} replica of {} reports {} faults and {} divergences, and the node {malformed} \
                 malformed messages",
                space.as_str(),
                NodeName(index),
                status.faults,
                status.divergences
            )));
        }

        self.reset_write_arrival(index, space);
        self.count_replica_situations(index, space, changes, &status);
        Ok(changes)
    }

    /// Sends a message. Faults may drop, duplicate or delay it.
    fn send(&mut self, from: u8, transmit: Transmit) {
        // A simulated node sends a message. Other nodes learn from it what the clock of the sender
        // shows, and a fast clock can mislead them.
        let clock_error_ms = self.hosts[usize::from(from)].clock.error_ms(self.run.now_us);
        let clock_lead_ms = u64::try_from(clock_error_ms).unwrap_or(0);
        let packet = Packet::new(from, transmit, self.run.now_us, clock_lead_ms);
        let Some(packet) = packet else { return };
        let message = packet.message;
        let (_, to) = message.link;
        if usize::from(to) >= self.hosts.len() || from == to {
            return;
        }

        // The random faults of a message depend only on its number on this link, so that a replay
        // of the run repeats them.
        self.record_exchange(from, &packet);
        let n = self.network.count(from, to);
        let subject = Subject::Message { from, to, n };
        let is_cut = self.network.is_cut(from, to);
        let event = if is_cut { EventKind::SayLost(message) } else { EventKind::Say(message) };
        self.run.record_and_hash(Some(from), event, mix(message.number()));

        // Three kinds of faults affect all messages of a node or a link. The first kind holds the
        // messages until their receiver restarts, even if the link is cut.
        let Some(packet) = self.held_messages.hold(packet) else { return };
        // A cut link loses its messages.
        if is_cut {
            return;
        }
        // A clogged link keeps its messages until the fault ends.
        let Some(packet) = self.network.hold(from, to, packet) else { return };

        // All other messages are sent now, but each may suffer a fault of its own. A lost message
        // has no arrival, and a duplicated one has two.
        let fault = self.choose_message_fault(subject, message);
        let delay_us = self.run.link_delay_us(subject);
        let arrivals =
            self.network.arrivals(message.link, packet, self.run.now_us, delay_us, fault);
        for (at_us, packet) in arrivals {
            self.queue.push(at_us, Event::Deliver(packet));
        }
    }

    /// Chooses the fault that affects a message, or None. It may also crash the sender.
    fn choose_message_fault(&mut self, subject: Subject, message: CrdtMessage) -> Option<Fault> {
        // The simulator loses, duplicates or delays some messages. A few of them arrive only after
        // the repair at the end of the run, when no more faults occur.
        if self.run.is_healed {
            return None;
        }
        let latest_arrival_us = self.run.plan.duration_ms * 1_000 + LATE_AFTER_HEALING_US;
        let delay_max_us = latest_arrival_us - self.run.now_us;
        let draw = |rates: &Rates, rng: &mut Rng| draw_message_fault(rates, delay_max_us, rng);
        let fault = self.run.draw_fault(subject, draw)?;

        let (from, _) = message.link;
        self.run.coverage.fault(fault.kind);
        let event = EventKind::Disturbed(message, fault);
        self.run.record_and_hash(Some(from), event, fault.kind as u64);

        // In rare cases, the sender also crashes right after it has sent the message.
        if let Some(crash) = sender_crash(fault) {
            let generation = self.hosts[usize::from(from)].generation;
            let crash = Event::Crash { host: from, generation, fault: crash };
            self.queue.push(self.run.now_us + 1, crash);
        }
        Some(fault)
    }
}

/// Time after the final repair at which the last delayed messages arrive, in microseconds.
const LATE_AFTER_HEALING_US: u64 = 24_000_000;
/// Maximum number of events in a paused node's inbox; further messages are lost.
const INBOX_MAX: usize = 2_000;
