//! Group commit, and the steps of a member's disk work on a [`Storage`].
//!
//! A driver queues [`DiskWork`] and executes it in order. Writes that arrive while a batch is being
//! written form the next batch, which takes one sync. A write has two steps, so that a simulator
//! can crash between them.

use std::collections::VecDeque;

use bytes::Bytes;

use super::node::{DiskWrite, SavedSnapshot, SnapshotJob};
use crate::core::storage::{Disk, SnapshotMeta, SnapshotSaver, Storage, StorageError};

/// Work for the disk of a member.
#[derive(Debug)]
pub enum DiskWork {
    /// Writes and syncs log entries, or a snapshot that was received from the leader.
    Write(DiskWrite),
    /// Encodes and saves a snapshot of the state machine.
    SaveSnapshot(Box<SnapshotJob>),
    /// Removes the log entries up to an index.
    Compact(u64),
    /// Replaces the encoded identity of the node.
    SaveIdentity(Bytes),
}

impl DiskWork {
    /// Removes the next work item from the queue. Consecutive log writes are merged into one item.
    pub fn pop_merged(queue: &mut VecDeque<Self>) -> Option<Self> {
        // Only writes can be merged, so return any other work as it is.
        let first = queue.pop_front()?;
        let Self::Write(mut merged) = first else { return Some(first) };

        // Merge the writes that directly follow, so that one disk sync makes all of them durable.
        let is_write = |work: &mut Self| matches!(work, Self::Write(_));
        while let Some(Self::Write(next)) = queue.pop_front_if(is_write) {
            // Two writes can't be merged if either contains a snapshot. `join` then hands the next
            // write back to us, and we return it to the front of the queue.
            if let Some(unmerged) = merged.join(next) {
                queue.push_front(Self::Write(unmerged));
                break;
            }
        }
        Some(Self::Write(merged))
    }
}

impl DiskWrite {
    /// Writes the batch, after saving a snapshot from the leader and calling `on_snapshot_saved`.
    ///
    /// The next write may begin only after [`DiskWrite::sync`].
    #[doc(hidden)]
    pub fn write_to<D: Disk>(
        &self,
        storage: &mut Storage<D>,
        on_snapshot_saved: impl FnOnce(SnapshotMeta),
    ) -> Result<(), StorageError> {
        if let Some((meta, bytes)) = &self.snapshot {
            storage.save_snapshot(*meta, bytes)?;
            on_snapshot_saved(*meta);
        }
        storage.write(&self.batch)
    }

    /// Makes the written batch durable. Returns the number to report to the node.
    #[doc(hidden)]
    pub fn sync<D: Disk>(&self, storage: &mut Storage<D>) -> Result<u64, StorageError> {
        storage.sync()?;
        Ok(self.number)
    }
}

impl SnapshotJob {
    /// Encodes and saves the snapshot. [`Storage::adopt_snapshot`] comes next.
    #[doc(hidden)]
    pub fn save<D: Disk>(
        &self,
        saver: &mut SnapshotSaver<D>,
    ) -> Result<SavedSnapshot, StorageError> {
        // The node keeps a snapshot in memory if it is small, or if a follower waits for it.
        // Otherwise, we use less memory by writing each part as soon as it is encoded.
        let (meta, length) = (self.meta(), self.encoded_len());
        let bytes = self.needs_bytes(length).then(|| self.encode());
        saver.save(meta, length, |append_to_file| match &bytes {
            Some(bytes) => append_to_file(bytes),
            None => self.parts().try_for_each(|part| append_to_file(&part)),
        })?;
        Ok(SavedSnapshot { meta, length, bytes })
    }
}
