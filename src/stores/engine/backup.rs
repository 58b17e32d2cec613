//! Writes all durable stores to a file or a pipe, or fails.
//!
//! First [`Contents`] finds out what the backup has and lacks, and reads the SQL stores. Then a
//! [`Source`] adds the replicated stores, and writes everything.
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
use crate::adapters::storage_fs::is_unused;
use crate::core::types::codec::Writer;
use crate::core::types::error::{Error, Result};
#[cfg(feature = "cli")]
use crate::network::client::{Backup, Client};
#[cfg(feature = "cli")]
use crate::network::cluster::ClusterAccess;
use crate::network::node::{
    BACKUP_HEAD, BACKUP_HEAD_WITH_REPLICA, BACKUP_HEAD_WITH_TABLES, END_OF_TABLES, TableKind,
};
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};
use crate::stores::config::{Config, EntryKind, RaftRole};

/// Name by which `--without` knows the file of `KV`.
pub(crate) const KV_NAME: &str = "kv";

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

/// What a backup is to contain beside the stores of its configuration, and what not.
#[derive(Default)]
#[cfg_attr(not(feature = "sql"), allow(dead_code, reason = "the file of KV needs SQLite"))]
pub(crate) struct Selection {
    /// Ids of the SQL stores that stay out, or [`KV_NAME`].
    pub without: Vec<String>,
    /// File of `KV`, unless the configuration keeps `KV` in a store.
    pub kv_file: Option<PathBuf>,
}

/// The tables of a backup, and the stores that it leaves out.
#[derive(Default)]
pub(crate) struct Contents {
    pub(super) tables: Vec<TableCopy>,
    /// Ids of the SQL stores in the backup, also of those that have no table yet.
    pub(super) sql_stores: Vec<String>,
    /// Canonical paths of the configured SQLite files and of the file of `KV`, if they exist.
    pub(super) files: Vec<PathBuf>,
    /// Ids of the configured SQL stores whose table does not exist, so that they count as empty.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the program names them"))]
    pub unwritten: Vec<String>,
    /// Id of each store that stays out, and the reason.
    pub left_out: Vec<(String, &'static str)>,
}

pub(super) struct TableCopy {
    pub kind: TableKind,
    pub batches: Box<dyn Iterator<Item = Result<Bytes>> + Send>,
}

/// A backup that has not replaced its target yet.
pub(crate) struct Written {
    pub target: BackupFile,
    pub bytes: io::Result<usize>,
}

impl Plimsoll {
    /// Writes all Raft stores, durable CRDT stores and SQL stores to a file for `plimsoll restore`, while they serve calls.
    ///
    /// Returns the ids of the configured stores that the backup leaves out, because they are not durable. An older file
    /// is replaced only by a complete backup.
    ///
    /// # Errors
    /// `INVALID` if there is no data, if only the nodes of the cluster can reach an SQL store, or if the file can't be
    /// created; `UNAVAILABLE` or `TIMEOUT` if the node, a database or the disk fails.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<Vec<String>> {
        self.backup_with_kv(file.as_ref(), None).await
    }

    /// Does the same as [`Plimsoll::backup`], for a host that keeps `KV` in a file.
    #[doc(hidden)]
    #[inline(never)]
    pub fn backup_with_kv(
        &self,
        file: &Path,
        kv_file: Option<PathBuf>,
    ) -> BoxFuture<'_, Result<Vec<String>>> {
        // To a program, `-` is a file like any other.
        let path = Path::new(".").join(file);
        Box::pin(async move {
            if *self.shared.is_closed.read().await {
                return Err(super::engine_closed());
            }
            let selection = Selection { kv_file, ..Selection::default() };
            let mut contents = Contents::of(self.config(), &selection).await?;
            let left_out = Vec::from_iter(contents.left_out.iter().map(|(id, _)| id.clone()));
            let source = Source::Engine(self.clone());
            contents.check_stores_of_nodes(&source, &selection).await?;

            let Written { target, bytes } = source.write(contents, &path, File::write_all).await?;
            bytes.map_err(|error| target.incomplete(&error))?;
            on_thread(|| target.finish()).await??;
            Ok(left_out)
        })
    }
}

