//! `cargo sim`: scenarios, replays, and the output as text or JSON, whose keys must not change.

use std::iter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use plimsoll::explain::Page;

use super::exported_steps;
use super::failure::{Drawing, within_budget};
use super::known_bugs::{self, InvisibleBug};
use super::options::Options;
use super::own_bug::{SimulatorKind, Verdict};
use super::quote::{json_object, json_string};
use super::simulator::{
    Simulator, judge, parse_arguments, parse_file, run_jobs, search_for_bugs, start, summarize,
};
use super::totals::{Outcome, Totals};
use crate::coverage::Coverage;
use crate::limits;
use crate::link::Link;
use crate::promises::PROMISES;
use crate::runner::{self, Job, Report, RunOptions};
use crate::scenario::Scenario;
use crate::shrink::world::shrink;
use crate::world::World;
use crate::world::script::Script;

/// Runs simulated clusters under all kinds of faults, and checks every invariant
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Run only this scenario, such as elections. By default, the runs cycle through all scenarios.
    /// With --coverage, a single scenario with Raft only has to reach its own faults and limits.
    #[arg(long)]
    scenario: Option<String>,
    /// Number of nodes that bootstrap the cluster. By default, the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: Option<u64>,
    /// With --coverage: also print untested combinations, such as a full disk and a snapshot in the
    /// same run.
    #[arg(long = "pairs")]
    print_untested_combinations: bool,
    /// Print the hash of each run. Equal hashes show that two runs had the same effects.
    #[arg(long = "hashes")]
    print_hashes: bool,
    /// With --seed: write the steps of Raft to this file as JSON lines, in place of a report.
    /// models/proof/replay.py checks them.
    #[arg(long = "steps", value_name = "FILE", requires = "seed", conflicts_with_all = ["bug", "mutants", "replay", "json", "page", "trace"])]
    steps_file: Option<PathBuf>,
}

/// Runs the command line and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    let mut args: Args = parse_arguments(std::env::args_os());
    if args.options.list && !args.options.mutants {
        println!("scenarios");
        for scenario in Scenario::all() {
            println!("  {:<16} {}", scenario.name, scenario.about);
        }
        println!("invariants");
        for invariant in PROMISES {
            println!("  {:<32} {}", invariant.name, invariant.sentence);
        }
        return ExitCode::SUCCESS;
    }
    let address =
        args.options.replay.as_ref().filter(|path| !path.exists()).and_then(|it| it.to_str());
    let link = address.filter(|address| address.contains("scenario=")).map(str::parse::<Link>);
    if let (Some(Ok(link)), None, None) = (&link, &args.options.mutant, &args.options.bug) {
        args.options.mutant = link.bug.as_ref().map(|name| name.replace('-', " "));
    }
    start(&args, || match &args.options.replay {
        Some(path) if path.extension().is_some_and(|extension| extension == "script") => {
            let (script, text) = parse_file(path)?;
            judge(&args, || Verdict { is_replay: true, ..args.replay_script(path, &script, text) })
        }
        Some(path) => {
            let schedule = match link {
                Some(link) => link?.schedule(args.options.mutant.as_deref()),
                None => parse_file(path)?.0,
            };
            let job = iter::once((1, Job::Schedule(Box::new(schedule))));
            judge(&args, || Verdict { is_replay: true, ..run_jobs(&args, job) })
        }
        None if args.options.mutants => Ok(args.search(&args.scenarios()?)),
        None if let Some(path) = &args.steps_file => args.export_steps(path),
        None => {
            let jobs = (1..=args.options.runs_max(Args::KIND)).zip(args.jobs(args.scenarios()?));
            judge(&args, || run_jobs(&args, jobs))
        }
    })
}

impl Simulator for Args {
    const KIND: SimulatorKind = SimulatorKind::Sim;
    const SEEDS_PER_BUG: u64 = 3_000;
    const INVISIBLE_BUGS: &[InvisibleBug] = known_bugs::INVISIBLE_BUGS;
    type Job = Job;
    type Report = Report;
    type Coverage = Coverage;

    fn options(&self) -> &Options {
        &self.options
    }

    fn name(job: &Job) -> String {
        match job {
            Job::Seed { scenario, seed, .. } => format!("seed {seed} of {}", scenario.name),
            Job::Schedule(schedule) => format!("the schedule of {}", schedule.plan.scenario),
        }
    }

    fn arguments(&self, job: &Job) -> String {
        let Job::Seed { scenario, seed, nodes } = job else {
            return self.options.replay_argument();
        };
        let nodes = nodes.map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
        format!("--seed {seed} --scenario {}{nodes}", scenario.name)
    }

