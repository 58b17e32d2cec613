//! Implements storage's [`Disk`] with real files: one folder with one writer.
//!
//! File contents are synced with `fdatasync`, which includes the length. File names are synced by
//! syncing the folder. On systems that cannot sync a folder (Windows), the system decides when
//! names become durable. Writes go directly to the operating system, without a buffer.
//!
//! A writer locks the folder while it is open ([`FolderLock`]). Readers copy the files into memory
//! ([`FolderCopy`]).
//!
//! Invariants:
//! 1. File names contain no path, and each change goes to the folder that the writer has locked.
//! 2. A sync succeeds only if the folder's path still leads to the synced data afterwards.

mod copy;
mod file;
mod folder;
mod lock;
mod removal;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::adapters::system::{self, File, copy_owner_and_mode};
use crate::core::storage::{Disk, DiskError, DiskErrorKind, FileRole, SharedDisk};

#[cfg(all(feature = "node", feature = "store"))]
pub(crate) use copy::{CopyError, copy_and_read};
pub use copy::{FolderCopy, LogEnd, read_folder};
use file::DataFile;
#[cfg(all(feature = "node", feature = "store"))]
pub(crate) use folder::Folder;
use folder::{Found, Opening, look_up};
use lock::LockedFolder;
pub use lock::{FolderLock, Patience, is_held_by_node, is_locked};
#[cfg(all(feature = "node", feature = "store"))]
pub(crate) use lock::{
    UNKNOWN_HOLDER, is_file_locked, last_holder, loss_error, was_last_held_by_node,
};

/// Name of the lock file in a data folder.
pub(crate) const LOCK_FILE: &str = "lock";

/// Folder of real files, open for writing.
#[derive(Debug)]
pub struct FsDisk {
    /// Open files, by name.
    files: BTreeMap<String, DataFile>,
    /// Scratch space for writes.
    buffer: Vec<u8>,
    /// The lock ends when all handles on the folder are closed.
    locked: Arc<LockedFolder>,
}

impl FsDisk {
    /// Opens and locks a folder. Creates the folder if it does not exist.
    ///
    /// # Errors
    /// [`DiskErrorKind::Locked`] if this or another process has the folder open, or another kind if
    /// the folder cannot be created or opened.
    pub fn open(folder: &Path) -> Result<Self, DiskError> {
        Self::open_within(folder, &Patience { for_each: LOCK_WAIT, waits_for_nodes: true })
    }

    /// Opens a folder as [`FsDisk::open`] does, and waits for other processes that have it open.
    ///
    /// # Errors
    /// As for [`FsDisk::open`].
    pub fn open_within(folder: &Path, patience: &Patience) -> Result<Self, DiskError> {
        create_folder(folder)?;
        let locked = lock::acquire(folder, patience)?;
        if is_unused(folder) {
            sync_path(folder)?;
        }
        Ok(Self { files: BTreeMap::new(), buffer: Vec::new(), locked: Arc::new(locked) })
    }

    /// Returns the lock of the folder.
    #[must_use]
    pub fn lock(&self) -> FolderLock {
        FolderLock::new(&self.locked)
    }

    /// Returns the path of a file, unless the folder is lost.
    fn path(&self, name: &str) -> Result<PathBuf, DiskError> {
        let is_plain_name =
            !name.is_empty() && !name.contains(['/', '\\', ':']) && !name.starts_with('.');
        assert!(is_plain_name && name != LOCK_FILE, "invalid name for a data file: {name:?}");
        self.locked.check().map(|_| self.locked.folder.path.join(name))
    }

