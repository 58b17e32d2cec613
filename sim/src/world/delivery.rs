//! Sends messages over the simulated network, and delivers them.
//!
//! Three kinds of faults affect all messages of a node or a link, in this order: gossip is held
//! until its receiver restarts, the link is cut, or the link is clogged. Each remaining message may
//! suffer a fault of its own: it is lost, duplicated or delayed.

use super::{Event, HostIndex, Packet, SHORTEST_DELAY_US, World};
use crate::choices::Subject;
use crate::faults::Fault;
use crate::promises::Violation;

impl World {
    /// Sends a message over the simulated network. Faults may drop, duplicate or delay it.
    pub(super) fn send(&mut self, from: HostIndex, packet: Packet) {
        let to = packet.receiver();
        if !self.hosts.indexes().contains(&to) {
            return;
        }

        // Each packet gets an id, which seeds the random choices of its delay and its fault.
        let id = Subject::Message { from, to, n: self.network.next_message_number(from, to) };
        let is_link_cut = self.network.is_cut(from, to);
        match &packet {
            Packet::Raft(packet) => self.trace_sent_packet(from, packet, is_link_cut),
            Packet::Gossip(packet) => self.trace_sent_message(packet.trace_summary, is_link_cut),
        }

        let Some(packet) = self.replicas.held_messages.pass_unless_held(packet) else { return };
        if is_link_cut {
            return;
        }
        let Some(packet) = self.network.pass_unless_clogged(from, to, packet) else { return };

        // The packet is delivered once, unless a random fault drops or duplicates it.
        let fault = self.choose_packet_fault(from, id, &packet);
        let delay_us = self.run.link_delay_us(id);
        let deliveries =
            self.network.plan_deliveries((from, to), packet, self.run.now_us, delay_us, fault);
        for (arrival_us, packet) in deliveries {
            self.queue.push(arrival_us, Event::Deliver(packet));
        }
    }

    /// Decides at random whether a packet is dropped, duplicated or delayed. Records the fault.
    fn choose_packet_fault(
        &mut self,
        from: HostIndex,
        id: Subject,
        packet: &Packet,
    ) -> Option<Fault> {
        if self.run.have_faults_ended() {
            return None;
        }
        match packet {
            Packet::Raft(packet) => self.choose_raft_packet_fault(from, id, packet),
            Packet::Gossip(packet) => self.choose_gossip_fault(id, packet.trace_summary),
        }
    }

    /// Passes a message to its receiver. A paused receiver gets it when it resumes.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        // Raft learns that a peer is down, like from a refused connection. Gossip is just lost.
        match &packet {
            Packet::Raft(packet) if !self.is_listening_for_raft(packet) => {
                self.refuse_connection(packet);
                return Ok(());
            }
            Packet::Gossip(packet) if !self.is_listening_for_gossip(packet) => return Ok(()),
            _ => {}
        }

        let receiver = &mut self.hosts[packet.receiver()];
        if receiver.is_paused() {
            receiver.postpone(Event::Deliver(packet));
            return Ok(());
        }
        match packet {
            Packet::Raft(packet) => self.receive_raft_packet(packet),
            Packet::Gossip(packet) => self.receive_gossip(&packet),
        }
    }

    /// Schedules the immediate arrival of messages that a fault has held back.
    pub(super) fn release_packets(&mut self, packets: Vec<Packet>) {
        for packet in packets {
            self.schedule_after(SHORTEST_DELAY_US, Event::Deliver(packet));
        }
    }
}
