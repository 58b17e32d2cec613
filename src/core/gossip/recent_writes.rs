//! Cache of the writes that a replica has sent recently, for members that still lack them.
//!
//! Time passes in gossip rounds. The id of a cached write is announced for some rounds. The write
//! then stays for a few more, to serve late requests. A member that requests a write too late gets
//! it with its next fetch of missing writes.

use std::collections::VecDeque;

use super::FANOUT;
use crate::core::crdt::{PushedWrite, WriteId, WriteIdSet};
use crate::core::types::limits::{CRDT_CHUNK_BYTES, GOSSIP_CACHE_BYTES_MAX, exceeds};

/// Number of extra gossip rounds for which a write stays cached, to serve late requests.
///
/// They begin when the replica stops advertising the write's id to other members.
const ROUNDS_FOR_LATE_REQUESTS: u32 = 5;

/// Cache of recently sent writes, oldest first. Its total size is limited.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    writes: VecDeque<CachedWrite>,
    total_bytes: usize,
}

#[derive(Debug)]
struct CachedWrite {
    write: PushedWrite,
    /// Number of gossip rounds for which this write stays in the cache of recently sent writes.
    rounds_left: u32,
}

impl RecentWrites {
    /// Adds writes to the cache, and evicts the oldest writes if the cache is full.
    pub fn add(&mut self, writes: Vec<PushedWrite>, announcement_rounds: u32) {
        // A write stays cached for the gossip rounds in which we announce it, and a few more.
        let rounds_left = announcement_rounds + ROUNDS_FOR_LATE_REQUESTS;
        for write in writes {
            self.total_bytes += approximate_size(&write);
            self.writes.push_back(CachedWrite { write, rounds_left });
        }

        while exceeds!(self.total_bytes, GOSSIP_CACHE_BYTES_MAX)
            && let Some(oldest) = self.writes.pop_front()
        {
            self.total_bytes -= approximate_size(&oldest.write);
        }
    }

    /// Returns the cached writes with the requested ids.
    ///
    /// If a cached write has overwritten a requested write, the result contains that newer write.
    pub fn find(&self, requested: &WriteIdSet) -> Vec<PushedWrite> {
        let is_requested =
            |write: &&PushedWrite| own_and_superseded_ids(write).any(|id| requested.contains(id));
        let writes = self.writes.iter().map(|cached| &cached.write);
        writes.filter(is_requested).cloned().collect()
    }

    /// Returns the ids of the recent writes that this replica should still advertise to its peers.
    pub fn ids_to_announce(&self) -> WriteIdSet {
        // In its final rounds, a write is cached only to serve late requests.
        let to_announce =
            self.writes.iter().filter(|cached| cached.rounds_left > ROUNDS_FOR_LATE_REQUESTS);
        to_announce.flat_map(|cached| own_and_superseded_ids(&cached.write)).collect()
    }

    /// Ages the cached writes by one gossip round, and evicts the expired ones.
    pub fn end_round(&mut self) {
        for cached in &mut self.writes {
            cached.rounds_left -= 1;
        }
        self.writes.retain(|cached| cached.rounds_left > 0);
        self.total_bytes = self.writes.iter().map(|cached| approximate_size(&cached.write)).sum();
    }
}

/// Returns the approximate size of a write in a message, in bytes.
fn approximate_size(write: &PushedWrite) -> usize {
    write.entry.key_bytes().len() + write.entry.size()
}

/// Returns the id of a write, and the ids of the earlier writes that it replaces.
fn own_and_superseded_ids(write: &PushedWrite) -> impl Iterator<Item = WriteId> {
    write.superseded.iter().copied().chain([write.entry.write_id()])
}

/// Returns the number of gossip rounds needed for a write's id to reach almost every member.
pub(super) fn announcement_rounds(other_members: usize) -> u32 {
    let receivers_per_round = other_members.clamp(1, FANOUT);
    let receivers_per_round = u32::try_from(receivers_per_round).expect("the fanout is small");
    let total_rounds = receivers_needed(other_members + 1).div_ceil(receivers_per_round);
    // The first round sends the write itself, not an announcement.
    total_rounds - 1
}

/// Returns how many peers each member must inform, so that a write very likely reaches everyone.
fn receivers_needed(cluster_size: usize) -> u32 {
    // If each of n members informs ln(n) + k others, some member is missed with probability e^-k.
    // With k = 7, that is 0.1%.
    const K: u32 = 7;
    // Avoid floating point: ln(n) is about 0.69 * log2(n).
    let log2_n = cluster_size.ilog2() + 1;
    let ln_n = 69 * log2_n / 100;
    ln_n + K
}

/// Splits writes into chunks that each fit into a message. An oversized write forms its own chunk.
pub(super) fn split_into_messages(mut writes: &[PushedWrite]) -> Vec<&[PushedWrite]> {
    let mut chunks = Vec::new();
    while !writes.is_empty() {
        // Count the writes that fit into one message, but take at least one.
        let mut bytes = 0;
        let fits = |write: &&PushedWrite| {
            bytes += approximate_size(write);
            !exceeds!(bytes, CRDT_CHUNK_BYTES)
        };
        let count = writes.iter().take_while(fits).count().max(1);
        let (chunk, rest) = writes.split_at(count);
        chunks.push(chunk);
        writes = rest;
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_rounds_grow_with_the_logarithm_of_the_members() {
        for (other_members, rounds) in [(0, 6), (2, 3), (15, 3), (127, 3), (999, 4)] {
            assert_eq!(announcement_rounds(other_members), rounds, "{other_members}");
        }
    }
}
