//! Builds a program again with the user's own bug, and reruns its command line.
//!
//! The usual build checks the bug file, and then compiles a copy of the engine that contains only
//! this bug. The bug replaces the correct code, so it can change any item.
//!
//! `cargo models` also compiles this file, so it uses nothing of the simulator.

use std::path::{self, Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use plimsoll::explain::Suite;
use xxhash_rust::xxh3::xxh3_64;

use super::{format, patch, shell_word};

/// Exit code if the program could not start its work, for example because of an invalid argument.
pub const EXIT_CANNOT_START: u8 = 2;
/// Environment variable that passes the path of the user's bug file (a patch) to `build.rs`.
pub const PATH_VARIABLE: &str = "PLIMSOLL_BUG";
/// Environment variable with a hash of the source files, as patched by the user's bug file.
///
/// A new hash makes cargo rebuild the engine, even if the bug file has an old modification time.
const HASH_VARIABLE: &str = "PLIMSOLL_BUG_HASH";
/// Hash of the user's bug patch, if this program was compiled with one.
const COMPILED_BUG_HASH: Option<&str> =
    if cfg!(deliberate_bugs) { option_env!("PLIMSOLL_BUG_HASH") } else { None };

/// A program that can build itself with a bug.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    pub suite: Suite,
    pub package: &'static str,
    /// Path of the file with the function `main`, relative to the repository.
    pub main_file: &'static str,
    /// Path of an additional configuration for cargo, relative to the repository.
    pub cargo_config: Option<&'static str>,
}

/// A bug that the user has written as a patch file, to check whether a program catches it.
#[derive(Debug)]
pub struct OwnBug {
    pub program: Program,
    /// Path of the bug file, as on the command line.
    pub path: PathBuf,
    pub absolute_path: PathBuf,
    /// Root folder of the repository.
    pub repository: PathBuf,
    pub hash: String,
    pub changed_files: Vec<String>,
    /// Source files that the bug changes, but that are not compiled into the program.
    pub uncompiled_files: Vec<String>,
}

/// Formats the command-line argument ` --bug PATH`, with the path quoted for a shell.
pub fn argument(path: &Path) -> String {
    let path = path.to_string_lossy();
    // After a space, a path that starts with a hyphen would count as an option.
    let separator = if path.starts_with('-') { '=' } else { ' ' };
    format!(" --bug{separator}{}", shell_word(&path))
}

impl OwnBug {
    /// Reads the user's bug file, and checks that its changes apply to the repository's sources.
    pub fn load(program: Program, path: &Path) -> Result<Self, String> {
        // A bug file is a patch for the engine's sources. Apply it in memory to validate it.
        let repository = Suite::repository().ok_or(
            "--bug compiles the engine, so it needs a clone of the Plimsoll repository, and the \
             working directory is not in one; clone the repository and run the command there",
        )?;
        let changes = format::read(path).map_err(|mistake| mistake.describe(path))?;
        let patched_sources =
            patch::apply(&repository, &changes).map_err(|mistake| mistake.describe(path))?;
        let hash = format!("{:016x}", xxh3_64(format!("{patched_sources:?}").as_bytes()));
        let changed_files: Vec<_> = patched_sources.into_keys().collect();
        // Cargo lists the sources of a program in a *dep-info* file next to the program.
        let dep_info =
            env::current_exe().and_then(|program| fs::read_to_string(program.with_extension("d")));
        Ok(Self {
            program,
            path: path.to_owned(),
            absolute_path: path::absolute(path).map_err(|e| format!("{}: {e}", path.display()))?,
            repository,
            hash,
            uncompiled_files: absent_from(
                &dep_info.unwrap_or_default(),
                program.main_file,
                &changed_files,
            ),
            changed_files,
        })
    }

    /// Returns true if the bug changes at least one file that is compiled into the program.
    pub fn affects_program(&self) -> bool {
        self.uncompiled_files != self.changed_files
    }

    /// Leaves the command line to a new build, unless this program already contains the bug.
    ///
    /// Returns the exit code of that build's run, or None if the caller has to do the work.
    pub fn rerun_unless_compiled(&self) -> Result<Option<ExitCode>, String> {
        match COMPILED_BUG_HASH {
            None => rebuild_and_rerun(self).map(Some),
            Some(hash) if hash == self.hash => Ok(None),
            Some(_) => Err(format!(
                "{}: the bug or the sources changed during the build; run {} again",
                self.path.display(),
                self.program.suite.command()
            )),
        }
    }

