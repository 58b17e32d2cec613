//! Measures how many seeds the simulator needs to find each deliberate bug.
//!
//! A *mutant* is a deliberate bug that the feature `mutants` compiles into the engine.

use std::process::{Command, ExitCode};

use super::known_bugs::{self, CRDT_SCENARIO, INVISIBLE_BUGS, InvisibleBug};
use super::{Args, EXIT_CANNOT_START};
use crate::runner::{self, RunOptions};
use crate::scenario::Scenario;

/// Default number of seeds after which a deliberate bug counts as not found.
const DEFAULT_SEEDS_PER_BUG: u64 = 3_000;
/// Header of the result table: the bug, the scenario, the seeds tried and the violated invariant.
const TABLE_HEADER: &str =
    "| mutant | scenario | seeds to catch | broken promise |\n|---|---|---|---|";

/// How the simulator has found a deliberate bug.
struct Detection {
    seeds_tried: u64,
    violated_invariant: &'static str,
}

/// Rebuilds this program with the feature `mutants`, and runs it with the same arguments.
///
/// The build goes to `target_dir`, so that it does not replace the usual build.
pub(crate) fn rebuild_with_bugs_and_rerun(target_dir: &str, extra_cargo_args: &[&str]) -> ExitCode {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let own_args = std::env::args().skip(1);

    // The feature `mutants` compiles the deliberate bugs into the engine.
    let status = Command::new(cargo)
        .args(["run", "--quiet", "--release", "--package", "plimsoll-sim", "--features", "mutants"])
        .args(extra_cargo_args)
        .args(["--target-dir", target_dir, "--"])
        .args(own_args)
        .status();
    match status {
        Ok(status) => {
            let exit_code = status.code().and_then(|code| u8::try_from(code).ok());
            exit_code.map_or(ExitCode::FAILURE, ExitCode::from)
        }
        Err(error) => {
            eprintln!("error: cargo can't be run: {error}");
            ExitCode::from(EXIT_CANNOT_START)
        }
    }
}

/// Prints a table of how many seeds it takes to find each deliberate bug. Fails if a bug is missed.
pub(super) fn search_for_all_bugs(args: &Args, selected_scenarios: &[Scenario]) -> ExitCode {
    let seeds_max = args.seed_count.unwrap_or(DEFAULT_SEEDS_PER_BUG);
    let args = Args { seed_count: Some(seeds_max), ..args.clone() };
    let mut exit_code = ExitCode::SUCCESS;

    // Print a Markdown table with one row for each deliberate bug.
    println!("{TABLE_HEADER}");
    for bug in known_bugs::all_bugs() {
        if !affects_selected_scenario(bug, &args) {
            continue;
        }
        let invisible_bug = INVISIBLE_BUGS.iter().find(|invisible| invisible.name == bug);
        if let Some(InvisibleBug { why_invisible, test, .. }) = invisible_bug {
            println!(
                "| {bug} | | no visible effect in a cluster: {why_invisible}; `{test}` finds it | |"
            );
            continue;
        }

        let scenarios = scenarios_to_search(bug, &args, selected_scenarios);
        let scenario_name = if scenarios.len() == 1 { scenarios[0].name } else { "all in turn" };
        match search_for_bug(bug, &args, &scenarios, seeds_max) {
            Some(Detection { seeds_tried, violated_invariant }) => {
                println!("| {bug} | {scenario_name} | {seeds_tried} | {violated_invariant} |");
            }
            None => {
                println!("| {bug} | {scenario_name} | not within {seeds_max} | |");
                exit_code = ExitCode::FAILURE;
            }
        }
    }
    exit_code
}

/// Returns false if `--scenario` selects Raft nodes for a CRDT bug, or CRDT nodes for a Raft bug.
fn affects_selected_scenario(bug: &str, args: &Args) -> bool {
    let Some(scenario) = &args.scenario else { return true };
    let is_crdt_scenario = scenario == CRDT_SCENARIO;
    is_crdt_scenario == known_bugs::is_crdt_bug(bug)
}

/// Returns the scenarios in which the simulator looks for a deliberate bug.
fn scenarios_to_search(bug: &str, args: &Args, selected: &[Scenario]) -> Vec<Scenario> {
    // An explicit `--scenario` wins.
    if args.scenario.is_some() {
        return selected.to_vec();
    }
    let best_scenario = known_bugs::scenario_that_finds_bug_fastest(bug).and_then(Scenario::named);
    if let Some(scenario) = best_scenario {
        return vec![scenario];
    }
    // Each CRDT bug has a best scenario, so this bug is in Raft nodes. Try all Raft scenarios.
    selected.iter().filter(|scenario| scenario.name != CRDT_SCENARIO).cloned().collect()
}

/// Simulates one seed after another with a deliberate bug enabled, until an invariant is violated.
///
/// Returns None if all `seeds_max` runs succeed.
fn search_for_bug(
    bug: &str,
    args: &Args,
    scenarios: &[Scenario],
    seeds_max: u64,
) -> Option<Detection> {
    let with_bug_enabled = RunOptions { mutant: Some(bug.to_owned()), ..RunOptions::default() };
    for n in 0..seeds_max {
        let job = args.nth_job(scenarios, n)?;
        let report = runner::run(&job, &with_bug_enabled);
        if let Err(violation) = report.result {
            return Some(Detection { seeds_tried: n + 1, violated_invariant: violation.name });
        }
    }
    None
}
