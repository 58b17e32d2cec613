//! Tests commands whose standard streams are closed from the start, and commands whose terminal
//! closes.
#![cfg(unix)]

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::{Output, Stdio};

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, Signal, command, plimsoll, signal};
use crate::support::wait::wait_until;

/// Runs a command line of a shell, where `$0` is the program.
fn typed(folder: &TempDir, line: &str) -> Output {
    command("sh", folder, &["-c", line, PLIMSOLL]).output().unwrap()
}

#[test]
fn closed_standard_output_is_an_error() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("s.lua"), "print('x')").unwrap();
    fs::write(folder.path().join("quiet.lua"), "local x = 1").unwrap();
    fs::write(folder.path().join("value.lua"), "1").unwrap();
    for (arguments, code) in [
        ("set app:records k v", 4),
        ("put kv:notes k v", 0),
        ("get app:records k", 4),
        ("get app:records k --raw", 4),
        ("get kv:notes k", 4),
        ("list app:records --json", 4),
        ("has app:records absent", 4),
        ("get app:records absent", 1),
        ("--version", 4),
        ("get --help", 4),
        ("run s.lua", 4),
        ("run --sandbox s.lua", 4),
        ("run quiet.lua", 0),
        ("repl <value.lua", 4),
        ("repl <quiet.lua", 0),
    ] {
        let output = typed(&folder, &format!("\"$0\" {arguments} >&-"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments}: {stderr}");
        assert_eq!(stderr.contains("standard output could not be written"), code == 4, "{stderr}");
    }
    assert_eq!(typed(&folder, "\"$0\" get app:records k").stdout, b"v\n");
    assert_eq!(typed(&folder, "\"$0\" get app:records k >/dev/null").status.code(), Some(0));
    assert_eq!(typed(&folder, "\"$0\" get app:records k <>/dev/null >&0").status.code(), Some(0));
}

#[test]
fn closed_standard_error_and_input_change_no_result() {
    let folder = TempDir::new().unwrap();
    assert_eq!(typed(&folder, "\"$0\" set app:records k v <&- 2>&-").stdout, b"true\n");
    let get = typed(&folder, "\"$0\" get app:records k <&- 2>&-");
    assert_eq!((get.status.code(), &*get.stdout), (Some(0), &b"v\n"[..]));
    let absent = typed(&folder, "\"$0\" get app:records absent <&- 2>&-");
    assert_eq!((absent.status.code(), &*absent.stdout), (Some(1), &b""[..]));
    // An empty value would replace the one that is there.
    let read = typed(&folder, "\"$0\" set app:records k - <&-");
    let stderr = String::from_utf8_lossy(&read.stderr);
    assert_eq!(read.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("standard input could not be read"), "{stderr}");
    assert_eq!(typed(&folder, "\"$0\" get app:records k").stdout, b"v\n");
}

#[cfg(target_os = "linux")]
#[test]
fn session_continues_if_standard_error_cannot_be_written() {
    let folder = TempDir::new().unwrap();
    let output = typed(&folder, r#"printf "error('no')\n1 + 1\n" | "$0" repl 2>/dev/full"#);
    assert_eq!((output.status.code(), &*output.stdout), (Some(1), &b"2\n"[..]));
}

#[test]
fn load_test_removes_its_keys_when_the_terminal_is_closed() {
    let folder = TempDir::new().unwrap();
    let keys = || plimsoll(&folder, &["list", "app:records"]).output().unwrap().stdout;
    let arguments = [
        "bench",
        "put",
        "--store",
        "app:records",
        "--seconds",
        "300",
        "--clients",
        "2",
        "--keys",
        "50",
    ];
    let mut bench = plimsoll(&folder, &arguments);
    // Under `nohup`, the child would inherit that hangups are ignored.
    // SAFETY: `signal` may be called between `fork` and `exec`.
    #[allow(unsafe_code)]
    unsafe {
        bench.pre_exec(|| {
            libc::signal(libc::SIGHUP, libc::SIG_DFL);
            Ok(())
        });
    }
    let mut bench = bench.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("it writes", || !keys().is_empty());
    // The shell and the system may both report the end of the terminal.
    signal(&bench, Signal::HUP);
    signal(&bench, Signal::HUP);
    let mut ended = None;
    wait_until("it ends", || {
        ended = bench.try_wait().unwrap();
        ended.is_some()
    });
    assert_eq!(ended.unwrap().code(), Some(129));
    assert_eq!(String::from_utf8_lossy(&keys()), "");
}

#[test]
fn load_test_under_nohup_survives_the_terminal() {
    let folder = TempDir::new().unwrap();
    let line = "trap '' HUP; \"$0\" bench put --store app:cache --seconds 1 --clients 1 & \
                for i in 1 2 3 4 5 6 7 8; do kill -HUP $!; sleep 0.1; done; wait $!";
    let output = typed(&folder, line);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("put clients=1"), "{output:?}");
}
