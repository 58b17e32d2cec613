//! Delays messages until their receiver has restarted, or has changed to a new member list.
//!
//! Such a message is based on an older state of the receiver, and must not confuse the new one.
//! Messages with random delays rarely arrive at exactly this time.

use super::ReplicaPart;
use crate::rng::Rng;
use crate::world::events::{Event, Packet};

/// Largest number of nodes in a simulated cluster.
const HOSTS_MAX: usize = 8;
/// Largest number of messages that the simulator holds back. Further messages are sent normally.
const HELD_MESSAGES_MAX: usize = 2_000;
/// Chance per million that the simulator releases a message that it has been holding back.
///
/// Each message gets this chance whenever its receiver restarts or saves a new member list.
const RELEASE_PER_MILLION: u32 = 500_000;
/// Possible delays for a message that the simulator stops holding back, in microseconds.
///
/// The short delays test a restarted node that has not yet copied the data of its peers.
const RELEASE_DELAYS_US: [u64; 5] = [100, 500, 2_000, 100_000, 1_500_000];

/// Messages that the simulator holds back, to test that a restarted node ignores old messages.
#[derive(Debug, Default)]
pub(crate) struct HeldMessages {
    /// For each node, the period during which the simulator withholds the messages that it sends.
    ///
    /// None means that the node's messages travel normally.
    periods: [Option<HoldPeriod>; HOSTS_MAX],
    packets: Vec<Packet>,
}

/// Period in which the simulator holds back all gossip that one node sends.
#[derive(Clone, Copy, Debug)]
pub(super) struct HoldPeriod {
    /// Time at which the simulator stops withholding the node's messages, in microseconds.
    pub until_us: u64,
    /// If true, the simulator delivers each message now, and keeps a copy to deliver again later.
    ///
    /// If false, the simulator keeps the message itself.
    pub holds_copies: bool,
}

impl HeldMessages {
    /// Starts to hold back the messages that a node sends.
    pub(super) const fn start_holding(&mut self, sender: u8, period: HoldPeriod) {
        self.periods[sender as usize] = Some(period);
    }

    /// Stops holding back a sender's new messages. Messages that are already held stay held.
    pub const fn stop_holding(&mut self, sender: u8) {
        self.periods[sender as usize] = None;
    }

    /// Holds back a packet, or a copy of it, if a fault is delaying its sender's messages.
    ///
    /// Returns the packet if it may be sent now.
    pub fn pass_unless_held(&mut self, packet: Packet) -> Option<Packet> {
        let Packet::Gossip(gossip) = &packet else { return Some(packet) };
        let Some(period) = self.periods[usize::from(gossip.sender())] else { return Some(packet) };
        let has_period_ended = gossip.sent_us >= period.until_us;
        if has_period_ended || self.packets.len() >= HELD_MESSAGES_MAX {
            return Some(packet);
        }

        if period.holds_copies {
            self.packets.push(packet.clone());
            return Some(packet);
        }
        self.packets.push(packet);
        None
    }

    /// Removes and returns a random subset of the messages that are held back for `receiver`.
    fn release_some(&mut self, receiver: u8, rng: &mut Rng) -> Vec<Packet> {
        let should_release =
            |packet: &mut Packet| packet.receiver() == receiver && rng.chance(RELEASE_PER_MILLION);
        self.packets.extract_if(.., should_release).collect()
    }

    /// Removes and returns all messages that were held back, and lets all future messages pass.
    pub fn release_all(&mut self) -> Vec<Packet> {
        std::mem::take(self).packets
    }
}

impl ReplicaPart<'_> {
    /// Delivers a random subset of the messages that the simulator has withheld from a node.
    ///
    /// Call this after the node has restarted or changed its member list, to test that outdated
    /// messages don't confuse it.
    pub(super) fn deliver_held_messages(&mut self, receiver: u8, seed: u64) {
        let mut rng = Rng::new(seed);
        for packet in self.replicas.held_messages.release_some(receiver, &mut rng) {
            let delay_us = rng.pick(&RELEASE_DELAYS_US);
            self.run.schedule_after(delay_us, Event::Deliver(packet));
        }
    }
}
