//! Tests `plimsoll check-history` as a user runs it: verdicts, exit codes and invalid input.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

/// Exit code, standard output, standard error.
fn run(arguments: &[&str], stdin: &str) -> (i32, String, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_plimsoll"))
        .arg("check-history")
        .args(arguments)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that reads no input may be gone already.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

const RIGHT: &str = "history_with_every_operation_is_linearizable.jsonl";
const WRONG: &str = "two_writes_require_the_same_version_and_both_succeed.jsonl";

#[test]
fn a_linearizable_history_exits_with_zero() {
    let right = (0, "linearizable: 10 calls, 3 deliveries; the order was verified\n".to_owned());
    let (code, stdout, stderr) = run(&[RIGHT], "");
    assert_eq!((code, stdout), right, "{stderr}");
    let text = std::fs::read_to_string(Path::new("tests/histories").join(RIGHT)).unwrap();
    let (code, stdout, stderr) = run(&["-"], &text);
    assert_eq!((code, stdout), right, "{stderr}");
    let (code, stdout, _) = run(&[RIGHT, "--json"], "");
    let verdict = "{\"verdict\":\"linearizable\",\"calls\":10,\"deliveries\":3}\n";
    assert_eq!((code, stdout.as_str()), (0, verdict));
}

#[test]
fn non_linearizable_history_exits_with_one_and_the_reason() {
    let (code, stdout, stderr) = run(&[WRONG], "");
    assert_eq!((code, stderr.as_str()), (1, ""));
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(lines[0], "not linearizable: two writes required v1 of \"x\", and both succeeded");
    assert_eq!(lines.len(), 3, "{stdout}");
    let (code, stdout, _) = run(&[WRONG, "--json"], "");
    assert_eq!(code, 1);
    let json: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(json["verdict"], "violated");
    assert_eq!(json["calls"].as_array().unwrap().len(), 2);
    assert_eq!(json["calls"][0]["put"]["key"], "x");
}

#[test]
fn history_without_labels_is_decided_by_the_search() {
    let (code, stdout, stderr) = run(&["executed_call_has_no_label.jsonl"], "");
    assert_eq!(code, 0, "{stderr}");
    let end =
        "a search found an order\nnot checked without labels: expiry times, watch deliveries\n";
    assert!(stdout.starts_with("linearizable: ") && stdout.ends_with(end), "{stdout}");
    let (_, stdout, _) = run(&["executed_call_has_no_label.jsonl", "--json"], "");
    let json: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(json["verdict"], "linearizable");
    assert_eq!(json["unchecked"][1], "watch deliveries");
}

#[test]
fn jepsen_history_gets_both_verdicts() {
    let history = |read: u8| {
        format!(
            "{{:process 0 :type :invoke :f :write :value 1}}
             {{:process 0 :type :ok :f :write :value 1}}
             {{:process 1 :type :invoke :f :read :value nil}}
             {{:process 1 :type :ok :f :read :value {read}}}"
        )
    };
    let (code, stdout, _) = run(&["-"], &history(1));
    assert_eq!((code, stdout.as_str()), (0, "linearizable: 2 calls; a search found an order\n"));
    let (code, stdout, _) = run(&["-"], &history(2));
    assert_eq!(code, 1);
    assert!(stdout.ends_with("\n  call 2, process 1, lines 3 to 4: read -> 2\n"), "{stdout}");
}

#[test]
fn undecidable_history_exits_with_two() {
    for (argument, stdin, problem) in [
        ("history_without_any_results.jsonl", "", "nothing to check"),
        ("-", "{\"plimsoll_history\":1}\n", "nothing to check"),
        ("-", "", "-: line 1: the history is empty"),
        ("-", "{\"plimsoll_history\":1}\n{\"id\":1}\n", "-: line 2: the line needs the field from"),
        ("absent.jsonl", "", "absent.jsonl: No such file"),
        (".", "", ".: cannot read line 1"),
        ("-", "[]", "nothing to check"),
        ("-", "hello", "-: line 1: unknown format"),
        ("-", "{:process 0 :type :invoke :f :txn}", "line 1: f: \":txn\" is not supported"),
    ] {
        let (code, stdout, stderr) = run(&[argument], stdin);
        assert_eq!((code, stdout.as_str()), (2, ""), "{argument}: {stderr}");
        assert!(stderr.contains(problem), "{argument}: {stderr}");
    }
}
