//! `cargo madsim`: runs seeds of production nodes, and checks that each run is repeatable.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Parser;
use plimsoll::explain::Page;
use plimsoll::limits::simulated::ByLimit;
#[cfg(deliberate_bugs)]
use plimsoll::mutant;

use super::failure::{Drawing, within_budget};
use super::known_bugs::InvisibleBug;
use super::options::Options;
use super::own_bug::{SimulatorKind, Verdict};
use super::simulator::{
    Simulator, judge, parse_arguments, parse_file, run_jobs, search_for_bugs, start,
};
use super::totals::Outcome;
use crate::limits;
use crate::production::faults::{FaultKind, Scenario};
use crate::production::meetings::{self, Meetings};
use crate::production::replica_checker::ReplicaCounts;
use crate::production::run::has_automatic_membership;
use crate::production::schedule::Schedule;
use crate::production::{Report, draw, run};
use crate::promises::Violation;
use crate::runner::{self, REPEATABLE, RunOptions};
use crate::shrink::Case as _;
use crate::shrink::production::shrink;

/// Names of the deliberate bugs in the replacement of unreachable voters that this simulator must
/// find.
///
/// The unit tests in `src/network/node/membership` find the other deliberate bugs in that code.
const MEMBERSHIP_BUGS: &[&str] = &[
    "failure domains are ignored",
    "ineligible node becomes a voter",
    "unreachable voter is removed",
    "voter is demoted without a replacement",
    "voters are swapped without a benefit",
];
/// Number of seeds from which every kind of fault must occur, even without `--coverage`.
const SEEDS_TO_COVER_ALL_FAULTS: u64 = 40;
/// Number of seeds from which some leader must demote a voter, even without `--coverage`.
const SEEDS_TO_COVER_DEMOTION: u64 = 70;

/// Runs production nodes, and programs that embed them, in simulated processes with every fault there is
#[derive(Debug, Parser)]
#[command(mut_arg("list", |flag| flag.requires("mutants").help("With --mutants: list the deliberate bugs")))]
#[command(mut_arg("mutants", |flag| flag.conflicts_with("seed")))]
struct Args {
    #[command(flatten)]
    options: Options,
    /// The scenario to run. By default, nodes and programs take turns, and --seed runs nodes.
    #[arg(long, conflicts_with = "replay")]
    scenario: Option<Scenario>,
}

impl Args {
    fn has_scenario(&self, scenario: Scenario) -> bool {
        match self.scenario {
            Some(chosen) => scenario == chosen,
            None if self.options.seed.is_some() => scenario == Scenario::Nodes,
            None => scenario.has_random_faults() || self.options.mutants,
        }
    }

    fn jobs(&self) -> impl Iterator<Item = Schedule> + Send {
        let of_seed =
            |seed| Scenario::ALL.map(|scenario| Schedule { scenario, ..Schedule::of_seed(seed) });
        self.options.all_seeds().flat_map(of_seed).filter(|job| self.has_scenario(job.scenario))
    }
}

/// Returns the deliberate bugs that a scenario must find.
fn bugs_of(scenario: Scenario) -> Vec<&'static str> {
    #[cfg(deliberate_bugs)]
    return match scenario {
        Scenario::Nodes => [mutant::NODE, mutant::REPLICAS, MEMBERSHIP_BUGS].concat(),
        Scenario::Programs => mutant::PROGRAMS.to_vec(),
        Scenario::Links => mutant::LINKS.to_vec(),
        Scenario::Rollouts => mutant::ROLLOUTS.to_vec(),
    };
    #[cfg(not(deliberate_bugs))]
    {
        _ = scenario;
        Vec::new()
    }
}

/// Returns the name of a scenario in reports and in the names of files.
const fn stem(scenario: Scenario) -> &'static str {
    if matches!(scenario, Scenario::Nodes) { "madsim" } else { scenario.name() }
}

#[derive(Default)]
struct Coverage {
    runs_of_nodes: u64,
    runs_of_programs: u64,
    faults: BTreeMap<FaultKind, u64>,
    meetings: Meetings,
    replicas: ReplicaCounts,
    demoted_voters: u64,
    crossed_limits: ByLimit,
}

