//! Checks the output and the exit codes of `cargo models`.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use tempfile::{TempDir, tempdir};

/// Runs the program outside the repository, as if it were installed.
fn run_cli(arguments: &str) -> Output {
    run_in(&tempdir().unwrap(), arguments)
}

fn run_in(folder: &TempDir, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll-models"));
    // An underscore stands for a space in the name of a mutant.
    command.args(arguments.split_whitespace().map(|word| word.replace('_', " ")));
    command.current_dir(folder).output().unwrap()
}

fn last_line(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).lines().last().unwrap().to_owned()
}

/// Removes the duration from a result line, because the duration differs between runs.
fn without_duration(line: &str) -> String {
    line.split(' ').filter(|word| !word.starts_with("time=")).collect::<Vec<_>>().join(" ")
}

#[test]
fn refuted_mutant_is_reported_after_its_counterexample() {
    let name = "tombstone-is-dropped-once-one-other-member-has-it";
    let output = run_cli(&format!("collection --mutant {name}"));
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("   1  n0 "), "{text}");
    let last = without_duration(&last_line(&output));
    assert!(last.starts_with(&format!("collection mutant={name} unique=")), "{last}");
    assert!(last.ends_with(" depth=4 refuted"), "{last}");
    assert!(!text.contains("violated"), "{text}");
    assert!(output.stderr.is_empty(), "no progress without a terminal");
}

#[cfg(deliberate_bugs)]
#[test]
fn counterexample_of_the_manuals_mutant_is_printed_and_saved() {
    let (_, example) =
        include_str!("../../docs/models.md").split_once("$ plimsoll models ").unwrap();
    let (arguments, rest) = example.split_once('\n').unwrap();
    let (expected, _) = rest.split_once("```").unwrap();
    let folder = tempdir().unwrap();
    let text = String::from_utf8(run_in(&folder, arguments).stdout).unwrap();

    // Several counterexamples are equally short, and differ in the names of the nodes.
    let without_names = |text: &str| text.replace(['0', '1', '2'], "");
    assert!(without_names(&text).starts_with(&without_names(expected)), "{text}");
    let path = expected.split_whitespace().find(|word| word.ends_with(".script")).unwrap();
    let script = std::fs::read_to_string(folder.path().join(path));
    assert!(script.unwrap().starts_with("nodes 3 voters 3\n"));
}

#[cfg(not(deliberate_bugs))]
#[test]
fn engine_bug_is_rejected_by_a_build_without_it() {
    let output = run_cli("raft --mutant restart-forgets-the-vote");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("PLIMSOLL_BUGS=all"));
}

#[test]
fn surviving_mutant_fails_the_command() {
    let name = "replica-without-data-accepts-reads-and-writes";
    let output = run_cli(&format!("collection --mutant {name} --bounds puts=1,plain=2"));
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(" survived\n"), "{text}");
}

#[test]
fn model_without_the_expected_events_fails_the_command() {
    let output = run_cli("collection --bounds puts=1,plain=2");
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("it never happened that a tombstone is collected"), "{text}");
    assert!(text.contains(" violated\n"), "{text}");
}

#[test]
fn rerun_command_keeps_the_bounds() {
    for arguments in [
        "collection --bounds puts=1,plain=2",
        "collection --mutant replica-without-data-accepts-reads-and-writes --bounds puts=1,plain=2",
    ] {
        let hint = String::from_utf8(run_cli(arguments).stderr).unwrap();
        assert_eq!(hint, format!("again: plimsoll models {arguments}\n"));
    }
}

#[test]
fn valid_model_is_reported_in_the_last_line() {
    let output = run_cli("collection --bounds puts=1,deletes=1,plain=2 --progress");
    assert_eq!(output.status.code(), Some(0));
    let last = without_duration(&last_line(&output));
    assert!(last.starts_with("collection unique=") && last.ends_with(" holds"), "{last}");
}

/// A running explorer, which ends with its test.
struct Explorer(Child);

impl Drop for Explorer {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn http_get(address: &str, path: &str) -> String {
    // The explorer prints its address shortly before it listens.
    let connect =
        |_| TcpStream::connect(address).map_err(|_| std::thread::sleep(Duration::from_millis(20)));
    let mut stream = (0..500).map(connect).find_map(Result::ok).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn explorer_serves_the_invariants_and_the_first_events() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll-models"));
    command.args(["conditional_write", "--explore", "--port", "0"]).stdout(Stdio::piped());
    let mut explorer = Explorer(command.spawn().unwrap());
    let url = BufReader::new(explorer.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    assert!(url.starts_with("http://127.0.0.1:"), "{url}");
    let address = url.trim_start_matches("http://");

    for (path, expected) in [("/", "<html"), ("/.status", "applied-once"), ("/.states/0", "Send")] {
        let response = http_get(address, path);
        assert!(response.contains(expected), "{path}: {response}");
    }
}

#[test]
fn explorer_reports_a_taken_port() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let output = run_cli(&format!("raft --explore --port {}", address.port()));
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(
        error.starts_with(&format!("error: --explore: cannot listen on {address}: ")),
        "{error}"
    );
    assert!(output.stdout.is_empty());
}

#[test]
fn unknown_arguments_are_rejected() {
    for arguments in [
        "nothing",
        "collection --mutant nothing",
        "exchange --mutant replica-without-data-accepts-reads-and-writes",
        "collection --bounds x=1",
        "exchange --bounds empty=1",
        "lww-map --mutant no-walk",
        "raft --bounds messages=0",
        "raft --port 1",
        "membership --bounds promotions=1",
        "",
    ] {
        let output = run_cli(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments}");
        assert!(!output.stderr.is_empty());
    }
}

#[test]
fn list_has_mutants_only_on_request() {
    let names = ["lww-map", "exchange", "no walk", "ties by arrival"];
    for (arguments, expected) in
        [("--list", 0..2), ("exchange --list", 1..3), ("--all --list", 0..4)]
    {
        let text = String::from_utf8(run_cli(arguments).stdout).unwrap();
        let listed: Vec<_> =
            names.into_iter().filter(|it| text.contains(&format!("  {it}  "))).collect();
        assert_eq!(listed, names[expected], "{text}");
    }
}

#[test]
fn bounds_without_an_event_do_not_hold() {
    let output = run_cli("raft --bounds timeouts=0");
    assert!(
        output.status.code() == Some(1) && last_line(&output).ends_with(" untested"),
        "{output:?}"
    );
}

#[test]
fn counterexample_has_a_page() {
    let folder = tempdir().unwrap();
    assert!(run_in(&folder, "lww-map --mutant last_arrival_wins --page a.html").status.success());
    let page = std::fs::read_to_string(folder.path().join("a.html")).unwrap();
    for part in
        ["Violated: buried", "plimsoll models lww-map --mutant", r#"["step 2","n0","gets L1","sg""#]
    {
        assert!(page.contains(part), "no {part}: {page}");
    }
}
