//! Durable storage of a Raft member: its identity, its snapshots and a write-ahead log.
//!
//! Each member has one folder with one writer. The identity is a small file that is replaced as a
//! whole. The write-ahead log contains hard states and log entries. Storage has no threads, queues
//! or clocks: the caller decides when it uses the disk.
//!
//! # Terms
//! - The *identity* is a few bytes in which the caller records the member's id and cluster.
//! - The *hard state* is the member's term, vote and commit index.
//! - A *batch* is a hard state and log entries that are written with one sync.
//! - A *segment* is one file of the log, divided into *sectors* of 512 bytes.
//! - A *spare* segment is a preallocated file of zeros that can become the next segment.
//! - A *torn* batch is one whose write a crash interrupted, so only some of its sectors exist.
//!
//! # Duties of the caller
//! 1. [`Storage::open`] returns a prefix of everything that was written, including all acknowledged
//!    data, or rejects the folder. A rejected folder stays unchanged.
//! 2. [`Storage::write`] writes one batch, and [`Storage::sync`] makes it durable. Acknowledge the
//!    batch, or write the next one, only after the sync.
//! 3. [`Storage::save_identity`] and [`Storage::save_snapshot`] return after the data is durable.
//!    Save a snapshot from the leader before you write the batch that resets the log to it. If a
//!    [`SnapshotSaver`] saves a snapshot on another thread, report it with
//!    [`Storage::adopt_snapshot`].
//! 4. [`Storage::compact`] removes log entries up to an index that a saved snapshot covers.
//! 5. After an error, storage rejects all further operations. It never repeats a failed sync,
//!    because the state of the disk is then unknown. Stop the member and open the folder again.
//!
//! A violation of these duties panics. `docs/design/storage.md` describes the file format.
//!
//! # Limits
//! Storage reports damage and never repairs it. It cannot detect that the whole folder was replaced
//! by an older copy, or that damage has erased the very last batch.

mod batch;
mod blob;
mod disk;
mod error;
mod files;
mod mem;
mod recovery;
mod repair;
#[cfg(feature = "cli")]
pub(crate) mod salvage;
mod sector;
mod segment;
mod wal;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

pub use batch::{Batch, HardState, StoredEntry};
#[cfg(feature = "fs")]
pub(crate) use blob::IDENTITY;
pub use blob::SnapshotSink;
pub use disk::{Disk, DiskError, DiskErrorKind, SECTOR_BYTES, SharedDisk};
pub use error::{Damage, StorageError};
#[cfg(feature = "fs")]
pub(crate) use files::FileRole;
pub use mem::{MemDisk, UnsyncedChange};

use crate::core::types::invariant::{Invariant, assert_invariant};
use crate::core::types::limits::{IDENTITY_BYTES_MAX, SEGMENT_BYTES};
use batch::Position;
use files::Files;
use repair::repair_and_open_wal;
use wal::Wal;

const COMPACTION_HAS_A_SNAPSHOT: Invariant = Invariant {
    name: "a snapshot must cover the compacted entries",
    reason: "the folder would have no copy of them",
};

/// Settings of the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageOptions {
    /// Size to which log segments grow in bytes, rounded down to whole sectors.
    pub segment_bytes: usize,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES }
    }
}

/// Space of a folder on its disk, in bytes.
#[cfg(feature = "raft")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// Size to which all files together can grow.
    pub room: u64,
    pub log: u64,
    /// Part of the log that a snapshot lets the node remove.
    pub full_segments: u64,
}

/// Index and term of the last log entry that a snapshot covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotMeta {
    /// Last log index that the snapshot covers.
    pub index: u64,
    /// Term of the last log entry that the snapshot covers.
    pub term: u64,
}

/// Persistent state of a Raft member, as [`Storage::open`] has read it from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Bytes that encode the Raft member's own id and its cluster's id. None if they were never
    /// saved.
    pub identity: Option<Bytes>,
    /// Last written term, vote and commit index.
    pub hard_state: HardState,
    /// Newest snapshot, or None.
    pub snapshot: Option<(SnapshotMeta, Bytes)>,
    /// Log entries after the snapshot, without gaps. Without a snapshot, they start at index 1.
    pub entries: Vec<StoredEntry>,
}

