//! What a simulator provides in place of the operating system. This is no API for programs.
#![allow(missing_docs, reason = "the methods do what their namesakes in POSIX do")]

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::fs::{Metadata, TryLockError};
use std::io::{ErrorKind, Read, Result, Seek, SeekFrom, Write};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::mpsc::UnboundedReceiver;

/// The computer of the simulated process that calls.
pub trait System {
    fn process_id(&self) -> u32;
    /// Returns true if a process has ended since the last boot.
    fn has_ended(&self, _process_id: i32) -> bool {
        false
    }
    /// Returns the id of the process that has opened a connection to a socket.
    fn client_of(&self, _stream: &TcpStream) -> i32 {
        -1
    }
    /// Returns the time that the computer has slept. Timers don't count it.
    fn slept(&self) -> Duration;
    /// Returns how far the wall clock is ahead of that of the runtime.
    fn wall_clock_lead(&self) -> Duration;
    /// Opens a file or folder that exists.
    fn open(&self, path: &Path) -> Result<Box<dyn Descriptor>>;
    fn listen(&self, socket: &Path) -> UnboundedReceiver<TcpStream>;
    /// Fails at once if nobody listens.
    fn dial(
        &self,
        socket: &Path,
    ) -> Result<Pin<Box<dyn Future<Output = Result<TcpStream>> + Send>>>;
    /// Receives the `NodeOptions` of each start, to observe the node and to make its files small.
    fn prepare_node(&self, options: &mut dyn Any);
    /// Receives a step that a call takes on the caller's task, for the report of a failure.
    fn trace(&self, _step: &str) {}
}

/// An open file or folder. Dropping it ends its lock.
pub trait Descriptor: Send + Sync + std::fmt::Debug {
    fn inode(&self) -> u64;
    /// Returns the size to which the files of this folder can grow, in bytes.
    fn room(&self) -> Option<u64>;
    fn read_all(&self) -> Result<Vec<u8>>;
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()>;
    fn set_len(&self, length: u64) -> Result<()>;
    fn sync(&self) -> Result<()>;
    /// Returns false if another descriptor has the lock. A shared lock ends at once.
    fn try_lock(&self, is_exclusive: bool) -> bool;
    fn names(&self) -> Result<Vec<String>>;
    fn open_at(&self, name: &str) -> Result<Box<dyn Descriptor>>;
    /// Fails if the name exists.
    fn create_at(&self, name: &str, is_folder: bool) -> Result<()>;
    fn rename_at(&self, from: &str, to: &str) -> Result<()>;
    fn unlink_at(&self, name: &str) -> Result<()>;
}

thread_local! {
    static SYSTEM: OnceCell<Arc<dyn System>> = const { OnceCell::new() };
    static MEMORY_BYTES: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets the system for the run on this thread.
pub fn install(system: Arc<dyn System>) {
    assert!(SYSTEM.with(|it| it.set(system)).is_ok(), "each run has its own thread");
}

/// Sets the memory of the nodes that start from now on, in the run on this thread.
pub fn set_memory_bytes(bytes: u64) {
    MEMORY_BYTES.set(Some(bytes));
}

/// Fails in a run of bare nodes, which get their disks and clocks as options.
pub(crate) fn current() -> Result<Arc<dyn System>> {
    SYSTEM.with(|it| it.get().cloned()).ok_or(ErrorKind::Unsupported.into())
}

pub(crate) fn process_id() -> u32 {
    current().map_or(0, |system| system.process_id())
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    current()?.open(path)?.read_all()
}

pub(crate) fn names(folder: &Path) -> Result<Vec<String>> {
    current()?.open(folder)?.names()
}

pub(crate) fn room(folder: &Path) -> Option<u64> {
    File::open(folder).ok()?.descriptor.room()
}

pub(crate) const fn free_bytes(_folder: &Path) -> Option<u64> {
    None
}

/// Returns None while the run has set no limit.
pub fn memory_bytes() -> Option<u64> {
    MEMORY_BYTES.get()
}

pub(crate) fn exists(path: &Path) -> Result<bool> {
    Ok(current()?.open(path).is_ok())
}

pub(crate) fn is_folder(path: &Path) -> bool {
    names(path).is_ok()
}

pub(crate) fn make_folder(path: &Path) -> Result<()> {
    create(path, true)
}

pub(crate) fn open_to_write(path: &Path, is_new: bool) -> Result<File> {
    if is_new {
        create(path, false)?;
    }
    File::open(path)
}

pub(crate) const fn copy_owner_and_mode(_model: &File, _new: &File) {}

fn create(path: &Path, is_folder: bool) -> Result<()> {
    let (folder, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
    current()?.open(folder)?.create_at(&name.to_string_lossy(), is_folder)
}

/// The part of `std::fs::File` that the engine uses.
#[derive(Debug)]
pub(crate) struct File {
    pub descriptor: Box<dyn Descriptor>,
    offset: AtomicU64,
}

impl File {
    pub fn new(descriptor: Box<dyn Descriptor>) -> Self {
        Self { descriptor, offset: AtomicU64::new(0) }
    }

    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        current()?.open(path.as_ref()).map(Self::new)
    }

    /// Simulated files have no owner and no mode.
    pub fn metadata(&self) -> Result<Metadata> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn set_len(&self, length: u64) -> Result<()> {
        self.descriptor.set_len(length)
    }

    pub fn sync_all(&self) -> Result<()> {
        self.descriptor.sync()
    }

    pub fn sync_data(&self) -> Result<()> {
        self.descriptor.sync()
    }

    pub fn try_lock(&self) -> std::result::Result<(), TryLockError> {
        self.descriptor.try_lock(true).then_some(()).ok_or(TryLockError::WouldBlock)
    }

    pub fn try_lock_shared(&self) -> std::result::Result<(), TryLockError> {
        self.descriptor.try_lock(false).then_some(()).ok_or(TryLockError::WouldBlock)
    }
}

impl Read for &File {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let (bytes, offset) = (self.descriptor.read_all()?, self.offset.load(Relaxed));
        let count = bytes.get(offset as usize..).unwrap_or_default().read(buffer)?;
        self.offset.fetch_add(count as u64, Relaxed);
        Ok(count)
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let offset = self.offset.fetch_add(bytes.len() as u64, Relaxed);
        self.descriptor.write_at(offset, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, position: SeekFrom) -> Result<u64> {
        let offset = match position {
            SeekFrom::Start(offset) => offset,
            SeekFrom::End(0) => self.descriptor.read_all()?.len() as u64,
            _ => return Err(ErrorKind::Unsupported.into()),
        };
        self.offset.store(offset, Relaxed);
        Ok(offset)
    }
}