    /// Returns the cached handle of a file, and opens the file on first use.
    fn open_file(&mut self, name: &str, may_create: bool) -> std::io::Result<&mut DataFile> {
        if !self.files.contains_key(name) {
            let folder = &self.locked.folder;
            let file = match folder.file(name, Opening::Existing) {
                Err(error) if may_create && error.kind() == ErrorKind::NotFound => {
                    let file = folder.file(name, Opening::New)?;
                    copy_owner_and_mode(&self.locked.lock_file(), &file);
                    file
                }
                file => file?,
            };
            let direct = folder.file(name, Opening::Direct).ok();
            self.files.insert(name.to_owned(), DataFile::new(file, direct));
        }
        Ok(self.files.get_mut(name).expect("the file is open"))
    }
}

impl Disk for FsDisk {
    fn location(&self) -> Option<String> {
        Some(self.locked.folder.path.display().to_string())
    }

    fn room(&self) -> Option<u64> {
        system::room(&self.locked.folder.path)
    }

    fn names(&self) -> Result<Vec<String>, DiskError> {
        self.locked.check()?;
        let mut names = sorted_names(&self.locked.folder.path)?;
        names.retain(|name| name != LOCK_FILE);
        Ok(names)
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        let path = self.path(name)?;
        system::read(&path).map(Bytes::from).map_err(|error| disk_error("reading", &path, &error))
    }

    fn read_part(&self, name: &str, offset: usize) -> Result<(usize, Bytes), DiskError> {
        const PART_BYTES: usize = 256 << 10;
        let path = self.path(name)?;
        let read = File::open(&path).and_then(|file| {
            let length = (&file).seek(SeekFrom::End(0))? as usize;
            let mut part = Vec::with_capacity(length.saturating_sub(offset).min(PART_BYTES));
            (&file).seek(SeekFrom::Start(offset as u64))?;
            (&file).take(PART_BYTES as u64).read_to_end(&mut part)?;
            Ok((length, part.into()))
        });
        read.map_err(|error| disk_error("reading", &path, &error))
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let path = self.path(name)?;
        let mut buffer = std::mem::take(&mut self.buffer);
        let file = self.open_file(name, true);
        let written = file.and_then(|file| file.write(offset, bytes, &mut buffer));
        self.buffer = buffer;
        written.map_err(|error| disk_error("writing", &path, &error))
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let synced = self.open_file(name, false).and_then(DataFile::sync);
        let path = self.path(name)?;
        synced.map_err(|error| disk_error("syncing", &path, &error))?;
        match look_up(&path, &self.files[name].file) {
            Found::Same => Ok(()),
            Found::Other | Found::Nothing => Err(self.locked.lose(&path)),
        }
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let (path, _) = (self.path(from)?, self.path(to)?);
        self.files.remove(from);
        self.files.remove(to);
        self.locked.folder.rename(from, to).map_err(|error| disk_error("renaming", &path, &error))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let path = self.path(name)?;
        self.files.remove(name);
        let removed = removal::remove(&self.locked.folder, name);
        removed.map(drop).map_err(|error| disk_error("removing", &path, &error))
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        let synced = self.locked.folder.sync();
        self.locked.check()?;
        synced.map_err(|error| disk_error("syncing the names of", &self.locked.folder.path, &error))
    }
}

impl SharedDisk for FsDisk {
    fn beside(&self) -> Self {
        Self { files: BTreeMap::new(), buffer: Vec::new(), locked: Arc::clone(&self.locked) }
    }
}

fn sorted_names(folder: &Path) -> Result<Vec<String>, DiskError> {
    let mut names = system::names(folder).map_err(|error| disk_error("listing", folder, &error))?;
    names.sort();
    Ok(names)
}

/// Returns false for the lock, and for whatever other programs leave in a folder.
fn is_storage_file(name: &str) -> bool {
    FileRole::from_name(name) != FileRole::Foreign
}

