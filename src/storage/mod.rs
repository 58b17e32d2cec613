//! Durable storage of a Raft member: its identity, its snapshots and a write-ahead log.
//!
//! Each member has one folder with one writer. The identity is a small file that is replaced as a
//! whole. The write-ahead log contains hard states and log entries. Storage has no threads, queues
//! or clocks: the caller decides when it uses the disk.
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
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

mod batch;
mod blob;
mod disk;
mod error;
mod mem;
mod recovery;
mod sector;
mod segment;
mod wal;

use bytes::Bytes;

pub use batch::{Batch, HardState, StoredEntry};
pub use blob::SnapshotSink;
pub use disk::{Disk, DiskError, DiskErrorKind, SECTOR_BYTES, SharedDisk};
pub use error::{Damage, StorageError};
pub use mem::{MemDisk, UnsyncedChange};

use crate::limits::{IDENTITY_BYTES_MAX, SEGMENT_BYTES};
use batch::Position;
use recovery::RecoveredLog;
use wal::Wal;

pub use crate::old_names::storage::*;

/// Settings of the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageOptions {
    /// Size of a log segment in bytes, rounded down to whole sectors.
    pub segment_bytes: usize,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES }
    }
}

/// Log index and term that a snapshot covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotMeta {
    /// Last log index that the snapshot covers.
    pub index: u64,
    /// Term of the last log entry that the snapshot covers.
    pub term: u64,
}

/// Data of a Raft member that its folder contained when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Last saved identity, or None.
    pub identity: Option<Bytes>,
    /// Last written hard state.
    pub hard_state: HardState,
    /// Newest snapshot, or None.
    pub snapshot: Option<(SnapshotMeta, Bytes)>,
    /// Log entries after the snapshot, without gaps. Without a snapshot, they start at index 1.
    pub entries: Vec<StoredEntry>,
}

/// Durable storage of one Raft member: its identity, its snapshots and its log.
#[derive(Debug)]
pub struct Storage<D> {
    disk: D,
    wal: Wal,
    /// Log indexes of the saved snapshots, in ascending order.
    snapshots: Vec<u64>,
    /// True after an operation has failed. Storage then rejects all further operations.
    has_failed: bool,
}

impl<D: Disk> Storage<D> {
    /// Opens a folder and returns its content. An empty folder is valid.
    ///
    /// # Errors
    /// If the disk fails, if the folder contains a file of another program, or if a required file
    /// is damaged, missing or of another format version.
    pub fn open(mut disk: D, options: StorageOptions) -> Result<(Self, Recovered), StorageError> {
        // Read and check all files before the first change, so that a rejected folder is unchanged.
        // The folder contains the identity of a Raft member, its snapshots and its log.
        let files = Files::of(&disk)?;
        let identity = files.load_identity(&disk)?;
        let snapshot = files.load_snapshot(&disk)?;
        let snapshot_position =
            snapshot.as_ref().map(|(meta, _)| Position { index: meta.index, term: meta.term });
        let is_new_folder = identity.is_none() && snapshot.is_none();
        let log = recovery::read(&disk, &files.segments, snapshot_position, is_new_folder)?;

        // A crash can leave a torn batch at the end of the log, of which only a part was written.
        // `Wal::resume` removes it. Meanwhile, a marker file exists. If there is one already, an
        // earlier start has not finished the removal, so this start repeats it.
        let has_torn_batch = log.as_ref().is_some_and(RecoveredLog::has_torn_batch);
        let has_removal_marker = files.temporary.iter().any(|name| name == wal::REMOVAL_MARKER);

        // All other temporary files are not needed: unfinished files, or a spare segment.
        for name in files.temporary.iter().filter(|name| *name != wal::REMOVAL_MARKER) {
            disk.remove(name)?;
        }

        let mut recovered = Recovered { identity, snapshot, ..Recovered::default() };
        let wal = if let Some(log) = log {
            let segment_bytes = options.segment_bytes;
            let wal = Wal::resume(&mut disk, segment_bytes, &log, has_removal_marker)?;
            recovered.hard_state = log.content.hard_state;
            recovered.entries = log.entries;
            wal
        } else {
            // A crash may have interrupted the creation of the first segment.
            if !files.segments.is_empty() {
                disk.remove(&segment::name_of(1))?;
                disk.sync_names()?;
            }
            Wal::create(&mut disk, options.segment_bytes)?
        };

        // The removal of the torn batch is durable now, so the marker is no longer needed.
        if has_torn_batch || has_removal_marker {
            disk.remove(wal::REMOVAL_MARKER)?;
        }
        disk.sync_names()?;
        let storage = Self { disk, wal, snapshots: files.snapshots, has_failed: false };
        Ok((storage, recovered))
    }

