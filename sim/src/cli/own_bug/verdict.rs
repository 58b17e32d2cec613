//! Prints the answer of `--bug`: whether the simulator has caught the bug, and what to try next.

use std::process::ExitCode;

use super::{OwnBug, PATH_VARIABLE, Simulator, argument};
use crate::cli::output::{json_object, json_string};
use crate::cli::shell;

/// If the simulator misses a bug, it suggests another search with this many times as many seeds.
const MORE_SEEDS_FACTOR: u64 = 10;

/// Overall result of a series of simulations, which shows whether they have caught a bug.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdict {
    /// Number of finished runs.
    pub runs: u64,
    pub first_violation: Option<Catch>,
    /// True if a simulation has failed, or if the simulations have tested too little.
    pub has_failed: bool,
    /// True if the command has replayed one recorded run (`--replay`) instead of running seeds.
    pub is_replay: bool,
}

/// First failure in a series of simulations: the violated invariant, and how many runs it took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Catch {
    pub invariant: &'static str,
    /// Number of runs up to and including the failed one, in the order of their seeds.
    pub runs: u64,
}

impl Verdict {
    pub const fn exit_code(self) -> ExitCode {
        if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    /// Reports whether the simulator has caught the bug and, if not, which commands to try next.
    pub fn to_text(self, bug: &OwnBug) -> String {
        let mut text = self.summary(bug);
        for (purpose, command) in self.next_steps(bug) {
            text += &format!("\n{purpose}: {command}");
        }
        text
    }

    pub fn to_json(self, bug: &OwnBug) -> String {
        let (invariant, seeds_tried) = match self.first_violation {
            Some(catch) => (json_string(catch.invariant), catch.runs),
            None => ("null".to_owned(), self.runs),
        };
        let steps = self.next_steps(bug);
        let commands: Vec<_> = steps.iter().map(|(_, command)| json_string(command)).collect();
        json_object(&[
            ("bug", json_string(&bug.path.to_string_lossy())),
            ("caught", self.first_violation.is_some().to_string()),
            ("promise", invariant), // The JSON format calls an invariant a "promise".
            ("seeds", seeds_tried.to_string()),
            ("answer", json_string(&self.summary(bug))),
            ("try", format!("[{}]", commands.join(","))),
        ])
    }

    fn summary(self, bug: &OwnBug) -> String {
        let path = bug.path.display();
        if let Some(Catch { invariant, runs }) = self.first_violation {
            let after_runs = self.describe_runs("after", runs);
            return format!("Caught: {path} violates the invariant \"{invariant}\" {after_runs}.");
        }

        // The user's bug is a patch. It has no effect in files that the simulator does not compile.
        let uncompiled_files = bug.uncompiled_files.join(", ");
        let reason = format!("{} does not compile {uncompiled_files}", bug.simulator.command());
        if !bug.affects_simulator() {
            return format!("Not caught: {reason}, so no seed can find {path}.");
        }

        let in_runs = self.describe_runs("in", self.runs);
        let mut text = format!("Not caught: {path} violates no invariant {in_runs}.");
        if !bug.uncompiled_files.is_empty() {
            text += &format!(" Part of the bug has no effect: {reason}.");
        }
        if self.has_failed {
            text += " The command still fails, because the runs tested too little (see above).";
        }
        text
    }

    fn describe_runs(self, preposition: &str, count: u64) -> String {
        if self.is_replay {
            return "in the replayed run".to_owned();
        }
        format!("{preposition} {count} {}", if count == 1 { "seed" } else { "seeds" })
    }

    /// Returns labeled commands that may still catch a bug that the simulator has missed.
    fn next_steps(self, bug: &OwnBug) -> Vec<(&'static str, String)> {
        let is_caught = self.first_violation.is_some();
        if is_caught {
            return Vec::new();
        }
        let (command, bug_flag) = (bug.simulator.command(), argument(&bug.path));
        let mut steps = Vec::new();
        if bug.affects_simulator() {
            let seeds = (self.runs * MORE_SEEDS_FACTOR).max(bug.simulator.default_seed_count());
            steps.push(("try more seeds", format!("{command}{bug_flag} --seeds {seeds}")));
        }

        // Suggest the other simulator. `cargo madsim` compiles a superset of the files of
        // `cargo sim`, so a bug that does not affect the former cannot affect the latter.
        if bug.simulator == Simulator::Sim {
            steps.push(("try complete nodes", format!("cargo madsim{bug_flag}")));
        } else if bug.affects_simulator() {
            steps.push(("try the engine alone", format!("cargo sim{bug_flag}")));
        }

        // Suggest the ordinary tests. Skip the `mutant` tests, which need other bugs.
        let path = shell::quote(&bug.absolute_path.to_string_lossy());
        let tests = "cargo test -p plimsoll -- --skip mutant";
        steps.push(("try the tests", format!("{PATH_VARIABLE}={path} {tests}")));
        steps
    }
}