/// Runs the simulator with the given command-line arguments, and returns the exit code.
#[must_use]
pub fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let args: Args = parse_arguments(arguments);
    let options = &args.options;
    start(&args, || {
        if let Some(path) = &options.replay {
            let job = std::iter::once((1, parse_file(path)?.0));
            return judge(&args, || Verdict { is_replay: true, ..run_jobs(&args, job) });
        }
        if !options.mutants {
            let jobs = (1..=options.runs_max(Args::KIND)).zip(args.jobs());
            return judge(&args, || run_jobs(&args, jobs));
        }
        let scenarios = Scenario::ALL.into_iter().filter(|it| args.has_scenario(*it));
        let bugs: Vec<_> = scenarios.flat_map(bugs_of).collect();
        Ok(search_for_bugs(&args, &bugs, |bug| {
            // Only some seeds let the leader change the membership, and so run a bug in that code.
            let runs_bug = move |job: &Schedule| {
                bugs_of(job.scenario).contains(&bug)
                    && (!MEMBERSHIP_BUGS.contains(&bug) || has_automatic_membership(job.seed))
            };
            (args.jobs().filter(runs_bug), "")
        }))
    })
}

impl Simulator for Args {
    const KIND: SimulatorKind = SimulatorKind::Madsim;
    const SEEDS_PER_BUG: u64 = 100;
    const INVISIBLE_BUGS: &[InvisibleBug] = &[InvisibleBug {
        name: "durable replica resumes after its disk has failed",
        why_invisible: "the power fails together with the disk",
        test: "tests/node/replica_mutants.rs",
    }];
    type Job = Schedule;
    type Report = Report;
    type Coverage = Coverage;

    fn options(&self) -> &Options {
        &self.options
    }

    fn name(job: &Schedule) -> String {
        let replay = if job.faults.is_some() { "the schedule of " } else { "" };
        format!("{replay}seed {} of {}", job.seed, stem(job.scenario))
    }

    fn arguments(&self, job: &Schedule) -> String {
        match job.faults {
            Some(_) => self.options.replay_argument(),
            None if job.scenario == Scenario::Nodes => format!("--seed {}", job.seed),
            None => format!("--seed {} --scenario {}", job.seed, job.scenario.name()),
        }
    }

    fn run(job: &Schedule, options: &RunOptions) -> Report {
        let run_once =
            |filter| runner::in_new_thread(options.mutant.as_deref(), || run(job, filter));
        let first = run_once(options.trace_filter);
        if first.result.is_err() || !options.is_repeated {
            return first;
        }
        let second = run_once(None);
        if first.hash == second.hash && second.result.is_ok() {
            return first;
        }
        let details = format!("hash {:016x}, and {:016x}", first.hash, second.hash);
        Report { result: Err(REPEATABLE.broken(details)), ..first }
    }

