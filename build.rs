//! Prepares a build.
//!
//! Lua modules written in C find Lua's functions in the binary. Release builds contain the name of
//! their commit. With the feature `mutants`, the library is built from a copy of the sources that
//! contains the deliberate bugs of `bugs/`, or only the bug in the file that `PLIMSOLL_BUG` names.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

// The published crate lacks the bugs and the simulator.
#[cfg(feature = "mutants")]
#[path = "bugs/apply.rs"]
mod bugs;
#[cfg(feature = "mutants")]
#[path = "sim/src/cli/own_bug/format.rs"]
mod format;
#[cfg(feature = "mutants")]
#[path = "sim/src/cli/own_bug/patch.rs"]
mod patch;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "mutants")]
    copy_sources_with_bugs();
    if env::var_os("CARGO_FEATURE_CLI").is_none() {
        return;
    }
    if env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Some(commit) = commit()
    {
        println!("cargo::rustc-env=PLIMSOLL_COMMIT={commit}");
    }
    // Only Lua's symbols: with -rdynamic the linker would keep every public function of every crate.
    let argument = match env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("macos") => "-Wl,-exported_symbol,_lua*",
        Ok("linux" | "freebsd" | "netbsd" | "openbsd" | "dragonfly") => {
            "-Wl,--export-dynamic-symbol=lua*"
        }
        // On Windows modules look for Lua in a DLL, not in the program.
        _ => return,
    };
    println!("cargo::rustc-link-arg-bins={argument}");
}

#[cfg(feature = "mutants")]
fn copy_sources_with_bugs() {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-changed=bugs");
    println!("cargo::rerun-if-env-changed=PLIMSOLL_BUG");
    println!("cargo::rerun-if-env-changed=PLIMSOLL_BUG_HASH");
    let own_bug = env::var_os("PLIMSOLL_BUG").filter(|path| !path.is_empty());
    let own_bug = own_bug.as_deref().map(Path::new);
    if let Some(path) = own_bug {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    let target = env::var_os("OUT_DIR").expect("cargo sets the variable");
    if let Err(error) = bugs::copy_with_bugs(Path::new("."), Path::new(&target), own_bug) {
        println!("cargo::error={}", error.replace('\n', "\ncargo::error="));
    }
}

/// Returns the commit of the sources, or None if neither a repository nor a package of cargo names it.
fn commit() -> Option<String> {
    if let Ok(info) = fs::read_to_string(".cargo_vcs_info.json") {
        let (_, commit) = info.split_once("\"sha1\": \"")?;
        return Some(commit.get(..COMMIT_DIGITS)?.to_owned());
    }
    // A repository in a folder above would be that of a packager.
    if !Path::new(".git").exists() {
        return None;
    }
    for path in ["src", "Cargo.toml", &git(&["rev-parse", "--git-path", "logs/HEAD"])?] {
        println!("cargo::rerun-if-changed={path}");
    }
    let commit = git(&["rev-parse", "HEAD"])?;
    let changes = git(&["status", "--porcelain", "--", "src", "Cargo.toml", "build.rs"])?;
    let modified = if changes.is_empty() { "" } else { ", modified" };
    Some(commit.get(..COMMIT_DIGITS)?.to_owned() + modified)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = output.status.success().then(|| String::from_utf8(output.stdout).ok())??;
    Some(text.trim().to_owned())
}

const COMMIT_DIGITS: usize = 12;
