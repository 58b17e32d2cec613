//! Results of single programs, and the counts of a whole run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::answers::Answers;
use super::faults::Fault;
use super::program::Program;

/// Result of one run of a program.
#[derive(Debug)]
pub enum Verdict {
    Passed,
    /// The run proves nothing, for the given reason.
    Undecided(String),
    Violated {
        sentence: String,
        /// The calls that show the violation, one on each line.
        calls: Vec<String>,
    },
}

impl Verdict {
    /// Shortens the keys in the texts to the letters that the program uses.
    pub fn without_key_prefix(self, prefix: &str) -> Self {
        let Self::Violated { sentence, calls } = self else { return self };
        let calls = calls.iter().map(|line| line.replace(prefix, "")).collect();
        Self::Violated { sentence: sentence.replace(prefix, ""), calls }
    }
}

/// Counts of a run so far.
#[derive(Debug, Default)]
pub struct Totals {
    /// Number of programs that have passed or failed.
    pub programs: AtomicU64,
    /// Number of programs whose run proved nothing.
    pub undecided: AtomicU64,
    pub calls: AtomicU64,
    pub unknown_outcomes: AtomicU64,
    pub faults: AtomicU64,
    /// Time for which programs ran, in microseconds. It is 0 until they have ended.
    pub elapsed_us: AtomicU64,
    /// Time until the first program failed, in microseconds, or 0.
    pub found_after_us: AtomicU64,
    /// Reason why the latest undecided program is undecided.
    pub undecided_reason: Mutex<String>,
    /// Error of the latest call without an answer.
    pub last_problem: Mutex<String>,
    pub answers: Answers,
    pub has_leftover_keys: AtomicBool,
}

impl Totals {
    pub(super) fn record_problem(&self, message: &str) {
        message.clone_into(&mut self.last_problem.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Records the time of a failure, unless an earlier one is recorded.
    pub(super) fn record_failure(&self, elapsed_us: u64) {
        _ = self.found_after_us.compare_exchange(
            0,
            elapsed_us,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    pub(super) fn record_undecided(&self, reason: String) {
        self.undecided.fetch_add(1, Ordering::Relaxed);
        *self.undecided_reason.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }
}

/// A program that the store has answered wrongly.
#[derive(Debug)]
pub struct Failure {
    pub program: Program,
    pub sentence: String,
    /// The calls that show the failure, one on each line.
    pub calls: Vec<String>,
    /// Kinds of faults under which the program has failed. Empty if it fails without faults.
    pub faults: Vec<Fault>,
}
