//! Command line of `cargo sim`.
//!
//! The command runs seeds, replays recorded schedules, and measures how quickly the simulator finds
//! deliberate bugs. Results go to stdout, progress to stderr. Each failure report ends with a command that
//! reproduces the failure, and names a schedule file that also works at other commits.

mod known_bugs;
pub(crate) mod mutants;
mod output;
pub(crate) mod own_bug;
mod script;
mod shell;
mod totals;

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;

use crate::names::parse_node;
use crate::promises::PROMISES;
use crate::runner::{self, Job, RunOptions};
use crate::scenario::Scenario;
use crate::trace::Filter;
use mutants::{rebuild_with_bugs_and_rerun, search_for_deliberate_bugs};
use own_bug::{Simulator, Verdict};
use totals::Totals;

/// Number of seeds to run if the command line sets no limit.
const DEFAULT_SEED_COUNT: u64 = 20;
/// Exit code if the simulations could not start, for example because of an invalid argument.
pub(crate) const EXIT_CANNOT_START: u8 = 2;
/// True if this build contains the deliberate bugs, which test the simulator itself.
const IS_BUILT_WITH_BUGS: bool = cfg!(deliberate_bugs);
/// Cargo's target directory for the build with deliberate bugs, which test the simulator itself.
const TARGET_DIR_WITH_BUGS: &str = "target/mutants";
const NO_EXTRA_CARGO_ARGS: &[&str] = &[];

/// Arguments of `cargo sim`.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "cargo sim",
    about = "Runs simulated clusters under all kinds of faults, and checks every invariant"
)]
pub(crate) struct Args {
    /// Run only the simulation with this seed.
    #[arg(long = "seed", value_name = "SEED", conflicts_with_all = ["seed_count", "replay"])]
    only_seed: Option<u64>,
    /// Number of seeds to run. The default is 20, 200 with --bug, and 3,000 per bug with --mutants.
    #[arg(long = "seeds", value_name = "SEEDS")]
    seed_count: Option<u64>,
    /// First seed to run. Further runs count up from this seed.
    #[arg(long = "start", value_name = "START", default_value_t = 1)]
    first_seed: u64,
    /// Run only this scenario, such as elections. By default, the runs cycle through all scenarios.
    #[arg(long)]
    scenario: Option<String>,
    /// Number of nodes that bootstrap the cluster. By default, the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: Option<u64>,
    /// Number of threads; by default one for each processor.
    #[arg(long)]
    jobs: Option<usize>,
    /// Keep running new seeds for this duration, such as 90s, 10m or 2h.
    #[arg(long = "for", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print all events.
    #[arg(long)]
    trace: bool,
    /// With --trace: first simulation step to print.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// With --trace: last simulation step to print.
    #[arg(long, default_value_t = u64::MAX)]
    to: u64,
    /// With --trace: print only events of this node, such as n1.
    #[arg(long, value_parser = parse_node)]
    node: Option<u8>,
    /// Replay the run in this file: a schedule, or a script whose name ends with .script.
    #[arg(long)]
    replay: Option<PathBuf>,
    /// Folder in which each failed run saves a file for --replay.
    #[arg(long = "schedules", value_name = "SCHEDULES", default_value = "target/sim")]
    schedule_folder: PathBuf,
    /// Check whether the simulator catches the bug in this file, such as sim/example.bug. Exits
    /// with 1 if it does, with 0 if it does not, and with 2 after an error.
    #[arg(long = "bug", value_name = "FILE")]
    #[arg(conflicts_with_all = ["deliberate_bug", "search_for_deliberate_bugs"])]
    bug_file: Option<PathBuf>,
    /// Enable the deliberate bug with this name, to check that the simulator finds it.
    #[arg(long = "mutant", value_name = "MUTANT")]
    deliberate_bug: Option<String>,
    /// Enable one deliberate bug after the other, and print how many seeds it takes to find each.
    #[arg(long = "mutants", conflicts_with = "deliberate_bug")]
    search_for_deliberate_bugs: bool,
    /// Run each seed only once. By default, each seed runs twice to check determinism.
    #[arg(long)]
    once: bool,
    /// Print how often each fault and notable event, such as a change of leader, occurred. Fail if
    /// any of them never occurred. A single scenario with Raft only has to inject its own faults.
    #[arg(long)]
    coverage: bool,
    /// With --coverage: also print untested combinations, such as a full disk and a snapshot in the
    /// same run.
    #[arg(long = "pairs")]
    print_untested_combinations: bool,
    /// Print the hash of each run. Equal hashes show that two runs had the same effects.
    #[arg(long = "hashes")]
    print_hashes: bool,
    /// Print results as JSON lines.
    #[arg(long)]
    json: bool,
    /// List scenarios and invariants.
    #[arg(long)]
    list: bool,
}

