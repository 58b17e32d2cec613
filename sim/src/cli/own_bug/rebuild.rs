//! Rebuilds the simulator with the user's bug, and reruns the command line in that build.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use super::{HASH_VARIABLE, OwnBug, PATH_VARIABLE, Simulator};
use crate::cli::EXIT_CANNOT_START;
use crate::cli::mutants::cargo_with_bugs;

/// Returns the exit code of the rerun, or an error if the bug does not compile.
pub(super) fn rebuild_and_rerun(bug: &OwnBug) -> Result<ExitCode, String> {
    let path = bug.path.display();
    let status_of = |command: &mut Command| {
        command.status().map_err(|error| format!("cannot run cargo: {error}; --bug needs it"))
    };

    // A separate build step distinguishes a compiler error from a failed simulation.
    eprintln!("building a copy of the engine with {path}");
    if !status_of(&mut cargo("build", bug))?.success() {
        return Err(format!(
            "{path}: the engine does not compile with this bug; correct the lines that start with \
             `+`. The errors above refer to a copy of src."
        ));
    }
    let status = status_of(cargo("run", bug).arg("--").args(env::args_os().skip(1)))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 0..=EXIT_CANNOT_START) => Ok(ExitCode::from(code)),
        _ => Err(format!(
            "{path}: the simulator crashed ({status}); check the bug for endless recursion or \
             allocation"
        )),
    }
}

fn cargo(subcommand: &str, bug: &OwnBug) -> Command {
    let mut cargo = cargo_with_bugs(subcommand);
    cargo.env(PATH_VARIABLE, &bug.absolute_path).env(HASH_VARIABLE, &bug.hash);
    cargo.arg("--manifest-path").arg(bug.clone_root.join("Cargo.toml"));
    if bug.simulator == Simulator::Madsim {
        cargo.arg("--config").arg(bug.clone_root.join("sim/madsim.toml"));
    }

    // After an edit of the bug, rustc then compiles only the affected functions. The changed
    // profile also keeps this build from replacing the usual one in the shared folder.
    for package in ["plimsoll", "plimsoll-sim"] {
        cargo.arg("--config").arg(format!("profile.release.package.{package}.incremental=true"));
    }

    // The program with the bug gets its own folder, so that it never replaces the usual program.
    // The intermediate files stay in the usual folder, where the dependencies are already compiled.
    // On Windows, they would include a file with the name of the running program.
    let usual_folder = target_dir_of_this_program();
    if let Some(folder) = usual_folder.as_ref().filter(|_| !cfg!(windows)) {
        cargo.env("CARGO_BUILD_BUILD_DIR", folder);
    }
    let parent = usual_folder.unwrap_or_else(|| bug.clone_root.join("target"));
    cargo.arg("--target-dir").arg(parent.join("own-bug"));
    cargo
}

/// Returns cargo's target folder that contains this program, or None if the program is installed.
fn target_dir_of_this_program() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let profile_folder = program.parent().filter(|folder| folder.join(".fingerprint").is_dir())?;
    profile_folder.parent().map(Path::to_owned)
}
