//! Disk commands of the replicas, and their steps on a [`Storage`].
//!
//! Records that arrive while others are being written form the next batch, which takes one sync. A
//! write has two steps, so that a simulator can crash between them. Only the second step returns
//! the [`DiskEvent`], so nothing counts as saved before its sync.

use std::collections::VecDeque;

use super::metadata::ReplicaMetadata;
use crate::core::crdt::Replica;
use crate::core::storage::{
    Batch, Disk, SnapshotMeta, SnapshotSaver, Storage, StorageError, StoredEntry,
};
use crate::core::types::limits::{CRDT_BATCH_BYTES, reaches};

/// Work for the disk of the replicas.
#[derive(Debug)]
pub enum DiskCommand {
    /// Overwrites the saved metadata of the replicas.
    SaveMetadata(ReplicaMetadata),
    Write(LogWrite),
    /// Saves a snapshot in the background, then removes the log entries that the snapshot covers.
    SaveSnapshot(Box<SnapshotSource>),
}

/// Change of the durable replica's log.
#[derive(Debug)]
pub enum LogWrite {
    /// Discards any old log, and saves a snapshot of a new incarnation as the base of a new log.
    StartLog(Box<SnapshotSource>),
    /// Appends one or more records.
    Append(Vec<StoredEntry>),
    /// Replaces the whole log with a snapshot of the replica's newest state.
    ReplaceLog(Box<SnapshotSource>),
}

/// Report that a command has ended, and that its data is durable.
#[derive(Debug)]
pub enum DiskEvent {
    MetadataSaved(ReplicaMetadata),
    /// The log of a new incarnation exists. It consists of this snapshot.
    LogStarted(SavedSnapshot),
    /// The log contains all records up to `last_index`.
    RecordsSaved {
        last_index: u64,
    },
    /// A snapshot has replaced the whole log, and contains all records up to its index.
    LogReplaced(SavedSnapshot),
    /// A snapshot has replaced the beginning of the log.
    SnapshotSaved(SavedSnapshot),
}

/// Copy of the durable replica, to be saved as a snapshot.
#[derive(Debug)]
pub struct SnapshotSource {
    pub replica: Replica,
    /// Number to add to a record's sequence number to get its index in the log.
    pub(super) log_base_index: u64,
}

/// Snapshot that is on disk.
#[derive(Clone, Copy, Debug)]
pub struct SavedSnapshot {
    pub meta: SnapshotMeta,
    /// Size of the snapshot in bytes.
    pub bytes: u64,
}

/// Change of the log that is written, but not durable yet.
#[derive(Debug)]
#[must_use]
pub struct Unsynced {
    last_index: u64,
    event: DiskEvent,
}

impl DiskCommand {
    /// Removes the next command from a queue, merged with those of its kind that directly follow.
    pub fn pop_merged(queue: &mut VecDeque<Self>) -> Option<Self> {
        let mut merged = queue.pop_front()?;
        while let Some(next) = queue.front_mut() {
            match (&mut merged, next) {
                // Each save overwrites the previous one, so only the newest must be written.
                (Self::SaveMetadata(metadata), Self::SaveMetadata(newer)) => {
                    metadata.clone_from(newer);
                }
                (Self::Write(LogWrite::Append(batch)), Self::Write(LogWrite::Append(later)))
                    if !reaches!(data_bytes(batch), CRDT_BATCH_BYTES) =>
                {
                    batch.append(later);
                }
                // Commands must run in order, so the merge ends at the first other command.
                _ => break,
            }
            queue.pop_front();
        }
        Some(merged)
    }
}

fn data_bytes(entries: &[StoredEntry]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}

impl LogWrite {
    /// Writes the change to the log. The next write may begin only after [`Unsynced::sync`].
    pub fn write_to<D: Disk>(self, storage: &mut Storage<D>) -> Result<Unsynced, StorageError> {
        match self {
            Self::StartLog(source) => {
                let saved = source.reset_log(storage)?;
                Ok(Unsynced { last_index: saved.meta.index, event: DiskEvent::LogStarted(saved) })
            }
            Self::Append(entries) => {
                let last_index = entries.last().expect("a batch is not empty").index;
                storage.write(&Batch { entries, ..Batch::default() })?;
                Ok(Unsynced { last_index, event: DiskEvent::RecordsSaved { last_index } })
            }
            Self::ReplaceLog(source) => {
                let saved = source.reset_log(storage)?;
                Ok(Unsynced { last_index: saved.meta.index, event: DiskEvent::LogReplaced(saved) })
            }
        }
    }
}