impl Recovered {
    /// Fails if the folder has data, but no identity.
    ///
    /// A node saves its identity before any data, so a crash of the node can't cause that.
    #[cfg(feature = "gossip")]
    pub(crate) fn check_identity(&self) -> Result<(), StorageError> {
        if self.identity.is_none() && *self != Self::default() {
            return Err(StorageError::Missing { file: blob::IDENTITY.to_owned() });
        }
        Ok(())
    }
}

/// Durable storage of one Raft member: its identity, its snapshots and its log.
#[derive(Debug)]
pub struct Storage<D> {
    disk: D,
    wal: Wal,
    /// Log indexes of the saved snapshots, in ascending order.
    snapshot_indexes: Vec<u64>,
    /// True after an operation has failed. Storage then rejects all further operations.
    has_failed: bool,
}

impl<D: Disk> Storage<D> {
    /// Opens a folder and returns its content. An empty folder is valid.
    ///
    /// # Errors
    /// If the disk fails, or if a required file is damaged, missing or of another format version.
    pub fn open(mut disk: D, options: StorageOptions) -> Result<(Self, Recovered), StorageError> {
        // Read and check all files before the first change, so a rejected folder stays unchanged.
        let files = Files::list(&disk)?;
        let identity = files.load_identity(&disk)?;
        let snapshot = files.load_snapshot(&disk)?;

        // Read the entries of the write-ahead log (WAL), and check them against the snapshot. Only
        // a new folder may have no log.
        let snapshot_position =
            snapshot.as_ref().map(|(meta, _)| Position { index: meta.index, term: meta.term });
        let is_new_folder = identity.is_none() && snapshot.is_none();
        let recovered_log =
            recovery::read_log_if_any(&disk, &files.segments, snapshot_position, is_new_folder)?;

        // The folder is valid, so we can clean up after any crash, and open the WAL for appending.
        let wal =
            repair_and_open_wal(&mut disk, &files, recovered_log.as_ref(), options.segment_bytes)?;

        // Return what we've found, including Raft's hard state (term, vote and commit index).
        let mut recovered = Recovered { identity, snapshot, ..Recovered::default() };
        if let Some(log) = recovered_log {
            recovered.hard_state = log.content.hard_state;
            recovered.entries = log.entries_after_snapshot;
        }
        let storage = Self { disk, wal, snapshot_indexes: files.snapshots, has_failed: false };
        Ok((storage, recovered))
    }

