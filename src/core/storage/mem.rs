//! Simulated disk in memory. A crash loses data that was not synced, and tests can inject faults.
//!
//! The disk stores the current and the durable content of each file, and its unsynced writes. A
//! sync applies these writes to the durable content. A crash restores the durable content, and then
//! asks a function of the test which unsynced sectors survive. Changes of file names work in the
//! same way.
//!
//! As on Linux, there are two kinds of syncs. That of a file makes its content durable. That of the
//! folder makes created, renamed and removed files durable.
//!
//! Tests can inject these faults: a failing write or sync, a full disk, a corrupted byte, a write
//! at a wrong offset, and the failure of all operations after a given number.
//!
//! After a failed sync, the disk behaves like a Linux file system: it treats the unsynced writes as
//! done. Reads return them and later syncs skip them, but a crash may lose them. To make the data
//! durable, it must be written to the same place again and synced.

mod digest;
mod file;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::disk::{Disk, DiskError, DiskErrorKind, SECTOR_BYTES};
use file::File;

/// Simulated disk in memory. A clone is an independent copy, including counters and faults.
#[derive(Clone, Debug, Default)]
pub struct MemDisk {
    files: BTreeMap<FileId, File>,
    /// Folder as readers currently see it, including changes that are not synced yet.
    current_folder: Folder,
    /// Folder as it is stored on the simulated disk. Unsynced changes to file names are not
    /// included.
    durable_folder: Folder,
    /// Files that were created, renamed or removed since the last sync of the folder.
    unsynced_folder_changes: Vec<FolderChange>,
    /// True if a sync of the folder has failed, so a crash may undo the creation or removal of files.
    has_folder_sync_failed: bool,
    next_file: FileId,
    /// Number of writes, syncs, renames and removals since the disk was created.
    operations: u64,
    faults: Faults,
}

/// Change that was not synced, so that a crash may keep or lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsyncedChange<'a> {
    /// One sector of an unsynced write. A crash keeps or loses each sector independently.
    Sector {
        /// Name of the file.
        name: &'a str,
        /// Which of the file's unsynced writes this sector belongs to: 0 for the oldest, 1 for the
        /// next.
        write: usize,
        /// Index of the sector in the file.
        sector: usize,
    },
    /// Increase of a file's length. If a crash keeps the length but loses the data, the data reads
    /// as zeros.
    Length {
        /// Name of the file.
        name: &'a str,
    },
    /// Creation, renaming or removal of a file.
    Name {
        /// Name of the file. For a renamed file, the new name.
        name: &'a str,
    },
}

/// Identity of a file. It stays the same when the file is renamed.
type FileId = u64;

/// Content of the disk's only folder: the name and id of each file.
type Folder = BTreeMap<String, FileId>;

/// Change to the folder: a file was created, renamed or removed.
#[derive(Clone, Debug)]
enum FolderChange {
    Created { name: String, file: FileId },
    Renamed { from: String, to: String, file: FileId },
    Removed { name: String, file: FileId },
}

/// Faults that a test has injected into the simulated disk, for upcoming operations.
#[derive(Clone, Debug, Default)]
struct Faults {
    next_write_fails: bool,
    next_sync_fails: bool,
    /// If set, the next write lands at this offset instead of the requested one, as on a faulty
    /// disk.
    misdirected_offset: Option<u64>,
    /// If set, the disk operation with this index fails. The first operation has index 0.
    failing_operation: Option<u64>,
    /// Maximum total size of all files in bytes, to simulate a full disk.
    capacity: Option<u64>,
    /// If set, the simulated disk breaks after this many operations, and all later operations fail.
    operations_max: Option<u64>,
}