impl Args {
    /// Returns the scenario that `--scenario` names, or all scenarios by default.
    fn selected_scenarios(&self) -> Result<Vec<Scenario>, String> {
        let Some(name) = &self.scenario else { return Ok(Scenario::all()) };
        match Scenario::named(name) {
            Some(scenario) => Ok(vec![scenario]),
            None => Err(format!("no scenario {name:?}: --list shows them")),
        }
    }

    /// Returns the scenario that `--scenario` names, or None if the name is absent or unknown.
    fn single_scenario(&self) -> Option<Scenario> {
        Scenario::named(self.scenario.as_deref()?)
    }

    /// Returns the n-th simulation to run, counted from 0, or None after the last one.
    fn nth_job(&self, scenarios: &[Scenario], n: u64) -> Option<Job> {
        let seed = self.nth_seed(n)?;

        // Consecutive seeds cycle through the scenarios.
        let index = usize::try_from(seed % scenarios.len() as u64).expect("an index fits in usize");
        Some(Job::Seed { scenario: scenarios[index].clone(), seed, nodes: self.nodes })
    }

    fn nth_seed(&self, n: u64) -> Option<u64> {
        if let Some(only_seed) = self.only_seed {
            return (n == 0).then_some(only_seed);
        }

        // With a time limit, the number of seeds is unlimited.
        let has_time_limit = self.duration.is_some();
        let seed_count = self.seed_count.unwrap_or(self.default_seed_count());
        if has_time_limit || n < seed_count { Some(self.first_seed + n) } else { None }
    }

    const fn default_seed_count(&self) -> u64 {
        if self.bug_file.is_some() {
            Simulator::Sim.default_seed_count()
        } else {
            DEFAULT_SEED_COUNT
        }
    }

    fn run_options(&self) -> RunOptions {
        let trace_filter = Filter { from: self.from, to: self.to, node: self.node };
        RunOptions {
            printed: self.trace.then_some(trace_filter),
            mutant: self.deliberate_bug.clone(),
            is_repeated: !self.once && !self.trace,
        }
    }

    fn thread_count(&self) -> usize {
        // The traces of parallel runs would be interleaved.
        if self.trace {
            return 1;
        }
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        self.jobs.unwrap_or(processors).max(1)
    }
}

/// Runs the command line and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        print_scenarios_and_invariants();
        return ExitCode::SUCCESS;
    }

    // To test the simulator itself, the user can enable deliberate bugs in the engine. A normal
    // build doesn't contain these bugs, so we may have to rebuild this program first.
    let needs_deliberate_bugs = args.deliberate_bug.is_some() || args.search_for_deliberate_bugs;
    if needs_deliberate_bugs && !IS_BUILT_WITH_BUGS {
        return rebuild_with_bugs_and_rerun(TARGET_DIR_WITH_BUGS, NO_EXTRA_CARGO_ARGS);
    }

    // We report a panic as a failed run, so we don't also print it when it happens.
    runner::quiet_panics();
    run(&args).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::from(EXIT_CANNOT_START)
    })
}

/// Runs the simulations that the arguments select. Returns an error if the arguments are invalid.
fn run(args: &Args) -> Result<ExitCode, String> {
    // With `--replay`, the only job is the run that is recorded in the given file.
    if let Some(path) = &args.replay {
        if path.extension().is_some_and(|extension| extension == "script") {
            let script = parse_file(path)?;
            return run_to_exit_code(args, || script::replay(args, path, &script));
        }
        let recorded_run = Job::Schedule(Box::new(parse_file(path)?));
        let nth_job = |n| (n == 0).then(|| recorded_run.clone());
        return run_to_exit_code(args, || run_jobs(args, nth_job));
    }

    // The user can test the simulator itself, by letting it search for bugs that we've planted.
    let scenarios = args.selected_scenarios()?;
    if args.search_for_deliberate_bugs {
        return Ok(search_for_deliberate_bugs(args, &scenarios));
    }

    // By default, we test the engine with one random run for each seed.
    run_to_exit_code(args, || run_jobs(args, |n| args.nth_job(&scenarios, n)))
}

