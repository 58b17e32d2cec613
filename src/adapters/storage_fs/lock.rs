//! Lock of a data folder, which ensures that only one process writes to it.
//!
//! The lock ends with the process, even after a crash. The lock file names the process that holds
//! the lock. It also states whether that process runs a node: a node keeps the folder open, so
//! waiting for it is pointless. Readers need no lock ([`FolderCopy`](super::FolderCopy)).
//!
//! A writer takes two locks. That of the folder itself holds even if someone removes the lock file.
//! That of the file excludes older releases, and other computers on a network file system.
//!
//! A writer has *lost* its folder once the path leads to another folder, to another lock file, or
//! to no folder. It never gets the folder back, because another writer may have used the path.

use std::fs::TryLockError;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::folder::{Folder, Found, Opening, look_up};
use super::{LOCK_FILE, disk_error};
use crate::adapters::fork::{self, Marked};
use crate::adapters::system::{self, File};
use crate::core::storage::{DiskError, DiskErrorKind};

/// Time to wait for a folder that other processes have open.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Time to wait for each process that holds the folder. The total is at most `HOLDERS_MAX`
    /// times as long.
    pub for_each: Duration,
    /// Whether to wait even if the lock holder runs a node, which is unlikely to release the folder.
    pub waits_for_nodes: bool,
}

/// Folder that this process has locked.
#[derive(Debug)]
pub(super) struct LockedFolder {
    lock_file: Mutex<Marked<File>>,
    pub folder: Folder,
    /// Error of each operation, once the folder is lost.
    loss: Arc<OnceLock<DiskError>>,
}

impl LockedFolder {
    pub fn lock_file(&self) -> MutexGuard<'_, Marked<File>> {
        self.lock_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the folder is lost. Returns false if only its lock file is missing.
    pub fn check(&self) -> Result<bool, DiskError> {
        if let Some(loss) = self.loss.get() {
            return Err(loss.clone());
        }
        let path = self.folder.path.join(LOCK_FILE);
        match look_up(&path, &self.lock_file()) {
            Found::Same => Ok(true),
            _ if !self.folder.is_in_place() => Err(self.lose(&self.folder.path)),
            Found::Nothing => Ok(false),
            Found::Other => Err(self.lose(&path)),
        }
    }

    /// Gives up the folder, because a path no longer leads to what this process has open.
    pub fn lose(&self, path: &Path) -> DiskError {
        self.loss.get_or_init(|| loss_error(path)).clone()
    }
}

pub(crate) fn loss_error(path: &Path) -> DiskError {
    let what = format!("{} was removed, moved or replaced while in use", path.display());
    DiskError::new(DiskErrorKind::Failed, what)
}

/// Reference to the lock of an open folder. It does not keep the folder locked.
#[derive(Clone, Debug)]
pub struct FolderLock {
    locked: Weak<LockedFolder>,
    #[cfg_attr(not(all(feature = "node", feature = "store")), allow(dead_code))]
    loss: Arc<OnceLock<DiskError>>,
}

#[cfg(all(feature = "node", feature = "store"))]
impl FolderLock {
    /// Returns how the folder was lost, if a check has noticed that.
    pub(crate) fn loss(&self) -> Option<&DiskError> {
        self.loss.get()
    }

    /// Fails if the folder is lost. Returns false if only its lock file is missing.
    pub(crate) fn check(&self) -> Result<bool, DiskError> {
        self.locked.upgrade().map_or(Ok(true), |locked| locked.check())
    }

    /// Creates the lock file again if it is missing. If all files are missing, the folder is lost.
    pub(crate) fn restore_file(&self) -> std::io::Result<()> {
        let Some(locked) = self.locked.upgrade().filter(|it| it.check() == Ok(false)) else {
            return Ok(());
        };
        if super::is_unused(&locked.folder.path) {
            return Err(std::io::Error::other(locked.lose(&locked.folder.path)));
        }
        let mut file = locked.lock_file();
        let new = Marked::open(|| locked.folder.file(LOCK_FILE, Opening::New))?;
        // If an older release is faster, the next check finds that the folder is lost.
        new.try_lock()?;
        system::copy_owner_and_mode(&file, &new);
        let old = std::mem::replace(&mut *file, new);
        writeln!(&**file, "{}", read_holder(&old))
    }
}

impl FolderLock {
    pub(super) fn new(locked: &Arc<LockedFolder>) -> Self {
        Self { locked: Arc::downgrade(locked), loss: Arc::clone(&locked.loss) }
    }

