//! `--bug FILE`: checks whether a simulator catches a bug that the user has written.
//!
//! The usual build checks the file, and then rebuilds the simulator from a copy of the engine that
//! contains only this bug. The bug replaces the correct code, so it can change any item. The new
//! build runs the seeds and prints the verdict. `--mutant` rebuilds it with all deliberate bugs.

mod format;
mod patch;
#[cfg(test)]
mod tests;

use std::path::{self, Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use plimsoll::explain::Suite;
use xxhash_rust::xxh3::xxh3_64;

use super::quote::{json_object, json_string, shell_word};

/// Exit code if the simulations could not start, for example because of an invalid argument.
pub(super) const EXIT_CANNOT_START: u8 = 2;
/// If the simulator misses a bug, it suggests another search with this many times as many seeds.
const MORE_SEEDS_FACTOR: u64 = 10;
/// Environment variable that passes the path of the user's bug file (a patch) to `build.rs`.
const PATH_VARIABLE: &str = "PLIMSOLL_BUG";
/// Environment variable with a hash of the source files, as patched by the user's bug file.
///
/// A new hash makes cargo rebuild the engine, even if the bug file has an old modification time.
const HASH_VARIABLE: &str = "PLIMSOLL_BUG_HASH";
/// Hash of the user's bug patch, if this program was compiled with one.
const COMPILED_BUG_HASH: Option<&str> =
    if cfg!(deliberate_bugs) { option_env!("PLIMSOLL_BUG_HASH") } else { None };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SimulatorKind {
    Sim,
    #[cfg_attr(not(madsim), allow(dead_code))]
    Madsim,
}

impl SimulatorKind {
    /// Returns how many seeds to try by default when searching for a bug that the user has planted.
    pub const fn seeds_for_own_bug(self) -> u64 {
        match self {
            Self::Sim => 200,
            Self::Madsim => 100,
        }
    }

    pub const fn suite(self) -> Suite {
        match self {
            Self::Sim => Suite("sim"),
            Self::Madsim => Suite("madsim"),
        }
    }

    pub fn command(self) -> String {
        self.suite().command()
    }
}

/// A bug that the user has written as a patch file, to check whether the simulator catches it.
#[derive(Debug)]
struct OwnBug {
    simulator: SimulatorKind,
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
pub(super) fn try_bug(
    simulator: SimulatorKind,
    path: &Path,
    prints_json: bool,
    simulate: impl FnOnce() -> Verdict,
) -> Result<ExitCode, String> {
    let bug = OwnBug::load(simulator, path)?;
    let verdict = if bug.affects_simulator() {
        // The user's bug is a source patch, so only a program that was built with it can test it.
        let Some(compiled_hash) = COMPILED_BUG_HASH else {
            return rebuild_and_rerun(&bug);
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
pub(super) fn argument(path: &Path) -> String {
    let path = path.to_string_lossy();
    // After a space, a path that starts with a hyphen would count as an option.
    let separator = if path.starts_with('-') { '=' } else { ' ' };
    format!(" --bug{separator}{}", shell_word(&path))
}

impl OwnBug {
    /// Reads the user's bug file, and checks that its changes apply to the repository's sources.
    fn load(simulator: SimulatorKind, path: &Path) -> Result<Self, String> {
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
        let dep_info = env::current_exe().and_then(|it| fs::read_to_string(it.with_extension("d")));
        Ok(Self {
            simulator,
            path: path.to_owned(),
            absolute_path: path::absolute(path).map_err(|e| format!("{}: {e}", path.display()))?,
            repository,
            hash,
            uncompiled_files: absent_from(&dep_info.unwrap_or_default(), &changed_files),
            changed_files,
        })
    }

    /// Returns true if the bug changes at least one file that is compiled into the simulator.
    fn affects_simulator(&self) -> bool {
        self.uncompiled_files != self.changed_files
    }
}

/// Returns the `files` that a dep-info file lacks. Without that file, all count as compiled.
fn absent_from(dep_info: &str, files: &[String]) -> Vec<String> {
    // Cargo's dep-info file lists the compiled sources, separated by spaces. Mask the escaped
    // spaces within paths, and convert the separators of Windows.
    let normalized = dep_info.replace("\\ ", "_").replace('\\', "/");
    let paths: Vec<_> = normalized.split_whitespace().collect();

    // The simulator's main file is always listed, so its path reveals the repository's root.
    let Some(root) = paths.iter().find_map(|path| path.strip_suffix("sim/src/main.rs")) else {
        return Vec::new();
    };
    let is_compiled = |file: &str| {
        // Cargo has compiled either the original file or its patched copy in the folder `out`.
        let (original, copy) = (format!("{root}{file}"), format!("/out/{file}"));
        paths.iter().any(|path| *path == original || path.ends_with(&copy))
    };
    files.iter().filter(|file| !is_compiled(file)).cloned().collect()
}

/// Rebuilds the simulator with the user's bug patched in, and reruns the same command line.
///
/// Returns the exit code of the rerun, or an error if the bug does not compile.
fn rebuild_and_rerun(bug: &OwnBug) -> Result<ExitCode, String> {
    let path = bug.path.display();
    let run_cargo = |command: &mut Command| {
        command.status().map_err(|error| format!("cannot run cargo: {error}; --bug needs it"))
    };

    // A separate build step distinguishes a compiler error from a failed simulation.
    eprintln!("building a copy of the engine with {path}");
    if !run_cargo(&mut cargo("build", bug))?.success() {
        return Err(format!(
            "{path}: the engine does not compile with this bug; correct the lines that start with \
             `+`. The errors above refer to a copy of src."
        ));
    }

    // Rerun with the same arguments. The simulator exits with 0, 1 or 2; anything else is a crash.
    let status = run_cargo(cargo("run", bug).arg("--").args(env::args_os().skip(1)))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 0..=EXIT_CANNOT_START) => Ok(ExitCode::from(code)),
        _ => Err(format!(
            "{path}: the simulator crashed ({status}); check the bug for endless recursion or \
             allocation"
        )),
    }
}

/// Rebuilds the simulator with all deliberate bugs, and reruns the same command line.
pub(super) fn rerun_with_all_bugs(simulator: SimulatorKind) -> Result<ExitCode, String> {
    let repository = Suite::repository().ok_or(
        "this program was installed without the deliberate bugs; in a clone of Plimsoll, run \
         PLIMSOLL_BUGS=all cargo install --locked --path sim",
    )?;
    let mut cargo = cargo_with_bugs("run", simulator, &repository);
    // The build has its own folder, so that it does not replace the usual build.
    cargo.arg("--target-dir").arg(repository.join(match simulator {
        SimulatorKind::Sim => "target/mutants",
        SimulatorKind::Madsim => "target/madsim-mutants",
    }));
    let status = cargo.arg("--").args(env::args_os().skip(1)).status();
    let code = status.map_err(|error| format!("cargo can't be run: {error}"))?.code();
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

fn cargo_with_bugs(subcommand: &str, simulator: SimulatorKind, repository: &Path) -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(subcommand);
    cargo.args(["--quiet", "--release", "--package", "plimsoll-sim"]);
    cargo.arg("--manifest-path").arg(repository.join("Cargo.toml"));
    if simulator == SimulatorKind::Madsim {
        cargo.arg("--config").arg(repository.join("sim/madsim.toml"));
    }
    cargo.env("PLIMSOLL_BUGS", "all");
    // A bug file in the user's environment would replace the deliberate bugs.
    cargo.env_remove(PATH_VARIABLE).env_remove(HASH_VARIABLE);
    cargo
}

fn cargo(subcommand: &str, bug: &OwnBug) -> Command {
    let mut cargo = cargo_with_bugs(subcommand, bug.simulator, &bug.repository);
    cargo.env(PATH_VARIABLE, &bug.absolute_path).env(HASH_VARIABLE, &bug.hash);

    // Compile incrementally, because the user edits the bug often. With this changed profile, the
    // intermediate files also get their own names and do not replace those of the usual build.
    for package in ["plimsoll", "plimsoll-sim"] {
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

/// Overall result of a series of simulations, which shows whether they have caught a bug.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Verdict {
    /// Number of finished runs.
    pub runs: u64,
    pub first_violation: Option<Catch>,
    /// True if a simulation has failed, or if the simulations have tested too little.
    pub has_failed: bool,
    /// True if the command has replayed one recorded run (`--replay`) instead of running seeds.
    pub is_replay: bool,
}

/// First failure in a series of simulations: the violated invariant, and how many runs it took.
#[derive(Clone, Copy, Debug)]
pub(super) struct Catch {
    pub invariant: &'static str,
    /// Number of runs up to and including the failed one, in the order of their seeds.
    pub runs: u64,
}

impl Verdict {
    pub const fn exit_code(self) -> ExitCode {
        if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    /// Reports whether the simulator has caught the bug and, if not, which commands to try next.
    fn to_text(self, bug: &OwnBug) -> String {
        let mut text = self.summary(bug);
        for (purpose, command) in self.next_steps(bug) {
            text += &format!("\n{purpose}: {command}");
        }
        text
    }

    fn to_json(self, bug: &OwnBug) -> String {
        let (invariant, seeds_tried) = match self.first_violation {
            Some(catch) => (json_string(catch.invariant), catch.runs),
            None => ("null".to_owned(), self.runs),
        };
        let steps = self.next_steps(bug);
        let commands: Vec<_> = steps.iter().map(|(_, command)| json_string(command)).collect();
        json_object(&[
            ("bug", json_string(&bug.path.to_string_lossy())),
            ("caught", self.first_violation.is_some().to_string()),
            ("promise", invariant), // The JSON format calls an invariant a "promise".
            ("seeds", seeds_tried.to_string()),
            ("answer", json_string(&self.summary(bug))),
            ("try", format!("[{}]", commands.join(","))),
        ])
    }

    fn summary(self, bug: &OwnBug) -> String {
        let path = bug.path.display();
        if let Some(Catch { invariant, runs }) = self.first_violation {
            let after_runs = self.describe_runs("after", runs);
            return format!("Caught: {path} violates the invariant \"{invariant}\" {after_runs}.");
        }

        // The user's bug is a patch. It has no effect in files that the simulator does not compile.
        let uncompiled_files = bug.uncompiled_files.join(", ");
        let reason = format!("{} does not compile {uncompiled_files}", bug.simulator.command());
        if !bug.affects_simulator() {
            return format!("Not caught: {reason}, so no seed can find {path}.");
        }

        let in_runs = self.describe_runs("in", self.runs);
        let mut text = format!("Not caught: {path} violates no invariant {in_runs}.");
        if !bug.uncompiled_files.is_empty() {
            text += &format!(" Part of the bug has no effect: {reason}.");
        }
        if self.has_failed {
            text += " The command still fails, because the runs tested too little (see above).";
        }
        text
    }

    fn describe_runs(self, preposition: &str, count: u64) -> String {
        if self.is_replay {
            return "in the replayed run".to_owned();
        }
        format!("{preposition} {count} {}", if count == 1 { "seed" } else { "seeds" })
    }

    /// Returns labeled commands that may still catch a bug that the simulator has missed.
    fn next_steps(self, bug: &OwnBug) -> Vec<(&'static str, String)> {
        let is_caught = self.first_violation.is_some();
        if is_caught {
            return Vec::new();
        }
        let (command, bug_flag) = (bug.simulator.command(), argument(&bug.path));
        let mut steps = Vec::new();
        if bug.affects_simulator() {
            let seeds = (self.runs * MORE_SEEDS_FACTOR).max(bug.simulator.seeds_for_own_bug());
            steps.push(("try more seeds", format!("{command}{bug_flag} --seeds {seeds}")));
        }

        // Suggest the other simulator. `cargo madsim` compiles a superset of the files of
        // `cargo sim`, so a bug that does not affect the former cannot affect the latter.
        if bug.simulator == SimulatorKind::Sim {
            steps.push(("try complete nodes", format!("cargo madsim{bug_flag}")));
        } else if bug.affects_simulator() {
            steps.push(("try the engine alone", format!("cargo sim{bug_flag}")));
        }

        // Suggest the ordinary tests. Skip the `mutant` tests, which need other bugs.
        let path = shell_word(&bug.absolute_path.to_string_lossy());
        let tests = "cargo test -p plimsoll -- --skip mutant";
        steps.push(("try the tests", format!("{PATH_VARIABLE}={path} {tests}")));
        steps
    }
}
