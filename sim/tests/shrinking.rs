//! The command line on a failure, from an empty folder: a small schedule, a short report, and a page.
#![cfg(unix)]
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use tempfile::{TempDir, tempdir};

/// Runs a command as the reports print it. Returns the exit code, stdout and stderr.
fn run(folder: &TempDir, command: &str) -> (i32, String, String) {
    let arguments = command.strip_prefix("plimsoll sim ").unwrap_or_else(|| panic!("{command}"));
    let shell = ["-c", &format!("exec \"$0\" {arguments}"), env!("CARGO_BIN_EXE_plimsoll-sim")];
    let output =
        Command::new("sh").args(shell).current_dir(folder).env_remove("CARGO").output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    (output.status.code().unwrap(), stdout, stderr)
}

#[test]
fn passing_run_is_drawn_on_request_even_if_it_is_weak() {
    let folder = tempdir().unwrap();
    let command = "plimsoll sim --replay '#scenario=calm&nodes=3&seconds=2' --page";
    let (code, text, _) = run(&folder, &format!("{command} 'a run.html'"));
    assert!(code == 0 && text.starts_with("page: 'a run.html'\nseeds=1 failed=0 weak=1"), "{text}");
    let page = fs::read_to_string(folder.path().join("a run.html")).unwrap();
    assert!(page.contains(r#""becomes the leader of term 2","s""#));
    assert_eq!(run(&folder, &format!("{command} 'a run.html/below'")).0, 1);
}

#[test]
fn hints_for_mutants_and_madsim_work_outside_a_clone() {
    let folder = tempdir().unwrap();
    let bugs =
        if cfg!(deliberate_bugs) { "--mutants --list" } else { "PLIMSOLL_BUGS=all cargo install" };
    for (arguments, expected_code, expected) in [
        ("--version", 0, "plimsoll-sim 0."),
        ("--help", 0, "Usage: plimsoll sim "),
        ("--mutant nothing", 2, bugs),
        ("madsim", 2, "In a clone of Plimsoll, run `cargo madsim`.\n"),
        ("--replay '#scenario=calm&nodes=9'", 2, "nodes: \"9\" is not a number from 1 to 7"),
    ] {
        let (code, stdout, stderr) = run(&folder, &format!("plimsoll sim {arguments}"));
        assert!(
            code == expected_code && (stdout + &stderr).contains(expected),
            "{arguments}: {stderr}"
        );
    }
}

#[cfg(deliberate_bugs)]
mod with_mutants {
    use super::*;

    const STALE_READ: &str = "plimsoll sim --mutant read-without-ReadIndex --replay \
        '#scenario=calm&nodes=3&seconds=4&random=on&fault=slot+16:+partition+set=20502+for_ms=3000'";

    fn after<'a>(text: &'a str, label: &str) -> &'a str {
        text.lines().find_map(|line| line.strip_prefix(label)).unwrap_or_else(|| panic!("{text}"))
    }

    #[test]
    fn shrinking_without_time_says_how_to_continue() {
        let folder = tempdir().unwrap();
        let (code, text, _) = run(&folder, &format!("{STALE_READ} --shrink 0s"));
        assert!(
            code == 1 && text.contains("the time ran out") && text.lines().count() <= 40,
            "{text}"
        );

        let (code, text, _) = run(&folder, after(&text, "shrink further: "));
        assert!(
            code == 1 && !text.contains("the time ran out") && text.lines().count() <= 40,
            "{text}"
        );
        assert!(text.contains("\nviolated invariant \"linearizable\""), "{text}");
        let page = fs::read_to_string(folder.path().join(after(&text, "page: "))).unwrap();
        assert!((2..=4).contains(&page.matches("class=track").count()), "{text}");

        let replay = after(&text, "replay: ");
        assert!(replay.starts_with("plimsoll sim --replay plimsoll-failures/"), "{replay}");
        assert_eq!(run(&folder, replay).0, 1);
        assert_eq!(run(&folder, replay.split(" --mutant").next().unwrap()).0, 0);
    }

    #[test]
    fn failure_is_reported_if_its_files_cannot_be_saved() {
        let folder = tempdir().unwrap();
        fs::write(folder.path().join("plimsoll-failures"), "").unwrap();
        let (code, json, errors) = run(&folder, &format!("{STALE_READ} --json"));
        assert!(code == 1 && errors.contains("--schedules"), "{errors}");
        assert!(
            json.contains(
                r#""page":null,"full_schedule":null,"schedule":null,"reproduce":"plimsoll sim"#
            ),
            "{json}"
        );
    }
}
