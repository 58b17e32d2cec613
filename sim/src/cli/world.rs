//! `cargo sim`: scenarios, replays, and the output as text or JSON, whose keys must not change.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::str::FromStr;
use std::time::Instant;
use std::{fs, iter};

use clap::Parser;

use super::known_bugs::{self, InvisibleBug};
use super::options::Options;
use super::own_bug::{SimulatorKind, Verdict};
use super::quote::{json_object, json_string, shell_word};
use super::simulator::{Simulator, judge, run_jobs, search_for_bugs, start, summarize};
use super::totals::{Outcome, Totals};
use crate::coverage::Coverage;
use crate::limits;
use crate::promises::{PROMISES, Violation};
use crate::runner::{self, Job, Report, RunOptions};
use crate::scenario::Scenario;
use crate::world::script::Script;

/// Runs simulated clusters under all kinds of faults, and checks every invariant
#[derive(Debug, Parser)]
#[command(name = "cargo sim")]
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
    /// Replay the run in this file: a schedule, or a script whose name ends with .script.
    #[arg(long, conflicts_with = "seed")]
    replay: Option<PathBuf>,
    /// Folder in which each failed run saves a file for --replay.
    #[arg(long = "schedules", value_name = "SCHEDULES", default_value = "target/sim")]
    schedule_folder: PathBuf,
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

/// Runs the command line and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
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
    start(&args, || match &args.replay {
        Some(path) if path.extension().is_some_and(|extension| extension == "script") => {
            let script = parse_file(path)?;
            judge(&args, || Verdict { is_replay: true, ..args.replay_script(path, &script) })
        }
        Some(path) => {
            let job = iter::once((1, Job::Schedule(Box::new(parse_file(path)?))));
            judge(&args, || Verdict { is_replay: true, ..run_jobs(&args, job) })
        }
        None if args.options.mutants => Ok(args.search(&args.scenarios()?)),
        None => {
            let jobs = (1..=args.options.runs_max(Args::KIND)).zip(args.jobs(args.scenarios()?));
            judge(&args, || run_jobs(&args, jobs))
        }
    })
}

