//! State that the parts of dissemination share during one call: time, members and output.

use super::message::Outgoing;
use super::random::Random;
use crate::core::crdt::{Envelope, MemberId};
use crate::core::types::clock::Now;

/// Inputs and outputs for handling one gossip event, such as a received message or a timer.
///
/// It provides the time and the live members, and collects the messages to send.
pub(super) struct CallContext<'a> {
    pub now: Now,
    /// Other members that the failure detector does not report as down, sorted by id.
    pub live_members: &'a [MemberId],
    pub random: &'a mut Random,
    /// Messages to send.
    pub outgoing: Vec<Outgoing>,
}

impl CallContext<'_> {
    pub fn is_live(&self, member: MemberId) -> bool {
        self.live_members.binary_search(&member).is_ok()
    }

    pub fn send(&mut self, envelope: Envelope) {
        self.outgoing.push(Outgoing::Envelope(envelope));
    }
}
