//! Prints a counterexample: one event per line, with the replicas that the event changed.
//!
//! The name of a write is a letter for its kind, and its rank in timestamp order. `n0 holds T2 {X1 T2}` means
//! that replica 0 stores the delete T2, and has received the put X1 and T2.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Entry, LwwMap};

use super::LwwMapModel;
use super::events::{Event, EventKind};
use super::history::{History, KEYS, WriteKind, Writes};
use super::operations::has_value;
use super::properties::INVARIANTS;
use super::state::{AFTER_DEADLINE, State};
use crate::group::{event_between, violation_line};
use crate::trace_format::{
    DELETE_LETTER, EXPIRING_PUT_LETTER, INITIAL_STEP, PUT_LETTER, format_set, step_line,
};

// Indexes of the two keys in `KEYS`.
const KEY_A: usize = 0;
const KEY_B: usize = 1;

/// Formats a counterexample for printing: one line for each event, then the violated invariant.
#[must_use]
pub fn describe_counterexample(
    model: &LwwMapModel,
    states: &[State],
    violated_invariant: &str,
) -> Vec<String> {
    // A counterexample is a sequence of states that ends with a violated invariant. After the
    // initial state, we write one line for each step: the event, and what it has changed.
    let mut lines = vec![step_line(INITIAL_STEP, &describe_initial_state(states))];
    for (step, [before, after]) in (1..).zip(states.array_windows()) {
        let event = describe_event(&before.history, event_between(model, before, after));
        let changes = describe_changes(before, after);
        lines.push(step_line(step, &format!("{event:<40} {changes}")));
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
    let writes_to_a = format_writes(history, history.writes_to_key(KEY_A, received_writes));
    let writes_to_b = format_writes(history, history.writes_to_key(KEY_B, received_writes));
    format!("all replicas are empty; later writes to a: {writes_to_a}, to b: {writes_to_b}")
}

fn writes_received_by_any_replica(states: &[State]) -> Writes {
    let mut writes = Writes::default();
    for replica in states.iter().flat_map(|state| &state.replicas) {
        writes = writes.union(replica.received_writes());
    }
    writes
}

/// Describes an event at a replica.
fn describe_event(history: &History, Event { replica, kind }: Event) -> String {
    // The output names the replicas n0, n1 and n2.
    match kind {
        EventKind::ReceiveWrite { write_index } => {
            format!("n{replica} gets {}", format_write(history, write_index))
        }
        EventKind::MergeMap { peer_index } => {
            format!("n{replica} merges all that n{peer_index} holds")
        }
        EventKind::AdvanceClock { now } => describe_clock_advance(replica, now),
        EventKind::TakeSnapshot => format!("a snapshot of n{replica} is taken"),
        EventKind::RestartFromSnapshot => format!("n{replica} restarts from the snapshot"),
        EventKind::RestartEmpty => format!("n{replica} restarts without its state"),
    }
}

fn describe_clock_advance(replica: usize, now: UnixMillis) -> String {
    // All expiring values share one deadline. The first step of a clock passes that deadline.
    if now == AFTER_DEADLINE {
        return format!("the deadline passes for n{replica}");
    }
    // The second step adds the bound on the clock skew.
    format!("the deadline plus the bound passes for n{replica}")
}

/// Describes the replicas that an event changed.
fn describe_changes(before: &State, after: &State) -> String {
    let mut changes = Vec::new();
    for (index, replica) in after.replicas.iter().enumerate() {
        if before.replicas[index] != *replica {
            let entries = describe_map(&after.history, replica.map());
            let received_writes = format_writes(&after.history, replica.received_writes());
            changes.push(format!("n{index} holds {entries} {received_writes}"));
        }
    }
    changes.join("; ")
}

/// Formats the entries of a map for a printed counterexample. Appends ", freed" to an expired entry
/// that no longer holds its value in memory.
fn describe_map(history: &History, map: &LwwMap) -> String {
    let mut entries = Vec::new();
    for entry in KEYS.iter().filter_map(|key| map.entry(key)) {
        let name = format_write(history, index_of_write(history, entry));
        // The map frees the value of an expired put, but keeps the entry.
        let is_freed = !entry.is_delete() && !has_value(entry);
        entries.push(if is_freed { format!("{name}, freed") } else { name });
    }
    if entries.is_empty() { "nothing".to_owned() } else { entries.join(" ") }
}

/// Returns the index of the write that created an entry.
fn index_of_write(history: &History, entry: &Entry) -> usize {
    let writes = history.all_writes();
    let exact_match = writes.iter().position(|write| write.entry.register() == entry.register());

    // Fall back to the stamp alone, because a faulty merge may have lost the entry's deadline.
    let stamp_match = writes.iter().position(|write| write.entry.stamp() == entry.stamp());
    exact_match.or(stamp_match).expect("each entry comes from a write in the history")
}

fn format_writes(history: &History, writes: Writes) -> String {
    let indexes = (0..history.all_writes().len()).filter(|index| writes.contains(*index));
    format_set(indexes.map(|index| format_write(history, index)))
}

/// Returns the short name of a write in a printed counterexample. For example, `X1` is the oldest
/// write, a put, and `T2` is the second oldest, a delete.
fn format_write(history: &History, index: usize) -> String {
    let letter = match history.all_writes()[index].kind {
        WriteKind::Delete => DELETE_LETTER,
        WriteKind::Put => PUT_LETTER,
        WriteKind::ExpiringPut => EXPIRING_PUT_LETTER,
    };
    format!("{letter}{}", index + 1)
}
