//! Runs the jobs of either simulator on several threads, and searches for the deliberate bugs.
//!
//! A *mutant* is a deliberate bug that a build with `PLIMSOLL_BUGS=all` puts into the engine.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::failure::Drawing;
use super::known_bugs::InvisibleBug;
use super::options::{Options, VERSION};
use super::own_bug::{self, Catch, EXIT_CANNOT_START, SimulatorKind, Verdict};
use super::totals::{Outcome, Totals};
use super::watchdog::watched;
use crate::runner::{self, RunOptions};

/// The parts in which `cargo sim` and `cargo madsim` differ. Their arguments implement it.
pub(super) trait Simulator: Sync {
    const KIND: SimulatorKind;
    /// Default number of seeds in which `--mutants` has to find each bug.
    const SEEDS_PER_BUG: u64;
    const INVISIBLE_BUGS: &[InvisibleBug];
    type Job: Send;
    type Report;
    /// Counts of the faults and situations that only this simulator knows.
    type Coverage: Default + Send;

    fn options(&self) -> &Options;
    /// Returns the name of a run in reports, such as `seed 7 of elections`.
    fn name(job: &Self::Job) -> String;
    /// Returns the arguments that repeat a run.
    fn arguments(&self, job: &Self::Job) -> String;
    fn run(job: &Self::Job, options: &RunOptions) -> Self::Report;
    fn outcome(report: &Self::Report) -> Outcome<'_>;
    /// Shrinks a run if it has failed, and draws it.
    fn draw(&self, job: &Self::Job, report: &Self::Report) -> Drawing;
    /// Prints what else the user has asked for about each run.
    fn print_run(&self, _name: &str, _report: &Self::Report) {}
    fn add_coverage(coverage: &mut Self::Coverage, report: &Self::Report);
    /// Prints what the runs have tested, and returns the gaps that fail the command.
    fn print_coverage(&self, coverage: &Self::Coverage, runs: u64) -> Vec<String>;
}

/// Parses the arguments. The help names the command as the user runs it.
pub(super) fn parse_arguments<S: Simulator + clap::Parser>(
    arguments: impl Iterator<Item: Into<OsString> + Clone>,
) -> S {
    let command = S::command().name("plimsoll-sim").version(VERSION).bin_name(S::KIND.command());
    S::from_arg_matches(&command.get_matches_from(arguments)).unwrap_or_else(|error| error.exit())
}

/// Reads a file, and returns what it means and its text.
pub(super) fn parse_file<T: FromStr<Err = String>>(path: &Path) -> Result<(T, String), String> {
    let file_name = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| format!("{file_name}: {error}"))?;
    Ok((text.parse().map_err(|error| format!("{file_name}: {error}"))?, text))
}

/// Calls `command` in a build that has the deliberate bugs, if the options need them.
pub(super) fn start<S: Simulator>(
    simulator: &S,
    command: impl FnOnce() -> Result<ExitCode, String>,
) -> ExitCode {
    let options = simulator.options();
    let result = if (options.mutant.is_some() || options.mutants) && !cfg!(deliberate_bugs) {
        own_bug::rerun_with_all_bugs(S::KIND)
    } else {
        // A panic appears in the report of its run, so it is not also printed when it happens.
        runner::quiet_panics();
        options
            .mutant
            .as_deref()
            .map(runner::find_deliberate_bug)
            .transpose()
            .and_then(|_| command())
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::from(EXIT_CANNOT_START)
    })
}

/// Calls `simulate` and returns the exit code. With `--bug`, the engine gets that bug first.
pub(super) fn judge<S: Simulator>(
    simulator: &S,
    simulate: impl FnOnce() -> Verdict,
) -> Result<ExitCode, String> {
    match &simulator.options().bug {
        Some(path) => own_bug::try_bug(S::KIND, path, simulator.options().json, simulate),
        None => Ok(simulate().exit_code()),
    }
}

