//! Prints the progress, the failures and the summary of `cargo sim`.
//!
//! Scripts read the JSON output, so its keys must not change.

use std::fs;
use std::io::{IsTerminal, Write};
use std::process::Command;
use std::time::Duration;

use super::totals::Totals;
use super::{Args, own_bug, run_name, shell};
use crate::coverage::Coverage;
use crate::promises::Violation;
use crate::runner::{Job, Report};
use crate::scenario::Scenario;

/// Control characters that empty the current line of a terminal.
const CLEAR_LINE: &str = "\r\x1b[2K";

/// Updates the progress line, if stderr is a terminal.
pub(super) fn print_progress(args: &Args, totals: &Totals, elapsed: Duration) {
    let mut stderr = std::io::stderr();
    if args.trace || !stderr.is_terminal() {
        return;
    }
    // Ignore write errors, which must not stop the simulations.
    let _ = write!(stderr, "{CLEAR_LINE}{}", totals.to_line(elapsed));
    let _ = stderr.flush();
}

fn clear_progress_line() {
    if std::io::stderr().is_terminal() {
        eprint!("{CLEAR_LINE}");
    }
}

/// Prints the failure of a finished run, if it has failed, and its hash, if the user asked for it.
pub(super) fn print_run(args: &Args, job: &Job, report: &Report) {
    if let Err(violation) = &report.result {
        print_failure(args, job, report, violation);
    }
    if args.print_hashes {
        print_hash(args, &run_name(job), report);
    }
}

pub(super) fn print_hash(args: &Args, name: &str, report: &Report) {
    clear_progress_line();
    let hash = format!("{:016x}", report.hash);
    if args.json {
        let steps = report.steps.to_string();
        let fields = [("run", json_string(name)), ("hash", json_string(&hash)), ("steps", steps)];
        println!("{}", json_object(&fields));
    } else {
        println!("{name}: hash {hash} after {} steps", report.steps);
    }
}

/// Prints the report of a failed run, and saves a file from which the run can be replayed.
fn print_failure(args: &Args, job: &Job, report: &Report, violation: &Violation) {
    clear_progress_line();

    let replay_file = save_replay_file(args, job, report);
    let replay_file = replay_file.inspect_err(|error| eprintln!("error: {error}")).ok();
    let format = if args.json { failure_as_json } else { failure_as_text };
    println!("{}", format(args, job, report, violation, replay_file.as_deref()));
}

/// Describes a failed run. `replay_file` is None if the schedule could not be saved.
fn failure_as_text(
    args: &Args,
    job: &Job,
    report: &Report,
    violation: &Violation,
    replay_file: Option<&str>,
) -> String {
    let failure = report.failure.clone().unwrap_or_default();
    let mut text = failure.report(&run_name(job), violation);
    text += &format!("faults: {}", report.schedule.faults().len());
    if let Some(replay_file) = replay_file {
        text += &format!(", listed in {replay_file}");
        // A seed reproduces the run only at this commit, but the replay file survives code changes.
        if let Job::Seed { .. } = job {
            let command = command_to_replay_file(args, replay_file);
            text += &format!("\nreproduce at a later commit: {command}");
        }
    }
    text + "\nreproduce: " + &command_to_rerun_job(args, job, replay_file)
}

fn failure_as_json(
    args: &Args,
    job: &Job,
    report: &Report,
    violation: &Violation,
    replay_file: Option<&str>,
) -> String {
    let command = command_to_rerun_job(args, job, replay_file);
    failure_object(&run_name(job), report, violation, replay_file, &command)
}

