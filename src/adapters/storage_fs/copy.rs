//! Copies of data folders in memory, for reading.
//!
//! A copy takes no lock and writes nothing. A reader therefore needs neither free disk space nor
//! permission to write, and does not disturb a process that writes to the folder.
//!
//! A copy contains every batch that was synced before the copy began. If a file is written,
//! replaced or removed during the copy, a part of the log may be missing.
//! [`Storage::open`](crate::storage::Storage::open) rejects such a copy as damaged. [`read_folder`]
//! then copies the folder again, and reports damage only if two copies are equal.
//!
//! A reader must get by with the memory of a starting node. So only one copy exists at a time, and
//! nothing here keeps its files alive.

use std::collections::BTreeMap;
use std::hash::Hash as _;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{disk_error, is_failure_of_device, is_storage_file, is_unused, sorted_names};
use crate::adapters::system::{self, File};
use crate::core::storage::{Disk, DiskError, DiskErrorKind, FileRole, IDENTITY, SECTOR_BYTES};

/// Files of a folder, copied into memory. Changes affect only the copy.
#[derive(Debug)]
pub struct FolderCopy {
    /// None stands for an outdated snapshot, which is read from the folder if a salvage needs it.
    files: BTreeMap<String, Option<Bytes>>,
    end: LogEnd,
}

/// End of the log at the time of a copy. It is used to detect later writes.
#[derive(Clone, Debug)]
pub struct LogEnd {
    folder: PathBuf,
    /// Content of the identity file. The log of another node may end with the same bytes.
    identity: Option<Bytes>,
    /// None if the folder has no log.
    tail: Option<LogTail>,
}

/// The first empty sector of the newest log file, and the sector before it.
///
/// The next write to the log changes one of these two sectors.
#[derive(Clone, Debug)]
struct LogTail {
    path: PathBuf,
    offset: u64,
    bytes: Bytes,
}

/// Failure to copy a folder, by the step that has failed.
pub(crate) enum CopyError {
    Read(DiskError),
    /// The end of the log is readable, but may not be durable.
    Sync(DiskError),
}

impl CopyError {
    fn into_disk_error(self) -> DiskError {
        let (Self::Read(error) | Self::Sync(error)) = self;
        error
    }
}

impl From<DiskError> for CopyError {
    fn from(error: DiskError) -> Self {
        Self::Read(error)
    }
}

/// Copies a folder and passes the copy to `read`. A folder that does not exist counts as empty.
///
/// # Errors
/// If the folder cannot be read, or if `read` rejects a consistent copy.
pub fn read_folder<T, E>(
    folder: &Path,
    convert_error: impl Fn(DiskError) -> E,
    read: impl Fn(FolderCopy) -> Result<T, E>,
) -> Result<(T, LogEnd), E> {
    copy_and_read(folder, |error| convert_error(error.into_disk_error()), read)
}

/// Works like [`read_folder`], but tells `convert_error` which step has failed.
pub(crate) fn copy_and_read<T, E>(
    folder: &Path,
    convert_error: impl Fn(CopyError) -> E,
    read: impl Fn(FolderCopy) -> Result<T, E>,
) -> Result<(T, LogEnd), E> {
    let mut rejected_files = None;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let copy = FolderCopy::copy(folder).map_err(&convert_error)?;
        let files = copy.fingerprint();
        let log_end = copy.end.clone();
        let error = match read(copy) {
            Ok(result) => return Ok((result, log_end)),
            Err(error) => error,
        };

        // A concurrent write can make a copy look damaged, so retry until two copies are equal.
        let is_same_copy = rejected_files == Some(files);
        if is_same_copy || attempts == COPY_ATTEMPTS_MAX {
            return Err(error);
        }
        rejected_files = Some(files);
    }
}

impl FolderCopy {
    /// Copies a folder. A folder that does not exist counts as empty.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn new(folder: &Path) -> Result<Self, DiskError> {
        Self::copy(folder).map_err(CopyError::into_disk_error)
    }

    fn copy(folder: &Path) -> Result<Self, CopyError> {
        for _ in 1..COPY_ATTEMPTS_MAX {
            match Self::copy_once(folder) {
                Ok(Some(copy)) => return Ok(copy),
                // A file was replaced or removed after its name was read.
                Ok(None)
                | Err(CopyError::Read(DiskError { kind: DiskErrorKind::NotFound, .. })) => {}
                Err(error) => return Err(error),
            }
        }
        let changes = || format!("the files of {} change while they are read", folder.display());
        Self::copy_once(folder)?
            .ok_or_else(|| DiskError::new(DiskErrorKind::Failed, changes()).into())
    }

    /// Copies a folder once. Returns None if files were added or removed during the copy.
    fn copy_once(folder: &Path) -> Result<Option<Self>, CopyError> {
        let names = data_file_names(folder)?;
        let newest_snapshot = names.iter().rfind(|name| is_snapshot(name));
        let mut files = BTreeMap::new();
        // A file depends only on files that were written before it. The newest files are therefore
        // copied first: newer segments before older ones, and the identity last.
        for name in names.iter().rev() {
            let is_needed = !is_snapshot(name) || Some(name) == newest_snapshot;
            files.insert(
                name.clone(),
                is_needed.then(|| read_file(&folder.join(name))).transpose()?,
            );
        }
        // The copy may lack a file that was added or removed in the meantime.
        if data_file_names(folder)? != names {
            return Ok(None);
        }
        sync_log_tail(folder, &names).map_err(CopyError::Sync)?;
        let end = LogEnd::from_files(folder, &files);
        Ok(Some(Self { files, end }))
    }

    /// Returns a hash that tells copies apart. A snapshot is written once, so its name stands for it.
    fn fingerprint(&self) -> u128 {
        let mut hasher = Xxh3::new();
        for (name, bytes) in &self.files {
            (name, bytes.as_ref().filter(|_| !is_snapshot(name))).hash(&mut hasher);
        }
        hasher.digest128()
    }
}

