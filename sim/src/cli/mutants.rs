//! Measures how many seeds the simulator needs to find each deliberate bug.
//!
//! A *mutant* is a deliberate bug that a build with `PLIMSOLL_BUGS=all` puts into the engine.

use std::fmt;
use std::process::{Command, ExitCode};

use super::known_bugs::{self, CRDT_SCENARIO, INVISIBLE_BUGS, InvisibleBug};
use super::{Args, EXIT_CANNOT_START, own_bug};
use crate::runner::{self, RunOptions};
use crate::scenario::Scenario;

/// Default number of simulations to run in search of one deliberate bug, each with a new seed.
const DEFAULT_SEEDS_PER_BUG: u64 = 3_000;
/// Header of the Markdown table that shows how quickly the simulator finds each deliberate bug.
///
/// In the output, "mutant" means a deliberate bug, and "broken promise" a violated invariant.
const TABLE_HEADER: &str =
    "| mutant | scenario | seeds to catch | broken promise |\n|---|---|---|---|";

/// Row of the table that shows how quickly the simulator finds each deliberate bug.
///
/// A cell that does not apply is empty.
#[derive(Default)]
struct TableRow<'a> {
    bug: &'a str,
    scenario: &'a str,
    /// Number of simulations that it took to find the bug, or the reason why it was not found.
    result: String,
    violated_invariant: &'a str,
}

impl fmt::Display for TableRow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Write a row of a Markdown table, such as `| a | | c | d |`.
        f.write_str("|")?;
        for cell in [self.bug, self.scenario, &self.result, self.violated_invariant] {
            if !cell.is_empty() {
                write!(f, " {cell}")?;
            }
            f.write_str(" |")?;
        }
        Ok(())
    }
}

/// Result of a successful search for a deliberate bug.
struct Detection {
    seeds_tried: u64,
    violated_invariant: &'static str,
}

/// Rebuilds the simulator with the deliberate bugs compiled in, and reruns the same command line.
///
/// The build goes to `target_dir`, so that it does not replace the usual build.
pub(crate) fn rebuild_with_bugs_and_rerun(target_dir: &str, extra_cargo_args: &[&str]) -> ExitCode {
    let forwarded_args = std::env::args().skip(1);
    let status = cargo_with_bugs("run")
        .args(extra_cargo_args)
        .args(["--target-dir", target_dir, "--"])
        .args(forwarded_args)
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

/// Returns a cargo command that builds the simulator with the deliberate bugs.
pub(super) fn cargo_with_bugs(subcommand: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(subcommand);
    cargo.args(["--quiet", "--release", "--package", "plimsoll-sim"]);
    cargo.env("PLIMSOLL_BUGS", "all");
    // A bug file in the user's environment would replace the deliberate bugs.
    cargo.env_remove(own_bug::PATH_VARIABLE).env_remove(own_bug::HASH_VARIABLE);
    cargo
}

/// Prints a table of how many seeds it takes to find each deliberate bug. Fails if a bug is missed.
pub(super) fn search_for_deliberate_bugs(args: &Args, selected_scenarios: &[Scenario]) -> ExitCode {
    let seeds_max = args.seed_count.unwrap_or(DEFAULT_SEEDS_PER_BUG);
    let search_args = Args { seed_count: Some(seeds_max), ..args.clone() };
    let mut bugs = known_bugs::all_bugs();
    if let Some(scenario) = &args.scenario {
        bugs.retain(|bug| runs_code_with_bug(scenario, bug));
    }

    // Test the simulator by enabling one deliberate bug at a time. Each bug gets a table row.
    let mut exit_code = ExitCode::SUCCESS;
    println!("{TABLE_HEADER}");
    for bug in bugs {
        // Some bugs are invisible in a simulated cluster, so we only name the test that finds them.
        if let Some(invisible_bug) = INVISIBLE_BUGS.iter().find(|invisible| invisible.name == bug) {
            println!("{}", row_for_invisible_bug(invisible_bug));
            continue;
        }

        // Search for the bug. If the simulator misses it, the whole command fails.
        let scenarios = scenarios_to_search(bug, args, selected_scenarios);
        let mut row = TableRow { bug, scenario: scenario_label(&scenarios), ..TableRow::default() };
        if let Some(detection) = search_for_bug(bug, &search_args, &scenarios, seeds_max) {
            row.result = detection.seeds_tried.to_string();
            row.violated_invariant = detection.violated_invariant;
        } else {
            row.result = format!("not within {seeds_max}");
            exit_code = ExitCode::FAILURE;
        }
        println!("{row}");
    }
    exit_code
}

fn row_for_invisible_bug(bug: &InvisibleBug) -> TableRow<'_> {
    let InvisibleBug { name, why_invisible, test, .. } = bug;
    let result = format!("no visible effect in a cluster: {why_invisible}; `{test}` finds it");
    TableRow { bug: name, result, ..TableRow::default() }
}

/// Returns the name of the only scenario, or "all in turn" if there are several.
const fn scenario_label(scenarios: &[Scenario]) -> &'static str {
    match scenarios {
        [only_scenario] => only_scenario.name,
        // With several scenarios, each seed runs the next one.
        _ => "all in turn",
    }
}

/// Returns true if the scenario and the deliberate bug are both for Raft, or both for CRDTs.
fn runs_code_with_bug(scenario_name: &str, bug: &str) -> bool {
    let is_crdt_scenario = scenario_name == CRDT_SCENARIO;
    is_crdt_scenario == known_bugs::is_crdt_bug(bug)
}

/// Returns the scenarios in which the simulator looks for a deliberate bug.
fn scenarios_to_search(bug: &str, args: &Args, candidates: &[Scenario]) -> Vec<Scenario> {
    // With `--scenario`, the user has already narrowed down the candidates.
    if args.scenario.is_some() {
        return candidates.to_vec();
    }

    // Prefer the scenario that is known to find the bug fastest, else try all that run its code.
    let fastest = known_bugs::scenario_that_finds_bug_fastest(bug).and_then(Scenario::named);
    if let Some(scenario) = fastest {
        return vec![scenario];
    }
    candidates.iter().filter(|scenario| runs_code_with_bug(scenario.name, bug)).cloned().collect()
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
    // A "mutant" is a deliberate bug. Try one seed after another until a run detects it.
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
