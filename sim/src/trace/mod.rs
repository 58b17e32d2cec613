//! Record of the events of a run, for failure reports and `--trace`.
//!
//! Every event of a world becomes a [`Note`]. The record keeps the notes of the whole run, because some
//! invariants are checked only at the end: the report must then show events that happened long before.

mod event;
mod fault;
mod message;

use std::collections::VecDeque;
use std::fmt;

pub(crate) use event::Importance;
pub use event::{Crash, EventKind};
#[cfg(madsim)]
pub(crate) use message::Received;
pub use message::{CrdtMessage, RaftMessage};

use crate::names::NodeName;

/// Unix time at which each simulation starts, in milliseconds.
pub const WALL_START_MS: u64 = 1_700_000_000_000;
/// Maximum number of events in a trace; the oldest are dropped first.
const EVENTS_MAX: usize = 500_000;
/// Number of events that few runs exceed. A run of one simulated minute has about 100,000.
const EVENTS_EXPECTED: usize = 200_000;
/// Maximum number of events that [`Trace::newest`] returns.
const NEWEST_MAX: usize = 40;

/// Point in a simulation: the simulated time, and the number of events processed so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimTime {
    /// Number of the simulation step. The simulator processes one event in each step.
    pub step: u64,
    /// Simulated time since the start of the run, in microseconds.
    pub at_us: u64,
}

impl fmt::Display for SimTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (step {})", Seconds(self.at_us), self.step)
    }
}

/// Displays microseconds as seconds, for example `8.497123 s`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds(pub u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Refers to the payload of a traced event: a client request or a replicated command.
///
/// The trace stores only this id, and looks up the payload when it prints the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A client request, identified by its number.
    Request(u64),
    /// A replicated command, identified by its log index.
    Command(u64),
}

/// A note in the simulator's trace. It records one event, with its time and its node.
#[derive(Clone, Copy, Debug)]
pub struct Note {
    /// Number of the simulation step in which the event occurred.
    pub step: u64,
    /// Simulated time at which the event occurred, in microseconds.
    pub at_us: u64,
    /// Index of the node on which the event occurred, or None if it concerns no single node.
    pub node: Option<u8>,
    /// Kind of the event, with its details.
    pub kind: EventKind,
}

impl Note {
    /// Returns the event as a line of text, followed by the contents of its request or command.
    pub(crate) fn format_line(
        &self,
        look_up_contents: impl FnOnce(Payload) -> Option<String>,
    ) -> String {
        let time = SimTime { step: self.step, at_us: self.at_us };
        event_line(time, self.node, &self.text(look_up_contents))
    }

    /// Like [`Self::format_line`], without the time and the node.
    pub(crate) fn text(&self, look_up_contents: impl FnOnce(Payload) -> Option<String>) -> String {
        // An event stores only a request number or a log index, so look up the contents.
        let contents = match self.kind {
            EventKind::Ask { request } => look_up_contents(Payload::Request(request)),
            EventKind::Apply { index, .. } => look_up_contents(Payload::Command(index)),
            _ => None,
        };
        match contents {
            Some(contents) => format!("{}: {contents}", self.kind),
            None => self.kind.to_string(),
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = SimTime { step: self.step, at_us: self.at_us };
        f.write_str(&event_line(time, self.node, &self.kind.to_string()))
    }
}

/// Returns the line for an event: its step, its time in seconds, its node and its text.
pub(crate) fn event_line(SimTime { step, at_us }: SimTime, node: Option<u8>, text: &str) -> String {
    let (seconds, micros) = (at_us / 1_000_000, at_us % 1_000_000);
    let node = node.map_or_else(String::new, |node| NodeName(node).to_string());
    format!("{step:>7} {seconds:>4}.{micros:06} {node:<3}{text}")
}

/// Selects the events of a run that are printed as they occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter {
    /// First simulation step whose events are printed.
    pub from: u64,
    /// Last simulation step whose events are printed.
    pub to: u64,
    /// Node whose events are printed; None prints the events of all nodes.
    pub node: Option<u8>,
}

impl Filter {
    /// Returns true if the trace should print an event that occurs in simulation step `step` on
    /// `node`.
    pub(crate) fn selects(&self, step: u64, node: Option<u8>) -> bool {
        let matches_step = (self.from..=self.to).contains(&step);
        let matches_node = self.node.is_none() || node == self.node;
        matches_step && matches_node
    }
}

/// Record of the last events of a run, oldest first.
#[derive(Debug)]
pub struct Trace {
    notes: VecDeque<Note>,
    /// Number of notes so far, including the dropped ones.
    count: u64,
    print_filter: Option<Filter>,
}

impl Trace {
    /// Creates an empty trace. Events that match `print_filter` are also printed as they occur.
    #[must_use]
    pub fn new(print_filter: Option<Filter>) -> Self {
        Self { notes: VecDeque::with_capacity(EVENTS_EXPECTED), count: 0, print_filter }
    }

    /// Records an event, and prints it if the filter selects it.
    pub(crate) fn record(
        &mut self,
        note: Note,
        look_up_contents: impl FnOnce(Payload) -> Option<String>,
    ) {
        // A note records one simulated event. If the trace is full, we drop the oldest note.
        if self.notes.len() == EVENTS_MAX {
            self.notes.pop_front();
        }
        self.notes.push_back(note);
        self.count += 1;

        // Print the note if the user has asked for it. A note stores only the id of a request or
        // command. `look_up_contents` turns that id into text, such as the request's key and value.
        if self.print_filter.is_some_and(|filter| filter.selects(note.step, note.node)) {
            println!("{}", note.format_line(look_up_contents));
        }
    }

    pub(crate) const fn notes(&self) -> &VecDeque<Note> {
        &self.notes
    }

    /// Returns the notes after the first `count`, and raises `count` by their number.
    pub(crate) fn notes_since(&self, count: &mut u64) -> Vec<Note> {
        let new = (self.count - std::mem::replace(count, self.count)) as usize;
        self.notes.range(self.notes.len().saturating_sub(new)..).copied().collect()
    }

    /// Returns the latest events as text, oldest first.
    #[must_use]
    pub fn newest(&self) -> Vec<String> {
        let first = self.notes.len().saturating_sub(NEWEST_MAX);
        self.notes.range(first..).map(Note::to_string).collect()
    }
}
