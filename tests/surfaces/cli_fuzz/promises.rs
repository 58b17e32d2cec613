//! Tests the verdicts on a small store with planted faults, and what `exec:` drivers can declare.

use std::fs;

use serde_json::{Value as Json, json};
use tempfile::{TempDir, tempdir};

use super::{PYTHON_DRIVER, fuzz, fuzz_error, plimsoll};
use crate::support::ports::free_address;
use crate::support::program::require;

/// Returns a folder, and the arguments that start and test the store with the given faults in it.
fn planted(faults: &str) -> (TempDir, Vec<String>) {
    let (folder, address) = (tempdir().unwrap(), free_address());
    fs::write(folder.path().join("planted.py"), include_str!("planted.py")).unwrap();
    let port = address.rsplit_once(':').unwrap().1;
    let start = format!("--start=exec python3 -S planted.py {port} {{dir}} {faults}");
    (folder, vec!["exec:python3 -S planted.py".to_owned(), format!("--endpoint={address}"), start])
}

fn with<'a>(arguments: &'a [String], more: &[&'a str]) -> Vec<&'a str> {
    arguments.iter().map(String::as_str).chain(more.iter().copied()).collect()
}

pub(super) fn violated(report: &Json) -> Vec<&str> {
    let promises = report["promises"].as_object().unwrap().iter();
    promises.filter(|(_, it)| it["verdict"] == "violated").map(|(name, _)| name.as_str()).collect()
}

#[test]
#[ignore = "needs python3"]
fn default_run_of_a_correct_store_has_evidence_for_every_promise() {
    require(&["python3"]);
    let (folder, arguments) = planted("");
    let report = fuzz(&folder, &with(&arguments, &[]), 0);
    let promises = report["promises"].as_object().unwrap();
    assert_eq!(promises.values().filter(|it| it["verdict"] == "holds").count(), 14, "{report}");
    assert!(promises["create"]["situations"].as_u64() >= Some(200), "{report}");
}

#[test]
#[ignore = "needs python3"]
fn each_planted_fault_violates_its_promise() {
    require(&["python3"]);
    let without_kill = "create compare-and-set old-version absent-key conditional-delete \
                        no-early-expiry no-late-expiry fresh-reads lists transactions";
    let plain = without_kill.split(' ').map(|fault| (fault, "--faults=none"));
    let with_kill = [("durability", "--faults=kill"), ("long-ttl", "--faults=kill")];
    for (fault, option) in plain.chain(with_kill) {
        let (folder, arguments) = planted(fault);
        let report = fuzz(&folder, &with(&arguments, &["--promise", fault, option]), 1);
        assert_eq!(violated(&report), [fault], "{report}");
    }
}

#[test]
#[ignore = "needs python3"]
fn kill_finds_a_torn_transaction() {
    require(&["python3"]);
    let (folder, arguments) = planted("torn-transactions");
    // About every second kill hits a transaction, and a busy machine makes only three kills in 20 s.
    let options = ["--promise=transactions,durability", "--for=70s"];
    let report = fuzz(&folder, &with(&arguments, &options), 1);
    assert_eq!(report["failure"]["explanation"], "a kill has left only a part of a transaction");
    assert_eq!(violated(&report), ["durability", "transactions"], "{report}");
}

#[test]
#[ignore = "needs python3"]
fn violation_hides_no_other_verdict_and_its_command_repeats_it() {
    require(&["python3"]);
    let (folder, arguments) = planted("fencing lists");
    let report =
        fuzz(&folder, &with(&arguments, &["--promise=durability,fencing,lists,absent-key"]), 1);
    assert_eq!(violated(&report), ["fencing", "lists"], "{report}");
    assert_eq!(report["promises"]["absent-key"]["verdict"], "holds", "{report}");

    let repeat = report["failure"]["repeat"].as_str().unwrap().replacen("plimsoll", "\"$0\"", 1);
    let mut shell = std::process::Command::new("sh");
    let repeated =
        shell.args(["-c", &repeat, super::PLIMSOLL]).current_dir(&folder).output().unwrap();
    assert!(repeated.stdout.starts_with(b"FAILED: a page should contain"), "{repeated:?}");
}

#[test]
#[ignore = "needs python3"]
fn store_passes_without_the_promises_that_it_does_not_make() {
    require(&["python3"]);
    let (folder, arguments) = planted("absent-key durability no-late-expiry");
    let options = ["--not-promised=absent-key,durability,no-late-expiry", "--for=3s"];
    let report = fuzz(&folder, &with(&arguments, &options), 0);
    assert_eq!(report["promises"]["durability"]["evidence"], "named in --not-promised");
}

#[test]
#[ignore = "needs python3"]
fn shrinking_keeps_the_violated_promise() {
    require(&["python3"]);
    // Without its second put, the program would still fail, because of the other fault.
    let (folder, arguments) = planted("absent-key conditional-delete");
    let program = "--program=put a; put a; delete a if-older; delete a; put a if-latest";
    let report = fuzz(&folder, &with(&arguments, &[program, "--faults=none"]), 1);
    assert_eq!(report["failure"]["program"], "put a; put a; delete a if-older");
    assert_eq!(violated(&report), ["conditional-delete", "programs"]);
}

#[test]
#[ignore = "needs python3"]
fn report_has_the_messages_the_kill_and_the_log_as_text() {
    require(&["python3"]);
    let (folder, arguments) = planted("durability");
    fuzz(
        &folder,
        &with(&arguments, &["--promise=durability", "--report=bugs.md", "--page=bugs.html"]),
        1,
    );
    let html = fs::read_to_string(folder.path().join("bugs.html")).unwrap();
    for part in
        ["Violated: durability", "absent after call ", "server 1 is killed", "--promise durability"]
    {
        assert!(html.contains(part), "no {part:?}: {html}");
    }
    let page = fs::read_to_string(folder.path().join("bugs.md")).unwrap();
    let mut rest = page.as_str();
    for part in [
        "# planted 1: ",
        "**Promise:** An acknowledged write survives",
        "kills during writes",
        " at 127.0.0.1:",
        r#"> {"op":"put","key":"fuzz-"#,
        r#"< {"ok": true, "version": "#,
        "server 1 is killed",
        r#"< {"value": null}"#,
        "````text\nlistening ``` <b>\\x1b[31m\n",
        "--promise durability",
        "tested by: Plimsoll 0.",
        "start of server 1: exec python3",
    ] {
        rest = &rest[rest.find(part).unwrap_or_else(|| panic!("no {part:?} in order: {page}"))..];
    }
}

#[test]
fn limited_run_names_what_it_has_not_tested() {
    let folder = tempdir().unwrap();
    let arguments = ["app:cache", "--mode=one", "--for=300ms"];
    let output = plimsoll(&folder, &[&["fuzz", "--seed=1"], &arguments[..]].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    assert!(text.lines().last().unwrap().contains("not tested: create, compare-and-set"), "{text}");
    assert!(text.contains("--faults power") && text.contains("--servers"), "{text}");
    let error = fuzz_error(&folder, &[&arguments[..], &["--require"]].concat());
    assert!(error.contains("not tested: create (needs --mode many)"), "{error}");
}

#[test]
fn limited_run_without_evidence_keeps_its_exit_code_but_has_not_passed() {
    let report = fuzz(&tempdir().unwrap(), &["app:cache", "--promise=create", "--for=1ms"], 0);
    assert_eq!(report["verdict"], "undecided");
}

#[test]
fn run_without_enough_evidence_does_not_pass() {
    // The driver answers everything but a write with a TTL, and only after its set-up.
    let driver = r#"exec:echo $PLIMSOLL_CLIENT >>starts; while read -r line; do case $line in
        *hello*) echo '{"ttl_ms":50,"setup":true}';; *setup*) touch ready; echo {};; *teardown*) rm ready; echo {};;
        *ttl_ms*) echo '{"error":"no timers"}';; *) [ -f ready ] && echo '{"ok":true,"value":null}';; esac; done"#;
    let folder = tempdir().unwrap();
    let error = fuzz_error(&folder, &[driver, "--promise=no-late-expiry"]);
    assert!(error.starts_with("warning: the driver reports \"no timers\""), "{error}");
    assert!(!folder.path().join("ready").exists());
    // An error does not end a driver: each of the 16 clients has started it once.
    let starts = fs::read_to_string(folder.path().join("starts")).unwrap();
    assert!(
        (1..=16).all(|client| starts.lines().filter(|it| *it == client.to_string()).count() == 1),
        "{starts}"
    );
}

