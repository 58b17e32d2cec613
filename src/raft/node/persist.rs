//! Data that a node writes to disk.

use bytes::Bytes;

use crate::storage::{Batch, SnapshotMeta};

/// Data that a node needs on disk: a snapshot, if there is one, and then a batch of log entries.
#[derive(Clone, Debug)]
pub struct DiskWrite {
    /// Number of this write to disk. Later writes have higher numbers. If one is reported as
    /// durable, all earlier ones count as durable too.
    pub number: u64,
    /// Received snapshot, to be saved before the batch is written.
    pub snapshot: Option<(SnapshotMeta, Bytes)>,
    /// Log entries and the hard state.
    pub batch: Batch,
}

impl DiskWrite {
    /// Merges the next write to disk into this one, so that one sync makes both durable.
    ///
    /// Returns None if they were merged. If one of them has a snapshot, they cannot be merged, and
    /// the method returns `next` unchanged.
    #[must_use]
    pub fn join(&mut self, next: Self) -> Option<Self> {
        // Each write to disk saves a snapshot, if it has one, and then a batch of log entries. The
        // entries of an earlier write must be saved before the snapshot. So the two stay separate,
        // and the caller gets `next` back.
        if self.snapshot.is_some() || next.snapshot.is_some() {
            return Some(next);
        }
        self.number = next.number;
        self.batch.hard_state = next.batch.hard_state.or(self.batch.hard_state);

        // After a change of leader, the next write can contain other entries for the same indexes.
        // They replace the entries of this one.
        let entries = &mut self.batch.entries;
        if let Some(first) = next.batch.entries.first() {
            let unchanged = entries.partition_point(|entry| entry.index < first.index);
            entries.truncate(unchanged);
        }
        entries.extend(next.batch.entries);

        // This write now contains all data of `next`.
        None
    }
}
