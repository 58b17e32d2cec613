//! The command line of `--bug`, up to the rebuild. A script replaces cargo, so nothing is compiled.
#![cfg(unix)]
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Creates a folder that counts as a clone, with the bug `notes/my.bug` and a script for cargo.
///
/// Cargo's first argument is `build` or `run`, which the shell executes as a file in `notes`.
fn new_clone(name: &str, build: &str, run: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    for (file, text) in [
        ("bugs/apply.rs", ""),
        ("sim/Cargo.toml", ""),
        ("src/core/types/limits.rs", "const LIMIT: u8 = 3;"),
        ("notes/my.bug", "file: src/limits.rs\n- 3\n+ 4\n"),
        ("notes/build", build),
        ("notes/run", run),
    ] {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), text).unwrap();
    }
    root.join("notes")
}

/// Returns the exit code, and stdout followed by stderr.
fn simulate(folder: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll-sim"));
    let output = command.args(arguments).current_dir(folder).env("CARGO", "sh").output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn rerun_gets_the_bug_and_the_arguments_and_sets_the_exit_code() {
    let folder = new_clone("bug-rerun", "", "cat \"$PLIMSOLL_BUG\"; echo \"$@\"; exit 1");
    let (code, text) = simulate(&folder, &["--bug", "my.bug", "--seed", "7"]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("+ 4\n") && text.contains(" -- --bug my.bug --seed 7\n"), "{text}");
}

#[test]
fn compiler_error_is_shown_and_exits_with_2() {
    let folder = new_clone("bug-compiler", "echo mismatched types >&2; exit 101", "");
    let (code, text) = simulate(&folder, &["--bug", "my.bug"]);
    assert_eq!(code, Some(2), "{text}");
    assert!(
        text.contains("mismatched types\nerror: my.bug: the engine does not compile"),
        "{text}"
    );
}

#[test]
fn mistakes_are_reported_before_the_build() {
    let clone = new_clone("bug-mistakes", "", "");
    for (folder, arguments, expected) in [
        (&*clone, &["--bug", "absent.bug"][..], "absent.bug: no such file"),
        (&clone, &["--bug", "."], ".: not a regular file"),
        (&clone, &["--bug", "my.bug", "--scenario", "absent"], "no scenario"),
        (&clone, &["--bug", "my.bug", "--mutants"], "cannot be used with"),
        (&clone, &["--bug", "my.bug", "--mutant", "tick counts twice"], "cannot be used with"),
        (Path::new("/"), &["--bug", "my.bug"], "needs a clone"),
    ] {
        let (code, text) = simulate(folder, arguments);
        assert_eq!(code, Some(2), "{text}");
        assert!(text.contains(expected) && !text.contains("building"), "{text}");
    }
}
