//! Reports of failed runs, for `cargo sim` and `cargo madsim`.
//!
//! A [`Failure`] contains the time of the violation, the events that explain it, and the state of each node.
//! `timeline` selects the events. It finds them through the text of the violation: the report shows the
//! events of every step, request and log index that this text names. `text` makes the text readable.

pub(crate) mod command;
pub(crate) mod text;
pub(crate) mod timeline;

use std::fmt::Display;

use crate::promises::Violation;
use crate::trace::SimTime;
use crate::world::World;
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
        world: &World,
        violation: &Violation,
        readable_names_and_times: &Replacements,
    ) -> Self {
        let events = world.trace().notes();
        let event_summaries: Vec<_> = events.iter().map(Event::from).collect();
        let format_event = |position: usize| {
            let line = events[position].format_line(|payload| world.describe(payload));
            readable_names_and_times.apply(&line)
        };

        // The violation's text mentions the relevant events by number, as in "request 17".
        let mentioned_numbers = NumbersInViolation::in_text(&violation.details);
        let node_states = world.overview().lines().map(str::to_owned).collect();
        Self::with_relevant_events(
            world.time(),
            &event_summaries,
            &mentioned_numbers,
            world.is_over(),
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
        format_event_at_position: impl Fn(usize) -> String,
        node_states: Vec<String>,
    ) -> Self {
        // Keep only the relevant events, such as those that the violation mentions by number.
        let positions =
            timeline::select_relevant_events(all_events, mentioned_numbers, is_whole_run_check);
        let events = positions.into_iter().map(format_event_at_position).collect();
        Self { time, is_whole_run: is_whole_run_check, events, nodes: node_states }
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
        let Violation { name, sentence: description, details } = violation;
        text += &format!("violated invariant \"{name}\": {description}\n");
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
