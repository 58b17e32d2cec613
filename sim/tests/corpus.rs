//! Replays schedules that once violated a guarantee. Each file's header comment describes the bug.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

use plimsoll_sim::choices::Schedule;
use plimsoll_sim::runner::{Job, RunOptions, run};
use plimsoll_sim::scenario::Scenario;

fn corpus() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut paths: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn saved_schedules_break_no_guarantee() {
    let paths = corpus();
    assert!(!paths.is_empty(), "the corpus was found");
    for path in paths {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("# "), "{} has no header comment", path.display());
        let schedule: Schedule = text.parse().unwrap();
        let report = run(&Job::Schedule(Box::new(schedule)), &RunOptions::default());
        assert!(report.result.is_ok(), "{}: {}", path.display(), report.result.unwrap_err());
    }
}

#[test]
fn recorded_schedule_replays_the_run_of_its_seed() {
    for name in [
        "everything",
        "membership",
        "disks",
        "restarts",
        "lost-majority",
        "founding",
        "crdt",
        "whole-node",
        "upgrade",
    ] {
        let scenario = Scenario::named(name).unwrap();
        let job = Job::Seed { scenario, seed: 7, nodes: Some(3) };
        let drawn = run(&job, &RunOptions::default());
        let summary = drawn.result.unwrap_or_else(|violation| panic!("{name}: {violation}"));
        assert!(summary.operations > 2_500, "{name}: {summary:?}");
        let text = drawn.schedule.to_string();
        let replayed = run(&Job::Schedule(Box::new(text.parse().unwrap())), &RunOptions::default());
        assert_eq!(replayed.result, Ok(summary), "{name}");
        assert_eq!((replayed.hash, replayed.skipped), (drawn.hash, 0), "{name}");
    }
}
