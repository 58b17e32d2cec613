//! The data folders of a node. One process at a time can open them; any number can read them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::{ClusterOptions, default_folder};
use crate::error::{Error, Result};
use crate::node::{Disks, storage_error};
use crate::private_files::folder_builder;
use crate::storage::{DiskError, DiskErrorKind, StorageError};
use crate::storage_fs::{self, FsDisk, Patience};

/// Maximum time to wait for another process to release a folder lock. The wait restarts for each new lock holder.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Data folders of a node: one for the Raft engine, one for the CRDT replicas.
pub(super) struct NodeFolders<'a> {
    options: &'a ClusterOptions,
    pub(super) raft_dir: PathBuf,
    pub(super) crdt_dir: PathBuf,
}

impl<'a> NodeFolders<'a> {
    pub(super) fn new(options: &'a ClusterOptions) -> Self {
        let system_dir = options.raft.data_dir.join("_sys");
        Self { options, raft_dir: system_dir.join("raft"), crdt_dir: system_dir.join("kvcrdt") }
    }

    /// Returns true if a node has written data to the folders.
    pub(super) fn have_data(&self) -> bool {
        !storage_fs::is_unused(&self.raft_dir)
    }

    /// Returns true if a process has the folders open.
    pub(super) fn are_locked(&self) -> bool {
        storage_fs::is_locked(&self.raft_dir)
    }

    /// Checks that the node does not start empty while its data lies in a folder named after an old host name.
    ///
    /// # Errors
    /// `INVALID`, with the folders from which the user has to choose.
    pub(super) fn check_no_data_is_left_behind(&self) -> Result<()> {
        default_folder::check_no_data_is_left_behind(self.data_dir())
    }

    /// Checks that this process may write to the folders, if they exist.
    ///
    /// # Errors
    /// `UNAVAILABLE`, with the path of the folder.
    pub(super) fn check_writable(&self) -> Result<()> {
        for folder in [&self.raft_dir, &self.crdt_dir] {
            if let Some(cause) = storage_fs::write_refusal(folder) {
                return Err(permission_error(folder, "can't be written", &cause));
            }
        }
        Ok(())
    }

    /// Creates and locks the data folders. Waits a few seconds if another process holds the locks.
    ///
    /// If a server (`plimsoll node`) holds the locks, this fails after a short check, unless
    /// `wait_for_server_exit` is set.
    pub(super) async fn open(&self, wait_for_server_exit: bool) -> Result<Disks<FsDisk>> {
        let is_new = !self.have_data();

        // Waiting for a file lock blocks the thread.
        let lock_wait = Patience { for_each: LOCK_TIMEOUT, waits_for_nodes: wait_for_server_exit };
        let raft_dir = self.raft_dir.clone();
        let crdt_dir = self.crdt_dir.clone();
        let open_task = tokio::task::spawn_blocking(move || {
            let raft = FsDisk::open_within(&raft_dir, &lock_wait)?;
            let crdt = FsDisk::open_within(&crdt_dir, &lock_wait)?;
            Ok(Disks { raft, crdt: Some(crdt) })
        });
        let result = open_task.await.expect("opening a folder does not panic");
        let disks = result.map_err(|error| self.diagnose_open_error(error))?;

        // Record who owns the folder, so that the node finds its data even if the host is renamed.
        default_folder::write_owner_marker(&self.options.name, self.data_dir(), is_new);
        Ok(disks)
    }

    /// Converts a failure to open the data folders to an error that names the cause and the fix.
    fn diagnose_open_error(&self, error: DiskError) -> Error {
        // A `DiskError` does not show a missing permission. Repeat the creation of the folder to get the OS error.
        let creation = folder_builder().recursive(true).create(&self.raft_dir);
        if let Err(cause) = creation
            && storage_fs::is_refusal(&cause)
        {
            return permission_error(self.data_dir(), "can't be written", &cause);
        }
        if error.kind == DiskErrorKind::Locked {
            return Error::unavailable(format!("{error}; {}", self.hint_for_locked_folder(&error)));
        }
        storage_error(&StorageError::Disk(error))
    }

    /// Returns the part of an error message that tells the user what to do about a locked folder.
    fn hint_for_locked_folder(&self, error: &DiskError) -> String {
        if !storage_fs::is_held_by_node(error) {
            return "wait until that process ends, or stop it".to_owned();
        }
        if default_folder::is_shared_by_unnamed_nodes(self.data_dir()) {
            return "stop that node, or give this one a name (cluster.name): nodes without a name share this \
                    folder, also those of other computers with the same home folder"
                .to_owned();
        }
        match self.options.client.socket_addr() {
            Some(address) => {
                format!("ask that node with --cluster {address} and --secret-file, or stop it")
            }
            None => "stop that node, or let it serve clients (cluster.client.bind_addr) and ask it with \
                     --cluster"
                .to_owned(),
        }
    }

    fn data_dir(&self) -> &Path {
        &self.options.raft.data_dir
    }
}

/// Converts a failure to read a data folder to an error that names the cause.
pub(super) fn read_error(folder: &Path, error: DiskError) -> Error {
    match storage_fs::read_refusal(folder) {
        Some(cause) => permission_error(folder, "can't be read", &cause),
        None => storage_error(&StorageError::Disk(error)),
    }
}

fn permission_error(folder: &Path, problem: &str, cause: &std::io::Error) -> Error {
    Error::unavailable(format!(
        "the data folder {} {problem}: {cause}; check the permissions of the folder and its files",
        folder.display()
    ))
    .with_retryable(false)
}
