//! Tests that a scenario decides which parts of a node run: Raft, the replicas, or both.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/support/search.rs"]
mod search;

use plimsoll_sim::choices::Schedule;
use plimsoll_sim::runner::{Job, Report, RunOptions, run};
use plimsoll_sim::scenario::{Plan, Scenario};
use search::search;

fn whole_run(scenario: Scenario, seed: u64) -> Job {
    Job::Seed { scenario, seed, nodes: Some(3) }
}

fn one_second(scenario: Scenario, seed: u64) -> Job {
    let plan = Plan { duration_ms: 1_000, ..scenario.plan(seed, Some(3)) };
    Job::Schedule(Box::new(Schedule { plan, faults: Default::default() }))
}

fn run_seed(job: fn(Scenario, u64) -> Job, name: &str, seed: u64) -> Report {
    let job = job(Scenario::named(name).unwrap(), seed);
    let report = run(&job, &RunOptions::default());
    assert!(report.result.is_ok(), "{name}: {:?}", report.result);
    report
}

fn scenario_decides_which_parts_run(job: fn(Scenario, u64) -> Job) {
    for (name, expected) in
        [("calm", (true, false)), ("crdt", (false, true)), ("whole-node", (true, true))]
    {
        let overview = run_seed(job, name, 1).overview;
        let has_raft = overview.contains("Leader in term");
        let has_replicas = overview.contains("durable replica: entries");
        assert_eq!((has_raft, has_replicas), expected, "{name}: {overview}");
    }
}
search!(scenario_decides_which_parts_run, one_second, whole_run);