    /// Records in the lock file that this process runs a node and will keep the folder open.
    ///
    /// # Errors
    /// If the lock file cannot be written.
    pub fn announce_node(&self) -> std::io::Result<()> {
        match self.locked.upgrade() {
            Some(locked) => write_holder(&locked.lock_file(), RUNS_A_NODE),
            None => Ok(()),
        }
    }
}

/// Returns true if an error of kind [`DiskErrorKind::Locked`] names a process that runs a node.
#[must_use]
pub fn is_held_by_node(error: &DiskError) -> bool {
    error.what.ends_with(RUNS_A_NODE)
}

/// Returns true if the process that has the folder open, or had it open last, runs a node.
#[cfg(all(feature = "node", feature = "store"))]
pub(crate) fn was_last_held_by_node(folder: &Path) -> bool {
    last_holder(folder).ends_with(RUNS_A_NODE)
}

/// Returns the name of the process that has the folder open, or had it open last.
pub(crate) fn last_holder(folder: &Path) -> String {
    File::open(folder.join(LOCK_FILE)).map_or(UNKNOWN_HOLDER.into(), |file| read_holder(&file))
}

/// Locks a folder and records this process in the lock file. Returns None if the folder is in use.
fn try_acquire(path: &Path) -> std::io::Result<Option<LockedFolder>> {
    // The folder comes first, so that a waiting process does not replace a removed lock file.
    let folder = Folder::open(path)?;
    if !folder.try_lock() {
        return Ok(None);
    }
    let file = Marked::open(|| folder.file(LOCK_FILE, Opening::ExistingOrNew))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => return Ok(None),
        result => result?,
    }
    write_holder(&file, "")?;
    Ok(Some(LockedFolder { lock_file: Mutex::new(file), folder, loss: Arc::default() }))
}

/// Returns true if a process has the folder open for writing.
#[must_use]
pub fn is_locked(folder: &Path) -> bool {
    is_file_locked(folder) || is_file_locked(&folder.join(LOCK_FILE))
}

/// Returns true if a process has an exclusive lock on a file.
pub(crate) fn is_file_locked(path: &Path) -> bool {
    // A child would keep the shared lock of this test.
    let _delay = fork::delay();
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Locks a folder. Waits for other processes as long as `patience` allows.
pub(super) fn acquire(folder: &Path, patience: &Patience) -> Result<LockedFolder, DiskError> {
    let path = folder.join(LOCK_FILE);
    let started = Instant::now();
    let mut holder = String::new();
    let mut holder_since = started;
    loop {
        if let Some(locked) = try_acquire(folder).map_err(|it| disk_error("locking", &path, &it))? {
            return Ok(locked);
        }

        // Each new lock holder gets the full waiting time.
        let current_holder = last_holder(folder);
        if current_holder != holder {
            holder = current_holder;
            holder_since = Instant::now();
        }
        let waited = holder_since.elapsed();
        let has_timed_out =
            waited >= patience.for_each || started.elapsed() >= patience.for_each * HOLDERS_MAX;

        // The lock file can briefly name the previous holder, so don't trust it at once.
        let is_held_by_node = holder.ends_with(RUNS_A_NODE) && waited >= NODE_CONFIRMATION_TIME;

        if has_timed_out || (is_held_by_node && !patience.waits_for_nodes) {
            let what = format!("{} is held by {holder}", path.display());
            return Err(DiskError::new(DiskErrorKind::Locked, what));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn write_holder(mut file: &File, suffix: &str) -> std::io::Result<()> {
    let line = format!("process {}{suffix}\n", system::process_id());
    file.rewind()?;
    // Overwriting keeps the file's disk block. A full disk might not provide a new one.
    file.write_all(line.as_bytes())?;
    file.set_len(line.len() as u64)
}

/// Returns the process that the lock file names.
fn read_holder(mut file: &File) -> String {
    let mut text = String::new();
    let read = file.rewind().and_then(|()| file.take(HOLDER_BYTES_MAX).read_to_string(&mut text));
    match (read, text.lines().next()) {
        (Ok(_), Some(line)) => line.to_owned(),
        _ => UNKNOWN_HOLDER.to_owned(),
    }
}

/// Addition to the lock file's line if the process runs a node.
const RUNS_A_NODE: &str = ", which runs a node";
pub(crate) const UNKNOWN_HOLDER: &str = "another process";
/// Number of successive holders for which a process waits at most.
const HOLDERS_MAX: u32 = 12;
/// Time between two attempts to take the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which the lock file must name a running node before a waiting process believes it.
const NODE_CONFIRMATION_TIME: Duration = Duration::from_millis(300);
const HOLDER_BYTES_MAX: u64 = 64;
