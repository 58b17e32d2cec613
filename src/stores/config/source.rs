//! Reads the files of a configuration: one file, or all `_index.yaml` files in a folder and its subfolders.
//!
//! Folders are read in the order of their names. Hidden folders such as `.git` are skipped. Symbolic links to folders
//! are skipped too, so that no file is read twice, and links in a circle do no harm.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::problem::{Origin, Problem};
use crate::core::types::limits::{
    CONFIG_FILE_BYTES_MAX, CONFIG_FILES_MAX, CONFIG_FOLDER_DEPTH_MAX,
};

/// Text of a configuration file.
pub(super) struct Source {
    /// Name of the file in error messages.
    pub(super) file: Arc<str>,
    /// Base folder for the relative paths in this file.
    pub(super) folder: PathBuf,
    pub(super) text: String,
}

impl Source {
    pub(super) fn new(file: Arc<str>, folder: &Path, text: String) -> Self {
        Self { file, folder: absolute(folder), text }
    }
}

/// Returns the absolute path of a folder, so that a later change of the working directory has no effect on it.
pub(super) fn absolute(folder: &Path) -> PathBuf {
    // The system rejects an empty path, which means the working directory here.
    let absolute = std::path::absolute(Path::new(".").join(folder));
    absolute.unwrap_or_else(|_| folder.to_owned())
}

/// Reads a file, or the `_index.yaml` files of a folder and its subfolders.
///
/// # Errors
/// A problem for each file that can't be read, or one problem with the path itself.
pub(super) fn read(path: &Path) -> Result<Vec<Source>, Vec<Problem>> {
    let metadata = fs::metadata(path)
        .map_err(|error| vec![unreadable(path, &error, "check the path of the configuration")])?;
    let mut files = Vec::new();
    if metadata.is_dir() {
        find_index_files(path, 0, &mut files).map_err(|problem| vec![problem])?;
        if files.is_empty() && path.join("_sys").is_dir() {
            let message =
                "this is a data folder, not a configuration; use open_folder, or --folder";
            return Err(vec![problem(path, message.to_owned())]);
        }
        if files.is_empty() {
            let message = format!(
                "the folder has no {INDEX}, and neither has any folder below; add one, or name a \
                 file"
            );
            return Err(vec![problem(path, message)]);
        }
    } else {
        files.push(path.to_owned());
    }
    let (mut sources, mut problems) = (Vec::new(), Vec::new());
    for file in files {
        match read_file(&file) {
            Ok(source) => sources.push(source),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() { Ok(sources) } else { Err(problems) }
}

fn find_index_files(folder: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), Problem> {
    if depth > CONFIG_FOLDER_DEPTH_MAX {
        let message = format!(
            "the folder lies more than {CONFIG_FOLDER_DEPTH_MAX} levels deep; flatten the tree"
        );
        return Err(problem(folder, message).with_limit(CONFIG_FOLDER_DEPTH_MAX));
    }
    let failed = |error| unreadable(folder, &error, "check its permissions");
    let mut folders = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if entry.file_name() == OsStr::new(INDEX) {
            files.push(entry.path());
        } else if !is_hidden && entry.file_type().map_err(failed)?.is_dir() {
            folders.push(entry.path());
        }
    }
    if files.len() > CONFIG_FILES_MAX {
        let message = format!(
            "the configuration has more than {CONFIG_FILES_MAX} {INDEX} files; merge some of them"
        );
        return Err(problem(folder, message).with_limit(CONFIG_FILES_MAX));
    }
    folders.sort();
    folders.iter().try_for_each(|folder| find_index_files(folder, depth + 1, files))
}

fn read_file(path: &Path) -> Result<Source, Problem> {
    let failed = |error| unreadable(path, &error, "check the file and its permissions");
    let mut bytes = Vec::new();
    let mut limited = fs::File::open(path).map_err(failed)?.take(CONFIG_FILE_BYTES_MAX as u64 + 1);
    limited.read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() > CONFIG_FILE_BYTES_MAX {
        let message =
            format!("the file has more than {CONFIG_FILE_BYTES_MAX} bytes; split it into a folder");
        return Err(problem(path, message).with_limit(CONFIG_FILE_BYTES_MAX));
    }
    let file = name(path);
    let text = String::from_utf8(bytes).map_err(|error| not_utf8(&file, &error))?;
    let folder = path.parent().unwrap_or(Path::new(""));
    Ok(Source::new(file, folder, text))
}

/// Returns the problem for a file that is not UTF-8. The problem points to the first invalid byte.
pub(super) fn not_utf8(file: &Arc<str>, error: &std::string::FromUtf8Error) -> Problem {
    let (valid, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
    let before = std::str::from_utf8(valid).expect("valid up to here");
    let message = format!("the byte 0x{:02X} is not UTF-8; save the file as UTF-8", rest[0]);
    Problem::new(Origin::at_byte(file, before), message)
}

fn unreadable(path: &Path, error: &io::Error, remedy: &str) -> Problem {
    problem(path, format!("can't be read: {error}; {remedy}"))
}

/// Returns a problem that names a file or folder, but no line.
fn problem(path: &Path, message: String) -> Problem {
    Problem::new(Origin::for_file(&name(path)), message)
}

/// Returns the name of a file or folder in error messages.
pub(super) fn name(path: &Path) -> Arc<str> {
    path.display().to_string().into()
}

/// File name to look for when a configuration is loaded from a folder tree.
const INDEX: &str = "_index.yaml";
