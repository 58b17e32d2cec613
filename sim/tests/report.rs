//! Failure reports: a run with a deliberate bug shows when, where and why it failed, and how to repeat it.
#![cfg(deliberate_bugs)]
#![allow(clippy::unwrap_used)]

/// `cargo mutants` selects tests by this name.
mod with_mutants {
    use std::collections::BTreeMap;
    use std::process::Command;

    use plimsoll::raft::Response;
    use plimsoll_sim::promises::Violation;
    use plimsoll_sim::runner::{Job, Report, RunOptions, run, run_with};
    use plimsoll_sim::scenario::Scenario;
    use plimsoll_sim::world::{Context, Summary, Workload};

    fn job(scenario: &str, seed: u64) -> Job {
        Job::Seed { scenario: Scenario::named(scenario).unwrap(), seed, nodes: Some(3) }
    }

    /// Runs seeds with a deliberate bug until one fails. Returns its report and the text of the report.
    fn fail(scenario: &str, mutant: &str) -> (Report, String) {
        fail_from(1, scenario, mutant)
    }

    fn fail_from(first_seed: u64, scenario: &str, mutant: &str) -> (Report, String) {
        let options = RunOptions { mutant: Some(mutant.to_owned()), ..RunOptions::default() };
        let mut reports = (first_seed..100).map(|seed| run(&job(scenario, seed), &options));
        let report = reports.find(|report| report.result.is_err()).expect("a seed finds the bug");
        let violation = report.result.as_ref().unwrap_err();
        let text = report.failure.as_ref().unwrap().report(scenario, violation);
        (report, text)
    }