impl MemDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power failure. `survives` decides for each unsynced change whether it survives.
    ///
    /// This clears all faults. The operation counter keeps its value.
    pub fn crash(&mut self, mut survives: impl FnMut(UnsyncedChange<'_>) -> bool) {
        // The folder maps file names to file ids. Each unsynced change to it (a created, renamed or
        // removed file) may or may not have reached the disk, and `survives` decides which.
        for change in std::mem::take(&mut self.unsynced_folder_changes) {
            if survives(UnsyncedChange::Name { name: change.name() }) {
                change.apply_to_folder(&mut self.durable_folder);
            }
        }

        // After the crash, only the files in the durable folder exist.
        self.current_folder.clone_from(&self.durable_folder);
        self.free_removed_files();

        // In the same way, each of these files keeps or loses its unsynced writes.
        for (name, file_id) in &self.current_folder {
            let file = self.files.get_mut(file_id).expect("a file with a name exists");
            file.crash(name, &mut survives);
        }

        // The machine reboots with a healthy disk, so forget past failures and injected faults.
        self.has_folder_sync_failed = false;
        self.faults = Faults::default();
    }

    /// Turns off all injected faults. Unlike a simulated power failure, this keeps all unsynced
    /// data.
    pub fn end_faults(&mut self) {
        self.faults = Faults::default();
    }

    /// Simulates a power failure in which all unsynced changes are lost.
    pub fn lose_unsynced(&mut self) {
        self.crash(|_| false);
    }

    /// Returns the number of writes, syncs, renames and removals so far, including failed ones.
    ///
    /// Operations after the disk has broken (see [`MemDisk::stop_after`]) do not count.
    #[must_use]
    pub const fn operations(&self) -> u64 {
        self.operations
    }

    /// Breaks the disk after a total of `operations` writes, syncs, renames and removals. All later
    /// ones fail.
    pub fn stop_after(&mut self, operations: u64) {
        self.faults.operations_max = Some(operations);
    }

    /// Makes the next write fail after it has written the first half of its sectors.
    pub fn fail_next_write(&mut self) {
        self.faults.next_write_fails = true;
    }

    /// Makes the next sync of a file or of the folder fail.
    ///
    /// The unsynced data stays readable, but later syncs skip it, so a crash may lose it.
    ///
    /// File content becomes durable only if it is written again and synced. Changes to the folder
    /// cannot be made durable again until after a crash.
    pub fn fail_next_sync(&mut self) {
        self.faults.next_sync_fails = true;
    }

    /// Returns true if syncing the folder has failed since the last simulated power failure.
    ///
    /// After such a failure, a real file system would turn read-only until the next reboot.
    #[must_use]
    pub const fn has_folder_sync_failed(&self) -> bool {
        self.has_folder_sync_failed
    }

    /// Makes the disk operation with the index `number` fail. Each write, sync, rename or removal
    /// counts as one operation, and the first has index 0.
    ///
    /// A write or sync fails as in [`MemDisk::fail_next_write`] or [`MemDisk::fail_next_sync`]. A
    /// failed rename or removal leaves the file unchanged.
    pub fn fail_operation(&mut self, number: u64) {
        self.faults.failing_operation = Some(number);
    }

    /// Limits the total size of all files in bytes. None removes the limit.
    pub fn set_capacity(&mut self, bytes: Option<u64>) {
        self.faults.capacity = bytes;
    }

    /// Simulates a misdirected write: the next write reports success, but lands at `offset`.
    pub fn misdirect_next_write(&mut self, offset: u64) {
        self.faults.misdirected_offset = Some(offset);
    }

    /// Simulates silent corruption: XORs the middle byte of a sector with the mask `xor`.
    ///
    /// Returns false if the file is missing or too short.
    pub fn corrupt(&mut self, name: &str, sector: usize, xor: u8) -> bool {
        self.corrupt_byte(name, sector * SECTOR_BYTES + SECTOR_BYTES / 2, xor)
    }

    /// Simulates silent corruption: XORs the byte at `offset` with the mask `xor`.
    ///
    /// Returns false if the file is missing or too short.
    pub fn corrupt_byte(&mut self, name: &str, offset: usize, xor: u8) -> bool {
        let file = self.current_folder.get(name).and_then(|file| self.files.get_mut(file));
        file.is_some_and(|file| file.corrupt(offset, xor))
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.current_folder.values().map(|file| self.files[file].bytes.len() as u64).sum()
    }

    /// Returns a digest of the files that would remain if a power failure lost all unsynced
    /// changes.
    #[must_use]
    pub fn durable_digest(&self) -> u128 {
        let mut durable = self.clone();
        durable.lose_unsynced();
        let mut digest = Xxh3::new();
        for (name, file) in &durable.current_folder {
            let bytes = &durable.files[file].bytes;
            for part in [name.as_bytes(), bytes.as_slice()] {
                // The length shows where a part ends, so different files give different digests.
                digest.update(&(part.len() as u64).to_be_bytes());
                digest.update(part);
            }
        }
        digest.digest128()
    }

    /// Counts a disk operation and returns its number. Fails if the disk is simulating a permanent failure.
    fn begin_operation(&mut self, action: &str, name: &str) -> Result<u64, DiskError> {
        if self.faults.operations_max.is_some_and(|max| self.operations >= max) {
            let what = format!("stopped ({action} {name})");
            return Err(DiskError::new(DiskErrorKind::Failed, what));
        }
        let number = self.operations;
        self.operations += 1;
        Ok(number)
    }

    /// Begins a rename or removal. Returns an error if a test has injected a failure for it.
    fn begin_folder_change(&mut self, action: &str, name: &str) -> Result<(), DiskError> {
        let operation = self.begin_operation(action, name)?;
        if self.faults.fails_operation(operation) {
            return Err(injected_failure(action, name));
        }
        Ok(())
    }

    fn file_mut(&mut self, id: FileId) -> &mut File {
        self.files.get_mut(&id).expect("the id refers to an existing file")
    }

    fn find(&self, name: &str) -> Result<FileId, DiskError> {
        let missing = || DiskError::new(DiskErrorKind::NotFound, name);
        self.current_folder.get(name).copied().ok_or_else(missing)
    }

    fn find_or_create(&mut self, name: &str) -> FileId {
        if let Some(file) = self.current_folder.get(name) {
            return *file;
        }
        let file = self.next_file;
        self.next_file += 1;
        self.files.insert(file, File::default());
        self.change_folder(FolderChange::Created { name: name.to_owned(), file });
        file
    }

    fn change_folder(&mut self, change: FolderChange) {
        change.apply_to_folder(&mut self.current_folder);
        self.unsynced_folder_changes.push(change);
    }

    /// Returns true if the disk has room for the file to grow to `length` bytes.
    fn has_room(&self, file: FileId, length: usize) -> bool {
        let grown = length.saturating_sub(self.files[&file].bytes.len()) as u64;
        grown == 0 || self.faults.capacity.is_none_or(|max| self.bytes() + grown <= max)
    }

    /// Frees the memory of deleted files.
    ///
    /// A file is kept until its deletion is synced, because a simulated power failure could undo
    /// the deletion.
    fn free_removed_files(&mut self) {
        let mut named: BTreeSet<FileId> = self.current_folder.values().copied().collect();
        named.extend(self.durable_folder.values());
        self.files.retain(|file, _| named.contains(file));
    }
}

