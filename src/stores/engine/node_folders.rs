//! The data folders of a node. One process at a time can open them; any number can read them.

use std::cell::Cell;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Purpose;
use crate::adapters::fork::Marked;
use crate::adapters::private_files::{file_options, folder_builder};
use crate::adapters::storage_fs::{self, FsDisk, Patience};
use crate::adapters::transport::local;
use crate::core::storage::{DiskError, DiskErrorKind, IDENTITY, StorageError};
use crate::core::types::error::{Error, Result};
use crate::network::node::{Disks, storage_error};
use crate::stores::config::{ClusterOptions, default_folder};

/// Maximum time to wait for another process to release a folder lock. The wait restarts for each new lock holder.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of attempts to take a [`ServerClaim`].
const CLAIM_ATTEMPTS: usize = 40;

/// Data folders of a node: one for the Raft engine, one for the CRDT replicas.
pub(super) struct NodeFolders<'a> {
    options: &'a ClusterOptions,
    pub(super) raft_dir: PathBuf,
    pub(super) crdt_dir: PathBuf,
    /// Socket on which the process that runs the node serves the others.
    pub(super) socket: PathBuf,
    claim_file: PathBuf,
}

/// Lock with which `plimsoll node` asks other processes to leave the folders to it.
#[derive(Debug)]
pub(super) struct ServerClaim {
    _file: Marked<File>,
}

impl ServerClaim {
    /// Returns None if another server has the claim, or the file can't be created.
    fn take(path: &Path) -> Option<Self> {
        // Without a socket, those who leave the folders to the server could not use it.
        local::address_of(path)?;
        let mut options = file_options();
        let file = Marked::open(|| options.write(true).create(true).open(path)).ok()?;
        // Each look of a standby locks the file for a moment.
        for _ in 0..CLAIM_ATTEMPTS {
            if file.try_lock().is_ok() {
                return Some(Self { _file: file });
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        None
    }
}

impl<'a> NodeFolders<'a> {
    pub(super) fn new(options: &'a ClusterOptions) -> Self {
        let system_dir = options.raft.data_dir.join("_sys");
        Self {
            options,
            raft_dir: system_dir.join("raft"),
            crdt_dir: system_dir.join("kvcrdt"),
            socket: system_dir.join("socket"),
            claim_file: system_dir.join("server"),
        }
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

    /// Checks that the folders are new or have the node's identity. Without it, the node would start empty.
    ///
    /// # Errors
    /// `INVALID` if the whole Raft folder is missing, and else `INTERNAL`.
    pub(super) fn check_identity(&self) -> Result<()> {
        // A node that starts meanwhile saves its identity first, so look at that last.
        let has_data =
            storage_fs::has_snapshot(&self.raft_dir) || storage_fs::has_snapshot(&self.crdt_dir);
        let identity = self.raft_dir.join(IDENTITY);
        if !has_data || identity.try_exists().unwrap_or(true) {
            return Ok(());
        }
        let message = format!(
            "the data folder is damaged: {} is missing; move the data folder away, and restore a backup or let the node join its cluster again",
            identity.display()
        );
        Err(if self.have_data() { Error::internal(message) } else { Error::invalid(message) })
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

    /// Returns true if a process runs the node, and this one may use its socket.
    pub(super) fn are_served(&self) -> bool {
        is_served(&self.socket)
    }

    /// Returns true if `plimsoll node` has ever asked for the folders.
    pub(super) fn belong_to_a_server(&self) -> bool {
        self.claim_file.exists()
    }

    /// Returns true if `plimsoll node` has the folders or waits for them.
    pub(super) fn are_claimed(&self) -> bool {
        storage_fs::is_file_locked(&self.claim_file)
    }

    /// Returns true if the process that had the folders has ended, and was not `plimsoll node`.
    pub(super) fn are_abandoned(&self) -> bool {
        let may_be_restarting =
            || self.belong_to_a_server() && storage_fs::was_last_held_by_node(&self.raft_dir);
        !self.are_locked() && !self.are_claimed() && !may_be_restarting()
    }

    /// Creates and locks the data folders. Waits a few seconds if another process holds the locks.
    ///
    /// If a server holds the locks, this fails after a short check, unless the purpose is to run a server too.
    /// Returns None if the purpose allows to be a client, and another process serves the folders or has claimed them.
    pub(super) async fn open(
        &self,
        purpose: Purpose,
    ) -> Result<Option<(Disks<FsDisk>, Option<ServerClaim>)>> {
        let is_new = !self.have_data();

        // Waiting for a file lock blocks the thread.
        let waits_for_nodes = matches!(purpose, Purpose::RunNode | Purpose::Server);
        let lock_wait = Patience { for_each: LOCK_TIMEOUT, waits_for_nodes };
        let (raft_dir, crdt_dir) = (self.raft_dir.clone(), self.crdt_dir.clone());
        let (socket, claim_file) = (self.socket.clone(), self.claim_file.clone());
        let open_task = tokio::task::spawn_blocking(move || {
            let is_client = Cell::new(false);
            let gives_up = || {
                is_client.set(purpose.shares() && is_served(&socket));
                is_client.get()
            };
            let is_promised = || {
                purpose.shares()
                    && !storage_fs::is_locked(&raft_dir)
                    && storage_fs::is_file_locked(&claim_file)
            };
            if gives_up() || is_promised() {
                return Ok(None);
            }
            let claim = || (purpose == Purpose::Server).then(|| ServerClaim::take(&claim_file))?;
            let early_claim = claim();
            let raft = match FsDisk::open_unless(&raft_dir, &lock_wait, &gives_up) {
                Err(_) if is_client.get() => return Ok(None),
                result => result?,
            };
            let crdt = Some(FsDisk::open_within(&crdt_dir, &lock_wait)?);
            // The folder was new, or a previous server had the claim.
            Ok(Some((Disks { raft, crdt }, early_claim.or_else(claim))))
        });
        let result = open_task.await.expect("opening a folder does not panic");
        let Some(opened) = result.map_err(|error| self.diagnose_open_error(error))? else {
            return Ok(None);
        };

        // Record who owns the folder, so that the node finds its data even if the host is renamed.
        default_folder::write_owner_marker(&self.options.name, self.data_dir(), is_new);
        Ok(Some(opened))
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

fn is_served(socket: &Path) -> bool {
    local::address_of(socket).is_some() && local::is_listening(socket)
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
