//! Runs the scripts in `scripts/`, on the correct engine and with deliberate bugs.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use plimsoll_sim::runner::{Report, RunOptions, run_script};
use plimsoll_sim::world::script::Script;

fn read(name: &str) -> String {
    fs::read_to_string(format!("tests/scripts/{name}.script")).unwrap()
}

/// Runs a script that must pass and reach its last line.
fn pass(text: &str) -> Report {
    let (report, early_end) = run_script(&text.parse().unwrap(), &RunOptions::default());
    assert!(report.result.is_ok(), "{:?}", report.result);
    assert_eq!(early_end, None);
    report
}

/// Runs `cargo sim --replay`, and returns the exit code and all output.
fn replay(file: &str, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll-sim"));
    command.args(["--schedules", env!("CARGO_TARGET_TMPDIR")]);
    let output = command.args(["--replay", file]).args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn correct_engine_answers_only_confirmed_reads() {
    for (name, answered) in [("lagging-follower", 2), ("deposed-leader", 1)] {
        let summary = pass(&read(name)).result.unwrap();
        assert_eq!((summary.operations, summary.definite), (2, answered), "{name}");
    }
}

#[test]
fn repeated_put_is_applied_twice_and_expires_when_time_passes() {
    let (code, trace) = replay("tests/scripts/repeated-put.script", &["--trace"]);
    assert_eq!(code, 0, "{trace}");
    assert!(!trace.contains("The script ends"), "{trace}");
    let (before, after) = trace.split_once("time passes").unwrap();
    assert_eq!(before.matches(": put left/a0 = 7 for 500 ms").count(), 2, "{trace}");
    assert!(before.contains("the wall clock of n0 jumps by 5000 ms"), "{trace}");
    assert!(!before.contains("remove expired entries"), "{trace}");
    assert!(after.contains("remove expired entries"), "{trace}");
}

#[test]
fn leader_sends_a_snapshot_only_after_it_has_saved_one() {
    let text = read("compacted-log");
    pass(&text);
    let text = text.replace("n0 saves", "n1 saves");
    let (_, early_end) = run_script(&text.parse().unwrap(), &RunOptions::default());
    assert!(early_end.unwrap().ends_with("n0 has not sent chunk 1 to n2."));
}

#[test]
fn crash_loses_exactly_the_unsynced_writes() {
    let text = "nodes 1 voters 1\nn0 times out\nn0 syncs\nn0 puts 1\nn0 syncs\nn0 puts 2\n";
    assert!(pass(text).overview.contains("log up to 4,"));
    assert!(pass(&format!("{text}n0 crashes")).overview.contains("log up to 3,"));
}

#[test]
fn script_ends_at_a_message_that_was_never_sent() {
    let (code, text) = replay("tests/scripts/unsynced-vote.script", &[]);
    let sentence = "The script ends at line 11, because n1 has not sent vote-response 1 to n0.\n";
    assert_eq!(code, 0, "{text}");
    assert!(text.starts_with(sentence), "{text}");
}

#[test]
fn only_a_majority_serves_after_the_faults_end() {
    let start = "nodes 3 voters 3\nn2 has priority 1\nn1 puts 1\n";
    let report = pass(&format!("{start}faults end for n1, n2"));
    assert!(report.overview.contains("n2: Leader"), "{}", report.overview);
    assert_eq!(report.result.unwrap().definite, 1);

    let minority = format!("{start}faults end for n1").parse().unwrap();
    let (report, _) = run_script(&minority, &RunOptions::default());
    assert_eq!(report.result.unwrap_err().name, "majority serves");
}

#[test]
fn repeated_write_of_a_session_is_one_operation() {
    let summary = pass(&read("late-retry")).result.unwrap();
    assert_eq!((summary.operations, summary.definite), (4, 4));
}

#[test]
fn recovery_ends_sessions_and_begins_the_second_epoch() {
    let summary = pass(&read("old-epoch")).result.unwrap();
    assert_eq!((summary.operations, summary.definite), (4, 3));
}

#[test]
fn correct_engine_withstands_wrong_clocks_removals_and_impossible_events() {
    for (name, answered) in [("wrong-clock", 1), ("removed-node", 0), ("state-machine-defenses", 2)]
    {
        assert_eq!(pass(&read(name)).result.unwrap().definite, answered, "{name}");
    }
}

#[test]
fn timestamp_may_be_ahead_after_two_wrong_clocks_or_with_a_single_voter() {
    // The clocks of n0 and n2 are never wrong at the same time, but n2 sees them agree.
    let vote =
        "n0 clock 3600000\nn0 syncs\nn0 clock 0\nn2 clock 3600000\nn2 receives vote-response";
    let text = read("wrong-clock").replace("n2 clock 3600000\n", "");
    let text = text.replace("n0 syncs\nn2 receives vote-response", vote);
    let single_voter =
        "nodes 1 voters 1\nn0 clock 3600000\nn0 times out\nn0 syncs\nn0 puts 1\nn0 syncs";
    for text in [&text, single_voter] {
        assert_eq!(pass(text).result.unwrap().definite, 1, "{text}");
    }
}

#[test]
fn correct_storage_repairs_torn_batches_and_refuses_damage() {
    pass(&read("failed-repair"));
    let (code, trace) = replay("tests/scripts/damaged-batch.script", &["--trace"]);
    assert_eq!(code, 0, "{trace}");
    assert!(trace.contains("refuses to start, because its disk is damaged"), "{trace}");
}

#[test]
fn storage_script_ends_at_an_impossible_call() {
    for calls in [
        "n0 is killed\nn0 makes a spare",
        "n0 makes a spare\nn0 compacts up to 1",
        "n0 makes a spare\nn0 writes term 1 vote 0 commit 0, entries 2 to 2 with 1 times 1",
        "n0 writes term 2 vote 0 commit 0\nn0 writes term 1 vote 0 commit 0",
        "n0 writes term 1 vote 1 commit 0\nn0 writes term 1 vote 0 commit 0",
        "n0 writes term 1 vote 0 commit 1, entries 1 to 1 with 1 times 1\nn0 saves snapshot 1 of term 2",
        "n0 saves snapshot 1 of term 1\nn0 writes term 1 vote 0 commit 1",
    ] {
        let text = format!("storage with segments of 4096 bytes\nn0 starts\n{calls}");
        let (report, early_end) = run_script(&text.parse().unwrap(), &RunOptions::default());
        assert!(report.result.is_ok(), "{calls}: {:?}", report.result);
        assert!(early_end.unwrap().starts_with("The script ends at line 4,"), "{calls}");
    }
}

#[test]
fn byte_order_mark_and_crlf_do_not_change_the_run() {
    let text = read("deposed-leader");
    let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(pass(&from_windows).hash, pass(&text).hash);
}

#[test]
fn invalid_line_is_rejected_with_its_number() {
    for (line, problem) in [
        ("n3 ticks", "no node n3"),
        ("n0 jumps", "unknown event \"jumps\""),
        ("n0 changes", "unknown event"),
        ("n0 changes promote n1, evict n2", "unknown change \"evict n2\""),
        ("n0 receives apend 1 from n1", "unknown kind of message \"apend\""),
        ("n0 receives append 0 from n1", "messages count from 1"),
        ("n0 recovers", "recovers (with one node)"),
        ("n0 gets a", "invalid key \"a\""),
        ("n0 opens a session for n1", "invalid client \"n1\""),
        ("n0 receives write 0 of c1, oldest 0:", "unknown step \"\""),
        ("n0 receives write 0 of c1, oldest 0: delete x/a if absent", "unknown step"),
        ("n0 receives write 0 of c1, oldest 0: delete x/a and delete y/a", "several keyspaces"),
        ("n0 receives write 0 of c1, oldest 0: increment x/a 1 if absent", "unknown step"),
        ("n0 receives write 0 of c1, oldest 0: increment x/a 1 and delete x/b", "of its own"),
        ("faults end for n0, n3", "no node n3"),
        ("time passes -1", "invalid number \"-1\""),
    ] {
        let error = format!("nodes 3 voters 3\n\n{line} # comment").parse::<Script>().unwrap_err();
        assert!(error.starts_with("line 3: ") && error.contains(problem), "{error}");
    }
    for start in ["", "n0 ticks", "nodes 9 voters 3", "nodes 3 voters 4", "nodes 3 voters 0"] {
        assert!(start.parse::<Script>().is_err(), "{start}");
    }
    for rest in ["9 bytes", "4096 bytes\nn0 ticks", "4096 bytes\nn1 starts"] {
        assert!(format!("storage with segments of {rest}").parse::<Script>().is_err(), "{rest}");
    }
    for (line, problem) in [
        ("saves snapshot 18446744073709551615 of term 1", "use 0 to 255"),
        ("writes term 1 vote 0 commit 0, entries 5 to 2 with 1 times 1", "the lower index first"),
    ] {
        let script = format!("storage with segments of 4096 bytes\nn0 {line}");
        assert!(script.parse::<Script>().unwrap_err().contains(problem), "{line}");
    }
    let write = "n0 receives write 0 of c1, oldest 0: delete";
    let script = format!("nodes 1 voters 1\n{write} x/a\n{write} x/b");
    assert!(script.parse::<Script>().unwrap_err().contains("write 0 differs from line 2"));

    let file = format!("{}/invalid.script", env!("CARGO_TARGET_TMPDIR"));
    fs::write(&file, "nodes 1 voters 1\nn1 ticks").unwrap();
    let error = format!("error: {file}: line 2: no node n1; the last node is n0\n");
    assert_eq!(replay(&file, &[]), (2, error));
}

#[cfg(deliberate_bugs)]
#[test]
fn script_fails_with_its_mutant_and_prints_the_usual_report() {
    for (name, mutant, invariant) in [
        ("unsynced-vote", "vote sent before it is durable", "durable before sent"),
        ("deposed-leader", "read at an old commit index", "linearizable"),
        ("lagging-follower", "read without ReadIndex", "linearizable"),
        ("late-retry", "late retry is applied again", "linearizable"),
        ("old-epoch", "condition compares revisions only", "linearizable"),
        ("damaged-batch", "damaged batch is dropped as incomplete", "nothing forgotten"),
        ("failed-repair", "interrupted removal of a batch is not repeated", "nothing invented"),
        ("old-epoch", "unknown session is opened silently", "session lifetime"),
        ("wrong-clock", "new leader trusts its own clock", "correct timestamps"),
        ("wrong-clock", "expiry by the local clock", "log time grows"),
        ("removed-node", "removed node votes", "elections have a cause"),
        ("state-machine-defenses", "log time goes back", "log time grows"),
        ("state-machine-defenses", "ttl starts at the command timestamp", "exact deadline"),
        ("state-machine-defenses", "write and expiry get separate revisions", "revision grows"),
        ("state-machine-defenses", "snapshot is not compared with its digest", "damage is refused"),
    ] {
        let file = format!("tests/scripts/{name}.script");
        let (code, text) = replay(&file, &["--mutant", mutant]);
        assert_eq!(code, 1, "{text}");
        assert!(text.starts_with(&format!("FAILED: the script {file}, ")), "{text}");
        assert!(text.contains(&format!("\nviolated invariant \"{invariant}\"")), "{text}");
        let command = format!("\nreproduce: cargo sim --replay {file} --mutant {mutant:?}\n");
        assert!(text.contains(&command), "{text}");

        let (code, json) = replay(&file, &["--mutant", mutant, "--json"]);
        assert_eq!(code, 1, "{json}");
        assert!(json.contains(&format!(r#""promise":"{invariant}""#)), "{json}");
        assert!(json.lines().all(|line| line.starts_with('{')), "{json}");
    }
}