/// Runs the simulations and returns the exit code. With `--bug`, the engine gets that bug first.
fn run_to_exit_code(args: &Args, simulate: impl FnOnce() -> Verdict) -> Result<ExitCode, String> {
    match &args.bug_file {
        Some(path) => own_bug::try_bug(Simulator::Sim, path, args.json, simulate),
        None => Ok(simulate().exit_code()),
    }
}

fn parse_file<T: FromStr<Err: std::fmt::Display>>(path: &Path) -> Result<T, String> {
    let file_name = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| format!("{file_name}: {error}"))?;
    text.parse().map_err(|error| format!("{file_name}: {error}"))
}

/// Runs simulations in parallel until all are done, the time is up, or one fails.
///
/// `nth_job` returns the n-th simulation, or None after the last one.
fn run_jobs(args: &Args, nth_job: impl Fn(u64) -> Option<Job> + Sync) -> Verdict {
    let options = args.run_options();
    let start = Instant::now();
    let has_time_left = || args.duration.is_none_or(|duration| start.elapsed() < duration);
    let next_job_index = AtomicU64::new(0);
    let is_aborted = AtomicBool::new(false);
    let totals = Mutex::new(Totals::default());

    let worker = || {
        while has_time_left() && !is_aborted.load(Ordering::Relaxed) {
            let job_index = next_job_index.fetch_add(1, Ordering::Relaxed);
            let Some(job) = nth_job(job_index) else { return };
            let report = runner::run(&job, &options);

            let mut totals = totals.lock().expect("lock poisoned");
            if is_aborted.load(Ordering::Relaxed) {
                // Another thread has already printed a failure.
                return;
            }
            output::print_run(args, &job, &report);
            if report.result.is_err() && !args.keep_going {
                is_aborted.store(true, Ordering::Relaxed);
            }
            totals.add(job_index, &job, &report);
            output::print_progress(args, &totals, start.elapsed());
        }
    };
    thread::scope(|scope| {
        for _ in 0..args.thread_count() {
            scope.spawn(worker);
        }
    });

    let totals = totals.into_inner().expect("lock poisoned");
    let has_failed = output::print_summary(args, &totals, start.elapsed());
    let is_replay = args.replay.is_some();
    Verdict { runs: totals.runs, first_violation: totals.first_violation, has_failed, is_replay }
}

fn print_scenarios_and_invariants() {
    println!("scenarios");
    for scenario in Scenario::all() {
        println!("  {:<16} {}", scenario.name, scenario.about);
    }
    println!("invariants");
    for invariant in PROMISES {
        println!("  {:<32} {}", invariant.name, invariant.sentence);
    }
}

/// Parses a duration such as `90s`, `10m` or `2h`.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let error = || format!("{text:?} is not a duration, such as 90s, 10m or 2h");
    let unit_position = text.len().saturating_sub(1);
    let (number, unit) = text.split_at_checked(unit_position).ok_or_else(error)?;
    let unit_seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err(error()),
    };
    let number: u64 = number.parse().map_err(|_| error())?;
    Ok(Duration::from_secs(number * unit_seconds))
}

/// Returns the name of a run for reports, such as `seed 7 of elections`.
fn run_name(job: &Job) -> String {
    match job {
        Job::Seed { scenario, seed, .. } => format!("seed {seed} of {}", scenario.name),
        Job::Schedule(schedule) => format!("the schedule of {}", schedule.plan.scenario),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(parse_duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("10m"), Ok(Duration::from_secs(600)));
        for bad in ["", "m", "10", "1d", "-1s"] {
            assert!(parse_duration(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn simulator_command_line_definition_is_valid() {
        use clap::CommandFactory;
        Args::command().debug_assert();
    }
}
