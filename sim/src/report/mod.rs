//! Reports of failed runs, for `cargo sim` and `cargo madsim`.
//!
//! A [`Failure`] contains the time of the violation, the events that explain it, and the state of each node.
//! `timeline` selects the events. It finds them through the text of the violation: the report shows the
//! events of every step, request and log index that this text names. `text` makes the text readable.

pub(crate) mod command;
pub(crate) mod text;
pub(crate) mod timeline;

use std::fmt::Display;

use crate::invariants::Violation;
use crate::trace::SimTime;
use crate::world::Simulated;
use text::Replacements;
use timeline::{Event, NumbersInViolation};

/// Description of a failed simulation: when it failed, the relevant events, and the state of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// Time at which the violation was found.
    pub time: SimTime,
    /// True if the invariant violation was found by the checks at the end of the simulation.
    pub is_whole_run: bool,
    /// Selected events that explain the violation, one line each.
    pub events: Vec<String>,
    /// State of each node when the run ended, one line each.
    pub nodes: Vec<String>,
}

impl Failure {
    /// Collects the relevant events and the node states from a simulated cluster that has failed.
    pub(crate) fn from_world(
        world: &impl Simulated,
        violation: &Violation,
        replacements: &Replacements,
    ) -> Self {
        // The report has room for only a few of the run's events. To select them, we need a summary
        // of each event, and the numbers that the violation mentions, as in "request 17".
        let run = world.state();
        let events = run.trace.notes(); // One note for each event.
        let event_summaries: Vec<_> = events.iter().map(Event::from).collect();
        let mentioned_numbers = NumbersInViolation::in_text(&violation.details);

        // Each selected event becomes one line. The replacements make the line easier to read, for
        // example by turning a Unix timestamp into the time since the start of the run.
        let format_event = |position: usize| {
            let line = events[position].format_line(|payload| world.describe(payload));
            replacements.apply(&line)
        };

        let node_states = world.overview().lines().map(str::to_owned).collect();

        // The checks that follow the end of the run examine the whole run, not just one step.
        let is_whole_run_check = run.is_over;
        Self::with_relevant_events(
            run.time(),
            &event_summaries,
            &mentioned_numbers,
            is_whole_run_check,
            format_event,
            node_states,
        )
    }

    /// Creates a failure report, keeping only the events that help to explain the violated invariant.
    pub(crate) fn with_relevant_events(
        time: SimTime,
        all_events: &[Event],
        mentioned_numbers: &NumbersInViolation,
        is_whole_run_check: bool,
        format_event: impl Fn(usize) -> String,
        node_states: Vec<String>,
    ) -> Self {
        // An invariant check has failed, either after one step or when it examined the whole run at
        // the end. The failure report shows only the events that explain this. We find them mainly
        // through the numbers that the check's error message mentions, as in "request 17".
        let relevant_positions =
            timeline::select_relevant_events(all_events, mentioned_numbers, is_whole_run_check);
        let events = relevant_positions.into_iter().map(format_event).collect();
        Self { time, is_whole_run: is_whole_run_check, events, nodes: node_states }
    }

    /// Returns the text of the failure report: the violation, the relevant events and the node states.
    #[must_use]
    pub fn report(&self, run_name: &str, violation: &Violation) -> String {
        // A check of the whole run happens at its end, so its time says nothing about the cause.
        let when = if self.is_whole_run {
            "found at the end of the run".to_owned()
        } else {
            format!("at {}", self.time)
        };
        let mut text = format!("FAILED: {run_name}, {when}\n");
        let invariant_description = violation.sentence;
        text += &format!("violated invariant \"{}\": {invariant_description}\n", violation.name);
        text += &indent(violation.details.lines());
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
