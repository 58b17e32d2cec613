//! Delays messages until their receiver has restarted, or has changed to a new member list.
//!
//! Such a message is based on an older state of the receiver, and must not confuse the new one.
//! Messages with random delays rarely arrive at exactly this time.

use super::CrdtWorld;
use super::events::Event;
use super::packet::Packet;
use crate::rng::Rng;

/// Largest number of nodes in a simulated cluster.
const HOSTS_MAX: usize = 8;
/// Largest number of messages that the simulator holds back. Further messages are sent normally.
const HELD_MESSAGES_MAX: usize = 2_000;
/// Chance per million that a held-back message is delivered when its receiver restarts.
///
/// The same chance applies when the receiver saves a new member list.
const RELEASE_PER_MILLION: u32 = 500_000;
/// Possible delays between the release of a held-back message and its arrival, in microseconds.
///
/// With a short delay, the message reaches a restarted node before the node has fetched its data.
const RELEASE_DELAYS_US: [u64; 5] = [100, 500, 2_000, 100_000, 1_500_000];

/// Messages that the simulator holds back, to test that a restarted node ignores old messages.
#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    /// For each node, the period in which the simulator holds back the node's outgoing messages.
    periods: [Option<HoldPeriod>; HOSTS_MAX],
    packets: Vec<Packet>,
}

/// Period in which the simulator holds back all messages that one node sends.
#[derive(Clone, Copy, Debug)]
pub(super) struct HoldPeriod {
    /// End of the period in microseconds.
    pub until_us: u64,
    /// True if each message is also delivered normally, so that only a copy is held back.
    pub holds_copies: bool,
}

impl HeldMessages {
    /// Starts to hold back the messages that a node sends.
    pub const fn start_holding(&mut self, sender: u8, period: HoldPeriod) {
        self.periods[sender as usize] = Some(period);
    }

    /// Stops holding back new messages of a sender. Messages that are already held back stay so.
    pub const fn stop_holding(&mut self, sender: u8) {
        self.periods[sender as usize] = None;
    }

    /// Holds back a packet, or a copy of it, if the messages of its sender are being delayed.
    ///
    /// Returns the packet to send now, or None if nothing remains to be sent.
    pub fn pass_unless_held(&mut self, packet: Packet) -> Option<Packet> {
        let Some(period) = self.periods[usize::from(packet.sender())] else { return Some(packet) };
        let has_period_ended = packet.sent_us >= period.until_us;
        if has_period_ended || self.packets.len() >= HELD_MESSAGES_MAX {
            return Some(packet);
        }
        let packet_to_send_now = if period.holds_copies { Some(packet.clone()) } else { None };
        self.packets.push(packet);
        packet_to_send_now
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

impl CrdtWorld {
    /// Delivers some of the old messages that the simulator has held back for a node.
    ///
    /// Call this when the node has restarted or received a new member list.
    pub(super) fn deliver_held_messages(&mut self, receiver: u8, seed: u64) {
        let mut rng = Rng::new(seed);
        for packet in self.held_messages.release_some(receiver, &mut rng) {
            let delay_us = rng.pick(&RELEASE_DELAYS_US);
            self.schedule(delay_us, Event::Deliver(packet));
        }
    }
}
