//! Command line of `cargo madsim`. It runs seeds and reproduces failures.
//!
//! Each seed runs twice, in new threads, and both runs must have exactly the same effects. Results
//! go to stdout. Each failure report ends with the command that reproduces the failure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;

use super::faults::FaultKind;
use super::replica_checker::ReplicaCounts;
use super::run::{Report, has_automatic_membership, run};
use crate::cli::EXIT_CANNOT_START;
use crate::cli::mutants::rebuild_with_bugs_and_rerun;
use crate::cli::own_bug::{self, Catch, Simulator, Verdict};
use crate::names::parse_node;
use crate::report::Failure;
use crate::runner::{self, REPEATABLE};
use crate::trace::Filter;
use crate::world::Summary;

/// Names of the deliberate bugs in the replacement of unreachable voters that this simulator must
/// find.
///
/// The unit tests in `src/node/membership` find the other deliberate bugs in that code.
const MEMBERSHIP_BUGS: &[&str] = &[
    "failure domains are ignored",
    "ineligible node becomes a voter",
    "unreachable voter is removed",
    "voter is demoted without a replacement",
    "voters are swapped without a benefit",
];
/// Deliberate bugs that this simulator cannot find, with the reason. Other tests find them.
const UNDETECTABLE_BUGS: &[(&str, &str)] = &[(
    "durable replica resumes after its disk has failed",
    "the power fails together with the disk; `tests/node/replica_mutants.rs` finds it",
)];
/// True if this build contains the deliberate bugs, which are also called *mutants*.
const IS_BUILT_WITH_BUGS: bool = cfg!(deliberate_bugs);
const TARGET_DIR_WITH_BUGS: &str = "target/madsim-mutants";
/// Arguments that make cargo replace tokio with madsim, the simulated async runtime.
const SIMULATED_RUNTIME_CARGO_ARGS: [&str; 2] = ["--config", "sim/madsim.toml"];
/// Header of the Markdown table that lists each deliberate bug ("mutant"), the number of seeds
/// needed to find it, and the invariant ("promise") that it violated.
const BUG_TABLE_HEADER: &str = "| mutant | seeds to catch | broken promise |\n|---|---|---|";
/// Default number of simulation runs. Each run uses a different random seed.
const DEFAULT_SEED_COUNT: u64 = 20;
/// Default number of random seeds that the simulator tries in order to find one deliberate bug.
const SEEDS_PER_BUG: u64 = 100;
/// Number of random seeds that should be enough to trigger every kind of fault.
///
/// If the simulator has run this many seeds and a kind of fault is still missing, it fails.
const SEEDS_TO_COVER_ALL_FAULTS: u64 = 20;
/// Number of random seeds that should be enough to make some leader demote a voter.
///
/// If the simulator has run this many seeds and has seen no demotion, it fails.
const SEEDS_TO_COVER_DEMOTION: u64 = 60;
/// Largest tolerated percentage of weak simulation runs.
///
/// A run is weak if it passes but proves little, for example because no fault occurred.
const WEAK_RUNS_PERCENT_MAX: u64 = 5;
/// Warning that the simulator prints if its runs have not exercised the CRDT replicas enough.
const REPLICA_COVERAGE_GAP: &str = "the replicas never merged a write, lost a write or collected \
                                    tombstones, or most calls to them have an unknown outcome";

/// Command-line options of `cargo madsim`, which runs the production code under random faults.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "cargo madsim",
    about = "Runs production nodes in simulated processes, with every fault there is"
)]
struct Args {
    /// Run this one seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of seeds to run; 20 by default, or 100 with --bug. With --mutants, the most seeds to
    /// try for each deliberate bug; 100 by default.
    #[arg(long)]
    seeds: Option<u64>,
    /// First of the seeds to run.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Number of threads; by default one for each processor.
    #[arg(long)]
    jobs: Option<usize>,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print all events.
    #[arg(long)]
    trace: bool,
    /// With --trace: first step to print.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// With --trace: last step to print.
    #[arg(long, default_value_t = u64::MAX)]
    to: u64,
    /// With --trace: print only events of this node, such as n1.
    #[arg(long, value_parser = parse_node)]
    node: Option<u8>,
    /// Run each seed only once. By default, it runs twice, to check that both runs are equal.
    #[arg(long)]
    once: bool,
    /// Check whether the simulator catches the bug in this file, such as sim/example.bug. Exits
    /// with 1 if it does, with 0 if it does not, and with 2 after an error.
    #[arg(long = "bug", value_name = "FILE", conflicts_with_all = ["mutant", "search_all_bugs"])]
    bug_file: Option<PathBuf>,
    /// Run the nodes with this deliberate bug, which the checks must find.
    #[arg(long)]
    mutant: Option<String>,
    /// Enable each deliberate bug in turn, and print how many seeds it takes to find it.
    #[arg(long = "mutants", conflicts_with_all = ["mutant", "seed"])]
    search_all_bugs: bool,
}

