//! Reports of failed runs, for `cargo sim` and `cargo madsim`.
//!
//! A [`Failure`] contains the time of the violation, the events that explain it, and the state of each node.
//! `timeline` selects the events. It finds them through the text of the violation: the report shows the
//! events of every step, request and log index that this text names. `text` makes the text readable.
//! `recording` makes the page of a run, on which `last_event` finds where a lack of progress began.

pub(crate) mod command;
mod last_event;
pub(crate) mod recording;
pub(crate) mod text;
pub(crate) mod timeline;

use std::fmt::Display;

use crate::promises::Violation;
use crate::trace::{Note, SimTime, Trace};
use timeline::{Event, NumbersInViolation};

/// Description of a failed simulation: when it failed, the relevant events, and the state of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// Time at which the violation was found.
    pub time: SimTime,
    /// True if the violation was found by a final check of the whole run.
    pub is_whole_run: bool,
    /// Selected events that explain the violation, one line each.
    pub events: Vec<String>,
    /// State of each node when the run ended, one line each.
    pub nodes: Vec<String>,
}

impl Failure {
    /// Creates the report of a violation from the trace of its run.
    pub(crate) fn from_trace(
        trace: &Trace,
        time: SimTime,
        is_whole_run: bool,
        violation: &Violation,
        format_note: impl Fn(&Note) -> String,
        nodes: Vec<String>,
    ) -> Self {
        let notes = trace.notes();
        let events: Vec<_> = notes.iter().map(Event::from).collect();
        let mentioned = NumbersInViolation::in_text(&violation.details);
        let positions = timeline::select_relevant_events(&events, &mentioned, is_whole_run);
        let events = positions.into_iter().map(|position| format_note(&notes[position])).collect();
        Self { time, is_whole_run, events, nodes }
    }

    /// Returns the text of the failure report: the violation, the relevant events and the node states.
    #[must_use]
    pub fn report(&self, run_name: &str, violation: &Violation) -> String {
        // If the failed check examined the whole run, the time of the failure would not help.
        let when = if self.is_whole_run {
            "found at the end of the run".to_owned()
        } else {
            format!("at {}", self.time)
        };
        let mut text = format!("FAILED: {run_name}, {when}\n");
        let Violation { name, sentence, details } = violation;
        text += &format!("violated invariant \"{name}\": {sentence}\n");
        text += &indent(details.lines());
        text += "events around the violation (--trace prints all events):\n";
        text += &format!("  {:>7} {:>11} node\n", "step", "seconds");
        text += &indent(&self.events);
        text += "nodes at the end of the run:\n";
        text += &indent(&self.nodes);
        text
    }
}

fn indent(lines: impl IntoIterator<Item: Display>) -> String {
    lines.into_iter().map(|line| format!("  {line}\n")).collect()
}
