//! Lock of a data folder, which ensures that only one process writes to it.
//!
//! The lock ends with the process, even after a crash. The lock file names the process that holds
//! the lock. It also states whether that process runs a node: a node keeps the folder open, so
//! waiting for it is pointless. Readers need no lock ([`FolderCopy`](super::FolderCopy)).

use std::fs::{File, TryLockError};
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::disk_error;
use crate::fork::{self, Marked};
use crate::private_files::file_options;
use crate::storage::{DiskError, DiskErrorKind};

/// Time to wait for a folder that other processes have open.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Time to wait for each process that holds the folder. The total is at most `HOLDERS_MAX`
    /// times as long.
    pub for_each: Duration,
    /// Whether to wait even if the lock holder runs a node, which is unlikely to release the folder.
    pub waits_for_nodes: bool,
}

/// Reference to the lock of an open folder. It does not keep the folder locked.
#[derive(Clone, Debug)]
pub struct FolderLock(Weak<Marked<File>>);

impl FolderLock {
    pub(super) fn new(file: &Arc<Marked<File>>) -> Self {
        Self(Arc::downgrade(file))
    }

    /// Records in the lock file that this process runs a node and will keep the folder open.
    ///
    /// # Errors
    /// If the lock file cannot be written.
    pub fn announce_node(&self) -> std::io::Result<()> {
        match self.0.upgrade() {
            Some(file) => write_holder(&file, RUNS_A_NODE),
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
    File::open(folder.join(LOCK_FILE)).is_ok_and(|file| read_holder(&file).ends_with(RUNS_A_NODE))
}

/// Locks a folder and records this process in the lock file. Waits no longer once `gives_up` is true.
pub(super) fn acquire(
    folder: &Path,
    patience: &Patience,
    gives_up: &dyn Fn() -> bool,
) -> Result<Marked<File>, DiskError> {
    let path = folder.join(LOCK_FILE);
    let failed = |error| disk_error("locking", &path, &error);
    let mut options = file_options();
    options.read(true).write(true).create(true).truncate(false);
    let file = Marked::open(|| options.open(&path)).map_err(failed)?;
    wait_for_lock(&path, &file, patience, gives_up)?;
    write_holder(&file, "").map_err(failed)?;
    Ok(file)
}

/// Returns true if a process has the folder open for writing.
#[must_use]
pub fn is_locked(folder: &Path) -> bool {
    is_file_locked(&folder.join(LOCK_FILE))
}

/// Returns true if a process has an exclusive lock on a file.
pub(crate) fn is_file_locked(path: &Path) -> bool {
    // A child would keep the shared lock of this test.
    let _delay = fork::delay();
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Locks `file`. Waits for other processes to release it, as long as `patience` allows.
fn wait_for_lock(
    path: &Path,
    file: &File,
    patience: &Patience,
    gives_up: &dyn Fn() -> bool,
) -> Result<(), DiskError> {
    let started = Instant::now();
    let mut holder = String::new();
    let mut holder_since = started;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(disk_error("locking", path, &error)),
            Err(TryLockError::WouldBlock) => {}
        }

        // Each new lock holder gets the full waiting time.
        let current_holder = read_holder(file);
        if current_holder != holder {
            holder = current_holder;
            holder_since = Instant::now();
        }
        let waited = holder_since.elapsed();
        let has_timed_out =
            waited >= patience.for_each || started.elapsed() >= patience.for_each * HOLDERS_MAX;

        // The lock file can briefly name the previous holder, so don't trust it at once.
        let is_held_by_node = holder.ends_with(RUNS_A_NODE) && waited >= NODE_CONFIRMATION_TIME;

        if has_timed_out || (is_held_by_node && !patience.waits_for_nodes) || gives_up() {
            let what = format!("{} is held by {holder}", path.display());
            return Err(DiskError::new(DiskErrorKind::Locked, what));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn write_holder(mut file: &File, suffix: &str) -> std::io::Result<()> {
    let line = format!("process {}{suffix}\n", std::process::id());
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
        _ => "another process".to_owned(),
    }
}

/// Name of the lock file in a data folder.
pub(super) const LOCK_FILE: &str = "lock";
/// Addition to the lock file's line if the process runs a node.
const RUNS_A_NODE: &str = ", which runs a node";
/// Number of successive holders for which a process waits at most.
const HOLDERS_MAX: u32 = 12;
/// Time between two attempts to take the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which the lock file must name a running node before a waiting process believes it.
const NODE_CONFIRMATION_TIME: Duration = Duration::from_millis(300);
const HOLDER_BYTES_MAX: u64 = 64;
