//! Replays schedules that once violated a guarantee. Each file's header comment describes the bug.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/support/search.rs"]
mod search;

use std::fs;
use std::path::{Path, PathBuf};

use plimsoll_sim::choices::Schedule;
use plimsoll_sim::clients::Clients;
use plimsoll_sim::runner::{Job, RunOptions, run};
use plimsoll_sim::scenario::{Plan, Scenario};
use plimsoll_sim::world::{FaultSource, Summary, World};
use search::search;

const SCENARIOS: [&str; 9] = [
    "everything",
    "membership",
    "disks",
    "restarts",
    "lost-majority",
    "founding",
    "crdt",
    "whole-node",
    "upgrade",
];

fn corpus() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut paths: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn saved_schedules_break_no_guarantee(prefixes: &[&str]) {
    let mut paths = corpus();
    paths.retain(|path| {
        let name = path.file_name().unwrap().to_str().unwrap();
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    });
    assert!(paths.len() >= prefixes.len(), "the corpus was found");
    for path in paths {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("# "), "{} has no header comment", path.display());
        let schedule: Schedule = text.parse().unwrap();
        let report = run(&Job::Schedule(Box::new(schedule)), &RunOptions::default());
        assert!(report.result.is_ok(), "{}: {}", path.display(), report.result.unwrap_err());
    }
}
search!(saved_schedules_break_no_guarantee, &["heartbeat-", "recovery-before-", "stamped-"], &[""]);

#[test]
fn recorded_schedule_replays_the_run_of_its_seed() {
    for name in SCENARIOS {
        let scenario = Scenario::named(name).unwrap();
        let plan = Plan { duration_ms: 5_000, ..scenario.plan(7, Some(3)) };
        let clients = Box::new(Clients::new(&plan));
        let mut world =
            World::new(plan, FaultSource::Drawn(7, scenario.rates), clients, None).unwrap();
        let summary = world.run().unwrap_or_else(|violation| panic!("{name}: {violation}"));
        assert!(summary.operations > 100, "{name}: {summary:?}");
        assert_replays(&world.schedule(), summary, world.hash());
    }
}

#[test]
#[ignore = "long search"]
fn long_search_of_each_scenario_is_replayed_by_its_schedule() {
    for name in SCENARIOS {
        let scenario = Scenario::named(name).unwrap();
        let job = Job::Seed { scenario, seed: 7, nodes: Some(3) };
        let drawn = run(&job, &RunOptions::default());
        let summary = drawn.result.unwrap_or_else(|violation| panic!("{name}: {violation}"));
        assert!(summary.operations > 2_500, "{name}: {summary:?}");
        assert_replays(&drawn.schedule, summary, drawn.hash);
    }
}

fn assert_replays(schedule: &Schedule, summary: Summary, hash: u64) {
    let (name, text) = (&schedule.plan.scenario, schedule.to_string());
    assert!(!schedule.faults.is_empty(), "{name} has no faults");
    let replayed = run(&Job::Schedule(Box::new(text.parse().unwrap())), &RunOptions::default());
    assert_eq!(replayed.result, Ok(summary), "{name}");
    assert_eq!((replayed.hash, replayed.skipped), (hash, 0), "{name}");
}
