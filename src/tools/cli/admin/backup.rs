//! `plimsoll backup`: writes a consistent copy of the replicated data of a cluster to a file or a pipe.
//!
//! A separate thread writes the chunks. The connection to the node therefore stays alive even if the reader
//! of a pipe is slow, for example because it first asks for a passphrase.

use std::fs::File;
use std::io;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::backup_file::BackupFile;
use super::{TIMEOUT, client_of, cluster_of, config_of};
use crate::adapters::system;
use crate::core::gossip::ReplicaKind;
use crate::core::types::error::{Error, Result};
use crate::network::client::{Backup, Client};
use crate::network::node::{BACKUP_HEAD, BACKUP_HEAD_WITH_REPLICA};
use crate::network::protocol::NodeStatus;
use crate::stores::config::{Config, EntryKind, LuatProject, RaftRole};
use crate::stores::engine::Plimsoll;
use crate::tools::cli::Exit;
use crate::tools::cli::args::BackupArgs;
use crate::tools::cli::output::{progress, say, warning};
use crate::tools::cli::signals::StopSignal;
use crate::tools::cli::stdout::write_all;

enum Source {
    Cluster(Client),
    Engine(Plimsoll),
}

/// Runs `plimsoll backup`.
pub async fn backup(args: BackupArgs) -> Result<Exit> {
    let source = match config_of(&args.nodes)? {
        Some(config) => {
            warn_about_left_out_stores(&config);
            // In a wrong working directory, an empty backup would replace a good one.
            let raft = &cluster_of(&config)?.raft;
            if raft.role == RaftRole::Server
                && !system::is_folder(&super::restore::raft_folder(&raft.data_dir))
            {
                return Err(Error::invalid(format!(
                    "there is no data folder {} with Raft or CRDT stores; name the configuration with --config, or the \
                     cluster with --cluster",
                    raft.data_dir.display()
                )));
            }
            Source::Engine(Plimsoll::open(config).await?)
        }
        None => Source::Cluster(client_of(&args.nodes.cluster, args.nodes.cluster.addresses())?),
    };
    let exit = tokio::select! {
        biased;
        // Dropping the future of `write_backup` removes the unfinished file.
        signal = StopSignal::received() => Ok(Exit::Stopped(signal)),
        written = write_backup(&source, &args) => written,
    };
    match source {
        Source::Engine(engine) => engine.close().await,
        Source::Cluster(_) if matches!(exit, Ok(Exit::Done)) => {
            progress("the backup leaves out all SQL, memory and volatile CRDT stores of the nodes");
        }
        Source::Cluster(_) => {}
    }
    exit
}

fn warn_about_left_out_stores(config: &Config) {
    for entry in config.entries() {
        let id = entry.id();
        let reason = match entry.kind() {
            EntryKind::SqlStore(_) => format!("an SQL store; save it with plimsoll export {id}"),
            EntryKind::MemoryStore(_) => "which is in memory".to_owned(),
            EntryKind::CrdtStore(store) if !store.durable => "which is not durable".to_owned(),
            _ => continue,
        };
        progress(&format!("the backup leaves out {id}, {reason}"));
    }
    if config.kv().is_none() && LuatProject::find(".").is_ok_and(|it| it.kv_file().exists()) {
        progress("the backup leaves out the file of KV; save it with plimsoll export kv:NAMESPACE");
    }
}

impl Source {
    /// As [`Backup::download_part`].
    async fn part(&self, is_replica: bool, write: impl FnMut(Bytes) -> bool) -> Result<bool> {
        match self {
            Self::Cluster(client) => {
                Backup::download_part(client, is_replica, TIMEOUT, write).await
            }
            Self::Engine(engine) => {
                let Some(chunks) = engine.backup_part(is_replica).await? else { return Ok(false) };
                _ = chunks.into_iter().all(write);
                Ok(true)
            }
        }
    }

    async fn status(&self) -> Result<NodeStatus> {
        match self {
            Self::Cluster(client) => client.status(TIMEOUT).await,
            Self::Engine(engine) => Ok(engine.node_status().await?.0),
        }
    }
}

async fn write_backup(source: &Source, args: &BackupArgs) -> Result<Exit> {
    let path = args.file.clone();
    // Opening a named pipe blocks until the pipe has a reader.
    let opened = tokio::task::spawn_blocking(move || BackupFile::open(&path)).await;
    let (file, target) = opened.map_err(|error| Error::internal(error.to_string()))??;
    let (chunks, queue) = channel();
    let writer = tokio::task::spawn_blocking(move || write_chunks(file, &queue));
    // If the writer fails, it drops the queue. Its result below contains the reason.
    let has_replica = download(source, |chunk| chunks.send(Some(chunk)).is_ok()).await?;
    // None marks the end. Without it, the writer would report an incomplete backup.
    let _ = chunks.send(None);
    let written = writer.await.map_err(|error| Error::internal(error.to_string()))?;
    match written {
        Ok(bytes) => {
            let is_output = target.is_standard_output();
            let message = format!("{}: {bytes} bytes", target.name());
            target.finish()?;
            // Standard output contains the backup, so the message goes to standard error.
            if is_output {
                progress(&message)
            } else {
                say!("{message}")
            }
            // A failed status request is harmless.
            if !has_replica && source.status().await.is_ok_and(|it| has_durable_entries(&it)) {
                warning(
                    "the backup has no data of store.kv.crdt, because the node runs an older release; \
                     upgrade it, or first run plimsoll copy crdt-durable:NAMESPACE SAVED",
                );
            }
            Ok(Exit::Done)
        }
        // Unlike in other commands, it is an error if the reader ends early, because the backup is then
        // incomplete.
        Err(error) if target.is_standard_output() => {
            Ok(Exit::OutputFailed(io::Error::other(format!("the backup is incomplete: {error}"))))
        }
        Err(error) => {
            Err(Error::unavailable(format!("{}: the backup is incomplete: {error}", target.name())))
        }
    }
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
fn write_chunks(mut file: File, queue: &Receiver<Option<Bytes>>) -> io::Result<usize> {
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

/// Returns true if the durable CRDT replica of a node contains any entry.
fn has_durable_entries(status: &NodeStatus) -> bool {
    let replica = status.crdt.as_ref().and_then(|crdt| crdt.spaces.get(&ReplicaKind::Durable));
    replica.is_some_and(|replica| replica.status.registers > replica.status.tombstones)
}
