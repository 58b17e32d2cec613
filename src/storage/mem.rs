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
//!
//! Invariant: until a sync fails, the durable content of a file and its unsynced writes together
//! give its current content.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::disk::{Disk, DiskError, DiskErrorKind, SECTOR_BYTES};

/// Simulated disk in memory. A clone is an independent copy, including counters and faults.
#[derive(Clone, Debug, Default)]
pub struct MemDisk {
    files: BTreeMap<FileId, File>,
    /// Current file names.
    names: BTreeMap<String, FileId>,
    /// File names as of the last crash or successful sync of the folder.
    durable_names: BTreeMap<String, FileId>,
    /// Files that were created, renamed or removed since the last sync of the folder.
    name_changes: Vec<NameChange>,
    /// True if a sync of the folder has failed, so a crash may restore or remove files.
    has_folder_sync_failed: bool,
    next_file: FileId,
    /// Number of writes, syncs, renames and removals since the disk was created.
    operations: u64,
    faults: Faults,
}

/// Change that was not synced, so that a crash may keep or lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsyncedChange<'a> {
    /// Bytes that one write has changed in one sector.
    Sector {
        /// Name of the file.
        name: &'a str,
        /// Index of the write among the file's unsynced writes, oldest first.
        write: usize,
        /// Index of the sector in the file.
        sector: usize,
    },
    /// New length of a file that has grown. If only the length survives a crash and not the new
    /// data, the file ends with zeros.
    Length {
        /// Name of the file.
        name: &'a str,
    },
    /// Created, changed or removed file name.
    Name {
        /// Name of the file. For a renamed file, the new name.
        name: &'a str,
    },
}

/// Identity of a file. It stays the same when the file is renamed.
type FileId = u64;

/// File with its current content, and the content that a simulated power failure restores.
#[derive(Clone, Debug, Default)]
struct File {
    /// Current content. Clones of the disk share it until one of them writes.
    bytes: Arc<Vec<u8>>,
    /// Content that remains if a simulated power failure loses all unsynced writes.
    durable_bytes: Arc<Vec<u8>>,
    /// Unsynced writes, oldest first, each with its offset. After a failed sync, the writes before
    /// that sync are missing.
    writes: Vec<(usize, Vec<u8>)>,
    /// True if a sync has failed since the last simulated power failure.
    has_sync_failed: bool,
}

/// Change of a file name.
#[derive(Clone, Debug)]
enum NameChange {
    Created { name: String, file: FileId },
    Renamed { from: String, to: String, file: FileId },
    Removed { name: String, file: FileId },
}

/// Faults that tests have requested, and that the simulated disk still has to produce.
#[derive(Clone, Debug, Default)]
struct Faults {
    next_write_fails: bool,
    next_sync_fails: bool,
    /// Wrong offset for the next write, to simulate a disk that writes data to the wrong place.
    misdirected_offset: Option<u64>,
    /// Number of the disk operation that fails, to simulate a disk error. Counted from 0.
    failing_operation: Option<u64>,
    /// Maximum total size of all files in bytes, to simulate a full disk.
    capacity: Option<u64>,
    /// Number of disk operations after which all others fail, to simulate a disk that breaks.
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
        // After a power failure, this simulated disk contains everything that was synced. The test
        // decides with `survives` which other changes had reached the disk too. Begin with the
        // files that were created, renamed or removed.
        for change in std::mem::take(&mut self.name_changes) {
            if survives(UnsyncedChange::Name { name: change.name() }) {
                change.apply(&mut self.durable_names);
            }
        }
        self.names.clone_from(&self.durable_names);
        self.remove_unnamed_files();

