//! `--bug FILE`: checks whether a simulator catches a bug that the user has written.
//!
//! `rebuild` builds the simulator with only this bug. The new build runs the seeds and prints the
//! verdict. `--mutant` rebuilds the simulator with all deliberate bugs.

mod format;
mod patch;
mod rebuild;
#[cfg(test)]
mod tests;

use std::env;
use std::path::Path;
use std::process::ExitCode;

use plimsoll::explain::Suite;

use super::quote::{json_object, json_string, shell_word};
pub(super) use rebuild::{EXIT_CANNOT_START, argument};
use rebuild::{OwnBug, PATH_VARIABLE, Program, cargo_with_bugs};

/// If the simulator misses a bug, it suggests another search with this many times as many seeds.
const MORE_SEEDS_FACTOR: u64 = 10;
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SimulatorKind {
    Sim,
    #[cfg_attr(not(madsim), allow(dead_code))]
    Madsim,
}

impl SimulatorKind {
    /// Returns how many seeds to try by default when searching for a bug that the user has planted.
    pub const fn seeds_for_own_bug(self) -> u64 {
        match self {
            Self::Sim => 200,
            Self::Madsim => 100,
        }
    }

    pub const fn suite(self) -> Suite {
        match self {
            Self::Sim => Suite("sim"),
            Self::Madsim => Suite("madsim"),
        }
    }

    pub fn command(self) -> String {
        self.suite().command()
    }

    const fn program(self) -> Program {
        let cargo_config = match self {
            Self::Sim => None,
            Self::Madsim => Some("sim/madsim.toml"),
        };
        Program {
            suite: self.suite(),
            package: "plimsoll-sim",
            main_file: "sim/src/main.rs",
            cargo_config,
        }
    }
}

/// Checks whether the simulator catches the bug in the user's patch file, and prints the result.
///
/// If this program lacks the bug, it first rebuilds itself. The exit code is 1 if a run fails.
pub(super) fn try_bug(
    simulator: SimulatorKind,
    path: &Path,
    prints_json: bool,
    simulate: impl FnOnce() -> Verdict,
) -> Result<ExitCode, String> {
    let bug = OwnBug::load(simulator.program(), path)?;
    let verdict = if bug.affects_program() {
        // The user's bug is a source patch, so only a program that was built with it can test it.
        if let Some(exit_code) = bug.rerun_unless_compiled()? {
            return Ok(exit_code);
        }
        simulate()
    } else {
        Verdict::default() // No run could catch the bug, so we start none.
    };
    println!(
        "{}",
        if prints_json {
            verdict.to_json(simulator, &bug)
        } else {
            verdict.to_text(simulator, &bug)
        }
    );
    Ok(verdict.exit_code())
}

/// Rebuilds the simulator with all deliberate bugs, and reruns the same command line.
pub(super) fn rerun_with_all_bugs(simulator: SimulatorKind) -> Result<ExitCode, String> {
    let repository = Suite::repository().ok_or(
        "this program was installed without the deliberate bugs; in a clone of Plimsoll, run \
         PLIMSOLL_BUGS=all cargo install --locked --path sim",
    )?;
    let mut cargo = cargo_with_bugs("run", simulator.program(), &repository);
    // The build has its own folder, so that it does not replace the usual build.
    cargo.arg("--target-dir").arg(repository.join(match simulator {
        SimulatorKind::Sim => "target/mutants",
        SimulatorKind::Madsim => "target/madsim-mutants",
    }));
    let status = cargo.arg("--").args(env::args_os().skip(1)).status();
    let code = status.map_err(|error| format!("cargo can't be run: {error}"))?.code();
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Overall result of a series of simulations, which shows whether they have caught a bug.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Verdict {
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
pub(super) struct Catch {
    pub invariant: &'static str,
    /// Number of runs up to and including the failed one, in the order of their seeds.
    pub runs: u64,
}

impl Verdict {
    pub const fn exit_code(self) -> ExitCode {
        if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    /// Reports whether the simulator has caught the bug and, if not, which commands to try next.
    fn to_text(self, simulator: SimulatorKind, bug: &OwnBug) -> String {
        let mut text = self.summary(bug);
        for (purpose, command) in self.next_steps(simulator, bug) {
            text += &format!("\n{purpose}: {command}");
        }
        text
    }

    fn to_json(self, simulator: SimulatorKind, bug: &OwnBug) -> String {
        let (invariant, seeds_tried) = match self.first_violation {
            Some(catch) => (json_string(catch.invariant), catch.runs),
            None => ("null".to_owned(), self.runs),
        };
        let steps = self.next_steps(simulator, bug);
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
        let reason = bug.describe_uncompiled_files();
        if !bug.affects_program() {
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
    fn next_steps(self, simulator: SimulatorKind, bug: &OwnBug) -> Vec<(&'static str, String)> {
        let is_caught = self.first_violation.is_some();
        if is_caught {
            return Vec::new();
        }
        let command = simulator.command();
        let bug_flag = argument(&bug.path);
        let mut steps = Vec::new();
        if bug.affects_program() {
            let seeds = (self.runs * MORE_SEEDS_FACTOR).max(simulator.seeds_for_own_bug());
            steps.push(("try more seeds", format!("{command}{bug_flag} --seeds {seeds}")));
        }

        // Suggest the other simulator. `cargo madsim` compiles a superset of the files of
        // `cargo sim`, so a bug that does not affect the former cannot affect the latter.
        if simulator == SimulatorKind::Sim {
            steps.push(("try complete nodes", format!("cargo madsim{bug_flag}")));
        } else if bug.affects_program() {
            steps.push(("try the engine alone", format!("cargo sim{bug_flag}")));
        }

        // Suggest the ordinary tests. Skip the `mutant` tests, which need other bugs.
        let path = shell_word(&bug.absolute_path.to_string_lossy());
        let tests = "cargo test -p plimsoll -- --skip mutant";
        steps.push(("try the tests", format!("{PATH_VARIABLE}={path} {tests}")));
        steps
    }
}
