//! The page that explains a failure, as one HTML file and as text for a terminal.
//!
//! The simulators, the models, `plimsoll fuzz` and `plimsoll check-history` each fill a [`Page`]. It
//! has four parts: what is wrong, why, what it took, and what happened. `html` writes the first
//! three as plain HTML, and the fourth as data that `timeline.js` draws.
//!
//! Only Plimsoll's own suites use this module. Its names are not part of the stable API.

mod html;
mod suite;
mod terminal;

pub use crate::core::check::reasons::with_guilty_writes;
pub use html::{save, to_html};
pub use suite::Suite;

use crate::core::check::history::Call;
use crate::core::check::reasons::reasons;

/// The explanation of one run.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Name of the run, such as `seed 7 of elections`.
    pub title: String,
    /// Name and sentence of the violated invariant, or None if the run has passed.
    pub invariant: Option<(String, String)>,
    /// What happened instead. The first line says the most.
    pub details: String,
    /// Shell command that repeats the run.
    pub command: String,
    /// The calls or steps that contradict each other.
    pub why: Contradiction,
    /// Size of the run, in a sentence.
    pub size: String,
    /// The faults of the run, in words.
    pub faults: Vec<String>,
    /// Content of the file that replays the run, if there is one.
    pub schedule: String,
    /// All events, in order.
    pub events: Vec<Event>,
}

/// A few calls or steps that no correct run has together.
#[derive(Clone, Debug, Default)]
pub struct Contradiction {
    /// The calls or steps, in the order of their start.
    pub bars: Vec<Bar>,
    /// One sentence for each link between them.
    pub reasons: Vec<String>,
}

/// A call or step on the time axis.
#[derive(Clone, Debug)]
pub struct Bar {
    /// Who did what, with the result.
    pub text: String,
    /// Start of the call.
    pub from: Time,
    /// End of the call, or None if it may still take effect. A step ends when it starts.
    pub to: Option<Time>,
}

/// A time in any unit, and its text.
pub type Time = (u64, String);

/// One row of the timeline.
#[derive(Clone, Debug, Default)]
pub struct Event {
    /// Time, as the reader sees it.
    pub time: String,
    /// Node or client that acts; empty for an event of the whole system.
    pub lane: String,
    /// What the lane does, such as `becomes the leader`.
    pub text: String,
    /// Lanes of the sender and the receiver of a message.
    pub arrow: Option<(String, String)>,
    /// True for a fault and for a crash.
    pub is_fault: bool,
    /// True if the event belongs to a bar of the contradiction.
    pub is_guilty: bool,
    /// Place among the events on which the page opens, the most relevant first. None hides it.
    pub rank: Option<usize>,
    /// Lane, name and new value of each changed part of the state. An empty value removes it.
    ///
    /// The timeline draws `role`, `term`, `log`, `committed` and `synced`, and lists the others.
    pub changes: Vec<(String, String, String)>,
}

impl Contradiction {
    /// Explains calls whose results contradict each other.
    pub fn of_calls(
        calls: &[Call],
        describe: impl Fn(&Call) -> String,
        format_time: impl Fn(u64) -> String,
    ) -> Self {
        let time = |at| (at, format_time(at));
        let bar = |call: &Call| Bar {
            text: describe(call),
            from: time(call.called_at),
            to: call.ended_at().map(time),
        };
        Self { bars: calls.iter().map(bar).collect(), reasons: reasons(calls) }
    }
}

/// Returns the start and the end of a call as events of its client, each with its time.
#[cfg(feature = "cli")]
pub(crate) fn events_of_call(
    call: &Call,
    text: &str,
    is_guilty: bool,
    format_time: impl Fn(u64) -> String,
) -> Vec<(u64, Event)> {
    let lane = format!("client {}", call.client);
    let event = |at, verb: &str, role: &str| {
        let changes = [("role", role), ("last call", text)];
        let event = Event {
            time: format_time(at),
            text: format!("{verb} {text}"),
            is_guilty,
            rank: is_guilty.then_some(0),
            changes: changes.map(|(name, value)| (lane.clone(), name.into(), value.into())).into(),
            lane: lane.clone(),
            ..Event::default()
        };
        (at, event)
    };
    let verb = if call.ended_at().is_some() { "ends" } else { "gives up" };
    let end = call.returned_at.map(|at| event(at, verb, "idle"));
    [event(call.called_at, "starts", "waiting")].into_iter().chain(end).collect()
}