/// Runs jobs until all are done, the time is up, or one fails. Then prints the summary.
pub(super) fn run_jobs<S: Simulator>(
    simulator: &S,
    jobs: impl Iterator<Item = (u64, S::Job)> + Send,
) -> Verdict {
    let (options, start) = (simulator.options(), Instant::now());
    let run_options = options.run_options();
    let shows_progress = !options.trace && io::stderr().is_terminal();
    let show_progress = |line: &str| {
        if shows_progress {
            // The control characters empty the line. A write error must not stop the runs.
            let _ = write!(io::stderr(), "\r\x1b[2K{line}");
        }
    };
    let is_over = |totals: &Totals| totals.first_violation.is_some() && !options.keep_going;
    let jobs = jobs.take_while(|_| options.duration.is_none_or(|limit| start.elapsed() < limit));
    let sums = Mutex::new((Totals::new(S::KIND), S::Coverage::default()));
    in_parallel(options.thread_count(), jobs, |(number, job)| {
        let label = || label(simulator, &job, &options.bug_argument());
        let report = watched(options, label(), Duration::ZERO, || S::run(&job, &run_options));
        let (totals, coverage) = &mut *sums.lock().expect("no worker panics");
        // Without --keep-going, only the first thread that fails prints its report.
        if !is_over(totals) {
            show_progress("");
            if S::outcome(&report).result.is_err() || options.draws_any_run() {
                let (name, command) = label();
                let label =
                    (format!("{name}, or a smaller form of it"), format!("{command} --no-shrink"));
                let time =
                    options.shrink_time().unwrap_or_default().saturating_add(options.run_time());
                let drawing = watched(options, label, time, || simulator.draw(&job, &report));
                totals.lacks_page |= !drawing.publish(S::KIND, options);
            }
            simulator.print_run(&S::name(&job), &report);
            totals.add(number, &S::name(&job), &S::outcome(&report));
            S::add_coverage(coverage, &report);
            show_progress(&totals.summary(start.elapsed(), false));
        }
        !is_over(totals)
    });
    show_progress("");
    let (totals, coverage) = sums.into_inner().expect("no worker panics");
    summarize(simulator, &totals, &coverage, start)
}

/// Returns the name of a run, and the command that repeats it.
fn label<S: Simulator>(simulator: &S, job: &S::Job, bug_argument: &str) -> (String, String) {
    (S::name(job), format!("{} {}{bug_argument}", S::KIND.command(), simulator.arguments(job)))
}

/// Prints the summary. The command fails if a run has failed, or if the runs have tested too little.
pub(super) fn summarize<S: Simulator>(
    simulator: &S,
    totals: &Totals,
    coverage: &S::Coverage,
    start: Instant,
) -> Verdict {
    let gaps = [simulator.print_coverage(coverage, totals.runs), totals.gaps()].concat();
    for gap in &gaps {
        println!("{gap}");
    }
    if simulator.options().mutant.is_some() && totals.first_violation.is_none() {
        eprintln!(
            "No run has caught the bug. If --mutants --list names it, try more seeds; otherwise \
             another suite tests its code."
        );
    }
    println!("{}", totals.summary(start.elapsed(), simulator.options().json));
    let Totals { runs, first_violation, .. } = *totals;
    let has_failed = first_violation.is_some() || !gaps.is_empty();
    Verdict { runs, first_violation, has_failed, is_replay: false }
}

