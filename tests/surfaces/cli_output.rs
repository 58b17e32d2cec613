//! Tests the output of the command line to terminals, pipes and files, and output that cannot be
//! written.
#![cfg(unix)]

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, plimsoll, terminal_command};
use crate::support::wait::retry;

fn run(folder: &TempDir, arguments: &[&str]) -> Output {
    let output = plimsoll(folder, arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    output
}

/// Exit code of a program that has to end soon.
fn exit_code(mut child: Child) -> Option<i32> {
    let status = retry(Duration::from_secs(30), || child.try_wait().unwrap().ok_or(()));
    child.kill().unwrap();
    status.expect("the program ends by itself").code()
}

#[cfg(target_os = "linux")]
#[test]
fn full_disk_under_standard_output_is_an_error() {
    let folder = TempDir::new().unwrap();
    std::fs::write(folder.path().join("app.yaml"), "version: '1.0'\nnamespace: app\nentries: []\n")
        .unwrap();
    run(&folder, &["set", "app:records", "k", "v"]);
    run(&folder, &["put", "kv:notes", "k", "v"]);
    for arguments in [
        &["get", "app:records", "k"][..],
        &["get", "app:records", "k", "--raw"],
        &["get", "kv:notes", "k"],
        &["get", "kv:notes", "k", "--raw"],
        &["entry", "app:records", "k", "--json"],
        &["list", "app:records"],
        &["list", "kv:notes", "--all", "--json"],
        &["has", "app:records", "absent"],
        &["set", "app:records", "k", "w"],
        &["delete", "app:records", "--prefix", "none"],
        &["copy", "app:records", "kv:copy"],
        &["info", "app:records"],
        &["init", "cluster"],
        &["check-config", "app.yaml"],
        &["completions", "bash"],
        &["--version"],
        &["get", "--help"],
    ] {
        let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
        let output = plimsoll(&folder, arguments).stdout(full()).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(4), "{arguments:?}: {stderr}");
        assert!(stderr.contains("standard output could not be written: No space"), "{stderr}");
    }
    let full = Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    let absent = plimsoll(&folder, &["get", "app:records", "x"]).stderr(full).output().unwrap();
    assert_eq!(absent.status.code(), Some(1), "lost messages change no exit code");
}

#[test]
fn listing_ends_quietly_when_its_reader_ends() {
    let folder = TempDir::new().unwrap();
    for number in 0..3 {
        let value = "v".repeat(100_000);
        run(&folder, &["set", "app:records", &format!("k{number}"), &value]);
    }
    let mut child = plimsoll(&folder, &["list", "app:records", "--all"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0; 10]).unwrap();
    let mut stderr = child.stderr.take().unwrap();
    assert_eq!(exit_code(child), Some(0));
    assert_eq!(std::io::read_to_string(&mut stderr).unwrap(), "");
}

#[test]
fn watch_ends_when_its_reader_ends_though_nothing_changes() {
    let folder = TempDir::new().unwrap();
    let mut child = plimsoll(&folder, &["watch", "app:deployments"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("watching"), "{line}");
    assert_eq!(child.try_wait().unwrap(), None, "the reader is still there");
    drop(child.stdout.take());
    assert_eq!(exit_code(child), Some(0));
}

#[test]
fn pipes_get_stored_bytes_unchanged() {
    let folder = TempDir::new().unwrap();
    let key = "a\x1b[31mred\x07\u{9b}";
    for store in ["app:records", "kv:notes"] {
        run(&folder, &["set", store, key, "\x1b[1m\r"]);
        let listed = run(&folder, &["list", store]).stdout;
        assert!(listed.starts_with(format!("{key}\t").as_bytes()), "{listed:?}");
        assert_eq!(run(&folder, &["get", store, key]).stdout, b"\x1b[1m\r\n");
        assert_eq!(run(&folder, &["get", store, key, "--raw"]).stdout, b"\x1b[1m\r");
        let entry = String::from_utf8(run(&folder, &["entry", store, key]).stdout).unwrap();
        assert!(entry.contains(key) && entry.contains("\x1b[1m\r"), "{entry:?}");
    }
    run(&folder, &["set", "app:records", "n", "5", "--json"]);
    assert_eq!(run(&folder, &["get", "app:records", "n", "--raw"]).stdout, b"5");
}

/// Output of a command on a terminal.
fn on_terminal(folder: &TempDir, arguments: &[&str]) -> String {
    let (mut pty, pts) = pty_process::blocking::open().unwrap();
    let child = terminal_command(PLIMSOLL, folder, arguments).spawn(pts).unwrap();
    let mut output = Vec::new();
    let mut buffer = [0; 4_096];
    // The terminal of a program that has ended returns an error.
    while let Ok(count @ 1..) = pty.read(&mut buffer) {
        output.extend_from_slice(&buffer[..count]);
    }
    assert_eq!(exit_code(child), Some(0), "{arguments:?}");
    String::from_utf8(output).unwrap().replace("\r\n", "\n")
}

#[test]
fn import_mentions_fencing_tokens_that_it_cannot_raise() {
    let folder = TempDir::new().unwrap();
    // Only the first import founds the folder. The last store has no locks.
    for (target, is_mentioned) in
        [("app:deployments", false), ("app:deployments", true), ("app:records", false)]
    {
        let output = on_terminal(&folder, &["import", target, "/dev/null"]);
        assert_eq!(output.contains("fencing tokens"), is_mentioned, "{output}");
    }
    for command in ["copy", "import"] {
        assert!(on_terminal(&folder, &[command, "--help"]).contains("fencing tokens"));
    }
}

#[test]
fn stored_text_does_not_control_a_terminal() {
    let folder = TempDir::new().unwrap();
    let (key, value) = ("a\x1b[31m\nb", "\x1b]0;title\x07\u{9b}1m\nline\ttwo");
    for (store, rest) in [("app:records", "\"v\""), ("kv:notes", "-\t-")] {
        run(&folder, &["set", store, key, "v"]);
        assert_eq!(on_terminal(&folder, &["list", store]), format!("$'a\\033[31m\\nb'\t{rest}\n"));
        run(&folder, &["set", store, key, value]);
        let shown = "\\x1b]0;title\\x07\\u009b1m\nline\ttwo\n";
        assert_eq!(on_terminal(&folder, &["get", store, key]), shown);
        let json = on_terminal(&folder, &["entry", store, key, "--json"]);
        assert!(!json.trim_end().contains(char::is_control), "{json:?}");
        assert!(on_terminal(&folder, &["get", store, key, "--raw"]).contains('\x1b'), "on request");
    }
}