    /// Writes a batch of log entries. The batch is durable only after [`Storage::sync`].
    ///
    /// # Errors
    /// If the disk fails or is full.
    ///
    /// # Panics
    /// - If the previous batch was not synced.
    /// - If the batch would leave a gap in the log.
    /// - If the batch resets the log to a snapshot that was not saved.
    /// - If the commit index refers to an entry that is neither in the log nor in a snapshot.
    pub fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        let snapshot_index = self.newest_snapshot_index();
        self.run_unless_failed(|storage| {
            storage.wal.write(&mut storage.disk, batch, snapshot_index)
        })
    }

    /// Makes the last written batch durable.
    ///
    /// # Errors
    /// If the disk fails. Only reopening the storage then shows whether the batch is durable.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(|storage| storage.wal.sync(&mut storage.disk))
    }

    /// Durably replaces the Raft member's identity: the bytes that encode its own id and its
    /// cluster's id.
    ///
    /// # Errors
    /// If the disk fails or is full.
    ///
    /// # Panics
    /// If the identity is longer than [`IDENTITY_BYTES_MAX`].
    pub fn save_identity(&mut self, identity: &[u8]) -> Result<(), StorageError> {
        assert!(identity.len() <= IDENTITY_BYTES_MAX, "the caller keeps the identity small");
        self.run_unless_failed(|storage| blob::save_identity(&mut storage.disk, identity))
    }

    /// Saves a snapshot. It is durable when this method returns.
    ///
    /// Older snapshots stay until the log is compacted. A snapshot that is older than the newest
    /// one is ignored: the node may finish its own snapshot after it has installed a later one from
    /// the leader.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn save_snapshot(&mut self, meta: SnapshotMeta, bytes: &[u8]) -> Result<(), StorageError> {
        self.run_unless_failed(|storage| {
            let is_outdated = meta.index < storage.newest_snapshot_index();
            if is_outdated {
                return Ok(());
            }
            blob::save_snapshot(&mut storage.disk, meta, bytes)?;
            storage.adopt_snapshot(meta);
            Ok(())
        })
    }

    /// Returns a handle that can save snapshots on another thread while the log is being written.
    pub fn snapshot_saver(&self) -> SnapshotSaver<D>
    where
        D: SharedDisk,
    {
        SnapshotSaver { disk: self.disk.beside() }
    }

    /// Returns a saver that borrows the disk, for a caller without threads.
    #[doc(hidden)]
    pub const fn borrowed_snapshot_saver(&mut self) -> SnapshotSaver<&mut D> {
        SnapshotSaver { disk: &mut self.disk }
    }

    /// Returns a handle that preallocates a spare segment (the next log file) on another thread.
    /// Returns None if no spare is needed yet.
    ///
    /// Filling the file with zeros takes time, so it is best done before the log needs it.
    pub fn spare_segment_writer(&self) -> Option<SpareSegmentWriter<D>>
    where
        D: SharedDisk,
    {
        let sectors = self.wal.needed_spare_sectors()?;
        Some(SpareSegmentWriter {
            disk: self.disk.beside(),
            sectors,
            made: Arc::clone(&self.wal.spare_sectors),
        })
    }

    /// Preallocates the next log file now, if the log will need one soon.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn make_spare(&mut self) -> Result<(), StorageError> {
        let Some(sectors) = self.wal.needed_spare_sectors() else { return Ok(()) };
        self.run_unless_failed(|storage| wal::create_spare(&mut storage.disk, sectors))?;
        self.wal.spare_sectors.store(sectors, Ordering::Release);
        self.adopt_spare();
        Ok(())
    }

    /// Lets the log use the spare, a preallocated file, as its next log file.
    ///
    /// Call this after a [`SpareSegmentWriter`] has created the spare on another thread.
    pub fn adopt_spare(&mut self) {
        self.wal.adopt_spare();
    }

    /// Takes over a snapshot that a [`SnapshotSaver`] has saved on another thread.
    ///
    /// From now on, the log may be compacted up to this snapshot.
    pub fn adopt_snapshot(&mut self, meta: SnapshotMeta) {
        if let Err(position) = self.snapshot_indexes.binary_search(&meta.index) {
            self.snapshot_indexes.insert(position, meta.index);
        }
    }

    /// Frees disk space by removing old snapshots, and the log files that have no entries after `index`.
    ///
    /// The newest snapshot and the current log file always stay.
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If no saved snapshot covers `index`.
    pub fn compact(&mut self, index: u64) -> Result<(), StorageError> {
        assert_invariant!(
            COMPACTION_HAS_A_SNAPSHOT,
            index <= self.newest_snapshot_index(),
            "the log is compacted up to {index}, and the snapshot ends at {}",
            self.newest_snapshot_index()
        );
        self.run_unless_failed(|storage| {
            storage.remove_old_snapshots()?;
            storage.wal.compact(&mut storage.disk, index)
        })
    }

    /// Returns the index for a compaction that the node will not ask for.
    ///
    /// An older snapshot stays after one from the leader, and after a process has ended before its
    /// compaction. The quota leaves no room for three.
    #[cfg(feature = "node")]
    pub(crate) fn missed_compaction(&self) -> Option<u64> {
        // A log that has yet to be reset to the snapshot keeps its segments.
        let index =
            if self.wal.pending_snapshot.is_some() { 0 } else { self.newest_snapshot_index() };
        (self.snapshot_indexes.len() > 1).then_some(index)
    }

    /// Keeps segments small for a process with little memory, because a start reads each as a whole.
    #[cfg(feature = "node")]
    pub(crate) fn fit_into_memory(&mut self, bytes: u64) {
        self.wal.limit_segments(bytes / 64);
    }

    /// Asks the disk for its room, which other programs change too.
    #[cfg(feature = "node")]
    pub(crate) fn measure_room(&mut self) {
        self.wal.room = self.disk.room();
    }

    /// Returns None if the room is unknown.
    #[cfg(feature = "node")]
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        let (log, full_segments) = self.wal.bytes();
        Some(DiskSpace { room: self.wal.room?, log, full_segments })
    }

    /// Closes the storage and returns its disk.
    #[must_use]
    pub fn into_disk(self) -> D {
        self.disk
    }

    /// Returns the underlying disk, so that tests can inject faults.
    ///
    /// Do not write to the disk directly, because that would corrupt the storage.
    pub const fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Returns the last log index that the newest snapshot covers, or 0 without a snapshot.
    fn newest_snapshot_index(&self) -> u64 {
        self.snapshot_indexes.last().copied().unwrap_or(0)
    }

    /// Removes all snapshots except the newest.
    fn remove_old_snapshots(&mut self) -> Result<(), StorageError> {
        let old_count = self.snapshot_indexes.len().saturating_sub(1);
        for index in self.snapshot_indexes.drain(..old_count) {
            self.disk.remove(&blob::snapshot_name(index))?;
        }
        Ok(())
    }

    /// Runs a disk operation. Once an operation has failed, all later ones are rejected.
    fn run_unless_failed(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.has_failed {
            return Err(StorageError::Failed);
        }
        let result = operation(self);
        self.has_failed = result.is_err();
        result
    }
}