/// Returns a failed run as a JSON object. `command` reproduces the failure.
pub(super) fn failure_object(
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

fn command_to_rerun_job(args: &Args, job: &Job, replay_file: Option<&str>) -> String {
    match job {
        Job::Schedule(_) => {
            let original = args.replay.as_ref().expect("a schedule comes from --replay");
            command_to_replay_file(args, replay_file.unwrap_or(&original.to_string_lossy()))
        }
        Job::Seed { scenario, seed, nodes } => {
            let nodes = nodes.map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
            let bug = bug_argument(args);
            format!("cargo sim --seed {seed} --scenario {}{nodes}{bug}", scenario.name)
        }
    }
}

pub(super) fn command_to_replay_file(args: &Args, replay_file: &str) -> String {
    format!("cargo sim --replay {}{}", shell::quote(replay_file), bug_argument(args))
}

/// Returns the argument ` --mutant "name"` or ` --bug PATH`, which enables a bug.
///
/// Returns an empty string if the user has enabled no bug.
fn bug_argument(args: &Args) -> String {
    if let Some(path) = &args.bug_file {
        return own_bug::argument(path);
    }
    args.deliberate_bug.as_ref().map_or(String::new(), |name| format!(" --mutant {name:?}"))
}

/// Saves a simulation for `--replay`, and returns the path of the file.
fn save_replay_file(args: &Args, job: &Job, report: &Report) -> Result<String, String> {
    // The file holds the run's schedule: its settings and injected faults.
    let file_name = match job {
        Job::Seed { scenario, seed, .. } => format!("{}-{seed}.schedule", scenario.name),
        Job::Schedule(schedule) => format!("{}-replayed.schedule", schedule.plan.scenario),
    };
    let path = args.schedule_folder.join(file_name);
    let text = format!("# Recorded at commit {}.\n{}", git_commit(), report.schedule);

    let describe_error =
        |error| format!("{}: {error}; set --schedules to a writable folder", path.display());
    fs::create_dir_all(&args.schedule_folder).map_err(describe_error)?;
    fs::write(&path, text).map_err(describe_error)?;
    Ok(path.display().to_string())
}

/// Prints the summary of all simulations.
///
/// Returns true if a simulation has failed, or if the simulations have tested too little.
pub(super) fn print_summary(args: &Args, totals: &Totals, elapsed: Duration) -> bool {
    clear_progress_line();
    let mut has_failed = totals.failed_runs > 0;

    // On request, show which faults and events the runs have exercised.
    if args.coverage {
        println!("{}", totals.coverage.report().trim_end());
        let gaps = coverage_gaps(args, &totals.coverage);
        for gap in gaps.optional {
            println!("not reached (optional): {gap}");
        }
        for gap in gaps.required {
            println!("never reached: {gap}");
            has_failed = true;
        }
    }
    if args.print_untested_combinations {
        for fault_and_situation in untested_combinations(args, &totals.coverage) {
            println!("never together: {fault_and_situation}");
        }
    }

    // A weak run passes but proves little, for example because no fault occurred.
    if totals.has_too_many_weak_runs() {
        let examples = totals.weak_run_examples.join(", ");
        println!("too many weak seeds: {} of {}: {examples}", totals.weak_runs, totals.runs);
        has_failed = true;
    }
    println!("{}", if args.json { totals.to_json(elapsed) } else { totals.to_line(elapsed) });
    has_failed
}

/// Faults, situations and operations that occurred in no run.
struct CoverageGaps {
    /// Gaps that fail the command.
    required: Vec<String>,
    /// Gaps that the summary only lists.
    optional: Vec<String>,
}

fn coverage_gaps(args: &Args, coverage: &Coverage) -> CoverageGaps {
    let Some(scenario) = args.single_scenario() else {
        return CoverageGaps { required: coverage.find_all_gaps(), optional: Vec::new() };
    };
    let faults = coverage.missing_faults(|fault| scenario.can_inject(fault));
    let situations = coverage.missing_situations(|situation| scenario.can_reach(situation));
    if scenario.is_crdt() {
        return CoverageGaps { required: [faults, situations].concat(), optional: Vec::new() };
    }

    // The Raft scenarios complement each other, so a single one need not reach everything.
    let optional = [situations, coverage.missing_operations()].concat();
    CoverageGaps { required: faults, optional }
}

/// Lists the combinations that no simulation has tested, such as a full disk plus a snapshot.
fn untested_combinations(args: &Args, coverage: &Coverage) -> Vec<String> {
    let scenarios = match args.single_scenario() {
        Some(scenario) => vec![scenario],
        None => Scenario::all(),
    };

    // Some bugs need both a fault (a full disk) and a situation (a snapshot) in the same run.
    // List the pairs that no run has tested, although some scenario could produce them.
    let is_possible = |fault, situation| {
        scenarios.iter().any(|scenario| scenario.can_inject(fault) && scenario.can_reach(situation))
    };
    coverage.untested_pairs(is_possible)
}

/// Returns the git commit of the working directory, or `unknown`.
fn git_commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    match output {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        _ => "unknown".to_owned(),
    }
}

/// Returns a JSON object with the given keys and values. Each value must already be valid JSON.
pub(super) fn json_object(fields: &[(&str, String)]) -> String {
    let members: Vec<_> = fields.iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}

/// Returns the text as a JSON string.
pub(super) fn json_string(text: &str) -> String {
    let mut quoted = String::from("\"");
    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            // JSON forbids control characters in strings.
            '\0'..='\x1f' => quoted.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::Parser;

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
            let text = failure_as_text(&args, &job, &report, &violation, None);
            let ending = format!("\nfaults: 0\nreproduce: cargo sim {arguments}");
            assert!(text.ends_with(&ending), "{text}");
            let json = failure_as_json(&args, &job, &report, &violation, None);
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
        let gaps = coverage_gaps(&args, &coverage);
        assert_eq!(gaps.required, [format!("fault {}", FaultKind::SlowDisk.as_str())]);
        assert!(lists(&gaps.optional, Situation::SecondLeader));
        assert!(!lists(&gaps.optional, Situation::Collected));
    }

    #[test]
    fn crdt_scenario_requires_its_situations() {
        let gaps = coverage_gaps(&parse_args("--coverage --scenario crdt"), &Coverage::default());
        assert!(lists(&gaps.required, Situation::Collected));
        assert!(!lists(&gaps.required, Situation::SecondLeader));
        assert!(gaps.optional.is_empty());
    }

    fn lists(gaps: &[String], situation: Situation) -> bool {
        gaps.iter().any(|gap| gap.ends_with(situation.as_str()))
    }

    #[test]
    fn json_string_escapes_special_characters() {
        assert_eq!(json_string("a\"b\\c\nd\u{1}é"), "\"a\\\"b\\\\c\\nd\\u0001é\"");
    }
}
