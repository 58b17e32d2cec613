//! Sets `cfg(deliberate_bugs)` if the engine is built with bugs; see `bugs/README.md`. Also names
//! the commit, for `--version` and for saved schedules.
//!
//! The build script of the models also compiles this file.

use std::env;
use std::path::Path;
use std::process::Command;

/// Follows the engine's `build.rs`, which ignores the variables outside a clone of the repository.
pub fn main() {
    let is_in_clone = Path::new("../bugs/copy_engine.rs").exists();
    if env::var("CARGO_PKG_NAME").is_ok_and(|name| name == "plimsoll-sim") {
        // A commit that leaves these sources alone causes no build.
        println!("cargo::rerun-if-changed=src\ncargo::rerun-if-changed=../src");
        let git = Command::new("git").args(["describe", "--always", "--dirty"]).output();
        let git = git.ok().filter(|git| git.status.success() && Path::new("../.git").exists());
        let commit = git.map(|git| format!(" ({})", String::from_utf8_lossy(&git.stdout).trim()));
        println!("cargo::rustc-env=PLIMSOLL_SIM_COMMIT={}", commit.unwrap_or_default());
    }
    for name in ["PLIMSOLL_BUGS", "PLIMSOLL_BUG"] {
        println!("cargo::rerun-if-env-changed={name}");
        if is_in_clone && env::var_os(name).is_some_and(|value| !value.is_empty()) {
            println!("cargo::rustc-cfg=deliberate_bugs");
        }
    }
}