    /// Writes a batch. The batch is durable only after [`Storage::sync`].
    ///
    /// # Errors
    /// If the disk fails or is full.
    ///
    /// # Panics
    /// If the previous batch was not synced, if the entries do not follow the log, or if the commit
    /// index is beyond both the log and the newest snapshot.
    pub fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        let snapshot_index = self.snapshots.last().copied().unwrap_or(0);
        self.attempt(|storage| storage.wal.write(&mut storage.disk, batch, snapshot_index))
    }

    /// Makes the last written batch durable.
    ///
    /// # Errors
    /// If the disk fails. It is then unknown whether the batch is durable, until the folder is
    /// opened again.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.attempt(|storage| storage.wal.sync(&mut storage.disk))
    }

    /// Replaces the identity. The new identity is durable when this method returns.
    ///
    /// # Errors
    /// If the disk fails or is full.
    ///
    /// # Panics
    /// If the identity is longer than [`IDENTITY_BYTES_MAX`].
    pub fn save_identity(&mut self, identity: &[u8]) -> Result<(), StorageError> {
        assert!(identity.len() <= IDENTITY_BYTES_MAX, "the caller keeps the identity small");
        let length = identity.len() as u64;
        self.attempt(|storage| {
            // The file has the format of a snapshot, but covers no part of the log.
            let disk = &mut storage.disk;
            let meta = SnapshotMeta::default();
            blob::save(disk, blob::IDENTITY_NEW, blob::IDENTITY, meta, length, |write_part| {
                write_part(identity)
            })
        })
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
        let newest = self.snapshots.last().copied();
        if newest.is_some_and(|newest| meta.index < newest) {
            // The snapshot is not needed. After a failure, storage must still reject the operation.
            return if self.has_failed { Err(StorageError::Failed) } else { Ok(()) };
        }

        let name = blob::snapshot_name(meta.index);
        let length = bytes.len() as u64;
        self.attempt(|storage| {
            let disk = &mut storage.disk;
            blob::save(disk, blob::SNAPSHOT_NEW, &name, meta, length, |write_part| {
                write_part(bytes)
            })
        })?;
        if newest != Some(meta.index) {
            self.snapshots.push(meta.index);
        }
        Ok(())
    }

    /// Returns a handle that can save snapshots on another thread while the log is being written.
    pub fn snapshot_saver(&self) -> SnapshotSaver<D>
    where
        D: SharedDisk,
    {
        SnapshotSaver { disk: self.disk.beside() }
    }

    /// Returns a handle that can create a spare segment on another thread, or None if no spare is
    /// needed.
    ///
    /// A spare segment is a file of zeros that can become the next segment of the log. Writing the
    /// zeros takes time, so it is better done before the log needs the segment.
    pub fn spare_maker(&self) -> Option<SpareSegmentWriter<D>>
    where
        D: SharedDisk,
    {
        let sectors = self.wal.needed_spare()?;
        Some(SpareSegmentWriter { disk: self.disk.beside(), sectors })
    }

    /// Creates a spare segment now, if one is needed.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn make_spare(&mut self) -> Result<(), StorageError> {
        let Some(sectors) = self.wal.needed_spare() else { return Ok(()) };
        self.attempt(|storage| wal::create_spare(&mut storage.disk, sectors))?;
        self.adopt_spare();
        Ok(())
    }

    /// Reports that a [`SpareSegmentWriter`] has created a spare segment.
    pub fn adopt_spare(&mut self) {
        self.wal.adopt_spare();
    }

    /// Reports that a [`SnapshotSaver`] has saved a snapshot. From now on, the log may be compacted
    /// up to it.
    pub fn adopt_snapshot(&mut self, meta: SnapshotMeta) {
        if let Err(position) = self.snapshots.binary_search(&meta.index) {
            self.snapshots.insert(position, meta.index);
        }
    }

    /// Removes all snapshots except the newest, and all log segments that contain only entries up
    /// to `index`.
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If no saved snapshot covers `index`.
    pub fn compact(&mut self, index: u64) -> Result<(), StorageError> {
        let newest = self.snapshots.last().copied().unwrap_or(0);
        assert!(index <= newest, "only what a snapshot covers is forgotten");
        self.attempt(|storage| {
            let old_snapshots = storage.snapshots.len().saturating_sub(1);
            for index in storage.snapshots.drain(..old_snapshots) {
                storage.disk.remove(&blob::snapshot_name(index))?;
            }
            storage.wal.compact(&mut storage.disk, index)
        })
    }

    /// Closes the storage and returns its disk.
    #[must_use]
    pub fn into_disk(self) -> D {
        self.disk
    }

    /// Returns the disk, so that tests can inject faults. Writing to this disk corrupts the
    /// storage.
    pub const fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Runs an operation of the storage, unless an earlier one has failed. Records whether this
    /// operation fails.
    fn attempt(
        &mut self,
        action: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.has_failed {
            return Err(StorageError::Failed);
        }
        let result = action(self);
        self.has_failed = result.is_err();
        result
    }
}