impl Unsynced {
    /// Returns the index at which the log ends after this change.
    #[must_use]
    pub const fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Makes the change durable.
    pub fn sync<D: Disk>(self, storage: &mut Storage<D>) -> Result<DiskEvent, StorageError> {
        storage.sync()?;
        if let DiskEvent::LogStarted(snapshot) | DiskEvent::LogReplaced(snapshot) = &self.event {
            storage.compact(snapshot.meta.index)?;
        }
        Ok(self.event)
    }
}

impl SnapshotSource {
    /// Saves a snapshot without the records that were not durable when the replica was copied.
    ///
    /// Another thread may write the log meanwhile. [`SavedSnapshot::compact_log`] comes next.
    pub fn save<D: Disk>(
        &self,
        saver: &mut SnapshotSaver<D>,
    ) -> Result<SavedSnapshot, StorageError> {
        let (last_record, content) = self.replica.snapshot();
        let saved = self.describe(last_record, &content);
        saver.save(saved.meta, saved.bytes, |append_to_file| append_to_file(&content))?;
        Ok(saved)
    }

    /// Saves a snapshot with all records, durable or not, and lets the log continue after it.
    fn reset_log<D: Disk>(&self, storage: &mut Storage<D>) -> Result<SavedSnapshot, StorageError> {
        let snapshot = self.replica.snapshot_for_record();
        let (last_record, content) = snapshot.expect("only a durable replica has a log");
        let saved = self.describe(last_record, &content);
        storage.save_snapshot(saved.meta, &content)?;
        let reset = Some((saved.meta.index, saved.meta.term));
        storage.write(&Batch { reset, ..Batch::default() })?;
        Ok(saved)
    }

    fn describe(&self, last_record: u64, content: &[u8]) -> SavedSnapshot {
        let term = self.replica.author().incarnation.0;
        let meta = SnapshotMeta { index: self.log_base_index + last_record, term };
        SavedSnapshot { meta, bytes: content.len() as u64 }
    }
}

impl SavedSnapshot {
    /// Removes the log entries that the snapshot from [`SnapshotSource::save`] replaces.
    pub fn compact_log<D: Disk>(self, storage: &mut Storage<D>) -> Result<DiskEvent, StorageError> {
        storage.adopt_snapshot(self.meta);
        storage.compact(self.meta.index)?;
        Ok(DiskEvent::SnapshotSaved(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::MemberId;
    use crate::core::types::clock::UnixMillis;

    fn append(index: u64, bytes: usize) -> DiskCommand {
        let entry = StoredEntry { index, data: vec![0; bytes].into(), ..StoredEntry::default() };
        DiskCommand::Write(LogWrite::Append(vec![entry]))
    }

    fn reserve(until: u64) -> DiskCommand {
        let empty = ReplicaMetadata::new(MemberId(1));
        DiskCommand::SaveMetadata(ReplicaMetadata { reserved_until: UnixMillis(until), ..empty })
    }

    /// Returns the indexes or the reserved time of each merged command.
    fn merge(commands: impl Into<VecDeque<DiskCommand>>) -> Vec<Vec<u64>> {
        let mut queue = commands.into();
        let numbers = |command| match command {
            DiskCommand::SaveMetadata(metadata) => vec![metadata.reserved_until.0],
            DiskCommand::Write(LogWrite::Append(entries)) => {
                entries.iter().map(|entry| entry.index).collect()
            }
            other => panic!("nobody has queued {other:?}"),
        };
        std::iter::from_fn(|| DiskCommand::pop_merged(&mut queue)).map(numbers).collect()
    }

    #[test]
    fn only_neighbors_of_one_kind_are_merged() {
        let commands = [append(1, 1), append(2, 1), reserve(50), reserve(60), append(3, 1)];
        assert_eq!(merge(commands), [vec![1, 2], vec![60], vec![3]]);
    }

    #[test]
    fn full_batch_takes_no_further_record() {
        let commands = [append(1, CRDT_BATCH_BYTES - 1), append(2, 1), append(3, 1)];
        assert_eq!(merge(commands), [vec![1, 2], vec![3]]);
    }
}