impl Selection {
    pub(crate) fn excludes(&self, name: &str) -> bool {
        self.without.iter().any(|excluded| excluded == name)
    }
}

impl Contents {
    /// Reads the SQL stores and the file of `KV`. Fails if one can't be read, or if there is no data at all.
    #[cfg_attr(not(feature = "sql"), allow(unused_variables))]
    pub(crate) async fn of(config: &Config, selection: &Selection) -> Result<Self> {
        let mut contents = Self::default();
        for entry in config.entries() {
            let reason = match entry.kind() {
                EntryKind::MemoryStore(_) => "which is in memory",
                EntryKind::CrdtStore(store) if !store.durable => "which is not durable",
                _ => continue,
            };
            contents.leave_out(entry.id().as_str(), reason);
        }
        #[cfg(feature = "sql")]
        contents.add_tables(config, selection).await?;
        contents.check_has_data(config)?;
        Ok(contents)
    }

    pub(crate) fn uses_file(&self, file: &Path) -> bool {
        file.canonicalize().is_ok_and(|file| self.files.contains(&file))
    }

    pub(super) fn leave_out(&mut self, id: &str, reason: &'static str) {
        self.left_out.push((id.to_owned(), reason));
    }

    /// In a wrong working directory or on a wrong host, an empty backup would replace a good one.
    fn check_has_data(&self, config: &Config) -> Result<()> {
        // The file of `KV` belongs to the working directory, so it does not show that a named folder is right.
        let is_local =
            |table: &TableCopy| !config.has_any_store || !matches!(table.kind, TableKind::Kv);
        let has_table = self.tables.iter().any(is_local);
        let Some(cluster) = config.cluster() else {
            let message = "the configuration has no durable store that has been written";
            return if has_table { Ok(()) } else { Err(Error::invalid(message)) };
        };
        let data_dir = &cluster.raft.data_dir;
        // A node without peers creates its folders only for the first write to a replicated store.
        let may_lack_folders = has_table && super::lone_folder(config).is_some();
        if cluster.raft.role == RaftRole::Client
            || may_lack_folders
            || !is_unused(&data_dir.join("_sys").join("raft"))
        {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "there is no data folder {} with stores to back up; name the right folder, configuration \
             or cluster",
            data_dir.display()
        )))
    }

    /// Fails if the nodes of a cluster have an SQL store that the backup lacks, unless it is excluded.
    pub(crate) async fn check_stores_of_nodes(
        &mut self,
        source: &Source,
        selection: &Selection,
    ) -> Result<()> {
        let mut missing = Vec::new();
        for StoreRow { id, kind, namespace, .. } in source.stores_of_nodes().await? {
            let is_settled = self.sql_stores.contains(&id)
                || self.left_out.iter().any(|(left_out, _)| *left_out == id);
            match kind {
                _ if is_settled => {}
                StoreKind::Raft | StoreKind::Durable => {}
                StoreKind::Volatile => self.leave_out(&id, "which is not durable"),
                StoreKind::Unreplicated if selection.excludes(&id) => {
                    self.leave_out(&id, "as --without says");
                }
                StoreKind::Unreplicated if namespace.is_empty() => {
                    self.leave_out(&id, "which is not replicated");
                }
                StoreKind::Unreplicated => missing.push(id),
            }
        }
        let is_left_out = |name: &String| self.left_out.iter().any(|(id, _)| id == name);
        if let Some(name) =
            selection.without.iter().find(|name| *name != KV_NAME && !is_left_out(name))
        {
            return Err(Error::invalid(format!(
                "--without {name}: there is no such SQL store; name one of them, or {KV_NAME}"
            )));
        }
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the backup would lack {}, because only the nodes can reach their SQL stores; run plimsoll \
             backup on a node with its --config, or add --without {}",
            missing.join(", "),
            missing.join(" --without ")
        )))
    }
}