    fn outcome(report: &Report) -> Outcome<'_> {
        let is_weak = report.result.as_ref().is_ok_and(|summary| {
            (report.fault_counts.is_empty() && report.schedule.scenario.has_random_faults())
                || summary.operations == 0
                || summary.definite * 2 < summary.operations
                || (report.schedule.scenario == Scenario::Nodes
                    && report.replica_counts.tests_too_little())
        });
        Outcome {
            result: &report.result,
            is_weak,
            steps: None,
            faults: report.fault_counts.values().sum(),
            simulated_time: report.simulated_time,
            real_time: report.real_time,
        }
    }

    fn draw(&self, job: &Schedule, report: &Report) -> Drawing {
        let violation = report.result.clone().err();
        let shrunk = violation
            .as_ref()
            .filter(|_| job.scenario.has_random_faults())
            .and_then(|_| within_budget(&self.options, |it| shrink(&report.schedule, it)));
        let schedule = shrunk.as_ref().map_or(&report.schedule, |(schedule, _)| schedule);
        let mut page = runner::in_new_thread(self.options.mutant.as_deref(), || draw(schedule));
        // A run that is not repeatable can pass the next time.
        if let (None, Some(Violation { name, sentence, details })) = (&page.invariant, &violation) {
            (page.invariant, page.details) =
                (Some((name.to_string(), sentence.to_string())), details.clone());
        }
        let suffix = if job.faults.is_some() { "-replayed" } else { "" };
        let stem = stem(job.scenario);
        Drawing {
            name: Self::name(job),
            file_stem: format!("{stem}-{}{suffix}", job.seed),
            arguments: self.arguments(job),
            violation,
            step: report.steps,
            faults: report.schedule.fault_count(),
            schedule: Some(report.schedule.to_string()),
            page: Page { schedule: schedule.to_string(), ..page },
            shrunk: shrunk.map(|(schedule, is_minimal)| (schedule.fault_count(), is_minimal)),
        }
    }

    fn add_coverage(coverage: &mut Coverage, report: &Report) {
        for (kind, count) in &report.fault_counts {
            *coverage.faults.entry(*kind).or_default() += count;
        }
        coverage.runs_of_nodes += u64::from(report.schedule.scenario == Scenario::Nodes);
        coverage.runs_of_programs += u64::from(report.schedule.scenario == Scenario::Programs);
        coverage.meetings.extend(&report.meetings);
        coverage.replicas.add(&report.replica_counts);
        coverage.demoted_voters += report.demoted_voters;
        limits::add(&mut coverage.crossed_limits, &report.crossed_limits);
    }

    fn print_coverage(&self, coverage: &Coverage, runs: u64) -> Vec<String> {
        let count = |kind| coverage.faults.get(&kind).copied().unwrap_or(0);
        let kinds = FaultKind::all().filter(|kind| {
            Scenario::ALL
                .into_iter()
                .any(|it| self.has_scenario(it) && FaultKind::of_scenario(it).any(|it| it == *kind))
        });
        let runs_of_nodes = coverage.runs_of_nodes;
        let counts = kinds.map(|kind| format!("{} {}", kind.as_str(), count(kind)));
        if !self.options.json && self.scenario.is_none_or(Scenario::has_random_faults) {
            println!("faults: {}", counts.collect::<Vec<_>>().join(", "));
        }
        if !self.options.json && runs_of_nodes > 0 {
            println!("replicas: {}", coverage.replicas);
            println!("voters made learners by leaders: {}", coverage.demoted_voters);
        }

        let mut gaps = Vec::new();
        if runs == 0 {
            gaps.push("no seed was run".to_owned());
        }
        if self.options.coverage && runs_of_nodes > 0 {
            println!("limits: {}", limits::list(&coverage.crossed_limits));
            let missing = limits::never_crossed(limits::NODE, &coverage.crossed_limits);
            gaps.extend(missing.iter().map(|limit| format!("never reached: {limit}")));
        }
        if self.options.coverage && coverage.runs_of_programs > 0 {
            let (count, missing) = meetings::missing(&coverage.meetings);
            if !self.options.json {
                println!("calls: {} of {count} kinds have met every fault", count - missing.len());
            }
            gaps.extend(missing);
        }
        // A few seeds may miss a rare fault by chance.
        let is_enough = |runs, seeds| runs >= if self.options.coverage { 1 } else { seeds };
        let is_expected_after = |seeds| is_enough(runs_of_nodes, seeds);
        let expected =
            [(Scenario::Nodes, runs_of_nodes), (Scenario::Programs, coverage.runs_of_programs)]
                .into_iter();
        let expected = expected.filter(|(_, runs)| is_enough(*runs, SEEDS_TO_COVER_ALL_FAULTS));
        let missing =
            expected.flat_map(|it| FaultKind::of_scenario(it.0)).filter(|kind| count(*kind) == 0);
        let missing: Vec<_> = missing.map(FaultKind::as_str).collect();
        if !missing.is_empty() {
            gaps.push(format!("faults that never fired: {}", missing.join(", ")));
        }
        if is_expected_after(SEEDS_TO_COVER_ALL_FAULTS) && !coverage.replicas.has_full_coverage() {
            let gap = "the replicas never merged a write, lost a write or collected tombstones";
            gaps.push(format!("{gap}, or most calls to them have an unknown outcome"));
        }
        if is_expected_after(SEEDS_TO_COVER_DEMOTION) && coverage.demoted_voters == 0 {
            gaps.push("no leader has made a voter a learner".to_owned());
        }
        gaps
    }
}
