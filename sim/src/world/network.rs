//! Simulated network with one directed link from each node to each other node.
//!
//! A link delivers its messages in order, like a connection, unless a fault reorders them. The
//! sender does not learn that a message was lost. A *cut* link loses all messages, and a *clogged*
//! link keeps them until the fault ends. Several faults can affect the same link at once.

use std::collections::VecDeque;

use super::events::{Event, Packet};
use super::run::Run;
use crate::choices::Subject;
use crate::faults::links::{NODES_MAX, has_bit, link_number};
use crate::faults::{Fault, FaultKind};

/// Maximum number of messages that a blocked link holds back. Further messages are lost.
const CLOGGED_MESSAGES_MAX: usize = 4_096;

/// Simulated time at which a message arrives, in microseconds.
type ArrivalUs = u64;

/// All links between the nodes, for messages of the type `M`.
#[derive(Debug)]
pub(super) struct Network<M> {
    links: Vec<Link<M>>,
}

/// Connection from one node to another, in one direction.
#[derive(Debug)]
struct Link<M> {
    /// Number of messages sent so far.
    sent_count: u32,
    /// Latest arrival time of the in-order messages on this link, in microseconds.
    ///
    /// The next in-order message must not arrive before this time.
    last_arrival_us: u64,
    /// Number of active faults that make the link lose all messages.
    cut_count: u32,
    /// Number of active faults that make the link hold back its messages.
    clog_count: u32,
    /// Extra delay of each message on a slow link, in microseconds.
    delay_us: u64,
    /// Messages that a fault holds back. They arrive when the link is unblocked.
    clogged_messages: VecDeque<M>,
}

impl<M> Default for Link<M> {
    fn default() -> Self {
        Self {
            sent_count: 0,
            last_arrival_us: 0,
            cut_count: 0,
            clog_count: 0,
            delay_us: 0,
            clogged_messages: VecDeque::new(),
        }
    }
}

impl<M> Link<M> {
    /// Returns the arrival time of a message that must not overtake earlier messages.
    fn arrival_in_order_us(&mut self, sent_us: u64, latency_us: u64) -> u64 {
        let earliest_us = self.arrival_out_of_order_us(sent_us, latency_us);
        self.last_arrival_us = self.last_arrival_us.max(earliest_us);
        self.last_arrival_us
    }

    /// Returns the arrival time of a message that may overtake earlier messages.
    const fn arrival_out_of_order_us(&self, sent_us: u64, latency_us: u64) -> u64 {
        sent_us + latency_us + self.delay_us
    }
}

impl<M> Network<M> {
    /// Creates a network without faults.
    pub fn new() -> Self {
        Self { links: (0..NODES_MAX * NODES_MAX).map(|_| Link::default()).collect() }
    }

    /// Returns the id of the next message on a link. The id seeds the message's delay and fault.
    pub fn next_message_id(&mut self, from: u8, to: u8) -> Subject {
        let link = self.link_mut(from, to);
        link.sent_count += 1;
        Subject::Message { from, to, n: link.sent_count }
    }

    /// Returns true if a fault makes the link lose all messages.
    pub fn is_cut(&self, from: u8, to: u8) -> bool {
        self.links[link_number(from, to)].cut_count > 0
    }

    /// Returns true if a fault makes any link lose all messages.
    pub fn has_cuts(&self) -> bool {
        self.links.iter().any(|link| link.cut_count > 0)
    }

    /// Returns the message, unless a fault has clogged (blocked) its link.
    ///
    /// A clogged link keeps the message for later delivery, and this method returns None.
    pub fn pass_unless_clogged(&mut self, from: u8, to: u8, message: M) -> Option<M> {
        let link = self.link_mut(from, to);
        if link.clog_count == 0 {
            return Some(message);
        }
        if link.clogged_messages.len() < CLOGGED_MESSAGES_MAX {
            link.clogged_messages.push_back(message);
        }
        None
    }

    /// Decides when a message arrives. Returns no delivery if a fault drops the message, two
    /// deliveries if a fault duplicates it, and otherwise one.
    pub fn plan_deliveries(
        &mut self,
        (from, to): (u8, u8),
        message: M,
        now_us: u64,
        latency_us: u64,
        fault: Option<Fault>,
    ) -> Vec<(ArrivalUs, M)>
    where
        M: Clone,
    {
        let link = self.link_mut(from, to);
        let Some(fault) = fault else {
            return vec![(link.arrival_in_order_us(now_us, latency_us), message)];
        };

        // A fault can make a message arrive late, even after messages that were sent later.
        let late_arrival_us = link.arrival_out_of_order_us(now_us, latency_us + fault.delay_us());
        match fault.kind {
            FaultKind::Drop => Vec::new(),
            FaultKind::Duplicate => {
                let normal_arrival_us = link.arrival_in_order_us(now_us, latency_us);
                vec![(normal_arrival_us, message.clone()), (late_arrival_us, message)]
            }
            // The remaining message fault is `Reorder`: the only copy arrives late.
            _ => vec![(late_arrival_us, message)],
        }
    }

