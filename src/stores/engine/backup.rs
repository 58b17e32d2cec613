//! Writes a consistent copy of the replicated data to a file or a pipe.
//!
//! A separate thread encodes and writes the chunks. The connection to the node therefore stays alive even if the reader
//! of a pipe is slow, for example because it first asks for a passphrase.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::Xxh3;

use super::Plimsoll;
use crate::adapters::backup_file::{self, BackupFile};
use crate::core::types::error::{Error, Result};
#[cfg(feature = "cli")]
use crate::network::client::{Backup, Client};
use crate::network::node::{BACKUP_HEAD, BACKUP_HEAD_WITH_REPLICA};
use crate::stores::config::{EntryKind, RaftRole};

type WriteAll = fn(&mut File, &[u8]) -> io::Result<()>;

/// Pieces of a backup. Those of this process's data are encoded only as the target takes them.
pub(crate) type Chunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// Input of the thread that writes. If the queue closes before `End`, the backup has failed.
enum Queued {
    Data { is_replica: bool, chunks: Chunks },
    End,
}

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
        // To a program, `-` is a file like any other.
        let path = Path::new(".").join(file);
        self.boxed_backup(path).await
    }

    #[inline(never)]
    fn boxed_backup(&self, path: PathBuf) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move {
            let node = &self.shared.resources.node()?.node;
            let raft = &node.options().raft;
            // In a wrong working directory, an empty backup would replace a good one.
            if raft.role == RaftRole::Server && !node.folders().have_data() {
                return Err(Error::invalid(format!(
                    "{} has no Raft or CRDT data to back up",
                    raft.data_dir.display()
                )));
            }
            let source = Source::Engine(self.clone());
            let Written { target, bytes, has_replica } =
                source.write(&path, File::write_all).await?;
            bytes.map_err(|error| target.incomplete(&error))?;
            on_thread(|| target.finish()).await??;
            let left_out = self.config().entries().iter().filter(|entry| match entry.kind() {
                EntryKind::RaftStore(_) => false,
                EntryKind::CrdtStore(store) => !(store.durable && has_replica),
                kind => kind.is_store(),
            });
            Ok(left_out.map(|entry| entry.id().to_string()).collect())
        })
    }
}

impl Source {
    /// Queues the durable CRDT stores, or else the Raft stores. Returns false if the node is too old to send them.
    async fn part(&self, is_replica: bool, queue: &Sender<Queued>) -> Result<bool> {
        // If the writer fails, it drops the queue. Its result contains the reason.
        let send = |chunks: Chunks| queue.send(Queued::Data { is_replica, chunks }).is_ok();
        match self {
            #[cfg(feature = "cli")]
            Self::Cluster(client) => {
                let write = |chunk: Bytes| send(Box::new(std::iter::once(chunk)));
                Backup::download_part(client, is_replica, super::supervised::PATIENCE, write).await
            }
            Self::Engine(engine) => {
                let Some(chunks) = engine.backup_part(is_replica).await? else { return Ok(false) };
                send(chunks);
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
        let has_replica = self.part(true, &chunks).await?;
        self.part(false, &chunks).await?;
        _ = chunks.send(Queued::End);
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

/// Writes the head, the chunks and the checksum, and returns the number of bytes.
fn write_chunks(
    mut file: File,
    queue: &Receiver<Queued>,
    write_all: WriteAll,
) -> io::Result<usize> {
    let (mut digest, mut bytes) = (Xxh3::new(), 0);
    let mut write = |chunk: &[u8]| {
        digest.update(chunk);
        bytes += chunk.len();
        write_all(&mut file, chunk)
    };
    let (mut has_head, mut replica_bytes) = (false, 0);
    while let Queued::Data { is_replica, chunks } = queue.recv().map_err(io::Error::other)? {
        for chunk in chunks {
            // The head says whether entries of CRDT stores follow, so it waits for the first chunk.
            if !std::mem::replace(&mut has_head, true) {
                write(if is_replica { BACKUP_HEAD_WITH_REPLICA } else { BACKUP_HEAD })?;
            }
            replica_bytes += if is_replica { chunk.len() as u64 } else { 0 };
            write(&chunk)?;
        }
    }
    if replica_bytes > 0 {
        write(&u64::to_be_bytes(replica_bytes))?;
    }
    let checksum = digest.digest().to_be_bytes();
    bytes += checksum.len();
    write_all(&mut file, &checksum)?;
    if file.metadata()?.is_file() {
        backup_file::sync(&file)?;
    }
    Ok(bytes)
}