impl Disk for MemDisk {
    fn names(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.current_folder.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        let file = &self.files[&self.find(name)?];
        Ok(Bytes::copy_from_slice(&file.bytes))
    }

    fn read_part(&self, name: &str, offset: usize) -> Result<(usize, Bytes), DiskError> {
        let bytes = &self.files[&self.find(name)?].bytes;
        let rest = bytes.get(offset..).unwrap_or_default();
        // The parts are so small that batches lie across their borders.
        Ok((bytes.len(), Bytes::copy_from_slice(&rest[..rest.len().min(7 * SECTOR_BYTES)])))
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        // A test can make this write fail, or redirect it to a wrong offset.
        let operation_number = self.begin_operation("writing", name)?;
        let is_failure_injected = self.faults.take_write_failure(operation_number);
        let offset = self.faults.misdirected_offset.take().unwrap_or(offset);
        let offset = usize::try_from(offset).expect("a file in memory is addressable");
        let file = self.find_or_create(name);
        if !self.has_room(file, offset + bytes.len()) {
            return Err(DiskError::new(DiskErrorKind::Full, format!("writing {name}")));
        }

        // As on a real disk, a failed write may still change some sectors.
        if is_failure_injected {
            self.file_mut(file).write(offset, part_written_before_failure(offset, bytes));
            return Err(injected_failure("writing", name));
        }
        self.file_mut(file).write(offset, bytes);
        Ok(())
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let operation = self.begin_operation("syncing", name)?;
        let must_fail = self.faults.take_sync_failure(operation);
        let file = self.find(name)?;
        if must_fail {
            self.file_mut(file).fail_sync();
            return Err(injected_failure("syncing", name));
        }
        self.file_mut(file).sync();
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.begin_folder_change("renaming", from)?;
        let file = self.find(from)?;
        self.change_folder(FolderChange::Renamed {
            from: from.to_owned(),
            to: to.to_owned(),
            file,
        });
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.begin_folder_change("removing", name)?;
        let file = self.find(name)?;
        self.change_folder(FolderChange::Removed { name: name.to_owned(), file });
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        // We simulate an fsync of the folder. It makes the folder's list of file names durable, so
        // that created, renamed and removed files stay that way after a crash.
        let (action, target) = ("syncing", "the names"); // Only used in error messages.
        let operation = self.begin_operation(action, target)?;

        // A test may have injected a failure for this sync.
        let must_fail = self.faults.take_sync_failure(operation);
        if must_fail {
            self.has_folder_sync_failed = true;
            return Err(injected_failure(action, target));
        }

        // As on Linux, syncs of the folder after a failed one succeed but make nothing durable.
        if self.has_folder_sync_failed {
            return Ok(());
        }
        for change in self.unsynced_folder_changes.drain(..) {
            change.apply_to_folder(&mut self.durable_folder);
        }
        self.free_removed_files();
        Ok(())
    }
}

