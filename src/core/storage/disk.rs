//! Interface between storage and a disk: one folder of files, with seven synchronous methods.
//!
//! A file's content and length are durable after [`Disk::sync`], and file names after
//! [`Disk::sync_names`]. A crash may keep or lose every other change, independently and in any
//! order. A change is one 512-byte sector of a write, or one change of a name.
//!
//! There are no subfolders. Files have a limited size and are read only once, when the folder is
//! opened.

use std::fmt;

use bytes::Bytes;

/// Size of a sector in bytes. A disk writes a sector completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// File operations that the Raft storage needs. All files are in one folder, so names have no path.
pub trait Disk {
    /// Returns the names of all files in ascending order.
    ///
    /// # Errors
    /// If the folder cannot be read.
    fn names(&self) -> Result<Vec<String>, DiskError>;

    /// Returns the whole content of a file.
    ///
    /// # Errors
    /// If the file does not exist or cannot be read.
    fn read(&self, name: &str) -> Result<Bytes, DiskError>;

    /// Returns the length of a file, and as many of its bytes from `offset` on as suit the disk: at
    /// least a sector, or all that are left.
    ///
    /// A start is faster with parts, because it can use the same memory for each.
    #[doc(hidden)]
    fn read_part(&self, name: &str, offset: usize) -> Result<(usize, Bytes), DiskError> {
        let bytes = self.read(name)?;
        Ok((bytes.len(), bytes.slice(offset.min(bytes.len())..)))
    }

    /// Writes bytes at an offset. Creates the file if it does not exist. If the file is shorter
    /// than the offset, the gap is filled with zeros.
    ///
    /// # Errors
    /// [`DiskErrorKind::Full`] if the disk is full, or another kind for any other failure. A part
    /// of the bytes may have been written.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Makes the content and the length of a file durable.
    ///
    /// # Errors
    /// If the sync fails. It is then unknown what is durable, even if a later sync succeeds.
    fn sync(&mut self, name: &str) -> Result<(), DiskError>;

    /// Renames the file `from` to `to`. If a file named `to` exists, it is replaced atomically,
    /// even in a crash.
    ///
    /// # Errors
    /// If the file does not exist or cannot be renamed.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    ///
    /// # Errors
    /// If the file does not exist or cannot be removed.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;

    /// Makes the file names durable, like an fsync of the folder: files that were created, renamed
    /// or removed stay that way after a crash.
    ///
    /// # Errors
    /// Fails if the sync fails. It is then unknown which names are durable, even if a later sync
    /// succeeds.
    fn sync_names(&mut self) -> Result<(), DiskError>;

    /// Returns the place of the files for log messages, such as the path of their folder.
    fn location(&self) -> Option<String> {
        None
    }

    /// Returns the size to which all files together can grow, in bytes, or None if it is unknown.
    fn room(&self) -> Option<u64> {
        None
    }
}

/// Syncs the folder, which makes the creation, renaming and removal of files durable.
pub(super) fn sync_folder<D: Disk + ?Sized>(disk: &mut D) -> Result<(), DiskError> {
    disk.sync_names()
}

/// Disk that two threads can use at the same time, as long as they use different files.
pub trait SharedDisk: Disk + Sized {
    /// Returns a second handle to the same folder, for concurrent use on another thread.
    ///
    /// Calling [`Disk::sync_names`] on one handle also covers files created, renamed or removed
    /// through the other.
    #[must_use]
    fn beside(&self) -> Self;
}

/// Forwards all operations to a borrowed disk. The owner then keeps the disk even if opening the
/// storage fails.
impl<D: Disk> Disk for &mut D {
    fn names(&self) -> Result<Vec<String>, DiskError> {
        (**self).names()
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        (**self).read(name)
    }

    fn read_part(&self, name: &str, offset: usize) -> Result<(usize, Bytes), DiskError> {
        (**self).read_part(name, offset)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        (**self).write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        (**self).sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        (**self).rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        (**self).remove(name)
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        (**self).sync_names()
    }

    fn room(&self) -> Option<u64> {
        (**self).room()
    }
}

/// Error of a disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskError {
    /// Kind of the error.
    pub kind: DiskErrorKind,
    /// Description of the failure: the operation, the file and the operating system's message.
    pub what: String,
}

/// Kinds of disk errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// The file does not exist.
    NotFound,
    /// The disk is full.
    Full,
    /// Another process uses the folder.
    Locked,
    /// Any other failure.
    Failed,
}

impl DiskError {
    /// Creates an error of the given kind.
    #[must_use]
    pub fn new(kind: DiskErrorKind, what: impl Into<String>) -> Self {
        Self { kind, what: what.into() }
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            DiskErrorKind::NotFound => "there is no such file",
            DiskErrorKind::Full => "the disk is full",
            DiskErrorKind::Locked => "the folder is in use",
            DiskErrorKind::Failed => "the disk failed",
        };
        write!(f, "{kind}: {}", self.what)
    }
}

impl std::error::Error for DiskError {}