/// Statistics of all runs.
#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    /// Number of simulation runs that violated an invariant.
    failed: u64,
    /// Invariant that was violated first, and the number of runs that it took to violate it.
    first_violation: Option<Catch>,
    /// Number of weak simulation runs. A run is weak if it passes but proves little, for example
    /// because no fault occurred.
    weak_runs: u64,
    operations: u64,
    fault_counts: BTreeMap<FaultKind, u64>,
    replica_counts: ReplicaCounts,
    /// Number of times that a leader demoted a voter to learner.
    demoted_voters: u64,
    simulated_time: Duration,
    /// Real time of the runs, summed over all threads. A seed that runs twice to check determinism
    /// counts only once.
    real_time_of_all_threads: Duration,
}

/// State that the threads share while they simulate seeds in parallel.
#[derive(Default)]
struct Progress {
    started_runs: AtomicU64,
    should_stop: AtomicBool,
    totals: Mutex<Totals>,
}

/// Result of a successful search for a deliberate bug.
struct Detection {
    seeds_tried: u64,
    /// Name of the invariant whose violation revealed the deliberate bug.
    invariant: &'static str,
}

/// Runs the simulator with the given command-line arguments, and returns the exit code.
#[must_use]
pub fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let args = Args::parse_from(arguments);

    // To test the simulator itself, the user can enable deliberate bugs. A normal build doesn't
    // contain them, so we may have to rebuild this program first.
    if args.enables_bugs() && !IS_BUILT_WITH_BUGS {
        return rebuild_with_bugs_and_rerun(TARGET_DIR_WITH_BUGS, &SIMULATED_RUNTIME_CARGO_ARGS);
    }

    // A panic appears in the failure report of its seed, so don't also print it when it happens.
    runner::quiet_panics();

    if let Some(path) = &args.bug_file {
        return simulate_bug_from_file(&args, path);
    }
    let has_passed = if args.search_all_bugs {
        let missed_bug_count = search_all_bugs(&args);
        missed_bug_count == 0
    } else {
        !run_and_summarize(&args).has_failed
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Checks whether the simulator finds the bug that the user has described in a file.
fn simulate_bug_from_file(args: &Args, path: &Path) -> ExitCode {
    let prints_json = false;
    let result = own_bug::try_bug(Simulator::Madsim, path, prints_json, || run_and_summarize(args));
    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::from(EXIT_CANNOT_START)
    })
}

/// Simulates the selected seeds, and prints the summary.
fn run_and_summarize(args: &Args) -> Verdict {
    let start = Instant::now();
    let totals = run_seeds(args);
    print_summary(&totals, start.elapsed());
    let has_failed = totals.failed > 0 || !test_coverage_warnings(&totals).is_empty();
    Verdict {
        runs: totals.runs,
        first_violation: totals.first_violation,
        has_failed,
        is_replay: false,
    }
}

/// Simulates the selected seeds on several threads, and prints the report of each failure.
fn run_seeds(args: &Args) -> Totals {
    let progress = Progress::default();
    thread::scope(|scope| {
        for _ in 0..args.thread_count() {
            scope.spawn(|| run_worker_thread(args, &progress));
        }
    });
    progress.totals.into_inner().expect("the lock is not poisoned")
}