    fn run(job: &Job, options: &RunOptions) -> Report {
        runner::run(job, options)
    }

    fn outcome(report: &Report) -> Outcome<'_> {
        Outcome {
            result: &report.result,
            is_weak: report.is_weak(),
            steps: Some(report.steps),
            faults: report.coverage.faults_fired(),
            simulated_time: report.simulated,
            real_time: report.wall,
        }
    }

    fn draw(&self, job: &Job, report: &Report) -> Drawing {
        let file_stem = match job {
            Job::Seed { scenario, seed, .. } => format!("{}-{seed}", scenario.name),
            Job::Schedule(schedule) => {
                // The name comes from a file, and must not lead out of the folder.
                let name = schedule.plan.scenario.replace(|it: char| !it.is_alphanumeric(), "-");
                format!("{name}-replayed")
            }
        };
        let violation = report.result.clone().err();
        let shrunk = violation
            .as_ref()
            .and_then(|_| within_budget(&self.options, |it| shrink(&report.schedule, it)));
        let bug = self.options.mutant.as_deref();
        let page = if let Some((schedule, _)) = &shrunk {
            let job = Job::Schedule(Box::new(schedule.clone()));
            let options = RunOptions { trace_filter: None, ..self.options.run_options() };
            runner::draw(&job, bug, &runner::run(&job, &options))
        } else {
            runner::draw(job, bug, report)
        };
        Drawing {
            name: Self::name(job),
            file_stem,
            arguments: self.arguments(job),
            violation,
            step: report.steps,
            faults: report.schedule.fault_count(),
            schedule: Some(report.schedule.to_string()),
            shrunk: shrunk.map(|(schedule, is_minimal)| (schedule.fault_count(), is_minimal)),
            page,
        }
    }

    fn print_run(&self, name: &str, report: &Report) {
        let (hash, steps) = (format!("{:016x}", report.hash), report.steps.to_string());
        if self.print_hashes && self.options.json {
            let fields =
                [("run", json_string(name)), ("hash", json_string(&hash)), ("steps", steps)];
            println!("{}", json_object(&fields));
        } else if self.print_hashes {
            println!("{name}: hash {hash} after {steps} steps");
        }
    }

    fn add_coverage(coverage: &mut Coverage, report: &Report) {
        coverage.add(&report.coverage);
    }

    fn print_coverage(&self, coverage: &Coverage, _runs: u64) -> Vec<String> {
        let mut gaps = Vec::new();
        if self.options.coverage {
            println!("{}", coverage.report().trim_end());
            let (required, optional) = self.coverage_gaps(coverage);
            for gap in optional {
                println!("not reached (optional): {gap}");
            }
            gaps.extend(required.iter().map(|gap| format!("never reached: {gap}")));
        }
        if self.print_untested_combinations {
            let scenarios = self.scenarios().unwrap_or_else(|_| Scenario::all());
            let is_possible = |fault, situation| {
                scenarios.iter().any(|it| it.can_inject(fault) && it.can_reach(situation))
            };
            for pair in coverage.untested_pairs(is_possible) {
                println!("never together: {pair}");
            }
        }
        gaps
    }
}

impl Args {
    /// Returns the scenario that `--scenario` names, or all scenarios by default.
    fn scenarios(&self) -> Result<Vec<Scenario>, String> {
        let Some(name) = &self.scenario else { return Ok(Scenario::all()) };
        let scenario = Scenario::named(name).map(|scenario| vec![scenario]);
        scenario.ok_or_else(|| format!("no scenario {name:?}: --list shows them"))
    }

    /// Returns a job for each seed. Consecutive seeds cycle through the scenarios.
    fn jobs(&self, scenarios: Vec<Scenario>) -> impl Iterator<Item = Job> + Send {
        self.options.all_seeds().map(move |seed| {
            let scenario = scenarios[(seed % scenarios.len() as u64) as usize].clone();
            Job::Seed { scenario, seed, nodes: self.nodes }
        })
    }

    fn export_steps(&self, path: &Path) -> Result<ExitCode, String> {
        let job = self.jobs(self.scenarios()?).next().expect("--steps requires a seed");
        let bug = self.options.mutant.as_deref();
        let (result, events) = runner::with_world(&job, bug, World::run_for_raft_events);
        exported_steps::write(&events, path)
            .map_err(|error| format!("{}: {error}", path.display()))?;

        println!("{}: wrote {} events of Raft", Self::name(&job), events.len());
        let Err(violation) = result else { return Ok(ExitCode::SUCCESS) };
        println!("the run has violated the invariant {:?}", violation.name);
        Ok(ExitCode::FAILURE)
    }

