//! Data that a node writes to disk.

use bytes::Bytes;

use crate::core::storage::{Batch, SnapshotMeta};

/// Data that a Raft node asks its caller to write to disk: an optional snapshot, then log entries.
#[derive(Clone, Debug)]
pub struct DiskWrite {
    /// Sequence number of this disk write. Disk writes must become durable in the order of their
    /// numbers.
    pub number: u64,
    /// Snapshot received from the leader. It must be saved before the log entries of this write.
    pub snapshot: Option<(SnapshotMeta, Bytes)>,
    /// New entries to append to the Raft log on disk. The batch also saves the node's current term,
    /// its vote and its commit index.
    pub batch: Batch,
}

impl DiskWrite {
    /// Merges the `next` disk write into this one, so that one sync makes both durable.
    ///
    /// Returns None on success. If either write contains a snapshot, returns `next` unmerged.
    #[must_use]
    pub fn join(&mut self, next: Self) -> Option<Self> {
        // A write with a snapshot is never merged, to keep snapshots and log entries in order.
        // The caller then gets `next` back and writes it separately.
        if self.snapshot.is_some() || next.snapshot.is_some() {
            return Some(next);
        }
        self.merge(next);
        None
    }

    fn merge(&mut self, next: Self) {
        // Disk writes are numbered in order, and reporting one number as durable covers all lower
        // ones. So the merged write takes the later number.
        self.number = next.number;

        // The hard state is Raft's term, vote and commit index. Only the latest one must be saved.
        self.batch.hard_state = next.batch.hard_state.or(self.batch.hard_state);

        // Append the new log entries. After a change of leader, they may overwrite the end of the
        // log, so first drop our entries from the first new index on.
        let entries = &mut self.batch.entries;
        if let Some(first_new) = next.batch.entries.first() {
            let unchanged_count = entries.partition_point(|entry| entry.index < first_new.index);
            entries.truncate(unchanged_count);
        }
        entries.extend(next.batch.entries);
    }
}
