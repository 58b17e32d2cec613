//! Lists what a node holds for unfinished work, so that tests can check that a quiet node holds nothing.

use super::Node;

impl Node {
    /// Returns the name and amount of all that the node holds for unfinished work.
    #[doc(hidden)]
    #[must_use]
    pub fn leftovers(&self) -> Vec<(&'static str, u64)> {
        let raft = &self.raw_node.raft;
        // raft-rs resets this count only when a node becomes the leader.
        let uncommitted_bytes = if self.is_leader() { raft.uncommitted_size() } else { 0 };
        // A small snapshot stays in memory on purpose.
        let cached_bytes = self.snapshot_sender.cached_bytes();
        let is_cache_large = cached_bytes > self.options.snapshot_kept_bytes;
        let mut leftovers = vec![
            ("reserved bytes of the quota", self.quota.reserved_bytes()),
            ("uncommitted bytes", uncommitted_bytes as u64),
            ("waiting writes", self.writes.len() as u64),
            ("waiting reads", self.reads.len() as u64),
            ("queued reads and batches of reads", self.reads.listed_count() as u64),
            ("reads that wait for a quorum", raft.pending_read_count() as u64),
            ("batches that wait for the disk", self.deferred_work.len() as u64),
            ("unsaved snapshots", u64::from(self.usage().is_saving)),
            ("snapshot transfers", self.snapshot_sender.transfer_count() as u64),
            ("bytes of a snapshot to send", if is_cache_large { cached_bytes } else { 0 }),
            ("bytes of a received snapshot", self.snapshot_receiver.bytes() as u64),
            ("followers that catch up", self.catch_ups.len() as u64),
            ("bytes of entries kept for followers", self.log().released_bytes() as u64),
        ];
        leftovers.retain(|(_, amount)| *amount > 0);
        leftovers
    }
}