fn parse_file<T: FromStr<Err: std::fmt::Display>>(path: &Path) -> Result<T, String> {
    let file_name = path.display();
    let text = fs::read_to_string(path).map_err(|error| format!("{file_name}: {error}"))?;
    text.parse().map_err(|error| format!("{file_name}: {error}"))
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

    fn prints_json(&self) -> bool {
        self.json
    }

    fn name(job: &Job) -> String {
        match job {
            Job::Seed { scenario, seed, .. } => format!("seed {seed} of {}", scenario.name),
            Job::Schedule(schedule) => format!("the schedule of {}", schedule.plan.scenario),
        }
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

    fn print_run(&self, job: &Job, report: &Report) {
        if let Err(violation) = &report.result {
            let file = self.save_schedule(job, report);
            let file = file.inspect_err(|error| eprintln!("error: {error}")).ok();
            println!("{}", self.describe_failure(job, report, violation, file.as_deref()));
        }
        self.print_hash(&Self::name(job), report);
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

    fn replay_script(&self, path: &Path, script: &Script) -> Verdict {
        let start = Instant::now();
        let (report, early_end) = runner::run_script(script, &self.options.run_options());
        let file = path.to_string_lossy();
        let name = format!("the script {file}");
        if let Err(violation) = &report.result {
            let command = self.replay_command(&file);
            if self.json {
                println!("{}", failure_object(&name, &report, violation, Some(&file), &command));
            } else {
                let failure = report.failure.clone().unwrap_or_default();
                println!("{}reproduce: {command}", failure.report(&name, violation));
            }
        }
        match early_end {
            Some(text) if self.json => {
                println!("{}", json_object(&[("ended", json_string(&text))]))
            }
            Some(text) => println!("{text}"),
            None => {}
        }
        self.print_hash(&name, &report);

        // A script tests exactly the events that it lists, so its run never counts as weak.
        let (mut totals, mut coverage) = (Totals::default(), Coverage::default());
        totals.add(1, &name, &Outcome { is_weak: false, ..Self::outcome(&report) });
        coverage.add(&report.coverage);
        summarize(self, &totals, &coverage, start)
    }

    fn print_hash(&self, name: &str, report: &Report) {
        let (hash, steps) = (format!("{:016x}", report.hash), report.steps.to_string());
        if self.print_hashes && self.json {
            let fields =
                [("run", json_string(name)), ("hash", json_string(&hash)), ("steps", steps)];
            println!("{}", json_object(&fields));
        } else if self.print_hashes {
            println!("{name}: hash {hash} after {steps} steps");
        }
    }

    /// Describes a failed run. `file` is its schedule, or None if that could not be saved.
    fn describe_failure(
        &self,
        job: &Job,
        report: &Report,
        violation: &Violation,
        file: Option<&str>,
    ) -> String {
        let command = match job {
            Job::Schedule(_) => {
                let original = self.replay.as_ref().expect("a schedule comes from --replay");
                self.replay_command(file.unwrap_or(&original.to_string_lossy()))
            }
            Job::Seed { scenario, seed, nodes } => {
                let nodes = nodes.map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
                let bug = self.options.bug_argument();
                format!("cargo sim --seed {seed} --scenario {}{nodes}{bug}", scenario.name)
            }
        };
        if self.json {
            return failure_object(&Self::name(job), report, violation, file, &command);
        }
        let mut text =
            report.failure.clone().unwrap_or_default().report(&Self::name(job), violation);
        text += &format!("faults: {}", report.schedule.faults().len());
        if let Some(file) = file {
            text += &format!(", listed in {file}");
            // A seed reproduces the run only at this commit, but its schedule survives code changes.
            if let Job::Seed { .. } = job {
                text += &format!("\nreproduce at a later commit: {}", self.replay_command(file));
            }
        }
        format!("{text}\nreproduce: {command}")
    }

    fn replay_command(&self, file: &str) -> String {
        format!("cargo sim --replay {}{}", shell_word(file), self.options.bug_argument())
    }

    /// Saves the settings and faults of a run for `--replay`, and returns the path of the file.
    fn save_schedule(&self, job: &Job, report: &Report) -> Result<String, String> {
        let path = self.schedule_folder.join(match job {
            Job::Seed { scenario, seed, .. } => format!("{}-{seed}.schedule", scenario.name),
            Job::Schedule(schedule) => format!("{}-replayed.schedule", schedule.plan.scenario),
        });
        let commit = match Command::new("git").args(["describe", "--always", "--dirty"]).output() {
            Ok(git) if git.status.success() => String::from_utf8_lossy(&git.stdout).into_owned(),
            _ => "unknown".to_owned(),
        };
        let text = format!("# Recorded at commit {}.\n{}", commit.trim(), report.schedule);
        let file = path.display().to_string();
        fs::create_dir_all(&self.schedule_folder)
            .and_then(|()| fs::write(&path, text))
            .map_err(|error| format!("{file}: {error}; set --schedules to a writable folder"))?;
        Ok(file)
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

/// Returns a failed run as a JSON object. `command` reproduces the failure.
fn failure_object(
    name: &str,
    report: &Report,
    violation: &Violation,
    replay_file: Option<&str>,
    command: &str,
) -> String {
    json_object(&[
        ("failed", json_string(name)),
        ("step", report.steps.to_string()),
        // The JSON format calls an invariant a "promise", and the replay file a "schedule".
        ("promise", json_string(violation.name)),
        ("sentence", json_string(violation.sentence)),
        ("details", json_string(&violation.details)),
        ("schedule", replay_file.map_or("null".to_owned(), json_string)),
        ("reproduce", json_string(command)),
    ])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::collections::BTreeMap;

    use clap::CommandFactory;

    use super::*;
    use crate::choices::Schedule;
    use crate::coverage::Situation;
    use crate::faults::FaultKind;

    fn parse_args(arguments: &str) -> Args {
        Args::parse_from(std::iter::once("sim").chain(arguments.split_whitespace()))
    }

    #[test]
    fn failure_report_omits_an_unsaved_schedule() {
        let scenario = Scenario::named("calm").unwrap();
        let schedule = Schedule { plan: scenario.plan_for_seed(1), deviations: BTreeMap::new() };
        let violation = crate::promises::REPEATABLE.broken("the runs differ");
        let report = Report {
            result: Err(violation.clone()),
            hash: 0,
            steps: 0,
            simulated: Duration::ZERO,
            wall: Duration::ZERO,
            coverage: Coverage::default(),
            schedule: schedule.clone(),
            skipped: 0,
            newest: Vec::new(),
            overview: String::new(),
            failure: None,
        };
        for (arguments, job) in [
            ("--seed 1 --scenario calm", Job::Seed { scenario, seed: 1, nodes: None }),
            ("--replay original.schedule", Job::Schedule(Box::new(schedule))),
        ] {
            let args = parse_args(arguments);
            let text = args.describe_failure(&job, &report, &violation, None);
            let ending = format!("\nfaults: 0\nreproduce: cargo sim {arguments}");
            assert!(text.ends_with(&ending), "{text}");
            let args = Args { json: true, ..args };
            let json = args.describe_failure(&job, &report, &violation, None);
            let ending = format!(r#""schedule":null,"reproduce":"cargo sim {arguments}"}}"#);
            assert!(json.ends_with(&ending), "{json}");
        }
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