        // Then do the same with the content of each file.
        for (name, file) in &self.names {
            let file = self.files.get_mut(file).expect("a file with a name exists");
            file.crash(name, &mut survives);
        }
        self.has_folder_sync_failed = false;
        self.faults = Faults::default();
    }

    /// Clears all faults without losing data, as if only the process had restarted.
    pub fn end_faults(&mut self) {
        self.faults = Faults::default();
    }

    /// Simulates a power failure in which all unsynced changes are lost.
    pub fn lose_unsynced(&mut self) {
        self.crash(|_| false);
    }

    /// Returns the number of writes, syncs, renames and removals since the disk was created,
    /// including failed ones, but not those after [`MemDisk::stop_after`].
    #[must_use]
    pub const fn operations(&self) -> u64 {
        self.operations
    }

    /// Makes all writes, syncs, renames and removals fail as soon as there have been this many of
    /// them since the disk was created.
    pub fn stop_after(&mut self, operations: u64) {
        self.faults.operations_max = Some(operations);
    }

    /// Makes the next write fail after it has written the first half of its sectors.
    pub fn fail_next_write(&mut self) {
        self.faults.next_write_fails = true;
    }

    /// Makes the next sync fail, whether it is that of a file or that of the folder.
    ///
    /// The next crash then decides which of the unsynced data survives. Before the crash, a file's
    /// data becomes durable if it is written again and synced. This does not work for file names.
    pub fn fail_next_sync(&mut self) {
        self.faults.next_sync_fails = true;
    }

    /// Returns true if a sync of the folder has failed since the last crash, so that it is unknown
    /// which files the next crash restores or removes. A real file system would then be read-only.
    #[must_use]
    pub const fn has_doubtful_names(&self) -> bool {
        self.has_folder_sync_failed
    }

    /// Makes one write, sync, rename or removal fail. `operations` is its number, counted from 0
    /// since the disk was created.
    ///
    /// A write or sync fails as in [`MemDisk::fail_next_write`] or [`MemDisk::fail_next_sync`]. A
    /// rename or removal has no effect.
    pub fn fail_operation(&mut self, operations: u64) {
        self.faults.failing_operation = Some(operations);
    }

    /// Limits the total size of all files in bytes. None removes the limit.
    pub fn set_capacity(&mut self, bytes: Option<u64>) {
        self.faults.capacity = bytes;
    }

    /// Redirects the next write to another offset of its file, without an error.
    pub fn misdirect_next_write(&mut self, offset: u64) {
        self.faults.misdirected_offset = Some(offset);
    }

    /// Changes a byte in the middle of a sector, durably and without an error. Returns false if the
    /// file does not have that byte.
    pub fn corrupt(&mut self, name: &str, sector: usize, xor: u8) -> bool {
        self.corrupt_byte(name, sector * SECTOR_BYTES + SECTOR_BYTES / 2, xor)
    }

    /// Changes one byte, durably and without an error. Returns false if the file does not have that
    /// byte.
    pub fn corrupt_byte(&mut self, name: &str, offset: usize, xor: u8) -> bool {
        let file = self.names.get(name).and_then(|file| self.files.get_mut(file));
        file.is_some_and(|file| file.corrupt(offset, xor))
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.names.values().map(|file| self.files[file].bytes.len() as u64).sum()
    }

    /// Returns a digest of the files that would remain if a power failure lost all unsynced
    /// changes.
    #[must_use]
    pub fn durable_digest(&self) -> u128 {
        let mut durable = self.clone();
        durable.lose_unsynced();
        let mut digest = Xxh3::new();
        for (name, file) in &durable.names {
            let bytes = &durable.files[file].bytes;
            for part in [name.as_bytes(), bytes.as_slice()] {
                // The length shows where a part ends, so different files give different digests.
                digest.update(&(part.len() as u64).to_be_bytes());
                digest.update(part);
            }
        }
        digest.digest128()
    }

    /// Counts a write, sync, rename or removal. Returns true if a test wants this one to fail.
    ///
    /// The caller then executes a part of the operation and returns an error.
    fn count_operation(&mut self, action: &str, name: &str) -> Result<bool, DiskError> {
        if self.faults.operations_max.is_some_and(|max| self.operations >= max) {
            let what = format!("stopped ({action} {name})");
            return Err(DiskError::new(DiskErrorKind::Failed, what));
        }
        let must_fail = self.faults.failing_operation == Some(self.operations);
        self.operations += 1;
        Ok(must_fail)
    }

    /// Counts a rename or removal. Returns an error if a test wants this one to fail.
    fn count_name_change(&mut self, action: &str, name: &str) -> Result<(), DiskError> {
        let must_fail = self.count_operation(action, name)?;
        if must_fail { Err(injected_failure(action, name)) } else { Ok(()) }
    }

    fn find(&self, name: &str) -> Result<FileId, DiskError> {
        let missing = || DiskError::new(DiskErrorKind::NotFound, name);
        self.names.get(name).copied().ok_or_else(missing)
    }

    fn find_or_create(&mut self, name: &str) -> FileId {
        if let Some(file) = self.names.get(name) {
            return *file;
        }
        let file = self.next_file;
        self.next_file += 1;
        self.files.insert(file, File::default());
        self.change_names(NameChange::Created { name: name.to_owned(), file });
        file
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.name_changes.push(change);
    }

    /// Returns true if the disk has room for the file to grow to `length` bytes.
    fn has_room(&self, file: FileId, length: usize) -> bool {
        let grown = length.saturating_sub(self.files[&file].bytes.len()) as u64;
        grown == 0 || self.faults.capacity.is_none_or(|max| self.bytes() + grown <= max)
    }

    /// Discards the content of removed files, unless a crash could undo the removal.
    fn remove_unnamed_files(&mut self) {
        let mut named: BTreeSet<FileId> = self.names.values().copied().collect();
        named.extend(self.durable_names.values());
        self.files.retain(|file, _| named.contains(file));
    }
}

