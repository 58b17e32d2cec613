//! The data folders of a node. One process at a time can open them; any number can read them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::adapters::fork::Marked;
use crate::adapters::storage_fs::{self, CopyError, Folder, FsDisk, LOCK_FILE, Patience};
use crate::adapters::system::{self, File, copy_owner_and_mode};
use crate::adapters::transport::local;
use crate::core::storage::{DiskError, DiskErrorKind, IDENTITY, StorageError};
use crate::core::supervisor::PATIENCE_MS;
use crate::core::types::error::{Cause, Error, ErrorKind, Result};
use crate::core::types::quote::shell_path;
use crate::network::node::{Disks, storage_error};
use crate::stores::config::{ClusterOptions, default_folder};

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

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

/// The folders that a node has used. Others at the same path may be empty, or an unfinished copy.
pub(super) struct KnownFolders([Folder; 2]);

impl KnownFolders {
    pub(super) fn are_in_place(&self) -> bool {
        self.0.iter().all(|folder| folder.is_in_place() && !storage_fs::is_unused(&folder.path))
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
        if !has_data || system::exists(&identity).unwrap_or(true) {
            return Ok(());
        }
        let message = format!(
            "the data folder is damaged: {} is missing; {}",
            identity.display(),
            self.way_out()
        );
        Err(if self.have_data() { Error::internal(message) } else { Error::invalid(message) })
    }

    /// Adds the folder and the way out to an error from loading its data, if damage can cause it.
    pub(super) fn explain_damage(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Internal && error.detail("format").is_none() {
            return error;
        }
        let (folder, problem) = (self.data_dir().display(), error.message());
        Error::new(error.kind(), format!("data folder {folder}: {problem}; {}", self.way_out()))
            .with_cause(error.cause())
    }

    fn way_out(&self) -> String {
        format!("to see what can be saved, run plimsoll check-data {}", shell_path(self.data_dir()))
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
        local::address_of(&self.socket).is_some() && local::is_listening(&self.socket)
    }

    /// Listens on the socket, for all users who may write to the folders. Not every file system has sockets.
    pub(super) fn listen(&self) -> Option<local::Listener> {
        local::address_of(&self.socket)?;
        local::Listener::bind(&self.socket, &self.raft_dir.join(LOCK_FILE)).ok()
    }

    /// Returns the name of the process that has the folders open.
    pub(super) fn holder(&self) -> Option<String> {
        self.are_locked().then(|| storage_fs::last_holder(&self.raft_dir))
    }

    /// Returns None unless both folders have data.
    pub(super) fn remember(&self) -> Option<KnownFolders> {
        let folders = [Folder::open(&self.raft_dir).ok()?, Folder::open(&self.crdt_dir).ok()?];
        Some(KnownFolders(folders)).filter(KnownFolders::are_in_place)
    }

    pub(super) fn loss_error(&self) -> Error {
        let loss = storage_fs::loss_error(self.data_dir());
        Error::unavailable(format!(
            "the node has stopped: {}; put it back, or restart the program",
            loss.what
        ))
        .with_cause(Cause::FolderLost)
    }

    /// Returns None if another process has locked the claim's file, or the file can't be created.
    pub(super) fn claim(&self) -> Option<ServerClaim> {
        // Without a socket, those who leave the folders to the server could not use it.
        local::address_of(&self.socket)?;
        let path = &self.claim_file;
        if let (Ok(new), Ok(lock)) =
            (system::open_to_write(path, true), File::open(self.raft_dir.join(LOCK_FILE)))
        {
            copy_owner_and_mode(&lock, &new);
        }
        let file = Marked::open(|| system::open_to_write(path, false)).ok()?;
        file.try_lock().ok().map(|()| ServerClaim { _file: file })
    }

    /// Returns true if `plimsoll node` has the folders or waits for them.
    pub(super) fn are_claimed(&self) -> bool {
        storage_fs::is_file_locked(&self.claim_file)
    }

    /// Returns true if the last process that has opened the folders meant to keep them.
    pub(super) fn were_last_hosted(&self) -> bool {
        storage_fs::was_last_held_by_node(&self.raft_dir)
    }

