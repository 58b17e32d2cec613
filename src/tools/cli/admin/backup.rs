//! `plimsoll backup`: writes a consistent copy of the replicated data of a cluster to a file or a pipe.

use std::io;

use super::{TIMEOUT, client_of, cluster_of, config_of};
use crate::adapters::system;
use crate::core::gossip::ReplicaKind;
use crate::core::types::error::{Error, Result};
use crate::network::protocol::NodeStatus;
use crate::stores::config::{Config, EntryKind, LuatProject, RaftRole};
use crate::stores::engine::Plimsoll;
use crate::stores::engine::backup::{Source, Written};
use crate::tools::cli::Exit;
use crate::tools::cli::args::BackupArgs;
use crate::tools::cli::output::{progress, say, warning};
use crate::tools::cli::signals::StopSignal;
use crate::tools::cli::stdout::write_all;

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
                    "there is no data folder {} with Raft or CRDT stores; name it with --folder or --config, or the \
                     cluster with --cluster",
                    raft.data_dir.display()
                )));
            }
            Source::Engine(Plimsoll::open(config).await?)
        }
        None => {
            let client = client_of(&args.nodes.cluster, args.nodes.cluster.addresses())?;
            client.resolve_names().await;
            Source::Cluster(client)
        }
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

async fn status_of(source: &Source) -> Result<NodeStatus> {
    match source {
        Source::Cluster(client) => client.status(TIMEOUT).await,
        Source::Engine(engine) => engine.status().await,
    }
}

async fn write_backup(source: &Source, args: &BackupArgs) -> Result<Exit> {
    let Written { target, bytes, has_replica } = source.write(&args.file, write_all).await?;
    match bytes {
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
            if !has_replica && status_of(source).await.is_ok_and(|it| has_durable_entries(&it)) {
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
        Err(error) => Err(target.incomplete(&error)),
    }
}

/// Returns true if the durable CRDT replica of a node contains any entry.
fn has_durable_entries(status: &NodeStatus) -> bool {
    let replica = status.crdt.as_ref().and_then(|crdt| crdt.spaces.get(&ReplicaKind::Durable));
    replica.is_some_and(|replica| replica.status.registers > replica.status.tombstones)
}
