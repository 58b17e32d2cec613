//! Tests that a scenario decides which parts of a node run: Raft, the replicas, or both.
#![allow(clippy::unwrap_used)]

use plimsoll_sim::runner::{Job, Report, RunOptions, run};
use plimsoll_sim::scenario::Scenario;

fn run_seed(name: &str, seed: u64) -> Report {
    let job = Job::Seed { scenario: Scenario::named(name).unwrap(), seed, nodes: Some(3) };
    let report = run(&job, &RunOptions::default());
    assert!(report.result.is_ok(), "{name}: {:?}", report.result);
    report
}

#[test]
fn scenario_decides_which_parts_run() {
    for (name, expected) in
        [("calm", (true, false)), ("crdt", (false, true)), ("whole-node", (true, true))]
    {
        let overview = run_seed(name, 1).overview;
        let has_raft = overview.contains("Leader in term");
        let has_replicas = overview.contains("durable replica: entries");
        assert_eq!((has_raft, has_replicas), expected, "{name}: {overview}");
    }
}

#[test]
#[allow(deprecated)]
fn former_crdt_world_runs_to_its_end() {
    use plimsoll_sim::crdt::CrdtWorld;
    use plimsoll_sim::world::Deviations;

    let recorded = run_seed("crdt", 2);
    let plan = recorded.schedule.plan.clone();
    let mut world = CrdtWorld::new(plan, Deviations::Recorded(Box::new(recorded.schedule)), None);
    let mut steps = 1;
    while world.step().unwrap() {
        steps += 1;
    }
    assert_eq!(steps, recorded.steps);
}
