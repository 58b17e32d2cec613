//! Prepares a build.
//!
//! Lua modules written in C find Lua's functions in the binary. Release builds contain the name of
//! their commit. With `PLIMSOLL_BUGS=all`, the library is built from a copy of the sources that
//! contains the deliberate bugs of `bugs/`. With `PLIMSOLL_BUG=FILE`, the copy contains only the bug
//! in that file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Source of the program that writes the copy with the bugs. The published crate lacks this file.
const COPY_PROGRAM: &str = "bugs/copy_engine.rs";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if Path::new(COPY_PROGRAM).exists()
        && let Err(error) = add_bugs_if_requested()
    {
        println!("cargo::error={}", error.replace('\n', "\ncargo::error="));
    }
    // Only our own simulator replaces the operating system, not every program that uses madsim.
    let needed = ["CFG_MADSIM", "FEATURE_SIMULATION", "FEATURE_NODE", "FEATURE_STORE"];
    if needed.iter().all(|name| env::var_os(format!("CARGO_{name}")).is_some()) {
        println!("cargo::rustc-cfg=simulated");
    }
    if env::var_os("CARGO_FEATURE_CLI").is_none() {
        return;
    }
    if env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Some(commit) = commit()
    {
        println!("cargo::rustc-env=PLIMSOLL_COMMIT={commit}");
    }
    // A static program loads no modules, and some linkers for it reject the argument.
    if env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static")) {
        return;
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

/// Writes the copy of the sources with bugs, if an environment variable requests it.
fn add_bugs_if_requested() -> Result<(), String> {
    let own_bug = variable("PLIMSOLL_BUG");
    match variable("PLIMSOLL_BUGS") {
        Some(value) if value != "all" => {
            return Err(format!("PLIMSOLL_BUGS: unknown value {value:?}; set `all`, or unset it"));
        }
        None if own_bug.is_none() => return Ok(()),
        _ => {}
    }
    println!("cargo::rustc-cfg=deliberate_bugs");
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-changed=bugs");
    println!("cargo::rerun-if-changed=sim/src/cli/own_bug");
    println!("cargo::rerun-if-env-changed=PLIMSOLL_BUG_HASH");
    if let Some(path) = &own_bug {
        println!("cargo::rerun-if-changed={}", path.display());
        // The bug is always active, so a forgotten variable would give a broken program.
        if env::var_os("CARGO_FEATURE_CLI").is_some() {
            println!("cargo::warning=PLIMSOLL_BUG: this build contains {}", path.display());
        }
    }

    // The program is not a module of this script, so that builds without bugs never compile it.
    let target = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets the variable"));
    let program = target.join("copy_engine").with_extension(env::consts::EXE_EXTENSION);
    let rustc = env::var_os("RUSTC").expect("cargo sets the variable");
    run(Command::new(rustc).args(["--edition=2024", COPY_PROGRAM, "-o"]).arg(&program))?;
    run(Command::new(program).arg(target).args(own_bug))
}

/// Returns an environment variable, or None if it is unset or empty. A change reruns this script.
fn variable(name: &str) -> Option<OsString> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Runs a program. The error contains its standard error.
fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim_end().to_owned())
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
