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

/// Environment variable from which the engine's `build.rs` reads the path of the bug file.
pub(super) const PATH_VARIABLE: &str = "PLIMSOLL_BUG";
/// Environment variable with the hash of the bug's changes.
///
/// A new hash makes cargo rebuild the engine, even if the bug file has an old modification time.
pub(super) const HASH_VARIABLE: &str = "PLIMSOLL_BUG_HASH";
/// Hash of the user's bug in this build, or None in other builds.
const BUILT_IN_HASH: Option<&str> =
    if cfg!(deliberate_bugs) { option_env!("PLIMSOLL_BUG_HASH") } else { None };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Simulator {
    Sim,
    #[cfg_attr(not(madsim), allow(dead_code))]
    Madsim,
}

impl Simulator {
    /// Returns the number of seeds to try on the user's bug if the command line sets no limit.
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

/// A bug file of the user that applies to the sources.
#[derive(Debug)]
pub(crate) struct OwnBug {
    simulator: Simulator,
    /// Path of the bug file, as on the command line.
    path: PathBuf,
    absolute_path: PathBuf,
    /// Top folder of the clone of the repository.
    clone_root: PathBuf,
    hash: String,
    /// Source files that the bug changes.
    files: Vec<String>,
    /// Changed source files that are not part of the simulator.
    not_compiled: Vec<String>,
}

/// Runs the simulations with the user's bug, prints the verdict, and returns the exit code.
///
/// Only the build that contains the bug calls `simulate`. The exit code is 1 if a run fails, as
/// with `--mutant`.
pub(crate) fn try_bug(
    simulator: Simulator,
    path: &Path,
    prints_json: bool,
    simulate: impl FnOnce() -> Verdict,
) -> Result<ExitCode, String> {
    let bug = OwnBug::load(simulator, path)?;
    let verdict = match BUILT_IN_HASH {
        _ if bug.is_out_of_reach() => Verdict::default(),
        None => return rebuild::rebuild_and_rerun(&bug),
        Some(hash) if hash == bug.hash => simulate(),
        Some(_) => {
            let (path, command) = (path.display(), simulator.command());
            return Err(format!(
                "{path}: the bug or the sources changed during the build; run {command} again"
            ));
        }
    };
    println!("{}", if prints_json { verdict.to_json(&bug) } else { verdict.to_text(&bug) });
    Ok(if verdict.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Returns the argument ` --bug PATH` for a command in a report.
pub(crate) fn argument(path: &Path) -> String {
    let path = path.to_string_lossy();
    // After a space, a path that starts with a hyphen would count as an option.
    let separator = if path.starts_with('-') { '=' } else { ' ' };
    format!(" --bug{separator}{}", shell::quote(&path))
}

impl OwnBug {
    /// Reads a bug file, and checks that it applies to the clone around the working directory.
    fn load(simulator: Simulator, path: &Path) -> Result<Self, String> {
        let clone_root = find_clone_root()?;
        let changes = format::read(path).map_err(|mistake| mistake.describe(path))?;
        let texts =
            patch::apply(&clone_root, &changes).map_err(|mistake| mistake.describe(path))?;
        let hash = format!("{:016x}", xxh3_64(format!("{texts:?}").as_bytes()));
        let files: Vec<_> = texts.into_keys().collect();
        Ok(Self {
            simulator,
            path: path.to_owned(),
            absolute_path: path::absolute(path).map_err(|e| format!("{}: {e}", path.display()))?,
            clone_root,
            hash,
            not_compiled: compiled_files::not_compiled(&files),
            files,
        })
    }

    /// Returns true if the simulator contains none of the changed files.
    fn is_out_of_reach(&self) -> bool {
        self.not_compiled == self.files
    }

    fn argument(&self) -> String {
        argument(&self.path)
    }
}

fn find_clone_root() -> Result<PathBuf, String> {
    let start = env::current_dir().map_err(|error| format!("working directory: {error}"))?;
    let is_clone = |folder: &&Path| {
        ["bugs/apply.rs", "sim/Cargo.toml"].iter().all(|file| folder.join(file).is_file())
    };
    start.ancestors().find(is_clone).map(Path::to_owned).ok_or_else(|| {
        format!(
            "--bug compiles the engine, so it needs a clone of the Plimsoll repository, and {} is \
             not in one; clone the repository and run the command there",
            start.display()
        )
    })
}
