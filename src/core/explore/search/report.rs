//! The verdict of a test, and its reasons in words.

use std::collections::BTreeSet;

use super::passes::Tally;
use crate::core::explore::run::{Bounds, Fault, Run};
use crate::core::explore::story::{self, Line};

/// The result of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// No run within the bounds fails.
    Holds,
    /// A run fails.
    Failed,
    /// Some runs were not tried.
    Undecided,
    /// The test can't be explored.
    Error,
}

/// A verdict with its reasons.
#[non_exhaustive]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// Number of runs up to the verdict. For `holds`, each different run counts once.
    pub runs: u64,
    /// The failure, the error, or what was tried.
    pub message: String,
    /// The value of the option `replay` that repeats a failure.
    pub schedule: String,
    pub(crate) story: Vec<Line>,
}

impl Report {
    /// Returns a report without a story.
    pub(super) fn new(verdict: Verdict, runs: u64, message: String) -> Self {
        Self { verdict, runs: runs.max(1), message, schedule: String::new(), story: Vec::new() }
    }

    /// Returns the lines for a terminal. They may have control characters of the user.
    #[must_use]
    pub fn lines(&self, test: &str) -> Vec<String> {
        let verdict = format!("{:?}", self.verdict).to_lowercase();
        let mut lines = vec![format!("{verdict}: {test} ({})", counted(self.runs, "run"))];
        lines.extend(story::to_text(&self.story).iter().map(|line| format!("  {line}")));
        lines.extend(self.message.lines().map(|line| format!("  {line}")));
        lines
    }
}

/// Says what the verdict `holds` covers, and what it leaves out.
pub(super) fn what_was_tried(bounds: Bounds, tally: &Tally, run: &Run) -> String {
    let mut lines = vec![format!("bounds: {}", in_words(bounds))];
    if tally.is_timed || run.rules.pause_ms_max.is_some() {
        lines.push(format!("times: {}", run.rules.in_words()));
    }

    let faults = Fault::ALL.map(|fault| {
        if bounds.allows(fault) {
            format!("{} {}", fault.as_str(), tally.faults[fault])
        } else {
            format!("{} left out", fault.as_str())
        }
    });
    lines.push(format!("faults tried: {}", faults.join(", ")));

    // Several stacks can end in the same line.
    let sites = tally.cut_loops.iter().filter_map(|stack| run.sites.get(stack));
    let places: BTreeSet<_> = sites.map(|site| &site.line).collect();
    lines.extend(places.iter().map(|place| format!("cut: the loop at {place}")));
    lines.extend(tally.uncaught.iter().map(|error| format!("uncaught after a fault: {error}")));
    lines.join("\n")
}

/// Says that the time is up, and within which bounds all runs have passed.
pub(super) fn what_was_tried_in_time(complete: Option<Bounds>) -> String {
    let problem = "the time is up; raise seconds, or use fewer actors, faults or preemptions";
    match complete {
        Some(bounds) => format!("{problem}\nno failure with {}", in_words(bounds)),
        None => problem.to_owned(),
    }
}

fn in_words(bounds: Bounds) -> String {
    let bound = |count: u32, noun| match count {
        u32::MAX => format!("any {noun}s"),
        count => counted(count.into(), noun),
    };
    let faults = bound(bounds.faults, "fault");
    let preemptions = bound(bounds.preemptions, "preemption");
    format!("{faults} and {preemptions} in a run")
}

fn counted(count: u64, noun: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{ending}")
}
