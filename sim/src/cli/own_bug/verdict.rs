//! Prints the answer of `--bug`: whether the simulator has caught the bug, and what to try next.

use super::{OwnBug, PATH_VARIABLE, Simulator};
use crate::cli::output::{json_object, json_string};
use crate::cli::shell;

/// Factor by which the suggested next search is longer than the last one.
const MORE_SEEDS_FACTOR: u64 = 10;

/// Result of the runs with the user's bug.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdict {
    /// Number of finished runs.
    pub runs: u64,
    pub first_catch: Option<Catch>,
    /// True if the command fails, which it also does if the runs have tested too little.
    pub has_failed: bool,
    /// True if the only run came from `--replay`.
    pub is_replay: bool,
}

/// The first violation of an invariant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Catch {
    pub invariant: &'static str,
    /// Number of runs up to and including the failed one, in the order of their seeds.
    pub runs: u64,
}

impl Verdict {
    /// Returns a sentence, followed by the commands to try next if the bug was not caught.
    pub fn to_text(self, bug: &OwnBug) -> String {
        let mut text = self.sentence(bug);
        for (purpose, command) in self.next_steps(bug) {
            text += &format!("\n{purpose}: {command}");
        }
        text
    }

    pub fn to_json(self, bug: &OwnBug) -> String {
        let catch = self.first_catch;
        let steps = self.next_steps(bug);
        let commands: Vec<_> = steps.iter().map(|(_, command)| json_string(command)).collect();
        json_object(&[
            ("bug", json_string(&bug.path.to_string_lossy())),
            ("caught", catch.is_some().to_string()),
            // The reports of failed runs use the same key for the violated invariant.
            ("promise", catch.map_or("null".to_owned(), |catch| json_string(catch.invariant))),
            ("seeds", catch.map_or(self.runs, |catch| catch.runs).to_string()),
            ("answer", json_string(&self.sentence(bug))),
            ("try", format!("[{}]", commands.join(","))),
        ])
    }

    fn sentence(self, bug: &OwnBug) -> String {
        let (path, command) = (bug.path.display(), bug.simulator.command());
        let runs = |preposition, count| match count {
            _ if self.is_replay => "in the replayed run".to_owned(),
            1 => format!("{preposition} 1 seed"),
            _ => format!("{preposition} {count} seeds"),
        };
        if let Some(Catch { invariant, runs: count }) = self.first_catch {
            let runs = runs("after", count);
            return format!("Caught: {path} violates the invariant \"{invariant}\" {runs}.");
        }

        let not_compiled = format!("{command} does not compile {}", bug.not_compiled.join(", "));
        if bug.is_out_of_reach() {
            return format!("Not caught: {not_compiled}, so no seed can find {path}.");
        }
        let mut text =
            format!("Not caught: {path} violates no invariant {}.", runs("in", self.runs));
        if !bug.not_compiled.is_empty() {
            text += &format!(" Part of the bug has no effect: {not_compiled}.");
        }
        if self.has_failed {
            text += " The command still fails, because the runs tested too little (see above).";
        }
        text
    }

    /// Returns the purpose and the command of each check that may still catch the bug.
    fn next_steps(self, bug: &OwnBug) -> Vec<(&'static str, String)> {
        if self.first_catch.is_some() {
            return Vec::new();
        }
        let (command, argument) = (bug.simulator.command(), bug.argument());
        let mut steps = Vec::new();
        if !bug.is_out_of_reach() {
            let seeds = (self.runs * MORE_SEEDS_FACTOR).max(bug.simulator.default_seed_count());
            steps.push(("try more seeds", format!("{command}{argument} --seeds {seeds}")));
        }
        match bug.simulator {
            Simulator::Sim => steps.push(("try complete nodes", format!("cargo madsim{argument}"))),
            // `cargo sim` compiles only a part of the files that `cargo madsim` compiles.
            Simulator::Madsim if bug.is_out_of_reach() => {}
            Simulator::Madsim => {
                steps.push(("try the engine alone", format!("cargo sim{argument}")))
            }
        }

        // Tests with `mutant` in their names need the bugs of `bugs/`, which this build lacks.
        let path = shell::quote(&bug.absolute_path.to_string_lossy());
        let tests = "cargo test -p plimsoll -- --skip mutant";
        steps.push(("try the tests", format!("{PATH_VARIABLE}={path} {tests}")));
        steps
    }
}
