//! Prints a counterexample: one event per line, with the replicas that the event changed.
//!
//! The name of a write is a letter for its kind, and its rank in timestamp order. `holds T2 {X1 T2}` means
//! that a replica stores the delete T2, and has received the put X1 and T2.

use super::ExchangeModel;
use super::events::Event;
use super::properties::INVARIANTS;
use super::rule::{KEYS, KeyIndex, Map, Reply};
use super::state::{History, State};
use crate::collection::types::{Stamp, WriteSet};
use crate::group::{event_between, violation_line};
use crate::trace_format::{DELETE_LETTER, INITIAL_STEP, PUT_LETTER, format_set, step_line};

// Names of the two replicas in printed traces.
const REQUESTER: &str = "asker";
const SERVER: &str = "server";

const KEY_A: KeyIndex = 0;
const KEY_B: KeyIndex = 1;
const KEY_NAMES: [&str; KEYS] = ["a", "b"];

/// Formats a counterexample for printing: one line for each event, then the violated invariant.
#[must_use]
pub fn describe_counterexample(
    model: &ExchangeModel,
    states: &[State],
    violated_invariant: &str,
) -> Vec<String> {
    // A counterexample is a sequence of states that ends with a violated invariant. After the
    // initial state, we write one line for each step: the event, and what it has changed.
    let mut lines = vec![step_line(INITIAL_STEP, &describe_initial_state(states))];
    for (step, [before, after]) in (1..).zip(states.array_windows()) {
        let event = describe_event(before, event_between(model, before, after));
        let changes = describe_changes(before, after);
        lines.push(step_line(step, &format!("{event:<50} {changes}")));
    }

    // The last line names the violated invariant, with its explanation from `INVARIANTS`.
    lines.push(violation_line(INVARIANTS, violated_invariant));
    lines
}

/// Formats the first line of a printed counterexample, which lists the writes to each key.
fn describe_initial_state(states: &[State]) -> String {
    // List the writes to the keys `a` and `b`, leaving out those that no replica ever receives.
    let history = &states[0].history;
    let received_writes = writes_received_by_any_replica(states);
    let writes_to_a = history.writes_to_key(KEY_A).intersection(received_writes);
    let writes_to_b = history.writes_to_key(KEY_B).intersection(received_writes);
    format!(
        "both replicas are empty; later writes to a: {}, to b: {}",
        format_writes(history, writes_to_a),
        format_writes(history, writes_to_b)
    )
}

fn writes_received_by_any_replica(states: &[State]) -> WriteSet {
    let mut writes = WriteSet::default();
    for state in states {
        for replica_map in [&state.requester.map, &state.server.map] {
            writes = writes.union(replica_map.received_writes);
        }
    }
    writes
}

/// Describes an event for a printed counterexample. `state` is the state before the event.
fn describe_event(state: &State, event: Event) -> String {
    let name = |write| format_write(&state.history, write);
    match event {
        // A write arrives either alone, or with a list of the older writes that it superseded.
        Event::RequesterReceivesWrite { write, lists_older_writes: false } => {
            format!("the {REQUESTER} gets {}", name(write))
        }
        Event::RequesterReceivesWrite { write, lists_older_writes: true } => {
            format!("the {REQUESTER} gets {}, and what it has superseded", name(write))
        }
        Event::ServerReceivesWrite { write } => format!("the {SERVER} gets {}", name(write)),
        // A server that doesn't store the tombstone only learns that another replica dropped it.
        Event::ServerDropsTombstone { tombstone } => {
            if state.server.map.entries.contains(&Some(tombstone)) {
                format!("the {SERVER} drops {}", name(tombstone))
            } else {
                format!("the {SERVER} learns that {} was dropped", name(tombstone))
            }
        }
        Event::RequesterDropsTombstone { key } => {
            let tombstone = state.requester.map.entries[key].expect("the key has a tombstone");
            format!("the {REQUESTER} drops {}", name(tombstone))
        }
        // In an exchange, the requester copies the server's state through requests and answers.
        Event::StartExchange => format!("the {REQUESTER} begins an exchange"),
        Event::Answer { answer } => {
            format!("the {SERVER} answers: {}", describe_reply(&state.history, answer.reply))
        }
        Event::ReceiveAnswer => "the answer arrives".to_owned(),
        Event::ReceiveStaleAnswer => {
            let answer = state.stale_answer.expect("a stale answer is in transit");
            format!("the earlier answer arrives: {}", describe_reply(&state.history, answer.reply))
        }
        Event::RestartRequesterFromSnapshot => format!("the {REQUESTER} restarts from a snapshot"),
        Event::RestartServerWithoutData => format!("the {SERVER} restarts without its state"),
    }
}

/// Formats the server's reply for a printed counterexample, such as `X1, the last` for an entry, or
/// `a is missing` for a key that the server lacks.
fn describe_reply(history: &History, reply: Reply) -> String {
    match reply {
        // The server sends its entries one at a time, and flags the last reply.
        Reply::NextEntry { entry, is_last } => {
            let content = match entry {
                Some((_key, write)) => format_write(history, write),
                None => "nothing".to_owned(),
            };
            if is_last { format!("{content}, the last") } else { content }
        }
        // The server reports whether it lacks a key that the asking replica has.
        Reply::ComparedKey { key, is_missing_on_server } => {
            let status = if is_missing_on_server { "missing" } else { "not missing" };
            format!("{} is {status}", KEY_NAMES[key])
        }
    }
}

/// Describes the effect of an event: the new data of each changed replica, and whether the state
/// transfer has ended.
fn describe_changes(before: &State, after: &State) -> String {
    let mut changes = Vec::new();
    if before.requester.map != after.requester.map {
        let data = describe_map(&after.history, &after.requester.map);
        changes.push(format!("{REQUESTER} {data}"));
    }
    if before.server.map != after.server.map {
        let data = describe_map(&after.history, &after.server.map);
        changes.push(format!("{SERVER} {data}"));
    }
    if before.requester.exchange.is_some() && after.requester.exchange.is_none() {
        changes.push("the exchange is over".to_owned());
    }
    changes.join("; ")
}

/// Formats a replica's data, such as `holds T2 {X1 T2}`: first the writes that it stores, then all
/// writes that it has received.
fn describe_map(history: &History, map: &Map) -> String {
    let stored_writes = map.entries.iter().flatten();
    let names: Vec<_> = stored_writes.map(|write| format_write(history, *write)).collect();
    let entries = if names.is_empty() { "nothing".to_owned() } else { names.join(" ") };
    format!("holds {entries} {}", format_writes(history, map.received_writes))
}

fn format_writes(history: &History, writes: WriteSet) -> String {
    format_set(writes.iter().map(|write| format_write(history, write)))
}

/// Returns the short name of a write in a printed counterexample. For example, `X1` is the oldest
/// write, a put, and `T2` is the second oldest, a delete.
fn format_write(history: &History, write: Stamp) -> String {
    let letter = if history.deletes.contains(write) { DELETE_LETTER } else { PUT_LETTER };
    let Stamp(rank) = write;
    format!("{letter}{rank}")
}