impl LogEnd {
    fn from_files(folder: &Path, files: &BTreeMap<String, Option<Bytes>>) -> Self {
        let newest_segment = files.iter().rfind(|(name, _)| is_segment(name));
        let tail = newest_segment
            .and_then(|(name, bytes)| Some(LogTail::new(folder.join(name), bytes.as_ref()?)));
        Self { folder: folder.to_owned(), identity: files.get(IDENTITY).cloned().flatten(), tail }
    }

    /// Returns true if nothing was written to the log since the copy.
    ///
    /// The log grows without gaps. The next batch starts at the first empty sector, or replaces a
    /// torn batch directly before it.
    #[must_use]
    pub fn is_current(&self) -> bool {
        match &self.tail {
            Some(tail) => {
                tail.read_from_disk().is_ok_and(|on_disk| on_disk == tail.bytes[..])
                    && read_file(&self.folder.join(IDENTITY)).ok() == self.identity
            }
            None => is_unused(&self.folder),
        }
    }
}

impl LogTail {
    fn new(path: PathBuf, file: &Bytes) -> Self {
        let is_empty = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
        let first_empty_sector = file.chunks(SECTOR_BYTES).position(is_empty);

        // Keep the two sectors that end with the first empty one, or the last two of a full file.
        let end = first_empty_sector.map_or(file.len(), |sector| (sector + 1) * SECTOR_BYTES);
        let start = end.saturating_sub(2 * SECTOR_BYTES);
        let bytes = Bytes::copy_from_slice(&file[start..end.min(file.len())]);
        Self { path, offset: start as u64, bytes }
    }

    /// Reads the current content of the same sectors.
    fn read_from_disk(&self) -> std::io::Result<Vec<u8>> {
        let mut file = &File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        let mut bytes = vec![0; self.bytes.len()];
        file.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

/// Returns the names of the storage's files except temporary ones, in ascending order.
fn data_file_names(folder: &Path) -> Result<Vec<String>, DiskError> {
    let mut names = match sorted_names(folder) {
        Err(error) if error.kind == DiskErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    names.retain(|name| is_storage_file(name) && FileRole::from_name(name) != FileRole::Temporary);
    Ok(names)
}

fn is_segment(name: &str) -> bool {
    matches!(FileRole::from_name(name), FileRole::Segment(_))
}

fn is_snapshot(name: &str) -> bool {
    matches!(FileRole::from_name(name), FileRole::Snapshot(_))
}

fn read_file(path: &Path) -> Result<Bytes, DiskError> {
    system::read(path).map(Bytes::from).map_err(|error| disk_error("reading", path, &error))
}

/// Makes the last batch durable, because its writer may not have synced it yet. Otherwise, a crash
/// could remove data that a reader has already shown.
///
/// Only a failure of the device counts: reading must work on a disk that is full or has no syncs.
fn sync_log_tail(folder: &Path, names: &[String]) -> Result<(), DiskError> {
    let sync = |path: &Path, sync: fn(&File) -> std::io::Result<()>| match File::open(path)
        .and_then(|file| sync(&file))
    {
        Err(error) if is_failure_of_device(&error) => Err(disk_error("syncing", path, &error)),
        _ => Ok(()),
    };
    for name in names.iter().rev().filter(|name| is_segment(name)).take(2) {
        sync(&folder.join(name), File::sync_data)?;
    }
    if !names.is_empty() {
        sync(folder, File::sync_all)?;
    }
    Ok(())
}

impl Disk for FolderCopy {
    fn names(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.files.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        let copied = self.files.get(name).ok_or_else(|| not_found(name))?;
        copied.clone().map_or_else(|| read_file(&self.end.folder.join(name)), Ok)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let too_large = |_| DiskError::new(DiskErrorKind::Full, name);
        let start = usize::try_from(offset).map_err(too_large)?;
        let old = if self.files.contains_key(name) { self.read(name)? } else { Bytes::new() };
        self.files.remove(name);
        let mut file = Vec::from(old);
        let end = start + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file[start..end].copy_from_slice(bytes);
        self.files.insert(name.to_owned(), Some(file.into()));
        Ok(())
    }

    fn sync(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let file = self.read(from)?;
        self.files.remove(from);
        self.files.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.files.remove(name).map(drop).ok_or_else(|| not_found(name))
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}

fn not_found(name: &str) -> DiskError {
    DiskError::new(DiskErrorKind::NotFound, name)
}

/// Maximum number of attempts to copy a folder whose files change.
const COPY_ATTEMPTS_MAX: u32 = 100;