/// Simulates one seed after another, until all are taken or a failure stops all threads.
fn run_worker_thread(args: &Args, progress: &Progress) {
    let (first_seed, seed_count) = args.first_seed_and_count();
    while !progress.should_stop.load(Ordering::Relaxed) {
        // Take the next seed that no other thread has taken.
        let run_index = progress.started_runs.fetch_add(1, Ordering::Relaxed);
        if run_index >= seed_count {
            return;
        }
        let seed = first_seed + run_index;
        let report = run_and_check_determinism(args, seed);

        // Discard the result if another thread has stopped the search meanwhile.
        let mut totals = progress.totals.lock().expect("the lock is not poisoned");
        if progress.should_stop.load(Ordering::Relaxed) {
            return;
        }
        totals.add(&report);

        if let Err(violation) = &report.result {
            let runs = run_index + 1;
            totals.first_violation.get_or_insert(Catch { invariant: violation.name, runs });
            print_failure(args, seed, &report);
            if !args.keep_going {
                progress.should_stop.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// Searches for each deliberate bug, and returns the number of bugs that the simulator has missed.
fn search_all_bugs(args: &Args) -> usize {
    let seeds_max = args.seeds.unwrap_or(SEEDS_PER_BUG);
    let mut missed_bug_count = 0;

    // Print the results as a Markdown table, with one row for each deliberate bug.
    println!("{BUG_TABLE_HEADER}");
    for bug in deliberate_bugs() {
        // Some bugs are known to be undetectable in this simulator. They don't count as missed.
        if let Some((_, reason)) = UNDETECTABLE_BUGS.iter().find(|(name, _)| *name == bug) {
            println!("| {bug} | no visible effect in a cluster: {reason} | |");
            continue;
        }
        match detect_bug(args, bug, seeds_max) {
            Some(Detection { seeds_tried, invariant }) => {
                println!("| {bug} | {seeds_tried} | {invariant} |");
            }
            None => {
                println!("| {bug} | not within {seeds_max} | |");
                missed_bug_count += 1;
            }
        }
    }
    missed_bug_count
}

/// Simulates one seed after another with a deliberate bug, until an invariant is violated.
///
/// Returns None if no seed finds the bug.
fn detect_bug(args: &Args, bug: &str, seeds_max: u64) -> Option<Detection> {
    // Enable the deliberate bug, and try seeds until a run violates an invariant.
    let args_with_bug = args.with_bug(bug);
    let mut seeds = (args.start..).filter(|seed| can_trigger_bug(*seed, bug));
    for seeds_tried in 1..=seeds_max {
        let seed = seeds.next()?;
        let report = run_once(&args_with_bug, seed, args.trace_filter());
        if let Err(violation) = report.result {
            return Some(Detection { seeds_tried, invariant: violation.name });
        }
    }
    None
}

/// Returns true if a simulation with this random seed may execute the code of the deliberate bug.
fn can_trigger_bug(seed: u64, bug: &str) -> bool {
    // Only some seeds let the leader change the membership automatically. A bug in that code has
    // no effect with the other seeds.
    if MEMBERSHIP_BUGS.contains(&bug) { has_automatic_membership(seed) } else { true }
}

/// Returns the names of the deliberate bugs that this simulator searches for.
#[cfg(deliberate_bugs)]
fn deliberate_bugs() -> Vec<&'static str> {
    [plimsoll::mutant::NODE, plimsoll::mutant::REPLICAS, MEMBERSHIP_BUGS].concat()
}

#[cfg(not(deliberate_bugs))]
const fn deliberate_bugs() -> Vec<&'static str> {
    Vec::new()
}

/// Runs the simulation twice with the same seed, and checks that both runs have the same events.
fn run_and_check_determinism(args: &Args, seed: u64) -> Report {
    let first = run_once(args, seed, args.trace_filter());
    let should_skip_second_run = first.result.is_err() || args.once || args.trace;
    if should_skip_second_run {
        return first;
    }

    // Run the same seed again, without printing its events. The events must have the same hash.
    let second = run_once(args, seed, None);
    if first.hash == second.hash && second.result.is_ok() {
        return first;
    }

    // The runs differ, which breaks the invariant that runs are repeatable.
    let details = format!("hash {:016x}, and {:016x}", first.hash, second.hash);
    let failure_without_events = Failure::default();
    Report {
        result: Err(REPEATABLE.broken(details)),
        failure: Some(failure_without_events),
        ..first
    }
}

/// Runs one simulation in a new thread, and prints the events that `trace_filter` selects.
fn run_once(args: &Args, seed: u64, trace_filter: Option<Filter>) -> Report {
    runner::in_new_thread(args.mutant.as_deref(), || run(seed, trace_filter))
}

impl Args {
    const fn enables_bugs(&self) -> bool {
        self.mutant.is_some() || self.search_all_bugs
    }

    fn first_seed_and_count(&self) -> (u64, u64) {
        if let Some(seed) = self.seed {
            return (seed, 1);
        }
        let default_count = match self.bug_file {
            Some(_) => Simulator::Madsim.default_seed_count(),
            None => DEFAULT_SEED_COUNT,
        };
        (self.start, self.seeds.unwrap_or(default_count))
    }

    /// Returns a copy of these options that enables one deliberate bug.
    fn with_bug(&self, bug: &str) -> Self {
        Self { mutant: Some(bug.to_owned()), ..self.clone() }
    }

    fn thread_count(&self) -> usize {
        // The traces of several threads would interleave.
        if self.trace {
            return 1;
        }
        let processors = thread::available_parallelism().map_or(1, std::num::NonZero::get);
        self.jobs.unwrap_or(processors).max(1)
    }

    /// Returns the filter for the events to print, or None without `--trace`.
    fn trace_filter(&self) -> Option<Filter> {
        self.trace.then_some(Filter { from: self.from, to: self.to, node: self.node })
    }
}

impl Totals {
    /// Adds the statistics of one seed.
    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.failed += u64::from(report.result.is_err());
        // A weak run has passed but proves little, for example because no fault occurred.
        self.weak_runs += u64::from(is_weak_run(report));

        self.operations += report.result.as_ref().map_or(0, |summary| summary.operations);
        for (kind, count) in &report.fault_counts {
            *self.fault_counts.entry(*kind).or_default() += count;
        }
        self.replica_counts.add(&report.replica_counts);
        self.demoted_voters += report.demoted_voters;

        self.simulated_time += report.simulated_time;
        self.real_time_of_all_threads += report.real_time;
    }

    /// Returns the number of seconds that one thread simulates in one real second.
    fn speedup(&self) -> f64 {
        // Avoid a division by zero if no seed was run.
        let real_time = self.real_time_of_all_threads.max(Duration::from_nanos(1));
        self.simulated_time.as_secs_f64() / real_time.as_secs_f64()
    }
}

/// Returns true if a run succeeded, but had no faults or too few operations with a known outcome.
fn is_weak_run(report: &Report) -> bool {
    let Ok(Summary { operations, definite: known_outcomes, .. }) = report.result else {
        return false;
    };
    let are_most_outcomes_known = operations > 0 && known_outcomes * 2 >= operations;
    report.fault_counts.is_empty()
        || !are_most_outcomes_known
        || report.replica_counts.tests_too_little()
}

/// Prints the report of a failed seed, with the command that reproduces the failure.
fn print_failure(args: &Args, seed: u64, report: &Report) {
    let Err(violation) = &report.result else { return };
    let failure = report.failure.clone().unwrap_or_default();
    print!("{}", failure.report(&format!("seed {seed} of cargo madsim"), violation));
    let mutant = args.mutant.as_ref().map_or(String::new(), |name| format!(" --mutant {name:?}"));
    let own_bug = args.bug_file.as_deref().map_or(String::new(), own_bug::argument);
    println!("all events: add --trace; limit them with --from STEP, --to STEP and --node NAME");
    println!("reproduce: cargo madsim --seed {seed}{mutant}{own_bug}");
}

/// Prints the statistics of all simulation runs, including any gaps in their test coverage.
fn print_summary(totals: &Totals, wall_time: Duration) {
    let mut fault_texts = Vec::new();
    for kind in FaultKind::all() {
        let count = totals.fault_counts.get(&kind).copied().unwrap_or(0);
        fault_texts.push(format!("{} {count}", kind.as_str()));
    }
    println!("faults: {}", fault_texts.join(", "));
    println!("replicas: {}", totals.replica_counts);
    println!("voters made learners by leaders: {}", totals.demoted_voters);

    for warning in test_coverage_warnings(totals) {
        println!("{warning}");
    }

    // End with the totals. A weak run has passed but proves little.
    let fault_count: u64 = totals.fault_counts.values().sum();
    let speedup = totals.speedup();
    println!(
        "seeds={} failed={} weak={} ops={} faults={fault_count} simulated={}s wall={:.1}s \
         ratio={speedup:.0}x",
        totals.runs,
        totals.failed,
        totals.weak_runs,
        totals.operations,
        totals.simulated_time.as_secs(),
        wall_time.as_secs_f64(),
    );
}

/// Lists what the simulation runs have failed to test, such as a fault that never occurred.
fn test_coverage_warnings(totals: &Totals) -> Vec<String> {
    let mut warnings = Vec::new();
    if totals.runs == 0 {
        warnings.push("no seed was run".to_owned());
    }

    // A few seeds may miss a rare fault by chance, so we expect all faults only after many seeds.
    if totals.runs >= SEEDS_TO_COVER_ALL_FAULTS {
        let missing_faults =
            FaultKind::all().filter(|kind| !totals.fault_counts.contains_key(kind));
        let names: Vec<_> = missing_faults.map(FaultKind::as_str).collect();
        if !names.is_empty() {
            warnings.push(format!("faults that never fired: {}", names.join(", ")));
        }
        if !totals.replica_counts.has_full_coverage() {
            warnings.push(REPLICA_COVERAGE_GAP.to_owned());
        }
    }

    // After many seeds, some leader should also have demoted a voter to a learner.
    if totals.runs >= SEEDS_TO_COVER_DEMOTION && totals.demoted_voters == 0 {
        warnings.push("no leader has made a voter a learner".to_owned());
    }

    // The run of a seed is "weak" if it tests too little, for example because no fault occurred. We
    // tolerate a small percentage of weak runs.
    let weak_runs = totals.weak_runs;
    if weak_runs * 100 > totals.runs * WEAK_RUNS_PERCENT_MAX {
        warnings.push(format!("too many weak seeds: {weak_runs} of {}", totals.runs));
    }
    warnings
}