    /// Searches for each deliberate bug in the scenario that finds it fastest, or else in all
    /// `candidates` that run its code.
    fn search(&self, candidates: &[Scenario]) -> ExitCode {
        let runs_bug =
            |scenario: &Scenario, bug: &str| scenario.is_crdt() == known_bugs::is_crdt_bug(bug);
        let mut bugs = known_bugs::all_bugs();
        bugs.retain(|bug| candidates.iter().any(|scenario| runs_bug(scenario, bug)));
        search_for_bugs(self, &bugs, |bug| {
            let fastest =
                known_bugs::scenario_that_finds_bug_fastest(bug).and_then(Scenario::named);
            let scenarios = match fastest {
                Some(scenario) if self.scenario.is_none() => vec![scenario],
                _ => candidates.iter().filter(|it| runs_bug(it, bug)).cloned().collect(),
            };
            let label = if let [only] = &scenarios[..] { only.name } else { "all in turn" };
            (self.jobs(scenarios), label)
        })
    }

    fn replay_script(&self, path: &Path, script: &Script, text: String) -> Verdict {
        let start = Instant::now();
        let (report, early_end) = runner::run_script(script, &self.options.run_options());
        let name = format!("the script {}", path.display());
        let (mut totals, mut coverage) = (Totals::default(), Coverage::default());
        if report.result.is_err() || self.options.draws_any_run() {
            let page = runner::draw_script(script, self.options.mutant.as_deref(), &report);
            let size = format!("a script of {} lines.", text.lines().count());
            let drawing = Drawing {
                name: name.clone(),
                file_stem: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
                arguments: self.options.replay_argument(),
                violation: report.result.clone().err(),
                step: report.steps,
                faults: report.coverage.faults_fired() as usize,
                schedule: None,
                shrunk: None,
                page: Page { size, schedule: text, ..page },
            };
            totals.lacks_page = !drawing.publish(Self::KIND, &self.options);
        }
        match early_end {
            Some(text) if self.options.json => {
                println!("{}", json_object(&[("ended", json_string(&text))]))
            }
            Some(text) => println!("{text}"),
            None => {}
        }
        self.print_run(&name, &report);

        // A script tests exactly the events that it lists, so its run never counts as weak.
        totals.add(1, &name, &Outcome { is_weak: false, ..Self::outcome(&report) });
        coverage.add(&report.coverage);
        summarize(self, &totals, &coverage, start)
    }

    /// Returns what occurred in no run: first the gaps that fail the command, then the optional ones.
    fn coverage_gaps(&self, coverage: &Coverage) -> (Vec<String>, Vec<String>) {
        let Some(scenario) = self.scenario.as_deref().and_then(Scenario::named) else {
            return (coverage.find_all_gaps(), Vec::new());
        };
        let mut faults = coverage.missing_faults(|fault| scenario.can_inject(fault));
        faults.extend(limits::never_crossed(
            limits::of_scenario(scenario.name),
            &coverage.crossed_limits,
        ));
        let situations = coverage.missing_situations(|situation| scenario.can_reach(situation));
        if scenario.is_crdt() {
            return ([faults, situations].concat(), Vec::new());
        }
        // The Raft scenarios complement each other, so a single one need not reach everything.
        (faults, [situations, coverage.missing_operations()].concat())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::coverage::Situation;
    use crate::faults::FaultKind;

    fn parse_args(arguments: &str) -> Args {
        Args::parse_from(std::iter::once("sim").chain(arguments.split_whitespace()))
    }

    #[test]
    fn single_raft_scenario_requires_only_its_faults() {
        let args = parse_args("--coverage --scenario calm");
        let mut coverage = Coverage::default();
        for fault in [FaultKind::Drop, FaultKind::Reorder, FaultKind::Transfer] {
            coverage.count_fault(fault);
        }
        let (required, optional) = args.coverage_gaps(&coverage);
        assert_eq!(required, [format!("fault {}", FaultKind::SlowDisk.as_str())]);
        assert!(lists(&optional, Situation::SecondLeader));
        assert!(!lists(&optional, Situation::Collected));
    }

    #[test]
    fn crdt_scenario_requires_its_situations() {
        let (required, optional) =
            parse_args("--scenario crdt").coverage_gaps(&Coverage::default());
        assert!(lists(&required, Situation::Collected));
        assert!(!lists(&required, Situation::SecondLeader));
        assert!(optional.is_empty());
    }

    fn lists(gaps: &[String], situation: Situation) -> bool {
        gaps.iter().any(|gap| gap.ends_with(situation.as_str()))
    }

    #[test]
    fn simulator_command_line_definition_is_valid() {
        Args::command().debug_assert();
    }
}