    /// Starts a network fault, which makes links drop, hold back or delay their messages.
    pub fn begin_fault(&mut self, fault: Fault) {
        for link in self.links_affected_by(fault) {
            match fault.kind {
                FaultKind::Clog => link.clog_count += 1,
                FaultKind::SlowLink => link.delay_us += fault.delay_us(),
                _partition => link.cut_count += 1,
            }
        }
    }

    /// Ends a network fault, and returns the held-back messages that can now be delivered.
    pub fn end_fault(&mut self, fault: Fault) -> Vec<M> {
        // Several faults can affect a link at once. We undo only this fault, and the others remain.
        let mut released = Vec::new();
        for link in self.links_affected_by(fault) {
            match fault.kind {
                FaultKind::Clog => {
                    link.clog_count = link.clog_count.saturating_sub(1);
                    if link.clog_count == 0 {
                        released.extend(link.clogged_messages.drain(..));
                    }
                }
                FaultKind::SlowLink => {
                    link.delay_us = link.delay_us.saturating_sub(fault.delay_us())
                }
                // All other network faults are kinds of partitions, which cut the link.
                _ => link.cut_count = link.cut_count.saturating_sub(1),
            }
        }
        released
    }

    /// Ends all network faults, and returns the held-back messages that can now be delivered.
    pub fn heal(&mut self) -> Vec<M> {
        let mut released = Vec::new();
        for link in &mut self.links {
            link.cut_count = 0;
            link.clog_count = 0;
            link.delay_us = 0;
            released.extend(link.clogged_messages.drain(..));
        }
        released
    }

    fn link_mut(&mut self, from: u8, to: u8) -> &mut Link<M> {
        &mut self.links[link_number(from, to)]
    }

    fn links_affected_by(&mut self, fault: Fault) -> impl Iterator<Item = &mut Link<M>> {
        let link_bits = fault.links();
        let links = self.links.iter_mut().enumerate();
        links.filter_map(move |(number, link)| has_bit(link_bits, number).then_some(link))
    }
}

impl Network<Packet> {
    /// Schedules the arrival of a packet, unless its link is cut or clogged.
    ///
    /// `choose_fault` may then drop, duplicate or delay it.
    pub fn send(
        &mut self,
        run: &mut Run,
        from: u8,
        id: Subject,
        packet: Packet,
        choose_fault: impl FnOnce(&mut Run) -> Option<Fault>,
    ) {
        let to = packet.receiver();
        if self.is_cut(from, to) {
            return;
        }
        let Some(packet) = self.pass_unless_clogged(from, to, packet) else { return };
        let fault = if run.have_faults_ended { None } else { choose_fault(run) };
        let delay_us = run.rng_for(id).between(run.plan.link_us_min, run.plan.link_us_max);
        for (at_us, packet) in self.plan_deliveries((from, to), packet, run.now_us, delay_us, fault)
        {
            run.queue.push(at_us, Event::Deliver(packet));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::links::{NO_LINKS, link};

    #[test]
    fn messages_stay_in_order_on_each_link() {
        let mut network = Network::<()>::new();
        let slow_us = 50;
        let fast_us = 5;

        // A slow message from node 0 to node 1 is sent at 10 µs and arrives at 60 µs.
        let link = network.link_mut(0, 1);
        assert_eq!(link.arrival_in_order_us(10, slow_us), 60);

        // A fast message, sent at 20 µs, could arrive at 25 µs, but has to wait for the slow one.
        assert_eq!(link.arrival_in_order_us(20, fast_us), 60);

        // If the fast message may arrive out of order, it overtakes the slow one.
        assert_eq!(link.arrival_out_of_order_us(20, fast_us), 25);

        // The opposite direction is a separate link, on which the fast message needn't wait.
        let opposite_link = network.link_mut(1, 0);
        assert_eq!(opposite_link.arrival_in_order_us(20, fast_us), 25);
    }

    #[test]
    fn link_stays_cut_until_all_its_faults_end() {
        // Two faults both cut the link from node 0 to node 1. The second also cuts 2 to 1.
        let mut network = Network::<()>::new();
        let first_fault = fault_that_cuts(&[(0, 1)]);
        let second_fault = fault_that_cuts(&[(0, 1), (2, 1)]);
        network.begin_fault(first_fault);
        network.begin_fault(second_fault);

        // When the first fault ends, both links stay cut. The direction 1 to 0 was never cut.
        network.end_fault(first_fault);
        assert!(network.is_cut(0, 1) && network.is_cut(2, 1) && !network.is_cut(1, 0));

        // When the second fault ends too, all links work again.
        network.end_fault(second_fault);
        assert!(!network.has_cuts());

        // Healing ends all faults at once.
        network.begin_fault(first_fault);
        network.heal();
        assert!(!network.has_cuts());
    }

    fn fault_that_cuts(links: &[(u8, u8)]) -> Fault {
        let link_bits = links.iter().fold(NO_LINKS, |bits, (from, to)| bits | link(*from, *to));
        Fault::new(FaultKind::Partition).with_links(link_bits)
    }
}