/// Prints a Markdown table of how many seeds it takes to find each bug. Fails if a bug is missed.
///
/// `jobs_for` returns the jobs that may find a bug, and their scenario, which only `cargo sim` has.
pub(super) fn search_for_bugs<S: Simulator, Jobs: Iterator<Item = S::Job> + Send>(
    simulator: &S,
    bugs: &[&'static str],
    jobs_for: impl Fn(&'static str) -> (Jobs, &'static str),
) -> ExitCode {
    let (part, parts) = simulator.options().part.unwrap_or((1, 1));
    if part > bugs.len().max(1) {
        eprintln!("error: part {part} is empty, because there are only {} bugs", bugs.len());
        return ExitCode::from(2);
    }
    let bugs = bugs.iter().skip(part - 1).step_by(parts);
    if simulator.options().list {
        let visible = bugs.filter(|bug| S::INVISIBLE_BUGS.iter().all(|it| it.name != **bug));
        // The reader may be `head`, which does not wait for the end.
        let _ = writeln!(io::stdout(), "{}", Vec::from_iter(visible.copied()).join("\n"));
        return ExitCode::SUCCESS;
    }
    let has_scenarios = S::KIND == SimulatorKind::Sim;
    let print_row = |bug: &str, scenario: &str, seeds: &str, invariant: &str| {
        let cells = [Some(bug), has_scenarios.then_some(scenario), Some(seeds), Some(invariant)];
        let cells: Vec<_> = cells.into_iter().flatten().collect();
        println!("{}", format!("| {} |", cells.join(" | ")).replace("|  ", "| "));
    };
    print_row("mutant", "scenario", "seeds to catch", "broken promise");
    println!("|{}", "---|".repeat(3 + usize::from(has_scenarios)));

    let seeds_max = simulator.options().seeds.unwrap_or(S::SEEDS_PER_BUG);
    let mut exit_code = ExitCode::SUCCESS;
    for &bug in bugs {
        if let Some(known) = S::INVISIBLE_BUGS.iter().find(|known| known.name == bug) {
            let reason = format!("{}; `{}` finds it", known.why_invisible, known.test);
            print_row(bug, "", &format!("no visible effect in a cluster: {reason}"), "");
            continue;
        }
        let (jobs, scenario) = jobs_for(bug);
        if let Some(catch) = first_catch(simulator, bug, (1..=seeds_max).zip(jobs)) {
            print_row(bug, scenario, &catch.runs.to_string(), catch.invariant);
        } else {
            print_row(bug, scenario, &format!("not within {seeds_max}"), "");
            exit_code = ExitCode::FAILURE;
        }
    }
    exit_code
}

/// Returns the failed job with the lowest number, which does not depend on the number of threads.
fn first_catch<S: Simulator>(
    simulator: &S,
    bug: &str,
    mut jobs: impl Iterator<Item = (u64, S::Job)> + Send,
) -> Option<Catch> {
    let options = simulator.options();
    let with_bug =
        RunOptions { mutant: Some(bug.to_owned()), is_repeated: false, ..options.run_options() };
    let catches = Mutex::new(Vec::new());
    let passes = |(runs, job)| {
        let label = label(simulator, &job, &format!(" --mutant {bug:?}"));
        let report = watched(options, label, Duration::ZERO, || S::run(&job, &with_bug));
        let Err(violation) = S::outcome(&report).result else { return true };
        if violation.details.contains(" panicked at sim") {
            eprintln!("error: the simulator itself fails in {}: {violation}", S::name(&job));
            return false;
        }
        // A run that also fails without the bug shows nothing about the bug.
        let control = S::run(&job, &RunOptions::default());
        if let Err(violation) = S::outcome(&control).result {
            eprintln!("error: {} fails without any bug: {violation}", S::name(&job));
            return false;
        }
        catches.lock().expect("no worker panics").push(Catch { invariant: violation.name, runs });
        false
    };
    // The first seed finds many bugs early in its run. It runs alone, so that it waits for no other.
    if passes(jobs.next()?) {
        in_parallel(options.thread_count(), jobs, passes);
    }
    catches.into_inner().expect("no worker panics").into_iter().min_by_key(|catch| catch.runs)
}

/// Hands out the jobs in order, until `run` returns false. Each job that has begun also ends.
fn in_parallel<J>(
    thread_count: usize,
    jobs: impl Iterator<Item = J> + Send,
    run: impl Fn(J) -> bool + Sync,
) {
    let (jobs, is_stopped) = (Mutex::new(jobs), AtomicBool::new(false));
    let work = || {
        while !is_stopped.load(Ordering::Relaxed) {
            let Some(job) = jobs.lock().expect("no worker panics").next() else { return };
            is_stopped.fetch_or(!run(job), Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(work);
        }
    });
}