impl Disk for MemDisk {
    fn names(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        let file = &self.files[&self.find(name)?];
        Ok(Bytes::copy_from_slice(&file.bytes))
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        // This disk is simulated, and a test can request faults. It can choose the failing
        // operation by its number, or make the next write fail.
        let is_chosen_operation = self.count_operation("writing", name)?;
        let is_chosen_write = std::mem::take(&mut self.faults.next_write_fails);
        let must_fail = is_chosen_operation || is_chosen_write;

        // A test can also redirect the next write to a wrong offset, without an error.
        let offset = self.faults.misdirected_offset.take().unwrap_or(offset);
        let offset = usize::try_from(offset).expect("a file in memory is addressable");
        let file = self.find_or_create(name);
        if !self.has_room(file, offset + bytes.len()) {
            return Err(DiskError::new(DiskErrorKind::Full, format!("writing {name}")));
        }

        // As on a real disk, a failed write can have changed a part of the file. This part ends at
        // the end of a sector, which depends on the offset.
        let written = if must_fail { first_half(offset, bytes) } else { bytes };
        self.files.get_mut(&file).expect("it was found").write(offset, written);
        if must_fail { Err(injected_failure("writing", name)) } else { Ok(()) }
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        // A test can choose the failing operation by its number, or make the next sync fail.
        let is_chosen_operation = self.count_operation("syncing", name)?;
        let is_chosen_sync = std::mem::take(&mut self.faults.next_sync_fails);
        let file = self.find(name)?;
        let file = self.files.get_mut(&file).expect("it was found");
        if is_chosen_operation || is_chosen_sync {
            file.fail_sync();
            return Err(injected_failure("syncing", name));
        }
        file.sync();
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.count_name_change("renaming", from)?;
        let file = self.find(from)?;
        self.change_names(NameChange::Renamed { from: from.to_owned(), to: to.to_owned(), file });
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.count_name_change("removing", name)?;
        let file = self.find(name)?;
        self.change_names(NameChange::Removed { name: name.to_owned(), file });
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        // This simulated disk behaves like Linux: a created, renamed or removed file is durable
        // only after a sync of its folder, which contains the file names. A test can choose the
        // failing operation by its number, or make the next sync fail.
        let is_chosen_operation = self.count_operation("syncing", "the names")?;
        let is_chosen_sync = std::mem::take(&mut self.faults.next_sync_fails);
        if is_chosen_operation || is_chosen_sync {
            self.has_folder_sync_failed = true;
            return Err(injected_failure("syncing", "the names"));
        }

        // Make the changes of file names durable. After a failed sync, Linux no longer does this:
        // later syncs return no error, but a crash can still undo the changes.
        if !self.has_folder_sync_failed {
            for change in self.name_changes.drain(..) {
                change.apply(&mut self.durable_names);
            }
            self.remove_unnamed_files();
        }
        Ok(())
    }
}

