//! Sends messages between the simulated CRDT nodes, and delivers them.
//!
//! Three kinds of faults affect all messages of a node or a link, in this order: the messages are
//! held until their receiver restarts, the link is cut, or the link is clogged. Each remaining
//! message may suffer a fault of its own: it is lost, duplicated or delayed.

use plimsoll::crdt::Replica;
use plimsoll::gossip::{ReplicaKind, Transmit};

use super::CrdtWorld;
use super::events::{Event, ProcessEvent};
use super::packet::Packet;
use super::random_faults::draw_crdt_message_fault;
use crate::choices::Subject;
use crate::faults::Fault;
use crate::invariants::{NO_INTERNAL_ERRORS, UNJOINED_REPLICA_IGNORES_PUSHES, Violation};
use crate::names::NodeName;
use crate::trace::CrdtMessage;

/// Limit on how late a delayed message may arrive, in microseconds after all faults have ended.
const ARRIVAL_AFTER_HEALING_US_MAX: u64 = 24_000_000;
/// Delay of an event that occurs right after the current one, in microseconds.
pub(super) const IMMEDIATELY_US: u64 = 1;

/// Identifies one network message. The simulator uses the id to seed the message's delay and
/// faults.
type MessageId = Subject;

impl CrdtWorld {
    /// Sends a message over the simulated network. Faults may drop, duplicate or delay the message.
    pub(super) fn send(&mut self, from: u8, outgoing: Transmit) {
        let Some(packet) = self.create_packet(from, outgoing) else { return };
        let to = packet.receiver();
        let message_id = self.next_message_id(from, to);
        let is_link_cut = self.network.is_cut(from, to);

        // Record the message for the test coverage report and the trace.
        if packet.is_exchange_request() {
            self.record_exchange_request(&packet);
        }
        self.trace_sent_message(packet.trace_summary, is_link_cut);

        // Faults can stop the packet: they hold it back for later, cut its link, or stall (clog)
        // its link.
        let Some(packet) = self.held_messages.pass_unless_held(packet) else { return };
        if is_link_cut {
            return;
        }
        let Some(packet) = self.network.pass_unless_clogged(from, to, packet) else { return };
        self.schedule_arrivals(message_id, packet);
    }

    fn next_message_id(&mut self, from: u8, to: u8) -> MessageId {
        MessageId::Message { from, to, n: self.network.next_message_number(from, to) }
    }

    fn schedule_arrivals(&mut self, message_id: MessageId, packet: Packet) {
        // A message normally arrives once. A fault may lose it, duplicate it or delay it.
        let fault = self.inject_message_fault(message_id, packet.trace_summary);
        let link = (packet.sender(), packet.receiver());
        let delay_us = self.run.link_delay_us(message_id);
        let arrivals = self.network.plan_deliveries(link, packet, self.run.now_us, delay_us, fault);
        for (arrival_us, packet) in arrivals {
            self.queue.push(arrival_us, Event::Deliver(packet));
        }
    }

    /// Wraps an outgoing message in a packet. Returns None if the receiver is unknown or is the
    /// sender.
    fn create_packet(&self, from: u8, transmit: Transmit) -> Option<Packet> {
        let clock_error_ms = self.hosts[from].clock.error_ms(self.run.now_us);
        let clock_lead_ms = clock_error_ms.max(0).unsigned_abs();
        let packet = Packet::new(from, transmit, self.run.now_us, clock_lead_ms)?;
        let is_for_other_host = packet.receiver() != from && packet.receiver() < self.hosts.count();
        is_for_other_host.then_some(packet)
    }

    /// Decides at random whether a message is lost, duplicated or delayed, and returns that fault.
    ///
    /// In rare cases, this method also schedules a crash of the sender.
    fn inject_message_fault(
        &mut self,
        message_id: MessageId,
        message: CrdtMessage,
    ) -> Option<Fault> {
        if self.have_faults_ended() {
            return None;
        }

        // Pick a random fault. Most messages get none.
        let delay_max_us = self.longest_allowed_message_delay_us();
        let fault = self.run.draw_fault(message_id, |rates, rng| {
            draw_crdt_message_fault(rates, delay_max_us, rng)
        })?;
        self.run.coverage.count_fault(fault.kind);
        self.trace_message_fault(message, fault);

        // Some faults also crash the sender, and keep it down for the fault's duration.
        if fault.crashes_sender() {
            let (sender, _) = message.link;
            let crash =
                ProcessEvent::Crash { crash_seed: fault.crash_seed(), down_ms: fault.for_ms };
            self.schedule_for_process(sender, IMMEDIATELY_US, crash);
        }
        Some(fault)
    }