/// Saves snapshots while the log is being written. It saves one snapshot at a time, in parts.
#[derive(Debug)]
pub struct SnapshotSaver<D> {
    disk: D,
}

impl<D: Disk> SnapshotSaver<D> {
    /// Saves a snapshot of `length` bytes. It is durable when this method returns.
    ///
    /// `write_content` passes the bytes to the [`SnapshotSink`], in parts. Call [`Storage::adopt_snapshot`]
    /// afterwards. If another snapshot was installed in the meantime, the one with the higher index
    /// counts.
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
        // Another thread may be saving a snapshot from the leader at the same time. Both files are
        // unfinished then, so they need different temporary names.
        let temporary_name = blob::BACKGROUND_SNAPSHOT_NEW;
        let name = blob::snapshot_name(meta.index);
        blob::save(&mut self.disk, temporary_name, &name, meta, length, write_content)
    }
}

/// Creates one spare segment. Call [`Storage::adopt_spare`] afterwards.
#[derive(Debug)]
pub struct SpareSegmentWriter<D> {
    disk: D,
    /// Number of sectors in the segment.
    sectors: u32,
}

impl<D: Disk> SpareSegmentWriter<D> {
    /// Creates the spare segment. It is durable when this method returns.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn make(mut self) -> Result<(), StorageError> {
        wal::create_spare(&mut self.disk, self.sectors)
    }
}

/// Names of unfinished files. Such files are removed when the folder is opened.
const TEMPORARY: [&str; 5] = [
    blob::IDENTITY_NEW,
    blob::SNAPSHOT_NEW,
    blob::BACKGROUND_SNAPSHOT_NEW,
    wal::SPARE,
    wal::REMOVAL_MARKER,
];

/// Role of a file in a data folder, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileRole {
    Identity,
    /// Snapshot up to this log index.
    Snapshot(u64),
    /// Log segment with this number.
    Segment(u64),
    /// Unfinished file. It counts only after it has been renamed.
    Temporary,
    /// File of another program.
    Foreign,
}

impl FileRole {
    pub(crate) fn of(name: &str) -> Self {
        if name == blob::IDENTITY {
            Self::Identity
        } else if TEMPORARY.contains(&name) {
            Self::Temporary
        } else if let Some(index) = blob::snapshot_index(name) {
            Self::Snapshot(index)
        } else {
            segment::number_of(name).map_or(Self::Foreign, Self::Segment)
        }
    }
}

/// Files of a data folder.
#[derive(Debug, Default)]
struct Files {
    has_identity: bool,
    /// Log indexes of the snapshots, in ascending order.
    snapshots: Vec<u64>,
    /// Numbers of the log segments, in ascending order.
    segments: Vec<u64>,
    /// Names of unfinished files.
    temporary: Vec<String>,
}

impl Files {
    /// Lists the files in the data folder of a Raft member. Returns an error if the folder contains
    /// a file of another program.
    fn of<D: Disk>(disk: &D) -> Result<Self, StorageError> {
        let mut files = Self::default();
        for name in disk.names()? {
            match FileRole::of(&name) {
                FileRole::Identity => files.has_identity = true,
                FileRole::Temporary => files.temporary.push(name),
                FileRole::Snapshot(index) => files.snapshots.push(index),
                FileRole::Segment(number) => files.segments.push(number),
                FileRole::Foreign => return Err(StorageError::Foreign { file: name }),
            }
        }
        Ok(files)
    }

    fn load_identity<D: Disk>(&self, disk: &D) -> Result<Option<Bytes>, StorageError> {
        if !self.has_identity {
            return Ok(None);
        }
        let (_, bytes) = blob::load(disk, blob::IDENTITY)?;
        Ok(Some(bytes))
    }

    /// Loads the newest snapshot. Returns None if the folder contains none.
    fn load_snapshot<D: Disk>(
        &self,
        disk: &D,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, StorageError> {
        let Some(&index) = self.snapshots.last() else { return Ok(None) };
        let name = blob::snapshot_name(index);
        let (meta, bytes) = blob::load(disk, &name)?;
        if meta.index != index {
            let what = "it is another snapshot than its name tells".to_owned();
            return Err(StorageError::Damaged(Damage { file: name, sector: None, what }));
        }
        Ok(Some((meta, bytes)))
    }
}
