//! Sends and receives the gossip of the replicas, and checks what a received message changes.

use plimsoll::crdt::Replica;
use plimsoll::gossip::{ReplicaKind, Transmit};

use super::GossipPacket;
use super::random_faults::draw_crdt_message_fault;
use crate::choices::Subject;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{NO_INTERNAL_ERRORS, UNJOINED_REPLICA_IGNORES_PUSHES, Violation};
use crate::trace::CrdtMessage;
use crate::world::{Packet, ProcessEvent, SHORTEST_DELAY_US, World};

/// Longest time that a delayed message may stay in transit after all faults end, in microseconds.
const ARRIVAL_AFTER_HEALING_US_MAX: u64 = 24_000_000;

impl World {
    /// Sends a message of a gossip node over the simulated network.
    pub(super) fn send_gossip(&mut self, from: u8, outgoing: Transmit) {
        let Some(packet) = self.create_packet(from, outgoing) else { return };
        if packet.is_exchange_request() {
            self.record_exchange_request(&packet);
        }
        self.send(from, Packet::Gossip(Box::new(packet)));
    }

    /// Wraps an outgoing message in a packet. Returns None unless it is addressed to another host.
    fn create_packet(&self, from: u8, transmit: Transmit) -> Option<GossipPacket> {
        let clock_error_ms = self.hosts[from].clock.error_ms(self.run.now_us);
        let clock_lead_ms = clock_error_ms.max(0).unsigned_abs();
        let packet = GossipPacket::new(from, transmit, self.run.now_us, clock_lead_ms)?;
        let is_for_other_host = packet.receiver() != from && packet.receiver() < self.hosts.count();
        is_for_other_host.then_some(packet)
    }

    /// Decides at random whether a message is lost, duplicated or delayed, and returns that fault.
    ///
    /// In rare cases, this method also schedules a crash of the sender.
    pub(crate) fn choose_gossip_fault(
        &mut self,
        message_id: Subject,
        message: CrdtMessage,
    ) -> Option<Fault> {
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
            let crash = ProcessEvent::crash(fault.crash_seed(), fault.for_ms);
            self.schedule_for_process(sender, SHORTEST_DELAY_US, crash);
        }
        Some(fault)
    }

    const fn longest_allowed_message_delay_us(&self) -> u64 {
        // Even the most delayed message must arrive soon after all faults have ended, so that the
        // cluster can recover.
        let latest_arrival_us = self.run.faults_end_us() + ARRIVAL_AFTER_HEALING_US_MAX;
        latest_arrival_us - self.run.now_us
    }

    /// Returns true if a message's receiver is up, and is still the member that the sender meant.
    pub(crate) fn is_listening_for_gossip(&self, packet: &GossipPacket) -> bool {
        let host = &self.hosts[packet.receiver()];
        host.runs_replicas() && packet.is_addressed_to(host.member_id())
    }

    /// Passes a message to a node that is listening and not paused.
    pub(crate) fn receive_gossip(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        // Note the sender's clock for later checks, and update the trace and the coverage report.
        self.record_clock_report(packet);
        self.trace_received_message(packet.trace_summary);
        self.count_member_list_mismatch(packet);

        let receiver = &self.hosts[packet.receiver()];
        let counters_before = receiver.replicas.observed.counters[packet.replica_kind()];
        self.deliver_and_check(packet)?;

        // If the message is an anti-entropy response, count its effects for the coverage report.
        if packet.is_exchange_response() {
            self.count_exchange_situations(packet, counters_before);
        }
        Ok(())
    }

    /// Delivers a message to a node that is up, and checks that the node handles it correctly.
    fn deliver_and_check(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        let receiver = packet.receiver();
        let replica_kind = packet.replica_kind();

        // An in-memory replica must ignore pushed (unrequested) writes while it joins the cluster.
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
        // An in-memory replica must ignore pushed (unrequested) writes while it joins the cluster.
        // If it is not joining, there is nothing to check.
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

        // The push has had an effect, which is a violation.
        let name = NodeName(receiver);
        let details = format!("{name} has not joined, but accepted the {}", push.trace_summary);
        Err(UNJOINED_REPLICA_IGNORES_PUSHES.broken(details))
    }

    /// Returns a node's in-memory replica, but only while that replica is joining the cluster.
    fn joining_volatile_replica(&self, host_index: u8) -> Option<&Replica> {
        let replica = self.hosts[host_index].replica(ReplicaKind::Volatile);
        replica.filter(|replica| !replica.has_joined())
    }

    fn deliver_to_receiver(&mut self, packet: &GossipPacket) -> Result<(), Violation> {
        // Pass the message to the node, and carry out the node's reaction, such as a response.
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