#[test]
#[ignore = "needs python3"]
fn driver_can_have_text_versions_blind_deletes_and_fewer_operations() {
    require(&["python3"]);
    let greeting = json!({ "conditions": true, "delete_if_version": false, "blind_deletes": true, "timeout_ms": 20_000 });
    let (functions, _) = PYTHON_DRIVER.split_once("for line in sys.stdin").unwrap();
    let driver = format!(
        r#"{functions}
db.execute("PRAGMA synchronous = OFF")
for line in sys.stdin:
    request = json.loads(line)
    if "if_version" in request:
        assert request["op"] == "put"
        request["if_version"] = int(request["if_version"].removeprefix("tag "))
    reply = {{"hello": json.loads('{greeting}'), "delete": {{}}}}.get(request["op"])
    result = answer(request)
    result["version"] = "tag " + str(request.get("value", result.get("value")))
    print(json.dumps(result if reply is None else reply), flush=True)
"#
    );
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("driver.py"), &driver).unwrap();
    let report = fuzz(&folder, &["exec:python3 driver.py test.db", "--for=2s"], 0);
    assert_eq!(
        report["promises"]["conditional-delete"]["evidence"],
        "the store lacks the operation"
    );

    // Concurrent programs still notice a blind delete that deletes nothing.
    fs::write(folder.path().join("driver.py"), driver.replace("kv WHERE {where}", "kv WHERE 0"))
        .unwrap();
    fuzz(
        &folder,
        &["exec:python3 driver.py test.db", "--program=put a; delete a; delete a | get a"],
        1,
    );
}
