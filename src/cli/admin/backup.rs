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
use super::{TIMEOUT, client_of};
use crate::cli::Exit;
use crate::cli::args::BackupArgs;
use crate::cli::output::{progress, say, warning};
use crate::cli::signals::StopSignal;
use crate::cli::stdout::write_all;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::BACKUP_HEAD;
use crate::protocol::NodeStatus;

/// Runs `plimsoll backup`.
pub async fn backup(args: BackupArgs) -> Result<Exit> {
    let client = client_of(&args.cluster, args.cluster.addresses())?;
    tokio::select! {
        biased;
        // Dropping the future of `write_backup` removes the unfinished file.
        signal = StopSignal::received() => return Ok(Exit::Stopped(signal)),
        written = write_backup(&client, &args) => match written? {
            Exit::Done => {}
            failed => return Ok(failed),
        },
    }
    // Backups omit CRDT data, so warn if the node has any. A failed status request is harmless.
    let status = client.status(TIMEOUT).await;
    if status.is_ok_and(|status| has_crdt_entries(&status)) {
        warning(
            "the backup has no data of store.kv.crdt; to include a namespace, copy it to store.kv.raft \
             first: plimsoll copy crdt:NAMESPACE SAVED, or crdt-durable:NAMESPACE if it is durable",
        );
    }
    Ok(Exit::Done)
}

async fn write_backup(client: &Client, args: &BackupArgs) -> Result<Exit> {
    let path = args.file.clone();
    // Opening a named pipe blocks until the pipe has a reader.
    let opened = tokio::task::spawn_blocking(move || BackupFile::open(&path)).await;
    let (file, target) = opened.map_err(|error| Error::internal(error.to_string()))??;
    let mut backup = client.backup(TIMEOUT).await?;
    let (chunks, queue) = channel();
    let writer = tokio::task::spawn_blocking(move || write_chunks(file, &queue));
    while let Some(chunk) = backup.next().await? {
        // If the writer fails, it drops the queue. Its result below contains the reason.
        if chunks.send(Some(chunk)).is_err() {
            break;
        }
    }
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

/// Writes the header, the chunks and the checksum, and returns the number of bytes.
fn write_chunks(mut file: File, queue: &Receiver<Option<Bytes>>) -> io::Result<usize> {
    let mut digest = Xxh3::new();
    let mut bytes = BACKUP_HEAD.len();
    digest.update(BACKUP_HEAD);
    write_all(&mut file, BACKUP_HEAD)?;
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

/// Returns true if the CRDT replicas of a node contain any entry.
fn has_crdt_entries(status: &NodeStatus) -> bool {
    let mut spaces = status.crdt.iter().flat_map(|crdt| crdt.spaces.values());
    spaces.any(|space| space.status.registers > space.status.tombstones)
}
