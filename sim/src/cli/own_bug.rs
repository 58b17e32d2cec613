//! `--bug FILE`: checks whether a simulator catches a bug that the user has written.
//!
//! The usual build checks the file, and then rebuilds the simulator from a copy of the engine that
//! contains only this bug. The bug replaces the correct code, so it can change any item. The new
//! build runs the seeds and prints the verdict.

mod compiled_files;
mod format;
mod patch;
mod rebuild;
#[cfg(test)]
mod tests;
mod verdict;

use std::env;
use std::path::{self, Path, PathBuf};
use std::process::ExitCode;

use xxhash_rust::xxh3::xxh3_64;

use super::shell;
pub(crate) use verdict::{Catch, Verdict};

/// Environment variable that passes the path of the user's bug file (a patch) to `build.rs`.
pub(super) const PATH_VARIABLE: &str = "PLIMSOLL_BUG";
/// Environment variable with a hash of the source files, as patched by the user's bug file.
///
/// A new hash makes cargo rebuild the engine, even if the bug file has an old modification time.
pub(super) const HASH_VARIABLE: &str = "PLIMSOLL_BUG_HASH";
/// Hash of the user's bug patch, if this program was compiled with one.
const COMPILED_BUG_HASH: Option<&str> =
    if cfg!(deliberate_bugs) { option_env!("PLIMSOLL_BUG_HASH") } else { None };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Simulator {
    Sim,
    #[cfg_attr(not(madsim), allow(dead_code))]
    Madsim,
}

impl Simulator {
    /// Returns how many seeds to try by default when searching for a bug that the user has planted.
    pub const fn default_seed_count(self) -> u64 {
        match self {
            Self::Sim => 200,
            Self::Madsim => 100,
        }
    }

    const fn command(self) -> &'static str {
        match self {
            Self::Sim => "cargo sim",
            Self::Madsim => "cargo madsim",
        }
    }
}

/// A bug that the user has written as a patch file, to check whether the simulator catches it.
#[derive(Debug)]
pub(crate) struct OwnBug {
    simulator: Simulator,
    /// Path of the bug file, as on the command line.
    path: PathBuf,
    absolute_path: PathBuf,
    /// Root folder of the repository.
    repository: PathBuf,
    hash: String,
    changed_files: Vec<String>,
    /// Source files that the bug changes, but that are not compiled into the simulator.
    uncompiled_files: Vec<String>,
}

/// Checks whether the simulator catches the bug in the user's patch file, and prints the result.
///
/// If this program lacks the bug, it first rebuilds itself. The exit code is 1 if a run fails.
pub(crate) fn try_bug(
    simulator: Simulator,
    path: &Path,
    prints_json: bool,
    simulate: impl FnOnce() -> Verdict,
) -> Result<ExitCode, String> {
    let bug = OwnBug::load(simulator, path)?;
    let verdict = if bug.affects_simulator() {
        // The user's bug is a source patch, so only a program that was built with it can test it.
        let Some(compiled_hash) = COMPILED_BUG_HASH else {
            return rebuild::rebuild_and_rerun(&bug);
        };
        if compiled_hash != bug.hash {
            let (path, command) = (path.display(), simulator.command());
            return Err(format!(
                "{path}: the bug or the sources changed during the build; run {command} again"
            ));
        }
        simulate()
    } else {
        Verdict::default() // No run could catch the bug, so we start none.
    };
    println!("{}", if prints_json { verdict.to_json(&bug) } else { verdict.to_text(&bug) });
    Ok(verdict.exit_code())
}

/// Formats the command-line argument ` --bug PATH`, with the path quoted for a shell.
pub(crate) fn argument(path: &Path) -> String {
    let path = path.to_string_lossy();
    // After a space, a path that starts with a hyphen would count as an option.
    let separator = if path.starts_with('-') { '=' } else { ' ' };
    format!(" --bug{separator}{}", shell::quote(&path))
}

impl OwnBug {
    /// Reads the user's bug file, and checks that its changes apply to the repository's sources.
    fn load(simulator: Simulator, path: &Path) -> Result<Self, String> {
        // A bug file is a patch for the engine's sources. Apply it in memory to validate it.
        let repository = find_repository()?;
        let changes = format::read(path).map_err(|mistake| mistake.describe(path))?;
        let patched_sources =
            patch::apply(&repository, &changes).map_err(|mistake| mistake.describe(path))?;
        let hash = format!("{:016x}", xxh3_64(format!("{patched_sources:?}").as_bytes()));
        let changed_files: Vec<_> = patched_sources.into_keys().collect();
        Ok(Self {
            simulator,
            path: path.to_owned(),
            absolute_path: path::absolute(path).map_err(|e| format!("{}: {e}", path.display()))?,
            repository,
            hash,
            uncompiled_files: compiled_files::not_compiled(&changed_files),
            changed_files,
        })
    }

    /// Returns true if the bug changes at least one file that is compiled into the simulator.
    fn affects_simulator(&self) -> bool {
        self.uncompiled_files != self.changed_files
    }
}

fn find_repository() -> Result<PathBuf, String> {
    let working_dir = env::current_dir().map_err(|error| format!("working directory: {error}"))?;
    for folder in working_dir.ancestors() {
        if folder.join("bugs/apply.rs").is_file() && folder.join("sim/Cargo.toml").is_file() {
            return Ok(folder.to_owned());
        }
    }
    Err(format!(
        "--bug compiles the engine, so it needs a clone of the Plimsoll repository, and {} is not \
         in one; clone the repository and run the command there",
        working_dir.display()
    ))
}