    /// Returns the words that name the changed files which the program lacks.
    pub fn describe_uncompiled_files(&self) -> String {
        let command = self.program.suite.command();
        format!("{command} does not compile {}", self.uncompiled_files.join(", "))
    }
}

/// Returns the `files` that a dep-info file lacks. Without that file, all count as compiled.
pub fn absent_from(dep_info: &str, main_file: &str, files: &[String]) -> Vec<String> {
    // Cargo's dep-info file lists the compiled sources, separated by spaces. Mask the escaped
    // spaces within paths, and convert the separators of Windows.
    let normalized = dep_info.replace("\\ ", "_").replace('\\', "/");
    let paths: Vec<_> = normalized.split_whitespace().collect();

    // The program's main file is always listed, so its path reveals the repository's root.
    let Some(root) = paths.iter().find_map(|path| path.strip_suffix(main_file)) else {
        return Vec::new();
    };
    let is_compiled = |file: &str| {
        // Cargo has compiled either the original file or its patched copy in the folder `out`.
        let original = format!("{root}{file}");
        let copy = format!("/out/{file}");
        paths.iter().any(|path| *path == original || path.ends_with(&copy))
    };
    files.iter().filter(|file| !is_compiled(file)).cloned().collect()
}

/// Rebuilds the program with the user's bug patched in, and reruns the same command line.
///
/// Returns the exit code of the rerun, or an error if the bug does not compile.
fn rebuild_and_rerun(bug: &OwnBug) -> Result<ExitCode, String> {
    let path = bug.path.display();
    let run_cargo = |command: &mut Command| {
        command.status().map_err(|error| format!("cannot run cargo: {error}; --bug needs it"))
    };

    // A separate build step distinguishes a compiler error from a failed check.
    eprintln!("building a copy of the engine with {path}");
    if !run_cargo(&mut cargo("build", bug))?.success() {
        return Err(format!(
            "{path}: the engine does not compile with this bug; correct the lines that start with \
             `+`. The errors above refer to a copy of src."
        ));
    }

    // Rerun with the same arguments. The program exits with 0, 1 or 2; anything else is a crash.
    let status = run_cargo(cargo("run", bug).arg("--").args(env::args_os().skip(1)))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 0..=EXIT_CANNOT_START) => Ok(ExitCode::from(code)),
        _ => Err(format!(
            "{path}: {} crashed ({status}); check the bug for endless recursion or allocation",
            bug.program.package
        )),
    }
}

/// Returns the command of cargo for a build of the program with all deliberate bugs.
pub fn cargo_with_bugs(subcommand: &str, program: Program, repository: &Path) -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(subcommand);
    cargo.args(["--quiet", "--release", "--package", program.package]);
    cargo.arg("--manifest-path").arg(repository.join("Cargo.toml"));
    if let Some(config) = program.cargo_config {
        cargo.arg("--config").arg(repository.join(config));
    }
    cargo.env("PLIMSOLL_BUGS", "all");
    // A bug file in the user's environment would replace the deliberate bugs.
    cargo.env_remove(PATH_VARIABLE).env_remove(HASH_VARIABLE);
    cargo
}

fn cargo(subcommand: &str, bug: &OwnBug) -> Command {
    let mut cargo = cargo_with_bugs(subcommand, bug.program, &bug.repository);
    cargo.env(PATH_VARIABLE, &bug.absolute_path).env(HASH_VARIABLE, &bug.hash);

    // Compile incrementally, because the user edits the bug often. With this changed profile, the
    // intermediate files also get their own names and do not replace those of the usual build.
    for package in ["plimsoll", bug.program.package] {
        cargo.arg("--config").arg(format!("profile.release.package.{package}.incremental=true"));
    }

    // Reuse the compiled dependencies of the usual build. Windows cannot: cargo would overwrite a
    // file with the name of the running program.
    let usual_target_dir = target_dir_of_this_program();
    if let Some(folder) = &usual_target_dir
        && !cfg!(windows)
    {
        cargo.env("CARGO_BUILD_BUILD_DIR", folder);
    }

    // The program with the bug gets its own folder, so that it never replaces the usual program.
    let parent = usual_target_dir.unwrap_or_else(|| bug.repository.join("target"));
    cargo.arg("--target-dir").arg(parent.join("own-bug"));
    cargo
}

/// Returns cargo's target folder that contains this program, or None if the program is installed.
fn target_dir_of_this_program() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let profile_folder = program.parent().filter(|folder| folder.join(".fingerprint").is_dir())?;
    profile_folder.parent().map(Path::to_owned)
}