    const fn longest_allowed_message_delay_us(&self) -> u64 {
        // Even the most delayed message must arrive soon after all faults have ended, so that the
        // cluster can recover.
        let latest_arrival_us = self.faults_end_us() + ARRIVAL_AFTER_HEALING_US_MAX;
        latest_arrival_us - self.run.now_us
    }

    /// Handles the arrival of a message at its receiver.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        // The message is lost if the receiver is down, or if a new member has taken over its host.
        let host = &mut self.hosts[packet.receiver()];
        if !host.is_up() || !packet.is_addressed_to(host.member_id()) {
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(Event::Deliver(packet));
            return Ok(());
        }

        // If the message reports its sender's clock, remember that for later checks.
        self.record_clock_report(&packet);
        self.trace_received_message(packet.trace_summary);
        self.deliver_and_measure_coverage(&packet)
    }

    fn deliver_and_measure_coverage(&mut self, packet: &Packet) -> Result<(), Violation> {
        self.count_member_list_mismatch(packet);

        // In an exchange, a replica fetches missing writes from a peer. Count what a response
        // causes, such as a completed join, by comparing the receiver before and after.
        let receiver = &self.hosts[packet.receiver()];
        let counters_before = receiver.observed.counters[packet.replica_kind()];
        self.deliver_and_check(packet)?;
        if packet.is_exchange_response() {
            self.count_exchange_situations(packet, counters_before);
        }
        Ok(())
    }

    /// Delivers a message to a node that is up, and checks that the node handles it correctly.
    fn deliver_and_check(&mut self, packet: &Packet) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let replica_kind = packet.replica_kind();

        // A push carries writes that the receiver has not asked for.
        if packet.is_push() && replica_kind == ReplicaKind::Volatile {
            self.deliver_and_check_ignored_if_joining(packet)?;
        } else {
            self.deliver_to_receiver(packet)?;
        }

        // Once the receiver learns which writes the sender has, it may assume that all members have
        // some of them. Check that it is right.
        if packet.reports_senders_writes() {
            self.check_fully_replicated_writes(receiver, replica_kind)?;
        }
        Ok(())
    }

    /// Delivers unrequested writes (a push) to a node's in-memory replica.
    ///
    /// If that replica is still joining the cluster, checks that it ignores the writes.
    fn deliver_and_check_ignored_if_joining(&mut self, push: &Packet) -> Result<(), Violation> {
        // A push carries new writes that a peer sends without being asked. This push is for the
        // receiver's volatile (in-memory) replica, which must ignore pushes while it is joining the
        // cluster. If the replica isn't joining, there is nothing to check.
        let receiver = push.receiver();
        let Some(replica) = self.joining_volatile_replica(receiver) else {
            return self.deliver_to_receiver(push);
        };

        // Remember which writes the replica has, and then deliver the push.
        let writes_before = replica.received_writes().clone();
        self.deliver_to_receiver(push)?;

        // If the replica ignored the push, it is still joining and still has the same writes.
        if let Some(replica) = self.joining_volatile_replica(receiver)
            && *replica.received_writes() == writes_before
        {
            return Ok(());
        }

        // Otherwise, the push changed the replica's writes or made it finish joining. An ignored
        // push can do neither, so both break the rule.
        let name = NodeName(receiver);
        let details = format!("{name} has not joined, but accepted the {}", push.trace_summary);
        Err(UNJOINED_REPLICA_IGNORES_PUSHES.broken(details))
    }

    /// Returns a node's in-memory replica, but only while that replica is joining the cluster.
    fn joining_volatile_replica(&self, host_index: u8) -> Option<&Replica> {
        let replica = self.hosts[host_index].replica(ReplicaKind::Volatile);
        replica.filter(|replica| !replica.has_joined())
    }

    fn deliver_to_receiver(&mut self, packet: &Packet) -> Result<(), Violation> {
        // Pass the message to the node, and carry out the node's reaction, such as a response.
        let receiver = packet.receiver();
        let now = self.read_clock(receiver);
        let result = self.hosts[receiver].running_node_mut().handle(packet.bytes.clone(), now);
        self.handle_node_outputs(receiver)?;

        // A node may reject only malformed messages, and the simulator never damages a message. A
        // rejection therefore breaks the invariant that nodes have no internal errors.
        result.map_err(|error| {
            let name = NodeName(receiver);
            NO_INTERNAL_ERRORS
                .broken(format!("{name} rejects the {}: {error}", packet.trace_summary))
        })
    }
}
