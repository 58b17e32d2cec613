//! The command line of `--bug`, up to the rebuild. A script replaces cargo, so nothing is compiled.
#![cfg(unix)]
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

/// Runs the program in a folder that counts as a clone. Returns the exit code and all output.
///
/// Cargo's first argument is `build` or `run`, which the shell executes as a file.
fn run_in_clone(arguments: &str) -> (Option<i32>, String) {
    let clone = tempfile::tempdir().unwrap();
    for (file, text) in [
        ("bugs/apply.rs", ""),
        ("sim/Cargo.toml", ""),
        ("src/core/types/limits.rs", "const LIMIT: u8 = 3;"),
        ("my.bug", "file: src/limits.rs\n- 3\n+ 4\n"),
        ("stale.bug", "file: src/limits.rs\n- 5\n+ 4\n"),
        ("build", ""),
        ("run", "cat \"$PLIMSOLL_BUG\"; echo \"$@\"; exit 1"),
    ] {
        let path = clone.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll-models"));
    command.args(arguments.split(' ')).current_dir(&clone).env("CARGO", "sh");
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn rerun_gets_the_bug_and_the_arguments_and_sets_the_exit_code() {
    for arguments in ["--bug my.bug", "raft --bug my.bug --bounds timeouts=1"] {
        let (code, text) = run_in_clone(arguments);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains("+ 4\n") && text.contains("--package plimsoll-models "), "{text}");
        assert!(text.contains(&format!(" -- {arguments}\n")), "{text}");
    }
}

#[test]
fn mistakes_are_reported_before_the_build() {
    for (arguments, expected) in [
        ("--bug absent.bug", "absent.bug: no such file"),
        ("--bug stale.bug", "does not contain `5`"),
        ("nothing --bug my.bug", "unknown model"),
        ("raft --bug my.bug --bounds messages=0", "messages=0"),
        ("collection --bug my.bug", "its own copy of the rules"),
        ("raft --bug my.bug --mutant restart-forgets-the-vote", "cannot be used with"),
    ] {
        let (code, text) = run_in_clone(arguments);
        assert_eq!(code, Some(2), "{text}");
        assert!(text.contains(expected) && !text.contains("building"), "{text}");
    }
}
