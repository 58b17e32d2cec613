//! Sends and receives the gossip of the replicas, and checks what a received message changes.

use plimsoll::crdt::Replica;
use plimsoll::gossip::{ReplicaKind, Transmit};

use super::ReplicaPart;
use super::random_faults::draw_crdt_message_fault;
use crate::choices::Subject;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{NO_INTERNAL_ERRORS, UNJOINED_REPLICA_IGNORES_PUSHES, Violation};
use crate::rng::mix;
use crate::trace::{CrdtMessage, EventKind};
use crate::world::events::{Packet, ProcessEvent};
use crate::world::gossip_packet::GossipPacket;
use crate::world::run::{Run, SHORTEST_DELAY_US};

/// Longest time that a delayed message may stay in transit after all faults end, in microseconds.
const ARRIVAL_AFTER_HEALING_US_MAX: u64 = 24_000_000;

impl ReplicaPart<'_> {
    /// Sends a message of a gossip node to another host, unless a fault holds it back.
    pub(super) fn send_gossip(&mut self, from: u8, transmit: Transmit) {
        let clock_lead_ms = self.hosts[from].clock.error_ms(self.run.now_us).max(0).unsigned_abs();
        let Some(packet) = GossipPacket::new(from, transmit, self.run.now_us, clock_lead_ms) else {
            return;
        };
        let (to, message) = (packet.receiver(), packet.trace_summary);
        if to == from || to >= self.hosts.count() {
            return;
        }
        if packet.is_exchange_request() {
            self.record_exchange_request(&packet);
        }
        let is_lost = self.network.is_cut(from, to);
        let sent = if is_lost { EventKind::SayLost(message) } else { EventKind::Say(message) };
        self.run.record_and_hash(Some(from), sent, mix(message.fingerprint()));

        let id = self.network.next_message_id(from, to);
        let packet = Packet::Gossip(Box::new(packet));
        if let Some(packet) = self.replicas.held_messages.pass_unless_held(packet) {
            self.network.send(self.run, from, id, packet, |run| choose_fault(run, id, message));
        }
    }

    /// Returns true if a message's receiver is up, and is still the member that the sender meant.
    pub(crate) fn is_listening_for_gossip(&self, packet: &GossipPacket) -> bool {
        let host = &self.hosts[packet.receiver()];
        host.runs_replicas() && packet.is_addressed_to(host.member_id())
    }

    /// Passes a message to a node that is listening and not paused.
    pub(crate) fn receive_gossip(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        self.record_clock_report(packet);
        let (_, receiver) = packet.trace_summary.link;
        let received = EventKind::Hear(packet.trace_summary);
        self.run.record_and_hash(Some(receiver), received, mix(packet.trace_summary.fingerprint()));
        self.count_member_list_mismatch(packet);

        let receiver = &self.hosts[packet.receiver()];
        let counters_before = receiver.replicas.observed.counters[packet.replica_kind()];
        self.deliver_and_check(packet)?;

        if packet.is_exchange_response() {
            self.count_exchange_situations(packet, counters_before);
        }
        Ok(())
    }

    /// Delivers a message to a node that is up, and checks that the node handles it correctly.
    fn deliver_and_check(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let replica_kind = packet.replica_kind();

        if packet.is_push() && replica_kind == ReplicaKind::Volatile {
            self.deliver_and_check_ignored_if_joining(packet)?;
        } else {
            self.deliver_to_receiver(packet)?;
        }

        // If the message reports which writes the sender has, the receiver may now consider more
        // writes fully replicated. Check that these have really reached all members.
        if packet.reports_senders_writes() {
            self.check_fully_replicated_writes(receiver, replica_kind)?;
        }
        Ok(())
    }

    /// Delivers unrequested writes (a push) to a node's in-memory replica.
    ///
    /// If that replica is still joining the cluster, checks that it ignores the writes.
    fn deliver_and_check_ignored_if_joining(
        &mut self,
        push: &GossipPacket,
    ) -> Result<(), Violation> {
        // If it is not joining, there is nothing to check.
        let receiver = push.receiver();
        let Some(replica) = self.joining_volatile_replica(receiver) else {
            return self.deliver_to_receiver(push);
        };

        let writes_before = replica.received_writes().clone();
        self.deliver_to_receiver(push)?;

        if let Some(replica) = self.joining_volatile_replica(receiver)
            && *replica.received_writes() == writes_before
        {
            return Ok(());
        }

        let name = NodeName(receiver);
        let details = format!("{name} has not joined, but accepted the {}", push.trace_summary);
        Err(UNJOINED_REPLICA_IGNORES_PUSHES
            .broken(details)
            .witness(format_args!("{name} starts"))
            .witness(format_args!("{name} receives push")))
    }

    /// Returns a node's in-memory replica, but only while that replica is joining the cluster.
    fn joining_volatile_replica(&self, host_index: u8) -> Option<&Replica> {
        let replica = self.hosts[host_index].replica(ReplicaKind::Volatile);
        replica.filter(|replica| !replica.has_joined())
    }

    fn deliver_to_receiver(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let now = self.read_clock(receiver);
        let result = self.hosts[receiver].running_node_mut().handle(packet.bytes.clone(), now);
        self.process_replica_outputs(receiver)?;

        // The simulator never corrupts a message, so a node that rejects one has a bug.
        result.map_err(|error| {
            let name = NodeName(receiver);
            NO_INTERNAL_ERRORS
                .broken(format!("{name} rejects the {}: {error}", packet.trace_summary))
        })
    }
}

/// Decides at random whether a message is lost, duplicated or delayed. The sender may crash too.
fn choose_fault(run: &mut Run, id: Subject, message: CrdtMessage) -> Option<Fault> {
    let delay_max_us = run.faults_end_us() + ARRIVAL_AFTER_HEALING_US_MAX - run.now_us;
    let fault =
        run.draw_fault(id, |rates, rng| draw_crdt_message_fault(rates, delay_max_us, rng))?;
    let (sender, _) = message.link;
    run.coverage.count_fault(fault.kind);
    run.record_and_hash(Some(sender), EventKind::Disturbed(message, fault), fault.kind as u64);
    if fault.crashes_sender() {
        let crash = ProcessEvent::crash(fault.crash_seed(), fault.for_ms);
        run.schedule_for_process(sender, SHORTEST_DELAY_US, crash);
    }
    Some(fault)
}
