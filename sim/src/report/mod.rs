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
    /// True if the failed check examines the whole simulation, and therefore ran only at its end.
    pub is_whole_run: bool,
    /// Selected events that explain the violation, one line each.
    pub events: Vec<String>,
    /// State of each node when the run ended, one line each.
    pub nodes: Vec<String>,
}

impl Failure {
    /// Creates the failure report of a simulated cluster (`world`) that has violated an invariant.
    pub(crate) fn from_world(
        world: &impl Simulated,
        violation: &Violation,
        replacements: &Replacements,
    ) -> Self {
        // The simulated cluster (`world`) has violated an invariant. We report only the relevant
        // events, which we find through numbers in the error message, such as "request 17".
        let run = world.state();
        let traced_events = run.trace.notes();
        let all_events: Vec<_> = traced_events.iter().map(Event::from).collect();
        let mentioned_numbers = NumbersInViolation::in_text(&violation.details);

        // Each reported event becomes a line of text. We make the line easier to read, for example
        // by replacing Unix timestamps with the time since the start.
        let format_event = |position: usize| {
            let line = traced_events[position].format_line(|payload| world.describe(payload));
            replacements.apply(&line)
        };

        let node_states = world.overview().lines().map(str::to_owned).collect();
        let is_found_at_end_of_run = run.is_over;
        Self::with_relevant_events(
            run.time(),
            &all_events,
            &mentioned_numbers,
            is_found_at_end_of_run,
            format_event,
            node_states,
        )
    }

    /// Creates a failure report, keeping only the events that help to explain the violated invariant.
    pub(crate) fn with_relevant_events(
        time: SimTime,
        all_events: &[Event],
        mentioned_numbers: &NumbersInViolation,
        is_found_at_end_of_run: bool,
        format_event_at_position: impl Fn(usize) -> String,
        node_states: Vec<String>,
    ) -> Self {
        // We build the report of a failed run. The run has too many events to list, so we select
        // the relevant ones, and format each as a line of text.
        let positions =
            timeline::select_relevant_events(all_events, mentioned_numbers, is_found_at_end_of_run);
        let events = positions.into_iter().map(format_event_at_position).collect();

        // A violation is found at the end of the run if its check has to examine the whole run.
        Self { time, is_whole_run: is_found_at_end_of_run, events, nodes: node_states }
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