    /// Returns the word after the first occurrence of `before`.
    fn word_after<'a>(text: &'a str, before: &str) -> &'a str {
        let (_, after) =
            text.split_once(before).unwrap_or_else(|| panic!("no {before:?} in {text}"));
        after.split([' ', ':', ',', ')']).next().unwrap()
    }

    #[test]
    fn every_cluster_mutant_is_caught() {
        // The search starts at a seed that is known to find the bug.
        let scenarios = BTreeMap::from([
            ("cluster id is saved before the first snapshot", ("founding", 1)),
            ("command precedes the switch", ("upgrade", 3)),
            ("counter wraps around", ("restarts", 1)),
            ("idle leader expires no keys", ("ttl", 1)),
            ("increment renews the deadline", ("restarts", 1)),
            ("new leader assumes the switch", ("upgrade", 6)),
            ("new member gets a snapshot that lacks it", ("partitions", 2)),
            ("queued replica records count as durable", ("crdt", 1)),
            ("recovery returns to an earlier term", ("lost-majority", 1)),
            ("repeated read request confirms newer reads", ("races", 10)),
            ("replicated deadline is rounded up", ("crdt", 1)),
            ("response from before a restart is accepted", ("disks", 1)),
            ("tick counts twice", ("crash-recovery", 1)),
        ]);
        assert!(scenarios.keys().eq(plimsoll::mutant::CLUSTER), "each bug has a scenario");
        for (mutant, (scenario, first_seed)) in scenarios {
            let (report, _) = fail_from(first_seed, scenario, mutant);
            // Without the bug, the same faults break nothing.
            let replay = Job::Schedule(Box::new(report.schedule));
            assert!(run(&replay, &RunOptions::default()).result.is_ok(), "{mutant}");
        }
    }

    #[test]
    fn command_prints_time_node_invariant_and_reproduction() {
        let mutant = "vote sent before it is durable";
        let output = Command::new(env!("CARGO_BIN_EXE_plimsoll-sim"))
            .args(["--seed", "1", "--scenario", "elections", "--mutant", mutant])
            .args(["--no-shrink", "--schedules"])
            .arg(env!("CARGO_TARGET_TMPDIR"))
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.starts_with("FAILED: seed 1 of elections, at 1."), "{text}");
        assert!(text.contains(" s (step "), "{text}");
        assert!(
            text.contains("invariant \"durable before sent\": a node confirms a term"),
            "{text}"
        );
        assert!(
            text.contains("checked in sim/src/promises/durability/durable_before_sent.rs:"),
            "{text}"
        );
        assert!(text.contains(" n0 starts (start 1)\n"), "{text}");
        let reproduction =
            format!("\nreproduce: cargo sim --seed 1 --scenario elections --mutant {mutant:?}\n");
        assert!(text.contains(&reproduction), "{text}");
    }

    #[test]
    fn calls_of_a_wrong_history_have_the_times_and_requests_of_the_trace() {
        let (report, text) = fail("partitions", "read without ReadIndex");
        let details = &report.result.as_ref().unwrap_err().details;
        let request = word_after(details, "\nrequest ");
        let step = word_after(details, "answered at ").to_owned();
        assert!(step.parse::<f64>().is_ok(), "{text}");
        let events = &report.failure.as_ref().unwrap().events;
        let arrival = format!(" receives request {request}: ");
        assert!(events.iter().any(|event| event.contains(&arrival)), "{text}");
        assert!(
            !text.contains("node 0") && !text.contains("node 1"),
            "nodes have one name: {text}"
        );
        assert!(report.failure.unwrap().is_whole_run);
    }

    #[test]
    fn forbidden_step_is_reported_with_its_rule() {
        let (report, text) = fail("membership", "membership change sent before it is durable");
        assert_eq!(report.result.unwrap_err().name, "allowed steps", "{text}");
        assert!(text.contains(" applies the membership change in entry "), "{text}");
        assert!(text.contains("rule: a node writes its commit index"), "{text}");
    }

    #[test]
    fn crash_shows_what_the_disk_kept_and_lost() {
        let (_, text) = fail("crash-recovery", "sync is skipped");
        assert!(text.contains("of the changes that were not synced, the disk lost"), "{text}");
        let (_, text) = fail("restarts", "torn tail is accepted");
        assert!(text.contains(" loses power: its disk kept the log up to index "), "{text}");
    }

    #[test]
    fn lost_write_of_a_replica_is_shown_with_the_history_of_its_key() {
        let (_, text) = fail("crdt", "replica accepts answers requested before it lost data");
        assert!(text.contains("by timestamp, oldest first:"), "{text}");
        assert!(text.contains(" (step ") && text.contains("; known to n"), "{text}");
        assert!(!text.contains("MemberId") && !text.contains("WriteId"), "{text}");
    }

    /// Returns the headline and the section "why" of the first failure whose headline has these words.
    ///
    /// One bug can break several promises, and each change of the engine shifts their seeds.
    fn headline_and_why(scenario: &str, mutant: &str, words: &str) -> (String, String) {
        let mut other_headlines = Vec::new();
        for seed in 1..200 {
            let output = Command::new(env!("CARGO_BIN_EXE_plimsoll-sim"))
                .args(["--scenario", scenario, "--mutant", mutant, "--seed", &seed.to_string()])
                .args(["--once", "--no-shrink", "--schedules", env!("CARGO_TARGET_TMPDIR")])
                .output()
                .unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            let Some((_, violation)) = text.split_once("\nviolated invariant") else { continue };
            assert_eq!(output.status.code(), Some(1), "{text}");
            let headline = violation.lines().nth(1).unwrap().to_owned();
            if headline.contains(words) {
                let (_, why) = violation.split_once("\nwhy:\n").unwrap();
                let (why, _) = why.split_once("the check fails").unwrap();
                return (headline, why.to_owned());
            }
            other_headlines.push(headline);
        }
        panic!("{mutant}: no headline has {words:?}: {other_headlines:#?}");
    }

    #[test]
    fn missing_expiry_names_the_oldest_key_with_its_deadline_and_last_change() {
        let (headline, why) = headline_and_why("ttl", "idle leader expires no keys", "not expired");
        let key = word_after(&headline, "the oldest is ");
        assert!(word_after(&headline, "the deadline ").parse::<f64>().is_ok(), "{headline}");
        assert!(why.contains(&format!("[the last change of `{key}`, to ")), "{headline}\n{why}");
    }

    #[test]
    fn missing_progress_names_what_is_stuck_and_its_last_event() {
        for (scenario, mutant, stuck, last_event) in [
            (
                "bare-majority",
                "priority blocks the election",
                "nothing after index ",
                "`committed`",
            ),
            (
                "partitions",
                "new member gets a snapshot that lacks it",
                "lacks the entry",
                "`applied`",
            ),
            ("crdt", "lost writes are not requested", "the oldest write that n", "change of `"),
            ("crdt", "lost writes are not requested", "tombstones; the oldest is ", "change of `"),
            ("crdt", "new replicas wait for each other forever", "has not joined", " replica`"),
        ] {
            let (_, why) = headline_and_why(scenario, mutant, stuck);
            assert!(why.contains(last_event), "{mutant}: {why}");
        }
    }

    #[test]
    fn blocked_collection_without_tombstones_shows_the_member_that_lags() {
        let (headline, why) =
            headline_and_why("crdt", "lost writes are not requested", "could not drop");
        let blocked_node = headline.split_whitespace().next().unwrap();
        let lagging_node = word_after(&why, "[the last event of ").split(']').next().unwrap();
        assert_ne!(lagging_node, blocked_node, "{why}");
    }

    /// Panics two simulated seconds after the start.
    struct Panicking;

    impl Workload for Panicking {
        fn start(&mut self, context: &mut Context<'_>) {
            context.wake_at(2_000_000, 0);
        }
        fn wake(&mut self, _: u32, _: &mut Context<'_>) {
            panic!("a value is missing");
        }
        fn respond(&mut self, _: u8, _: Response, _: &mut Context<'_>) {}
        fn heal(&mut self, _: &mut Context<'_>) {}
        fn finish(&mut self) -> Result<Summary, Violation> {
            Ok(Summary::default())
        }
    }

    #[test]
    fn panic_is_reported_with_events_and_nodes() {
        let report =
            run_with(&job("calm", 1), &RunOptions::default(), |_| Box::new(Panicking), |_| {});
        let violation = report.result.unwrap_err();
        assert_eq!(violation.name, "no panic");
        assert!(violation.details.contains("a value is missing"), "{violation}");
        let failure = report.failure.unwrap();
        assert_eq!(failure.time.at_us, 2_000_000);
        assert!(!failure.events.is_empty());
        assert!(failure.nodes[0].starts_with("n0: "), "{:?}", failure.nodes);
    }
}