/// Returns true if a folder does not exist, or if no storage has written to it.
#[must_use]
pub fn is_unused(folder: &Path) -> bool {
    match system::names(folder) {
        Ok(names) => !names.iter().any(|name| is_storage_file(name)),
        // A folder that cannot be listed may be in use.
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Returns true if a folder has a snapshot, as it does from the end of its node's first start.
#[cfg(all(feature = "node", feature = "store"))]
pub(crate) fn has_snapshot(folder: &Path) -> bool {
    let names = sorted_names(folder).unwrap_or_default();
    names.iter().any(|name| matches!(FileRole::from_name(name), FileRole::Snapshot(_)))
}

/// Returns how long a busy computer may need to load these folders, in whole seconds.
#[cfg(feature = "node")]
pub(crate) fn load_time(folders: &[std::path::PathBuf]) -> std::time::Duration {
    const BYTES_PER_SECOND: u64 = 10 << 20;
    const LONGEST_SECONDS: u64 = 55;
    // Loading takes no simulated time.
    let real = folders.iter().filter(|_| !cfg!(madsim));
    let files = real.flat_map(std::fs::read_dir).flatten().flatten();
    let bytes: u64 = files.flat_map(|file| file.metadata()).map(|it| it.len()).sum();
    std::time::Duration::from_secs((bytes / BYTES_PER_SECOND).min(LONGEST_SECONDS))
}

/// Returns the error that prevents this process from writing to a folder, or None if it may write
/// or the folder does not exist.
#[must_use]
pub fn write_refusal(folder: &Path) -> Option<std::io::Error> {
    system::open_to_write(&folder.join(LOCK_FILE), false).err().filter(is_refusal)
}

/// Returns the error that prevents this process from reading a folder or a file in it, or None if
/// it may read them.
#[must_use]
pub fn read_refusal(folder: &Path) -> Option<std::io::Error> {
    let names = match system::names(folder) {
        Ok(names) => names,
        Err(error) => return Some(error).filter(is_refusal),
    };
    let mut paths = names.iter().filter(|name| is_storage_file(name)).map(|name| folder.join(name));
    paths.find_map(|path| File::open(path).err().filter(is_refusal))
}

/// Returns true if the error means that this process lacks a permission.
#[must_use]
pub fn is_refusal(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

/// Creates a folder and its missing parents. Each is private.
fn create_folder(folder: &Path) -> Result<(), DiskError> {
    if system::is_folder(folder) {
        return Ok(());
    }
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        create_folder(parent)?;
    }
    match system::make_folder(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(disk_error("making", folder, &error))
        }
        _ => Ok(()),
    }
}

/// Makes the whole path of a folder durable. Whoever has created a part of it may have failed before its sync.
fn sync_path(folder: &Path) -> Result<(), DiskError> {
    for parent in folder.ancestors().skip(1) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        // A parent may be unreadable, or lie on a file system without syncs.
        if let Err(error) = File::open(parent).and_then(|parent| parent.sync_all())
            && (is_failure_of_device(&error) || error.kind() == ErrorKind::StorageFull)
        {
            return Err(disk_error("syncing the names of", parent, &error));
        }
    }
    Ok(())
}

fn is_failure_of_device(error: &std::io::Error) -> bool {
    const EIO: i32 = 5;
    cfg!(unix) && error.raw_os_error() == Some(EIO)
}

fn disk_error(action: &str, path: &Path, error: &std::io::Error) -> DiskError {
    let kind = match error.kind() {
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            DiskErrorKind::Full
        }
        _ => DiskErrorKind::Failed,
    };
    let is_unsupported = matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported);
    #[cfg(unix)]
    let is_unsupported = is_unsupported || error.raw_os_error() == Some(libc::ENOLCK);
    let hint = match is_unsupported && error.raw_os_error().is_some() {
        true => "; the file system does not support this, so keep the data on a local disk",
        false => "",
    };
    DiskError::new(kind, format!("{action} {}: {error}{hint}", path.display()))
}

/// Time for which [`FsDisk::open`] waits for a lock. While a process starts another one, the new
/// process briefly has the same files open.
const LOCK_WAIT: Duration = Duration::from_millis(100);
