//! Looks for SQLite files with data that a backup would lack, because its configuration does not name them.

use std::fs;
use std::path::{Path, PathBuf};

use super::cluster_of;
use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_word;
use crate::stores::config::{Config, LuatProject};
use crate::stores::engine::backup::{Contents, KV_NAME, Selection};
use crate::stores::engine::backup_scope::{DJANGO_CACHE, DJANGO_CACHE_REASON};
use crate::tools::cli::args::BackupArgs;

/// Fails if the backup would lack such a file, unless it is excluded. Notes the files that stay out.
pub(super) fn check_other_files(
    config: &Config,
    args: &BackupArgs,
    selection: &Selection,
    contents: &mut Contents,
) -> Result<()> {
    // Django's cache needs no configuration, so only its file shows it.
    if config.cluster().is_some_and(|cluster| cluster.raft.data_dir.join(DJANGO_CACHE).exists()) {
        contents.left_out.push((DJANGO_CACHE.to_owned(), DJANGO_CACHE_REASON));
    }
    match &args.nodes.config {
        Some(_) if config.kv().is_some() || selection.excludes(KV_NAME) => Ok(()),
        Some(path) => check_kv_beside(path, contents),
        None => check_data_folder(&cluster_of(config)?.raft.data_dir, selection, contents),
    }
}

/// The file of `KV` belongs to the working directory, which in a cron job is not that of the program.
fn check_kv_beside(config_path: &Path, contents: &Contents) -> Result<()> {
    let path = config_path.canonicalize().unwrap_or_else(|_| config_path.to_owned());
    let Some(folder) = path.ancestors().find(|folder| folder.is_dir()) else { return Ok(()) };
    let file = LuatProject::find(folder)?.kv_file();
    if !file.exists() || contents.uses_file(&file) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the backup would lack {}, the file of KV beside the configuration; run the command in {}, \
         or add --without {KV_NAME}",
        file.display(),
        folder.display()
    )))
}

fn check_data_folder(folder: &Path, selection: &Selection, contents: &mut Contents) -> Result<()> {
    for file in databases_in(folder) {
        if contents.uses_file(&file) || file.ends_with(DJANGO_CACHE) {
            continue;
        }
        let name = file.strip_prefix(folder).unwrap_or(&file).to_string_lossy().into_owned();
        if !selection.excludes(&name) {
            return Err(Error::invalid(format!(
                "{} may hold stores, which the backup would lack; name their configuration with \
                 --config, or add --without {}",
                file.display(),
                shell_word(name.as_bytes())
            )));
        }
        contents.left_out.push((name, "as --without says"));
    }
    Ok(())
}

/// Returns the files in a folder and below it that are named like SQLite databases, in order.
fn databases_in(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut open = vec![folder.to_owned()];
    while let Some(folder) = open.pop() {
        // The built-in stores have no folder if only `KV` was written.
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let extension = path.extension().and_then(|extension| extension.to_str());
            // This follows no link, so the search ends.
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.push(path);
            } else if matches!(extension, Some("db" | "sqlite" | "sqlite3")) {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}
