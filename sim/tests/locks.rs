//! Checks that the scenario `locks` passes, and that it catches each deliberate bug of locks.
#![allow(clippy::unwrap_used)]

use plimsoll_sim::coverage::Situation;
use plimsoll_sim::runner::{Job, Report, RunOptions, run};
use plimsoll_sim::scenario::Scenario;

fn run_seed(seed: u64, mutant: Option<&str>) -> Report {
    let job = Job::Seed { scenario: Scenario::named("locks").unwrap(), seed, nodes: None };
    run(&job, &RunOptions { mutant: mutant.map(str::to_owned), ..RunOptions::default() })
}

#[test]
fn locks_keep_their_promises_under_faults() {
    let mut elections_without_agreed_time = 0;
    for seed in 0..10 {
        let report = run_seed(seed, None);
        assert!(report.result.is_ok() && !report.is_weak(), "seed {seed}: {:?}", report.result);
        elections_without_agreed_time +=
            report.coverage.situation_count(Situation::ClockUnresolved);
    }
    assert!(elections_without_agreed_time > 0, "the runs include the hardest case for log time");
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_of_locks_is_caught() {
    let promises = ["one lock holder", "tokens grow", "no lock entry is left"];
    for bug in plimsoll::mutant::LOCK {
        let found = (0..200).find_map(|seed| Some((seed, run_seed(seed, Some(bug)).result.err()?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("not caught: {bug}"));
        println!("{bug}: seed {seed} violates {:?}", violation.name);
        assert!(promises.contains(&violation.name), "{bug}: {violation}");
    }
}
