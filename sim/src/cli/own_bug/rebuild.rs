//! Rebuilds the simulator with the user's bug, and reruns the command line in that build.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};

use super::{HASH_VARIABLE, OwnBug, PATH_VARIABLE, Simulator};
use crate::cli::EXIT_CANNOT_START;
use crate::cli::mutants::cargo_with_bugs;

/// Rebuilds the simulator with the user's bug patched in, and reruns the same command line.
///
/// Returns the exit code of the rerun, or an error if the bug does not compile.
pub(super) fn rebuild_and_rerun(bug: &OwnBug) -> Result<ExitCode, String> {
    let path = bug.path.display();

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

fn run_cargo(command: &mut Command) -> Result<ExitStatus, String> {
    command.status().map_err(|error| format!("cannot run cargo: {error}; --bug needs it"))
}

fn cargo(subcommand: &str, bug: &OwnBug) -> Command {
    let mut cargo = cargo_with_bugs(subcommand);
    cargo.env(PATH_VARIABLE, &bug.absolute_path).env(HASH_VARIABLE, &bug.hash);
    cargo.arg("--manifest-path").arg(bug.repository.join("Cargo.toml"));
    if bug.simulator == Simulator::Madsim {
        cargo.arg("--config").arg(bug.repository.join("sim/madsim.toml"));
    }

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
