//! Sends messages between the simulated CRDT nodes, and delivers them.
//!
//! Three kinds of faults affect all messages of a node or a link, in this order: the messages are
//! held until their receiver restarts, the link is cut, or the link is clogged. Each remaining
//! message may suffer a fault of its own: it is lost, duplicated or delayed.

use plimsoll::crdt::Replica;
use plimsoll::gossip::{ReplicaKind, Transmit};

use super::CrdtWorld;
use super::events::{Event, ProcessEvent};
use super::packet::{EXCHANGE_RESPONSE, PUSHED_WRITES, Packet};
use super::random_faults::draw_crdt_message_fault;
use crate::choices::Subject;
use crate::faults::Fault;
use crate::invariants::{NO_INTERNAL_ERRORS, UNJOINED_REPLICA_IGNORES_PUSHES, Violation};
use crate::names::NodeName;
use crate::rng::mix;
use crate::trace::CrdtMessage;
use crate::trace::EventKind;

/// Time after the end of all faults within which every delayed message arrives, in microseconds.
const ARRIVAL_AFTER_HEALING_US_MAX: u64 = 24_000_000;
/// Delay of an event that occurs right after the current one, in microseconds.
pub(super) const IMMEDIATELY_US: u64 = 1;

impl CrdtWorld {
    /// Sends a message of the node `from`. Faults may drop, duplicate or delay the message.
    pub(super) fn send(&mut self, from: u8, outgoing: Transmit) {
        // A packet contains the bytes of the message, and a summary for the trace.
        let Some(packet) = self.create_packet(from, outgoing) else { return };
        let summary = packet.message;
        let to = packet.receiver();
        let message_id =
            Subject::Message { from, to, n: self.network.next_message_number(from, to) };
        let is_link_cut = self.network.is_cut(from, to);

        // Record the message for the coverage report and for the trace.
        self.track_exchange_request(&packet);
        self.trace_sent_message(summary, is_link_cut);

        // A fault may hold the message until the receiver restarts, even if the link is cut.
        let Some(packet) = self.held_messages.hold_or_pass(packet) else { return };
        if is_link_cut {
            return;
        }
        // Another fault may clog the link, which then queues all messages until that fault ends.
        let Some(packet) = self.network.pass_unless_clogged(from, to, packet) else { return };

        // A lost message has no arrival, and a duplicated message has two.
        let fault = self.inject_message_fault(message_id, summary);
        let delay_us = self.run.link_delay_us(message_id);
        let arrivals =
            self.network.arrivals(summary.link, packet, self.run.now_us, delay_us, fault);
        for (arrival_us, packet) in arrivals {
            self.queue.push(arrival_us, Event::Deliver(packet));
        }
    }

    /// Wraps an outgoing message in a packet. Returns None if the receiver is unknown or is the sender.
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

        // Even the most delayed message must arrive soon after all faults have ended.
        let faults_end_us = self.run.plan.duration_ms * 1_000;
        let latest_arrival_us = faults_end_us + ARRIVAL_AFTER_HEALING_US_MAX;
        let delay_max_us = latest_arrival_us - self.run.now_us;
        let fault = self.run.draw_fault(message_id, |rates, rng| {
            draw_crdt_message_fault(rates, delay_max_us, rng)
        })?;

        let (sender, _) = message.link;
        self.run.coverage.count_fault(fault.kind);
        let trace_event = EventKind::Disturbed(message, fault);
        self.run.record_and_hash(Some(sender), trace_event, fault.kind as u64);

        // The fault can also ask for a crash of the sender, right after the message has left.
        if fault.crashes_sender() {
            let crash =
                ProcessEvent::Crash { crash_seed: fault.crash_seed(), down_ms: fault.for_ms };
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

        // Later checks need to know that the receiver has learned the time of the sender's clock.
        self.record_clock_report(&packet);

        let fingerprint = mix(packet.message.fingerprint());
        self.run.record_and_hash(Some(receiver), EventKind::Hear(packet.message), fingerprint);
        self.count_member_list_mismatch(&packet);
        self.pass_to_receiver_and_check(&packet)
    }

    /// Passes a message to its running receiver, and checks the invariants that a message can break.
    fn pass_to_receiver_and_check(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let replica_kind = packet.replica_kind();
        let progress_before = self.hosts[receiver].observed.progress[replica_kind];

        // Check pushed writes only in the volatile replica: the durable one changes only after a sync.
        if packet.message.kind == PUSHED_WRITES && replica_kind == ReplicaKind::Volatile {
            self.pass_and_check_pushed_writes(packet)?;
        } else {
            self.pass_to_receiver(packet)?;
        }

        if packet.lists_received_writes() {
            self.check_fully_replicated_writes(receiver, replica_kind)?;
        }

        // Note for the coverage report what the receiver did with data that it had requested.
        if packet.message.kind == EXCHANGE_RESPONSE {
            self.count_exchange_situations(packet, progress_before);
        }
        Ok(())
    }

    /// Passes unrequested writes to an in-memory replica. Checks that a replica that is still joining the
    /// cluster ignores them.
    fn pass_and_check_pushed_writes(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let Some(replica) = self.unjoined_volatile_replica(receiver) else {
            return self.pass_to_receiver(packet);
        };

        // Until a replica has joined the cluster, it must ignore writes that it has not requested.
        let writes_before = replica.received_writes().clone();
        self.pass_to_receiver(packet)?;
        let is_unchanged = self
            .unjoined_volatile_replica(receiver)
            .is_some_and(|replica| *replica.received_writes() == writes_before);
        if is_unchanged {
            return Ok(());
        }
        let name = NodeName(receiver);
        let details = format!("{name} has not joined, but accepted the {}", packet.message);
        Err(UNJOINED_REPLICA_IGNORES_PUSHES.broken(details))
    }

    /// Returns a node's in-memory replica if it runs but has not finished joining the cluster.
    fn unjoined_volatile_replica(&self, host_index: u8) -> Option<&Replica> {
        let replica = self.hosts[host_index].replica(ReplicaKind::Volatile);
        replica.filter(|replica| !replica.has_joined())
    }

    fn pass_to_receiver(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let mut result = Ok(());
        self.call_node(receiver, |node, now| result = node.handle(packet.bytes.clone(), now))?;

        // A node may reject only malformed messages, and the simulator never damages a message.
        result.map_err(|error| {
            let name = NodeName(receiver);
            NO_INTERNAL_ERRORS.broken(format!("{name} rejects the {}: {error}", packet.message))
        })
    }
}
