//! `plimsoll backup`: writes the durable stores of a folder, a configuration or a cluster to a file or a pipe.

use std::io;

use super::backup_files::check_other_files;
use super::{client_of, config_of};
use crate::core::types::error::Result;
use crate::stores::config::LuatProject;
use crate::stores::engine::Plimsoll;
use crate::stores::engine::backup::{Contents, Selection, Source, Written};
use crate::tools::cli::Exit;
use crate::tools::cli::args::BackupArgs;
use crate::tools::cli::output::{progress, say};
use crate::tools::cli::signals::StopSignal;
use crate::tools::cli::stdout::write_all;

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
            check_other_files(&config, &args, &selection, &mut contents)?;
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
    let Written { target, bytes } = source.write(contents, &args.file, write_all).await?;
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
