//! Results of programs and workloads.

use super::client::Exchange;
use super::faults::Fault;
use super::program::Program;
use super::promise::Promise;
use super::totals::Event;

/// Result of one run of a program.
#[derive(Debug)]
pub enum Verdict {
    Passed,
    /// The run proves nothing, for the given reason.
    Undecided(String),
    Violated(Contradiction),
}

/// Calls whose answers no correct store gives.
#[derive(Debug)]
pub struct Contradiction {
    pub sentence: String,
    /// The calls that show it, one on each line.
    pub lines: Vec<String>,
    /// All calls that led to it, in the order in which they were sent.
    pub calls: Vec<Exchange>,
    /// Index of the call with the wrong answer.
    pub wrong_call: usize,
    /// True if the key of that call is known to be absent in a correct store.
    pub is_key_absent: bool,
}

impl Contradiction {
    /// Shortens the texts: keys lose the prefix that they share, and versions an epoch of 0.
    pub fn without_key_prefix(self, prefix: &str) -> Self {
        let shorten = |text: &String| text.replace(prefix, "").replace("0000000000000000-", "");
        Self {
            sentence: shorten(&self.sentence),
            lines: self.lines.iter().map(shorten).collect(),
            ..self
        }
    }
}

/// A violation of a promise.
#[derive(Debug)]
pub struct Failure {
    pub promise: Promise,
    /// The failed program, or one that resembles the workload.
    pub program: Program,
    /// How often the program fails. None if a workload has found the violation.
    pub frequency: Option<String>,
    pub contradiction: Contradiction,
    /// Kinds of faults under which it has occurred. Empty if it occurs without faults.
    pub faults: Vec<Fault>,
    pub events: Vec<Event>,
    /// End of the output of each server that the run has started.
    pub server_logs: Vec<String>,
    /// Time from the start of the run to the first wrong answer, in microseconds.
    pub found_after_us: u64,
}
