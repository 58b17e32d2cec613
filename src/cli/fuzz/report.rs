//! Result of `plimsoll fuzz`, as text and as JSON.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use serde_json::json;

use super::junit::{JunitResult, write_junit};
use super::target::{failed_to_test, without_password};
use crate::cli::Exit;
use crate::cli::args::FuzzArgs;
use crate::cli::output::say;
use crate::error::Result;
use crate::fuzz::faults::Fault;
use crate::fuzz::{Failure, Totals};
use crate::quote::shell_word;

pub struct Report<'a> {
    pub args: &'a FuzzArgs,
    pub seed: u64,
    /// Names of the operations that the programs used.
    pub operations: Vec<&'static str>,
    pub fault_kinds: &'a [Fault],
    pub totals: &'a Totals,
    pub failure: Option<Failure>,
}

impl Report<'_> {
    /// Prints the result, and writes the JUnit file. Fails if it cannot write the file.
    pub fn publish(&self) -> Result<Exit> {
        if self.args.json {
            say!("{}", self.to_json());
        } else {
            self.lines().iter().for_each(|line| say!("{line}"));
        }
        write_junit(self.args, self.junit_result(), self.seconds())?;
        match self.verdict() {
            "failed" => Ok(Exit::Negative),
            "undecided" => Ok(failed_to_test(self.args, &self.why_undecided())),
            _ => Ok(Exit::Done),
        }
    }

    fn verdict(&self) -> &'static str {
        if self.failure.is_some() {
            "failed"
        } else if count(&self.totals.programs) <= count(&self.totals.undecided)
            || self.totals.answers.untested_kind().is_some()
        {
            "undecided"
        } else {
            "passed"
        }
    }

    fn why_undecided(&self) -> String {
        if let Some(untested) = self.totals.answers.untested_kind() {
            return untested;
        }
        let (reason, problem) =
            (text(&self.totals.undecided_reason), text(&self.totals.last_problem));
        let details = [reason, problem].into_iter().filter(|detail| !detail.is_empty());
        details
            .fold("too few programs were decided".to_owned(), |all, next| format!("{all}: {next}"))
    }

    fn seconds(&self) -> f64 {
        count(&self.totals.elapsed_us) as f64 / 1e6
    }

    fn programs_per_second(&self) -> u64 {
        count(&self.totals.programs) * 1_000_000 / count(&self.totals.elapsed_us).max(1)
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(failure) = &self.failure {
            lines.push(format!("FAILED: {}", failure.sentence));
            lines.push(format!("program: {}", failure.program));
            lines.extend(failure.calls.iter().map(|call| format!("  {call}")));
            lines.push(format!("repeat: {}", self.repeat_command(failure)));
        }
        lines.push(format!("operations: {}", self.operations.join(", ")));
        let Totals { programs, calls, unknown_outcomes, faults, undecided, .. } = self.totals;
        if count(undecided) > 0 {
            let reason = text(&self.totals.undecided_reason);
            lines.push(format!(
                "undecided: {} programs, the last because {reason}",
                count(undecided)
            ));
        }
        lines.push(format!(
            "{}: {} programs in {:.1} s ({} per second), {} calls, {} faults, {} unknown outcomes, seed {}",
            self.verdict(),
            count(programs),
            self.seconds(),
            self.programs_per_second(),
            count(calls),
            count(faults),
            count(unknown_outcomes),
            self.seed,
        ));
        lines
    }

    /// Returns the command that runs the failed program again.
    fn repeat_command(&self, failure: &Failure) -> String {
        let word = |text: &str| shell_word(text.as_bytes());
        let mut command = format!("plimsoll fuzz {}", word(&without_password(&self.args.target)));
        command += &self.args.location.command_line();
        for start_command in &self.args.start_commands {
            command += &format!(" --start {}", word(start_command));
        }
        if !failure.faults.is_empty() {
            let names: Vec<_> = failure.faults.iter().map(Fault::to_string).collect();
            command += &format!(" --faults {}", names.join(","));
        } else if !self.fault_kinds.is_empty() || self.args.faults.is_some() {
            command += " --faults none";
        }
        format!("{command} --program {}", word(&failure.program.to_string()))
    }

    fn to_json(&self) -> serde_json::Value {
        let failure = self.failure.as_ref().map(|failure| {
            json!({
                "explanation": failure.sentence,
                "program": failure.program.to_string(),
                "steps": failure.program.step_count(),
                "found_after_seconds": count(&self.totals.found_after_us) as f64 / 1e6,
                "calls": failure.calls,
                "repeat": self.repeat_command(failure),
            })
        });
        json!({
            "verdict": self.verdict(),
            "programs": count(&self.totals.programs),
            "programs_per_second": self.programs_per_second(),
            "undecided": count(&self.totals.undecided),
            "calls": count(&self.totals.calls),
            "faults": count(&self.totals.faults),
            "unknown_outcomes": count(&self.totals.unknown_outcomes),
            "seconds": self.seconds(),
            "seed": self.seed,
            "operations": self.operations,
            "failure": failure,
        })
    }

    fn junit_result(&self) -> JunitResult {
        let details = self.lines().join("\n");
        match (&self.failure, self.verdict()) {
            (Some(failure), _) => {
                JunitResult::Failure { message: failure.sentence.clone(), details }
            }
            (None, "undecided") => JunitResult::Error { message: self.why_undecided(), details },
            (None, _) => JunitResult::Passed { details },
        }
    }
}

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn text(shared: &Mutex<String>) -> String {
    shared.lock().unwrap_or_else(PoisonError::into_inner).clone()
}
