//! Writes a consistent copy of the replicated data to a file or a pipe.
//!
//! A separate thread writes the chunks. The connection to the node therefore stays alive even if the reader
//! of a pipe is slow, for example because it first asks for a passphrase.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::Xxh3;

use super::{Plimsoll, boxed};
use crate::adapters::backup_file::BackupFile;
use crate::core::types::error::{Error, Result};
#[cfg(feature = "cli")]
use crate::network::client::{Backup, Client};
use crate::network::node::{BACKUP_HEAD, BACKUP_HEAD_WITH_REPLICA};
use crate::stores::config::{EntryKind, RaftRole};

type WriteAll = fn(&mut File, &[u8]) -> io::Result<()>;

pub(crate) enum Source {
    #[cfg(feature = "cli")]
    Cluster(Client),
    Engine(Plimsoll),
}

/// A backup that has not replaced its target yet.
pub(crate) struct Written {
    pub target: BackupFile,
    pub bytes: io::Result<usize>,
    /// False if the node is too old to send its CRDT stores.
    pub has_replica: bool,
}

impl Plimsoll {
    /// Writes all Raft stores and durable CRDT stores to a file for `plimsoll restore`, while they serve calls.
    ///
    /// Returns the ids of the configured stores that the backup leaves out. An older file is replaced only by a
    /// complete backup.
    ///
    /// # Errors
    /// `INVALID` if there is no data, or the file can't be created; `UNAVAILABLE` or `TIMEOUT` if the node or the disk fails.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<Vec<String>> {
        let node = &self.shared.resources.node()?.node;
        let raft = &node.options().raft;
        // In a wrong working directory, an empty backup would replace a good one.
        if raft.role == RaftRole::Server && !node.folders().have_data() {
            return Err(Error::invalid(format!(
                "{} has no Raft or CRDT data to back up",
                raft.data_dir.display()
            )));
        }
        // To a program, `-` is a file like any other.
        let (source, path) = (Source::Engine(self.clone()), Path::new(".").join(file));
        let Written { target, bytes, has_replica } =
            boxed(source.write(&path, File::write_all)).await?;
        bytes.map_err(|error| target.incomplete(&error))?;
        on_thread(|| target.finish()).await??;
        let left_out = self.config().entries().iter().filter(|entry| match entry.kind() {
            EntryKind::RaftStore(_) => false,
            EntryKind::CrdtStore(store) => !(store.durable && has_replica),
            kind => kind.is_store(),
        });
        Ok(left_out.map(|entry| entry.id().to_string()).collect())
    }
}

impl Source {
    /// As `Backup::download_part`.
    async fn part(&self, is_replica: bool, write: impl FnMut(Bytes) -> bool) -> Result<bool> {
        match self {
            #[cfg(feature = "cli")]
            Self::Cluster(client) => {
                Backup::download_part(client, is_replica, super::supervised::PATIENCE, write).await
            }
            Self::Engine(engine) => {
                let Some(chunks) = engine.backup_part(is_replica).await? else { return Ok(false) };
                _ = chunks.into_iter().all(write);
                Ok(true)
            }
        }
    }

    pub async fn write(&self, path: &Path, write_all: WriteAll) -> Result<Written> {
        let path = path.to_owned();
        // Opening a named pipe blocks until the pipe has a reader.
        let (file, target) = on_thread(move || BackupFile::open(&path)).await??;
        let (chunks, queue) = channel();
        let writer = on_thread(move || write_chunks(file, &queue, write_all));
        // If the writer fails, it drops the queue. Its result below contains the reason.
        let has_replica = download(self, |chunk| chunks.send(Some(chunk)).is_ok()).await?;
        // None marks the end. Without it, the writer would report an incomplete backup.
        let _ = chunks.send(None);
        Ok(Written { target, bytes: writer.await?, has_replica })
    }
}

/// Starts the work at once.
fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let task = spawn_blocking(work);
    async { task.await.map_err(|error| Error::internal(error.to_string())) }
}

/// Passes all of a backup but its checksum to `write`, for as long as that returns true.
///
/// Returns false if the node is too old to send its CRDT stores.
async fn download(source: &Source, write: impl Fn(Bytes) -> bool) -> Result<bool> {
    // The head says whether entries of CRDT stores follow, so it waits for the first chunk.
    let mut has_head = false;
    let mut write_after = |head: &'static [u8], chunk| {
        (std::mem::replace(&mut has_head, true) || write(head.into())) && write(chunk)
    };
    let mut replica_bytes = 0;
    let write_replica = |chunk: Bytes| {
        replica_bytes += chunk.len() as u64;
        write_after(BACKUP_HEAD_WITH_REPLICA, chunk)
    };
    let has_replica = source.part(true, write_replica).await?;
    source.part(false, |chunk| write_after(BACKUP_HEAD, chunk)).await?;
    if replica_bytes > 0 {
        write(replica_bytes.to_be_bytes().to_vec().into());
    }
    Ok(has_replica)
}

/// Writes the chunks and the checksum, and returns the number of bytes.
fn write_chunks(
    mut file: File,
    queue: &Receiver<Option<Bytes>>,
    write_all: WriteAll,
) -> io::Result<usize> {
    let mut digest = Xxh3::new();
    let mut bytes = 0;
    // None marks the end of the backup. If the queue is closed without it, the backup has failed.
    while let Some(chunk) = queue.recv().map_err(io::Error::other)? {
        digest.update(&chunk);
        bytes += chunk.len();
        write_all(&mut file, &chunk)?;
    }
    let checksum = digest.digest().to_be_bytes();
    bytes += checksum.len();
    write_all(&mut file, &checksum)?;
    if file.metadata()?.is_file() {
        file.sync_all()?;
    }
    Ok(bytes)
}