impl Faults {
    fn fails_operation(&self, number: u64) -> bool {
        self.failing_operation == Some(number)
    }

    /// Returns true if the write with the index `operation` must fail because of an injected fault.
    ///
    /// A "fail the next write" fault is used up by this call.
    fn take_write_failure(&mut self, operation: u64) -> bool {
        let was_requested = std::mem::take(&mut self.next_write_fails);
        was_requested || self.fails_operation(operation)
    }

    /// Returns true if the sync with the index `operation` must fail because of an injected fault.
    ///
    /// A "fail the next sync" fault is used up by this call.
    fn take_sync_failure(&mut self, operation: u64) -> bool {
        let was_requested = std::mem::take(&mut self.next_sync_fails);
        was_requested || self.fails_operation(operation)
    }
}

impl FolderChange {
    fn name(&self) -> &str {
        match self {
            Self::Created { name, .. } | Self::Removed { name, .. } => name,
            Self::Renamed { to, .. } => to,
        }
    }

    fn apply_to_folder(&self, folder: &mut Folder) {
        // A simulated crash may have lost earlier changes, so a name may refer to a different file
        // than when this change was made. We must not remove that other file.
        match self {
            Self::Created { name, file } => {
                folder.insert(name.clone(), *file);
            }
            Self::Renamed { from, to, file } => {
                remove_name_if_same_file(folder, from, *file);
                folder.insert(to.clone(), *file);
            }
            Self::Removed { name, file } => remove_name_if_same_file(folder, name, *file),
        }
    }
}

fn remove_name_if_same_file(folder: &mut Folder, name: &str, file_id: FileId) {
    if folder.get(name) == Some(&file_id) {
        folder.remove(name);
    }
}

/// Returns the part of `bytes` that reaches the disk when a write fails midway.
///
/// This is the first half, rounded down to a sector boundary.
fn part_written_before_failure(offset: usize, bytes: &[u8]) -> &[u8] {
    let middle = offset + bytes.len() / 2;
    let sector_boundary = middle - middle % SECTOR_BYTES;
    &bytes[..sector_boundary.saturating_sub(offset)]
}

/// Returns the error of an operation that fails because a test wants it to fail.
fn injected_failure(action: &str, name: &str) -> DiskError {
    DiskError::new(DiskErrorKind::Failed, format!("failed ({action} {name})"))
}