impl File {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        write_at(Arc::make_mut(&mut self.bytes), offset, bytes);
        self.writes.push((offset, bytes.to_vec()));
    }

    fn sync(&mut self) {
        for (offset, bytes) in self.writes.drain(..) {
            write_at(Arc::make_mut(&mut self.durable_bytes), offset, &bytes);
        }
    }

    /// Simulates a failed sync: treats the unsynced writes as done without making them durable, as
    /// Linux does.
    fn fail_sync(&mut self) {
        self.writes.clear();
        self.has_sync_failed = true;
    }

    /// Simulates damage on the disk by changing one byte. Returns false if the file has no byte at
    /// this offset.
    fn corrupt(&mut self, offset: usize, xor: u8) -> bool {
        let Some(byte) = Arc::make_mut(&mut self.bytes).get_mut(offset) else { return false };
        *byte ^= xor;

        // The damage must remain after a simulated power failure, which restores the durable
        // content and some of the unsynced writes.
        if let Some(byte) = Arc::make_mut(&mut self.durable_bytes).get_mut(offset) {
            *byte ^= xor;
        }
        for (start, bytes) in &mut self.writes {
            if offset >= *start
                && let Some(byte) = bytes.get_mut(offset - *start)
            {
                *byte ^= xor;
            }
        }
        true
    }

    /// Simulates a power failure. `survives` decides for each unsynced sector whether it remains.
    fn crash(&mut self, name: &str, survives: &mut impl FnMut(UnsyncedChange<'_>) -> bool) {
        // The file goes back to the content of its last sync. Of the writes since then, each sector
        // can survive or be lost. The test decides.
        let bytes_before = std::mem::replace(&mut self.bytes, Arc::clone(&self.durable_bytes));
        let mut writes = std::mem::take(&mut self.writes);

        // A failed sync has removed writes from this list, although they are not durable. So all
        // sectors that differ from the durable content count as a single write.
        let has_sync_failed = std::mem::take(&mut self.has_sync_failed);
        if has_sync_failed {
            writes = vec![(0, bytes_before.to_vec())];
        }
        for (write, (offset, bytes)) in writes.iter().enumerate() {
            for range in split_into_sectors(*offset, bytes.len()) {
                let sector = range.start / SECTOR_BYTES;
                let written = &bytes[range.start - offset..range.end - offset];
                let is_unchanged =
                    has_sync_failed && self.bytes.get(range.clone()) == Some(written);
                if !is_unchanged && survives(UnsyncedChange::Sector { name, write, sector }) {
                    write_at(Arc::make_mut(&mut self.bytes), range.start, written);
                }
            }
        }

        // The length of a file can survive without the data. The missing bytes are then zeros.
        if self.bytes.len() < bytes_before.len() && survives(UnsyncedChange::Length { name }) {
            Arc::make_mut(&mut self.bytes).resize(bytes_before.len(), 0);
        }
        self.durable_bytes = Arc::clone(&self.bytes);
    }
}

impl NameChange {
    fn name(&self) -> &str {
        match self {
            Self::Created { name, .. } | Self::Removed { name, .. } => name,
            Self::Renamed { to, .. } => to,
        }
    }

    /// Creates, renames or removes a file in `names`, the names of all files in the folder.
    fn apply(&self, names: &mut BTreeMap<String, FileId>) {
        // A crash can lose a change and keep a later one. Suppose that a new file replaces "log"
        // and is then removed. If only the removal survives, it must not remove the old "log". So
        // each file has an id, which stays the same when its name changes.
        let mut remove = |name: &String, file| {
            if names.get(name) == Some(file) {
                names.remove(name);
            }
        };
        match self {
            Self::Created { name, file } => _ = names.insert(name.clone(), *file),
            Self::Renamed { from, to, file } => {
                remove(from, file);
                names.insert(to.clone(), *file);
            }
            Self::Removed { name, file } => remove(name, file),
        }
    }
}

/// Writes bytes at an offset of a file. A gap between the file and the new bytes becomes zeros.
fn write_at(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset + new.len();
    if offset == bytes.len() {
        bytes.extend_from_slice(new);
        return;
    }
    if end > bytes.len() {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

/// Splits a range of a file at the boundaries of its sectors.
fn split_into_sectors(offset: usize, length: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    let mut start = offset;
    while start < offset + length {
        let sector_end = (start / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let end = sector_end.min(offset + length);
        parts.push(start..end);
        start = end;
    }
    parts
}

/// Returns about the first half of a write, up to the end of a sector.
fn first_half(offset: usize, bytes: &[u8]) -> &[u8] {
    let middle = (offset + bytes.len() / 2) / SECTOR_BYTES * SECTOR_BYTES;
    &bytes[..middle.saturating_sub(offset)]
}

/// Returns the error of an operation that fails because a test wants it to fail.
fn injected_failure(action: &str, name: &str) -> DiskError {
    DiskError::new(DiskErrorKind::Failed, format!("failed ({action} {name})"))
}
