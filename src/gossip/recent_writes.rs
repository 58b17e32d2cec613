//! Recent writes that other members may not have yet, kept in memory for members that request them.
//!
//! A *push* sends a write, a *hint* only its id. A member that lacks the write then requests it.

use std::collections::VecDeque;

use super::FANOUT;
use crate::crdt::{PushedWrite, WriteId, WriteIdSet};
use crate::limits::{CRDT_CHUNK_BYTES, GOSSIP_RUMOR_BYTES_MAX};

/// Number of rounds for which a write stays in memory after its id was last sent to other members.
///
/// Members that lack the write can request it during this time.
const ROUNDS_AFTER_HINTS: u32 = 5;

/// Writes that this node sent to other members recently, oldest first. Their total size is limited.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    writes: VecDeque<RecentWrite>,
    bytes: usize,
}

/// A recent write, and how long this node still announces and keeps it.
#[derive(Debug)]
struct RecentWrite {
    push: PushedWrite,
    /// Number of further rounds for which the write stays in memory.
    ///
    /// In each of them except the last [`ROUNDS_AFTER_HINTS`], its id is sent to other members.
    rounds_left: u32,
}

impl RecentWrites {
    /// Adds writes, and removes the oldest ones if they need too much memory.
    ///
    /// `hint_rounds` is the number of rounds in which the ids of the new writes are sent to other members.
    pub fn add(&mut self, pushes: Vec<PushedWrite>, hint_rounds: u32) {
        // This node has just sent these writes to some members. In the next rounds, it sends only their ids to
        // others, as a *hint*, so that they can request the writes. For late requests, each write stays in
        // memory for some more rounds.
        for push in pushes {
            self.bytes += push_bytes(&push);
            let rounds_left = hint_rounds + ROUNDS_AFTER_HINTS;
            self.writes.push_back(RecentWrite { push, rounds_left });
        }

        // Members that still lack a removed write get it later, when they compare all of their writes.
        while self.bytes > GOSSIP_RUMOR_BYTES_MAX
            && let Some(oldest) = self.writes.pop_front()
        {
            self.bytes -= push_bytes(&oldest.push);
        }
    }

    /// Returns the recent writes that a member has requested, if they are still in memory.
    pub fn find(&self, writes: &WriteIdSet) -> Vec<PushedWrite> {
        let is_requested = |push: &&PushedWrite| write_ids(push).any(|id| writes.covers(id));
        let pushes = self.writes.iter().map(|write| &write.push);
        pushes.filter(is_requested).cloned().collect()
    }

    /// Returns the ids of the writes to announce to other members in this round.
    pub fn ids_to_announce(&self) -> WriteIdSet {
        let hinted = self.writes.iter().filter(|write| write.rounds_left > ROUNDS_AFTER_HINTS);
        hinted.flat_map(|write| write_ids(&write.push)).collect()
    }

    /// Ends a round of announcements, and removes writes that were in memory for enough rounds.
    pub fn end_round(&mut self) {
        for write in &mut self.writes {
            write.rounds_left -= 1;
        }
        self.writes.retain(|write| write.rounds_left > 0);
        self.bytes = self.writes.iter().map(|write| push_bytes(&write.push)).sum();
    }
}

/// Returns the approximate size of a write in a message, in bytes.
fn push_bytes(push: &PushedWrite) -> usize {
    push.entry.key_bytes().len() + push.entry.size()
}

/// Returns the ids of the sent write and of the earlier ones that it replaces.
fn write_ids(push: &PushedWrite) -> impl Iterator<Item = WriteId> {
    push.superseded.iter().copied().chain([push.entry.write_id()])
}

/// Returns the number of rounds in which each member announces the id of a write to others.
///
/// If each of n members contacts ln(n) + 7 others about a write, the probability that some member misses
/// it is about e^-7, or 0.1%.
pub(super) fn hint_rounds(targets: usize) -> u32 {
    let members = u32::try_from(targets + 1).expect("a cluster has fewer than 2^32 members");
    let log2 = u32::BITS - members.leading_zeros();
    // Members announce new writes to each other in several rounds. If each of n members announces a write
    // to ln(n) + 7 others, it almost certainly reaches all of them. ln(n) is about 0.69 * log2(n).
    let contacts = 69 * log2 / 100 + 7;
    let contacts_per_round = u32::try_from(FANOUT.min(targets.max(1))).expect("at most 3");
    let rounds = contacts.div_ceil(contacts_per_round);
    // In the first round, members get the write itself. Its id is announced in all others.
    rounds - 1
}

/// Splits writes into parts that fit into a message. A larger write gets a message of its own.
pub(super) fn chunks(mut pushes: &[PushedWrite]) -> Vec<&[PushedWrite]> {
    let mut chunks = Vec::new();
    while !pushes.is_empty() {
        // Count the writes that fit into one message. The first one is always sent.
        let mut bytes = 0;
        let fits = |push: &&PushedWrite| {
            bytes += push_bytes(push);
            bytes <= CRDT_CHUNK_BYTES
        };
        let count = pushes.iter().take_while(fits).count().max(1);
        let (chunk, rest) = pushes.split_at(count);
        chunks.push(chunk);
        pushes = rest;
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_rounds_grow_with_the_logarithm_of_the_members() {
        for (targets, rounds) in [(0, 6), (2, 3), (15, 3), (127, 3), (999, 4)] {
            assert_eq!(hint_rounds(targets), rounds, "{targets}");
        }
    }
}
