//! `plimsoll backup`: writes the durable stores of a folder, a configuration or a cluster to a file or a pipe.

use std::{fs, io};

use super::{TIMEOUT, client_of, cluster_of, config_of};
use crate::core::gossip::ReplicaKind;
use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_word;
use crate::network::protocol::NodeStatus;
use crate::stores::config::{Config, LuatProject};
use crate::stores::engine::Plimsoll;
use crate::stores::engine::backup::{Contents, Selection, Source, Written};
use crate::stores::engine::backup_scope::{DJANGO_CACHE, DJANGO_CACHE_REASON};
use crate::tools::cli::Exit;
use crate::tools::cli::args::BackupArgs;
use crate::tools::cli::output::{progress, say, warning};
use crate::tools::cli::signals::StopSignal;
use crate::tools::cli::stdout::write_all;

/// SQLite file of the built-in configuration, which a backup reads in any folder.
const BUILTIN_DATABASE: &str = "records.db";

/// Runs `plimsoll backup`.
pub async fn backup(args: BackupArgs) -> Result<Exit> {
    let mut selection = Selection { without: args.without.clone(), kv_file: None };
    let (source, contents) = match config_of(&args.nodes)? {
        Some(config) => {
            if config.kv().is_none() {
                selection.kv_file = Some(LuatProject::find(".")?.kv_file());
            }
            // This comes first, because the start of an engine can create empty stores.
            let mut contents = Contents::of(&config, &selection).await?;
            note_django_cache(&config, &mut contents);
            if args.nodes.config.is_none() {
                check_unknown_databases(&config, &args, &mut contents)?;
            }
            (Source::Engine(Plimsoll::open(config).await?), contents)
        }
        None => {
            let client = client_of(&args.nodes.cluster, args.nodes.cluster.addresses())?;
            client.resolve_names().await;
            (Source::Cluster(client), Contents::default())
        }
    };
    let exit = tokio::select! {
        biased;
        // Dropping the future of `write_backup` removes the unfinished file.
        signal = StopSignal::received() => Ok(Exit::Stopped(signal)),
        written = write_backup(&source, contents, &selection, &args) => written,
    };
    if let Source::Engine(engine) = source {
        engine.close().await;
    }
    exit
}

/// Django's cache needs no configuration, so only its file shows it.
fn note_django_cache(config: &Config, contents: &mut Contents) {
    let Some(cluster) = config.cluster() else { return };
    if cluster.raft.data_dir.join(DJANGO_CACHE).exists() {
        contents.left_out.push((DJANGO_CACHE.to_owned(), DJANGO_CACHE_REASON));
    }
}

/// Fails if the data folder has SQLite files whose stores only a configuration knows, unless they are excluded.
fn check_unknown_databases(
    config: &Config,
    args: &BackupArgs,
    contents: &mut Contents,
) -> Result<()> {
    let folder = &cluster_of(config)?.raft.data_dir;
    // The built-in stores have no folder if only `KV` was written.
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_database = [".db", ".sqlite", ".sqlite3"].iter().any(|end| name.ends_with(end));
        if !is_database || name == BUILTIN_DATABASE || name == DJANGO_CACHE {
            continue;
        }
        if !args.without.contains(&name) {
            return Err(Error::invalid(format!(
                "{} may hold SQL stores, which the backup would lack; name their configuration with \
                 --config, or add --without {}",
                entry.path().display(),
                shell_word(name.as_bytes())
            )));
        }
        contents.left_out.push((name, "as --without says"));
    }
    Ok(())
}

async fn status_of(source: &Source) -> Result<NodeStatus> {
    match source {
        Source::Cluster(client) => client.status(TIMEOUT).await,
        Source::Engine(engine) => engine.status().await,
    }
}

async fn write_backup(
    source: &Source,
    mut contents: Contents,
    selection: &Selection,
    args: &BackupArgs,
) -> Result<Exit> {
    contents.check_stores_of_nodes(source, selection).await?;
    for (id, reason) in &contents.left_out {
        progress(&format!("the backup leaves out {id}, {reason}"));
    }
    for id in &contents.unwritten {
        progress(&format!("{id} has no table, so the backup has no entries of it"));
    }
    let Written { target, bytes, has_replica } =
        source.write(contents, &args.file, write_all).await?;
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
