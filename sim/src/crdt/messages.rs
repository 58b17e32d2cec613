//! Sends messages between the simulated CRDT nodes, and delivers them.
//!
//! Three kinds of faults affect all messages of a node or a link, in this order: the messages are
//! held until their receiver restarts, the link is cut, or the link is clogged. Each remaining
//! message may suffer a fault of its own: it is lost, duplicated or delayed.

use plimsoll::crdt::WriteIdSet;
use plimsoll::gossip::{ReplicaKind, Transmit};

use super::CrdtWorld;
use super::events::{Event, ProcessEvent};
use super::packet::{ANSWER, PUSH, Packet};
use super::random_faults::draw_message_fault;
use crate::choices::Subject;
use crate::faults::Fault;
use crate::invariants::{JOINS_FIRST, NO_ALARM, Violation};
use crate::names::NodeName;
use crate::rng::mix;
use crate::trace::{CrdtMessage, EventKind};

/// Longest time for which delayed messages still arrive after all faults have ended, in
/// microseconds.
const ARRIVAL_AFTER_HEALING_US_MAX: u64 = 24_000_000;
/// Delay of an event that occurs right after the current one, in microseconds.
pub(super) const IMMEDIATELY_US: u64 = 1;

impl CrdtWorld {
    /// Sends a message of the node `from`. Faults may drop, duplicate or delay the message.
    pub(super) fn send(&mut self, from: u8, transmit: Transmit) {
        let Some(packet) = self.create_packet(from, transmit) else { return };
        let message = packet.message;
        let to = packet.receiver();
        let message_id =
            Subject::Message { from, to, n: self.network.next_message_number(from, to) };
        let is_link_cut = self.network.is_cut(from, to);
        self.observe_exchange_request(&packet);
        self.trace_sent_message(message, is_link_cut);

        // A message that is held for the receiver's restart arrives even if the link is cut.
        let Some(packet) = self.held_messages.hold_or_pass(packet) else { return };
        if is_link_cut {
            return;
        }
        // A clogged link keeps the message until the fault ends.
        let Some(packet) = self.network.pass_unless_clogged(from, to, packet) else { return };

        // A lost message has no arrival, and a duplicated message has two.
        let fault = self.inject_message_fault(message_id, message);
        let delay_us = self.run.link_delay_us(message_id);
        let arrivals =
            self.network.arrivals(message.link, packet, self.run.now_us, delay_us, fault);
        for (arrival_us, packet) in arrivals {
            self.queue.push(arrival_us, Event::Deliver(packet));
        }
    }

    /// Wraps an outgoing message in a packet. Returns None unless the receiver is another host.
    fn create_packet(&self, from: u8, transmit: Transmit) -> Option<Packet> {
        let clock_error_ms = self.hosts[from].clock.error_ms(self.run.now_us);
        let clock_ahead_ms = clock_error_ms.max(0).unsigned_abs();
        let packet = Packet::new(from, transmit, self.run.now_us, clock_ahead_ms)?;
        let is_for_other_host = packet.receiver() != from && packet.receiver() < self.hosts.count();
        is_for_other_host.then_some(packet)
    }

    fn trace_sent_message(&mut self, message: CrdtMessage, is_lost: bool) {
        let (sender, _) = message.link;
        let sent = if is_lost { EventKind::SayLost(message) } else { EventKind::Say(message) };
        self.run.record_and_hash(Some(sender), sent, mix(message.fingerprint()));
    }

    /// Decides at random whether a message is lost, duplicated or delayed, and returns that fault.
    ///
    /// In rare cases, this method also schedules a crash of the sender.
    fn inject_message_fault(&mut self, message_id: Subject, message: CrdtMessage) -> Option<Fault> {
        if self.run.is_healed {
            return None;
        }
        let healing_us = self.run.plan.duration_ms * 1_000;
        let delay_max_us = healing_us + ARRIVAL_AFTER_HEALING_US_MAX - self.run.now_us;
        let fault = self
            .run
            .draw_fault(message_id, |rates, rng| draw_message_fault(rates, delay_max_us, rng))?;

        let (sender, _) = message.link;
        self.run.coverage.count_fault(fault.kind);
        let trace_event = EventKind::Disturbed(message, fault);
        self.run.record_and_hash(Some(sender), trace_event, fault.kind as u64);

        // The fault can also ask for a crash of the sender, right after the message has left.
        let Fault { set: crash_seed, for_ms: sender_down_ms, .. } = fault;
        if sender_down_ms > 0 {
            let crash = ProcessEvent::Crash { crash_seed, down_ms: sender_down_ms };
            self.schedule_for_process(sender, IMMEDIATELY_US, crash);
        }
        Some(fault)
    }

    /// Delivers a message to its receiver.
    ///
    /// The message is lost if the receiver is down, or if a new member has replaced the receiver.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let host = &mut self.hosts[receiver];
        if !host.is_up() || !packet.is_addressed_to(host.member_id()) {
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(Event::Deliver(packet));
            return Ok(());
        }

        self.record_clock_report(&packet);
        let received = EventKind::Hear(packet.message);
        self.run.record_and_hash(Some(receiver), received, mix(packet.message.fingerprint()));
        self.count_member_list_mismatch(&packet);
        self.pass_to_receiver_and_check(&packet)
    }

    /// Passes a message to its running receiver, and checks the invariants that a message can break.
    fn pass_to_receiver_and_check(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let replica_kind = packet.replica_kind();
        let progress_before = self.hosts[receiver].observed.progress[replica_kind];

        // Pushes to durable replicas are not checked, because their effect shows only after a sync.
        if packet.message.kind == PUSH && replica_kind == ReplicaKind::Volatile {
            self.pass_push_to_volatile_replica(packet)?;
        } else {
            self.pass_to_receiver(packet)?;
        }

        if packet.lists_received_writes() {
            self.check_fully_replicated_writes(receiver, replica_kind)?;
        }
        if packet.message.kind == ANSWER {
            self.count_answer_situations(packet, progress_before);
        }
        Ok(())
    }

    /// Passes pushed writes to a volatile replica, and checks that it ignores them until it has
    /// joined the cluster.
    fn pass_push_to_volatile_replica(&mut self, push: &Packet) -> Result<(), Violation> {
        let receiver = push.receiver();
        let writes_before = self.volatile_writes_while_joining(receiver);
        self.pass_to_receiver(push)?;

        let was_joining = writes_before.is_some();
        if was_joining && self.volatile_writes_while_joining(receiver) != writes_before {
            let name = NodeName(receiver);
            let details = format!("{name} has not joined, but accepted the {}", push.message);
            return Err(JOINS_FIRST.broken(details));
        }
        Ok(())
    }

    /// Returns the ids of the writes in a volatile replica, or None once the replica has joined the
    /// cluster.
    fn volatile_writes_while_joining(&self, host_index: u8) -> Option<WriteIdSet> {
        let replica = self.hosts[host_index].replica(ReplicaKind::Volatile)?;
        if replica.has_joined() {
            return None;
        }
        let write_ids = replica.received_writes();
        Some(write_ids.clone())
    }

    fn pass_to_receiver(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let mut result = Ok(());
        self.call_node(receiver, |node, now| result = node.handle(packet.bytes.clone(), now))?;

        // A node may reject only malformed messages, and the simulator never damages a message.
        result.map_err(|error| {
            let name = NodeName(receiver);
            NO_ALARM.broken(format!("{name} rejects the {}: {error}", packet.message))
        })
    }
}