/// Names the store that can't be read in an error, and the option that excludes the store.
#[cfg(feature = "sql")]
pub(super) fn with_remedy(error: Error, name: &str) -> Error {
    error.context(format_args!(
        "the backup can't include {name} (plimsoll backup --without {name} leaves it out)"
    ))
}

impl Source {
    /// Returns the configured stores of the nodes that this process is a client of.
    async fn stores_of_nodes(&self) -> Result<Vec<StoreRow>> {
        let query = StoresQuery::Named(String::new());
        match self {
            #[cfg(feature = "cli")]
            Self::Cluster(client) => {
                let access = ClusterAccess::Client(client.clone());
                access.stores(query, super::supervised::PATIENCE).await
            }
            Self::Engine(engine) => match engine.config().cluster() {
                Some(cluster) if cluster.raft.role == RaftRole::Client => {
                    engine.stores(StoreKind::Raft, &query).await
                }
                _ => Ok(Vec::new()),
            },
        }
    }

    /// Queues the durable CRDT stores, or else the Raft stores.
    async fn part(&self, is_replica: bool, queue: &Sender<Queued>) -> Result<()> {
        // If the writer fails, it drops the queue. Its result contains the reason.
        let send = |chunks: Chunks| queue.send(Queued::Data { is_replica, chunks }).is_ok();
        match self {
            #[cfg(feature = "cli")]
            Self::Cluster(client) => {
                let write = |chunk: Bytes| send(Box::new(std::iter::once(chunk)));
                Backup::download_part(client, is_replica, super::supervised::PATIENCE, write).await
            }
            Self::Engine(engine) if engine.config().cluster().is_none() => Ok(()),
            Self::Engine(engine) => {
                send(engine.backup_part(is_replica).await?);
                Ok(())
            }
        }
    }

    pub async fn write(
        &self,
        contents: Contents,
        path: &Path,
        write_all: WriteAll,
    ) -> Result<Written> {
        if contents.uses_file(path) {
            return Err(Error::invalid(format!(
                "{} is a database of the stores, which the backup would replace; name another file",
                path.display()
            )));
        }
        let path = path.to_owned();
        // Opening a named pipe blocks until the pipe has a reader.
        let (file, target) = on_thread(move || BackupFile::open(&path)).await??;
        let (chunks, queue) = channel();
        let writer = on_thread(move || write_chunks(file, contents.tables, &queue, write_all));
        self.part(true, &chunks).await?;
        self.part(false, &chunks).await?;
        _ = chunks.send(Queued::End);
        Ok(Written { target, bytes: writer.await? })
    }
}

/// Starts the work at once.
fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let task = spawn_blocking(work);
    async { task.await.map_err(|error| Error::internal(error.to_string())) }
}

/// Writes the head, the tables, the chunks and the checksum, and returns the number of bytes.
fn write_chunks(
    mut file: File,
    tables: Vec<TableCopy>,
    queue: &Receiver<Queued>,
    write_all: WriteAll,
) -> io::Result<usize> {
    let (mut digest, mut bytes) = (Xxh3::new(), 0);
    let mut write = |chunk: &[u8]| {
        digest.update(chunk);
        bytes += chunk.len();
        write_all(&mut file, chunk)
    };
    let has_tables = !tables.is_empty();
    if has_tables {
        write(BACKUP_HEAD_WITH_TABLES)?;
        write_tables(tables, &mut write)?;
    }
    let mut has_head = has_tables;
    let mut replica_bytes = 0;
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
    if has_tables || replica_bytes > 0 {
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

fn write_tables(
    tables: Vec<TableCopy>,
    write: &mut impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    for TableCopy { kind, batches } in tables {
        write(&kind.encode())?;
        // An empty batch ends the table.
        for batch in batches.chain([Ok(Bytes::new())]) {
            let mut writer = Writer::new();
            writer.bytes(&batch.map_err(io::Error::other)?);
            write(writer.as_slice())?;
        }
    }
    write(&[END_OF_TABLES])
}
