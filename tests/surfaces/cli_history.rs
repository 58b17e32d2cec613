//! Tests `plimsoll check-history` as a user runs it: verdicts, exit codes and invalid input.

use std::path::Path;

use crate::support::program::{finish, plimsoll};

/// Exit code, standard output, standard error.
fn run(arguments: &[&str], stdin: &str) -> (i32, String, String) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories");
    let ran = finish(plimsoll(folder, &["check-history"]).args(arguments), stdin.as_bytes());
    (ran.code, ran.stdout, ran.stderr)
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
fn page_has_the_writes_behind_two_reads_and_never_replaces_the_history() {
    let folder = tempfile::tempdir().unwrap();
    let [history, page] =
        ["history", "page"].map(|name| folder.path().join(name).display().to_string());
    std::fs::copy(
        "tests/histories/newer_version_is_read_before_the_one_it_replaced.jsonl",
        &history,
    )
    .unwrap();
    assert_eq!(run(&[&history, "--page", &history], "").0, 2);
    for (file, code, part) in [
        (&*history, 1, r#"call 4 saw in "x" what call 1 wrote"#),
        (RIGHT, 0, "The history is linearizable."),
    ] {
        assert_eq!(run(&[file, "--page", &page], "").0, code);
        assert!(std::fs::read_to_string(&page).unwrap().contains(part), "{part}");
    }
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

/// Returns a `history.txt` in which one process performs these operations, such as `read 1`.
fn table(operations: &[&str]) -> String {
    let events = |operation: &&str| format!("0\t:invoke\t:{operation}\n0\t:ok\t:{operation}\n");
    operations.iter().map(events).collect()
}

#[test]
fn registers_start_with_the_initial_value() {
    let history = table(&["read [1 0]", "cas [2 [0 4]]", "read [2 4]"]);
    let (code, stdout, _) = run(&["-"], &history);
    assert_eq!(code, 1);
    assert!(stdout.ends_with("pass --initial VALUE\n"), "{stdout}");
    let (code, stdout, _) = run(&["-", "--initial", "0"], &history);
    assert_eq!((code, stdout.as_str()), (0, "linearizable: 3 calls; a search found an order\n"));

    for (initial, operations, expected) in [
        ("-1", &["read -1"][..], 0),
        (":none", &["read :none"], 0),
        ("[1,2,3]", &["read [1 2 3]"], 0),
        ("nil", &["read nil"], 0),
        ("\"a\"", &["append \"b\"", "get \"ab\""], 0),
        ("0", &["read nil"], 1),
        ("0", &["write nil", "read 0"], 1),
        ("1 2", &["read 1"], 2),
        ("[nil]", &["read 1"], 2),
    ] {
        let (code, stdout, stderr) = run(&["-", "--initial", initial], &table(operations));
        assert_eq!(code, expected, "{initial}: {stdout}{stderr}");
    }
    let (_, stdout, _) = run(&["-", "--initial", "0"], &table(&["write 4", "read 0"]));
    assert_eq!(stdout.lines().nth(1), Some("  call 0, the initial value: write 0"));
    let (code, _, stderr) = run(&[RIGHT, "--initial", "0"], "");
    assert!(code == 2 && stderr.contains("starts empty"), "{stderr}");
}

#[test]
fn every_violated_key_is_reported() {
    let jepsen = table(&[
        "write [:a 1]",
        "write [:b 1]",
        "write [:c 1]",
        "read [:a 2]",
        "read [:b 1]",
        "read [:c 3]",
    ]);
    let has = |id: u8, key: &str| {
        let call = format!(r#""id":{id},"client":1,"node":1,"from":{id},"to":{id}"#);
        format!(r#"{{{call},"keyspace":"apps","has":"{key}","ok":{}}}"#, key != ":b") + "\n"
    };
    let plimsoll =
        format!("{{\"plimsoll_history\":1}}\n{}{}{}", has(1, ":a"), has(2, ":b"), has(3, ":c"));
    for history in [jepsen, plimsoll] {
        let (code, stdout, stderr) = run(&["-"], &history);
        assert_eq!((code, stdout.matches("not linearizable: ").count()), (1, 2), "{stderr}");
        assert!(stdout.ends_with("2 violations, in the keys \":a\", \":c\"\n"), "{stdout}");
        let json: serde_json::Value =
            serde_json::from_str(&run(&["-", "--json"], &history).1).unwrap();
        assert_eq!(json["calls"], json["violations"][0]["calls"]);
        assert_eq!(json["violations"][0]["keys"], serde_json::json!([":a"]));
        assert_eq!(json["violations"][1]["keys"], serde_json::json!([":c"]));
    }
}

#[test]
fn control_characters_of_a_history_are_escaped() {
    let wrong = table(&["write [\"\x1b[2J\" \"\x07\"]", "read [\"\x1b[2J\" 1]"]);
    for (history, expected) in [(wrong, 1), (table(&["\x1b[2J 1"]), 2)] {
        let (code, stdout, stderr) = run(&["-"], &history);
        let output = stdout + &stderr;
        assert_eq!(code, expected, "{output}");
        assert!(output.contains("[2J") && !output.contains(['\x1b', '\x07']), "{output:?}");
    }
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
