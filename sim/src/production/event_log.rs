//! The *trace* of a run: a log of all its events, as text.
//!
//! Events are numbered from 1, and reports call the number of an event its *step*. Two runs of a
//! seed must have exactly the same events, so the log also maintains their hash. The events remain
//! available after a panic has shut down the simulated runtime, and the failure report shows those
//! that matter.

use std::collections::BTreeMap;
use std::fmt;

use plimsoll::raft::{Envelope, RaftId};
use xxhash_rust::xxh3::Xxh3;

use super::runtime::{now, now_us};
use crate::report::recording::{Recording, State};
use crate::report::timeline::Event;
use crate::trace::{Filter, Importance, RaftMessage, Received, SimTime, event_line};

/// Log of the events of a run, oldest first.
pub(super) struct EventLog {
    /// Hash of all events so far.
    hash: Xxh3,
    /// The events themselves, if the run is drawn.
    pub recording: Option<Recording>,
    hosts: BTreeMap<RaftId, u8>,
    last_time: SimTime,
    /// Number of the latest event, or 0 before the first event.
    last_step: u64,
    /// Selects the events that are printed during the simulation; None prints nothing.
    trace_filter: Option<Filter>,
}

/// Category of an event, which decides whether a failure report shows the event.
#[derive(Clone, Copy)]
pub(super) enum EventKind {
    /// The event is routine, and rarely helps to explain a test failure.
    Routine,
    /// An ordinary event. A failure report shows it only if it happened shortly before the failure.
    Normal,
    /// An important event, such as a fault or a node restart. A failure report shows it even if it
    /// happened long before the failure.
    Major,
    /// The event belongs to the client request with this number.
    Request(u64),
    /// A node has applied the command at this log index.
    Applied(u64),
}

impl EventLog {
    /// Creates an empty log. `trace_filter` selects the events to print; None prints nothing.
    pub fn new(trace_filter: Option<Filter>) -> Self {
        Self {
            hash: Xxh3::new(),
            recording: None,
            hosts: BTreeMap::new(),
            last_time: SimTime::default(),
            last_step: 0,
            trace_filter,
        }
    }

    /// Creates the log of a run that is drawn.
    pub fn recorded() -> Self {
        Self { recording: Some(Recording::default()), ..Self::new(None) }
    }

    /// Adds an event that happens now. `node` is the node that it concerns, or None.
    pub fn add(&mut self, node: Option<u8>, event_kind: EventKind, text: fmt::Arguments<'_>) {
        let _no_leak = crate::heap::for_recording();
        // Each event gets the next step number, which orders events that happen at the same time.
        self.last_step += 1;
        let step_and_time = self.step_and_time();
        let text = text.to_string();
        self.add_to_hash(node, &text);

        // Print the event right away if the user has asked to trace it.
        if self.trace_filter.is_some_and(|filter| filter.selects(self.last_step, node)) {
            println!("{}", event_line(step_and_time, node, &text));
        }

        self.last_time = step_and_time;
        if let Some(recording) = &mut self.recording {
            recording.push(event_metadata(step_and_time, node, event_kind), text, None, None);
        }
    }

    /// Records the state of a node if the run is drawn. This is no step, so it leaves the run as it is.
    pub fn observe(&mut self, node: u8, state: impl FnOnce() -> State) {
        let _no_leak = crate::heap::for_recording();
        let time = self.step_and_time();
        let Some(recording) = &mut self.recording else { return };
        let changes = recording.changes(node, state());
        if !changes.is_empty() {
            let event = event_metadata(time, Some(node), EventKind::Routine);
            let position = recording.push(event, "has a new status".to_owned(), None, None);
            recording.add_changes(position, changes);
        }
    }

    /// Records the arrival of a message of Raft if the run is drawn. This is no step either.
    pub fn observe_message(&mut self, node: u8, envelope: &Envelope) {
        let _no_leak = crate::heap::for_recording();
        let time = self.step_and_time();
        self.last_time = time;
        let Some(recording) = &mut self.recording else { return };
        // The ids are random. A node is known from the first message that it receives.
        self.hosts.insert(envelope.to, node);
        let (sender, mut message) =
            (self.hosts.get(&envelope.from).copied(), RaftMessage::from_envelope(envelope));
        let kind = if message.is_routine() { EventKind::Routine } else { EventKind::Normal };
        message.from = sender.unwrap_or_default();
        let text = match sender {
            Some(_) => format!("receives {}", Received(&message)),
            None => format!("receives {} from a new member", message.kind),
        };
        recording.push(event_metadata(time, Some(node), kind), text, sender, None);
    }

    /// Adds an event that happens now at a client, and so concerns no particular node.
    pub fn add_client_event(&mut self, event_kind: EventKind, text: fmt::Arguments<'_>) {
        self.add(None, event_kind, text);
    }

    /// Adds a new event to the hash of all events. Two runs with the same seed must get the same
    /// hash.
    fn add_to_hash(&mut self, node: Option<u8>, text: &str) {
        const NO_NODE: u8 = u8::MAX;
        let elapsed_ns = now().as_nanos();
        self.hash.update(&elapsed_ns.to_le_bytes());
        self.hash.update(&[node.unwrap_or(NO_NODE)]);
        self.hash.update(text.as_bytes());
    }

    /// Returns the current step and simulated time. The step is the number of events logged so far.
    pub fn step_and_time(&self) -> SimTime {
        SimTime { step: self.last_step, at_us: now_us() }
    }

    /// Returns the time of the latest event. Works even after the simulation has shut down.
    pub fn last_time(&self) -> SimTime {
        self.last_time
    }

    /// Returns the timestamp for the next event: its number in the log, and the current simulated
    /// time.
    pub fn next_time(&self) -> SimTime {
        let now = self.step_and_time();
        SimTime { step: now.step + 1, ..now }
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.hash.digest()
    }
}

/// Builds an `Event`, which holds the facts that decide whether a failure report shows the event.
fn event_metadata(time: SimTime, node: Option<u8>, event_kind: EventKind) -> Event {
    let event =
        Event { time, node, importance: Importance::Normal, request: None, applied_index: None };
    match event_kind {
        EventKind::Routine => Event { importance: Importance::Routine, ..event },
        EventKind::Normal => event,
        EventKind::Major => Event { importance: Importance::Major, ..event },
        EventKind::Request(request) => Event { request: Some(request), ..event },
        EventKind::Applied(index) => Event { applied_index: Some(index), ..event },
    }
}