    /// Returns true if `plimsoll node` has had the folders last.
    pub(super) fn are_reserved(&self) -> bool {
        system::exists(&self.claim_file).unwrap_or(false) && self.were_last_hosted()
    }

    /// Creates and locks the data folders. The inner error says that another process has them.
    ///
    /// If `waits` is true, that process gets a few seconds, unless it means to keep them.
    pub(super) async fn open(&self, waits: bool) -> Result<Result<Disks<FsDisk>>> {
        let is_new = !self.have_data();

        let raft = match lock(&self.raft_dir, waits, || self.are_locked()).await? {
            Ok(raft) => raft,
            Err(held) if !waits && held.kind == DiskErrorKind::Locked => {
                return Ok(Err(self.diagnose_open_error(held)));
            }
            Err(error) => return Err(self.diagnose_open_error(error)),
        };
        // The previous node may not have closed its second folder yet.
        let crdt = lock(&self.crdt_dir, waits, || false).await?;
        let opened = Disks { raft, crdt: Some(crdt.map_err(|it| self.diagnose_open_error(it))?) };

        // Record who owns the folder, so that the node finds its data even if the host is renamed.
        default_folder::write_owner_marker(&self.options.name, self.data_dir(), is_new);
        Ok(Ok(opened))
    }

    /// Converts a failure to open the data folders to an error that names the cause and the fix.
    fn diagnose_open_error(&self, error: DiskError) -> Error {
        // A `DiskError` does not show a missing permission. Repeat the creation of the folder to get the OS error.
        let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !system::is_folder(it);
        let first_missing = self.raft_dir.ancestors().take_while(is_missing).last();
        if let Some(Err(cause)) = first_missing.map(system::make_folder)
            && storage_fs::is_refusal(&cause)
        {
            return permission_error(self.data_dir(), "can't be written", &cause);
        }
        if error.kind == DiskErrorKind::Locked {
            let problem = match self.are_served() {
                true => "",
                false => {
                    " and has no socket that this process can use (another user, an older release, or a file system without sockets)"
                }
            };
            return Error::unavailable(format!(
                "{error}{problem}; {}",
                self.hint_for_locked_folder(&error)
            ));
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

/// Locks a folder. Tries again until `gives_up`, because each look of another process locks it for a moment.
async fn lock(
    folder: &Path,
    waits: bool,
    gives_up: impl Fn() -> bool,
) -> Result<Result<FsDisk, DiskError>> {
    let (start, longest) = (Instant::now(), Duration::from_millis(PATIENCE_MS));
    let patience =
        Patience { for_each: if waits { longest } else { Duration::ZERO }, waits_for_nodes: false };
    loop {
        let folder = folder.to_owned();
        let task = spawn_blocking(move || FsDisk::open_within(&folder, &patience));
        let result = task.await.map_err(|error| Error::internal(error.to_string()))?;
        let is_held = result.as_ref().is_err_and(|error| error.kind == DiskErrorKind::Locked);
        if !is_held || waits || gives_up() || start.elapsed() >= longest {
            return Ok(result);
        }
        sleep(LOCK_RETRY_DELAY).await;
    }
}

/// Converts a failure to read a data folder to an error that names the cause.
pub(super) fn read_error(folder: &Path, error: CopyError) -> Error {
    if let Some(cause) = storage_fs::read_refusal(folder) {
        return permission_error(folder, "can't be read", &cause);
    }
    match error {
        CopyError::Read(error) => storage_error(&StorageError::Disk(error)),
        CopyError::Sync(error) => Error::unavailable(format!(
            "the disk failed, so its last write may be lost: {}; try again, or copy the data folder to another disk",
            error.what
        ))
        .with_cause(Cause::DiskFailed),
    }
}

fn permission_error(folder: &Path, problem: &str, cause: &std::io::Error) -> Error {
    Error::unavailable(format!(
        "the data folder {} {problem}: {cause}; check the permissions of the folder and its files",
        folder.display()
    ))
    .with_retryable(false)
}