/// Handle that saves snapshots on another thread, one at a time, while the log is being written.
#[derive(Debug)]
pub struct SnapshotSaver<D> {
    disk: D,
}

impl<D: Disk> SnapshotSaver<D> {
    /// Saves a snapshot of `length` bytes. It is durable when this method returns.
    ///
    /// `write_content` passes the bytes to the [`SnapshotSink`], in parts. Call
    /// [`Storage::adopt_snapshot`] afterwards. If another snapshot was saved in the meantime, the
    /// storage uses the one with the higher index.
    ///
    /// # Errors
    /// If the disk fails or is full, or if `write_content` returns an error.
    ///
    /// # Panics
    /// If `write_content` passes more or fewer bytes than `length`.
    pub fn save(
        &mut self,
        meta: SnapshotMeta,
        length: u64,
        write_content: impl FnOnce(&mut SnapshotSink<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        // Use a separate temporary file, because `Storage::save_snapshot` may run concurrently.
        let temporary_name = blob::BACKGROUND_SNAPSHOT_TEMP;
        let name = blob::snapshot_name(meta.index);
        blob::save(&mut self.disk, temporary_name, &name, meta, length, write_content)
    }
}

/// Handle for creating a spare segment on another thread. A spare segment is a file of zeros that
/// later becomes the next log file.
#[derive(Debug)]
pub struct SpareSegmentWriter<D> {
    disk: D,
    /// Number of sectors in the segment.
    sectors: u32,
    made: Arc<AtomicU32>,
}

impl<D: Disk> SpareSegmentWriter<D> {
    /// Creates and syncs the spare, a file of zeros that later becomes the next log file.
    ///
    /// Afterwards, call [`Storage::adopt_spare`] so that the log uses the file.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn make(mut self) -> Result<(), StorageError> {
        self.made.store(self.sectors, Ordering::Release);
        wal::create_spare(&mut self.disk, self.sectors)
    }
}

/// Reason why a node stops if another member knows writes of it that it no longer has.
#[cfg(any(feature = "gossip", feature = "raft"))]
pub(crate) const ROLLED_BACK: &str = "this node has lost writes that it had confirmed, so its data \
    folder is an older copy, or its disk has dropped synced writes; to replace it, empty its data \
    folder, name the other members in cluster.membership.join_addrs, and start it again";
