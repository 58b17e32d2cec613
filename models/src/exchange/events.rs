//! The events that can happen in a state, and their effects.
//!
//! Messages can be lost, delayed and repeated: the server can answer the last request at any time or
//! never, and the answer can arrive at any time. The server does nothing else while an answer is in
//! transit. This loses no case, because the same events can happen before the answer or after its arrival.

use super::rule::{Answer, Exchange, KEYS};
use super::state::{Server, State};
use super::weakened_rules::Rules;
use crate::collection::types::{Stamp, WriteSet};

pub use crate::old_names::exchange_events::*;

/// An event in a state transfer, either at the requesting replica or at the serving replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum Event {
    /// A write arrives at the replica that copies the server's state.
    ///
    /// If `marks_older_writes_received` is true, all older writes to the same key also count as received.
    RequesterReceivesWrite { write: Stamp, marks_older_writes_received: bool },
    /// A write arrives at the replica that serves a copy of its state.
    ServerReceivesWrite { write: Stamp },
    /// The server garbage-collects the tombstone `write`, or learns that another replica has done so.
    ServerDropsTombstone { write: Stamp },
    /// The requester drops the tombstone of a key.
    RequesterDropsTombstone { key: usize },
    /// The requester starts a new exchange (state transfer), and abandons any running one.
    StartExchange,
    /// The server answers the latest request of the state transfer.
    Answer { answer: Answer },
    /// The answer to the latest request arrives at the requester.
    ReceiveAnswer,
    /// A stale answer arrives at the requester. Only a deliberate bug causes this event.
    ReceiveStaleAnswer,
    /// The requester restarts from a snapshot, and must join the cluster again.
    RestartRequesterFromSnapshot,
    /// The server restarts without its data.
    RestartServerWithoutData,
}

/// Appends all events that can happen next to `events`. Some of the events may have no effect.
pub fn add_possible_events(state: &State, rules: Rules, events: &mut Vec<Event>) {
    // The model checker tries every event that we list here. The model has two replicas: in an
    // "exchange", the requester copies the state of the server. The requester can start an exchange
    // at any time, even if it must abandon a running one.
    events.push(Event::StartExchange);

    // If the server's answer is in transit, it can arrive. Only otherwise do we let the server act.
    // This saves states, and the server can still take the same steps after the answer has arrived.
    let is_answer_in_transit = state.answer.is_some();
    if is_answer_in_transit {
        events.push(Event::ReceiveAnswer);
    } else {
        add_possible_server_events(state, rules, events);
    }

    // A stale answer, to a request for which the requester no longer waits, can arrive too.
    if state.stale_answer.is_some() {
        events.push(Event::ReceiveStaleAnswer);
    }

    add_possible_requester_events(state, events);
}

fn add_possible_requester_events(state: &State, events: &mut Vec<Event>) {
    // The requester is the replica that copies the server's state. It can crash and restart from a
    // snapshot, but only a limited number of times.
    if state.remaining_budget.snapshot_restarts > 0 {
        events.push(Event::RestartRequesterFromSnapshot);
    }

    // After such a restart, the requester must join the cluster again before it can receive writes
    // from its peers or drop tombstones.
    if state.requester().has_joined {
        add_possible_pushes_to_requester(state, events);
        add_possible_tombstone_drops_at_requester(state, events);
    }
}

fn add_possible_pushes_to_requester(state: &State, events: &mut Vec<Event>) {
    // A peer can push any client's write to the requester (one of the model's two replicas) at any
    // time. We list each push that would bring something new, for the model checker to try.
    let requester_map = &state.requester().map;
    for write in state.history.writes() {
        // A plain push carries only the write itself.
        if !requester_map.has_received(write) {
            events
                .push(Event::RequesterReceivesWrite { write, marks_older_writes_received: false });
        }

        // The second kind of push also lists the older writes to the same key. For example, a push
        // of x=2 can list the overwritten x=1. The requester then marks both writes as received.
        let older_writes = state.history.writes_overwritten_by(write);
        if !requester_map.has_received_all(older_writes) {
            events.push(Event::RequesterReceivesWrite { write, marks_older_writes_received: true });
        }
    }
}

fn add_possible_tombstone_drops_at_requester(state: &State, events: &mut Vec<Event>) {
    for key in 0..KEYS {
        if can_requester_drop_tombstone(state, key) {
            events.push(Event::RequesterDropsTombstone { key });
        }
    }
}

/// Appends to `events` each possible step of the server: an answer, a write, a tombstone drop or a restart.
fn add_possible_server_events(state: &State, rules: Rules, events: &mut Vec<Event>) {
    // List every step that the server could take next. The model checker tries each one.
    let State { server, history, remaining_budget, .. } = state;
    let requester = state.requester();

    // During an exchange, the requester copies the server's state. The server can then answer any
    // request that the requester could have sent.
    if let Some(exchange) = &requester.exchange {
        for request in exchange.possible_requests(&requester.map) {
            let answer = server.answer(rules, history, request);
            events.push(Event::Answer { answer });
        }
    }

    // The history holds all writes that clients have made in the cluster. Each of them can reach
    // the server at any time. If the write is a delete, the server may also drop its tombstone.
    for write in history.writes() {
        if !server.map.has_received(write) {
            events.push(Event::ServerReceivesWrite { write });
        }
        if history.deletes.contains(write) && can_server_drop_tombstone(state, write) {
            events.push(Event::ServerDropsTombstone { write });
        }
    }

    // The server can lose its data, but only a limited number of times.
    if remaining_budget.server_data_losses > 0 {
        events.push(Event::RestartServerWithoutData);
    }
}

fn can_server_drop_tombstone(state: &State, tombstone: Stamp) -> bool {
    let is_already_dropped = state.server.dropped_tombstones.contains(tombstone);
    if is_already_dropped {
        return false;
    }

    // The model has two replicas, the server and the requester. A test chooses whether the server
    // must keep each tombstone until the requester has received it.
    let must_wait_for_requester = state.drops_only_tombstones_known_to_requester();
    if !must_wait_for_requester {
        return true;
    }

    // The server never waits for a requester that is still joining the cluster after a restart.
    let requester = state.requester();
    !requester.has_joined || requester.map.has_received(tombstone)
}

/// Returns true if the requester stores a tombstone for the key, and has received all older writes to the key.
fn can_requester_drop_tombstone(state: &State, key: usize) -> bool {
    let requester = state.requester();
    let history = &state.history;
    let Some(entry) = requester.map.entries[key] else { return false };
    let is_tombstone = history.deletes.contains(entry);
    is_tombstone && requester.map.has_received_all(history.write_and_overwritten_writes(entry))
}

/// Returns the state of both replicas after an event.
#[must_use]
pub fn state_after_event(state: &State, rules: Rules, event: Event) -> State {
    let mut next = *state;
    let history = &state.history;
    match event {
        Event::RequesterReceivesWrite { write, marks_older_writes_received } => {
            let listed_writes = if marks_older_writes_received {
                history.write_and_overwritten_writes(write)
            } else {
                WriteSet::default()
            };
            rules.receive_push(next.requester_mut(), history.key_of(write), write, listed_writes);
        }
        Event::ServerReceivesWrite { write } => next.server.map.merge(history.key_of(write), write),
        Event::ServerDropsTombstone { write } => drop_tombstone_at_server(&mut next, write),
        Event::RequesterDropsTombstone { key } => {
            let tombstone =
                next.requester_mut().map.entries[key].take().expect("the key has a tombstone");
            next.tombstones_dropped_anywhere.insert(tombstone);
        }
        Event::StartExchange => {
            let requester = next.requester_mut();
            requester.exchange = Some(Exchange::new(&requester.map));
            clear_answer_in_transit(&mut next, rules);
        }
        Event::Answer { answer } => next.answer = Some(answer),
        Event::ReceiveAnswer => {
            let answer = state.answer.expect("an answer is in transit");
            deliver_answer(&mut next, rules, &answer);
        }
        Event::ReceiveStaleAnswer => {
            let answer = state.stale_answer.expect("a stale answer is in transit");
            deliver_answer(&mut next, rules, &answer);
        }
        Event::RestartRequesterFromSnapshot => {
            let requester = next.requester_mut();
            requester.has_joined = false;
            requester.exchange = None;
            next.remaining_budget.snapshot_restarts -= 1;
            clear_answer_in_transit(&mut next, rules);
        }
        Event::RestartServerWithoutData => {
            next.server =
                Server { incarnation: state.server.incarnation.next(), ..Server::default() };
            next.remaining_budget.server_data_losses -= 1;
        }
    }
    next
}

/// Delivers the server's answer, and sets `has_missed_write` if it ends an incomplete exchange.
fn deliver_answer(state: &mut State, rules: Rules, answer: &Answer) {
    // In an exchange, the requester copies the server's state through a series of requests and
    // answers. If no exchange is running, the answer has no effect.
    let requester = state.requester_mut();
    let Some(exchange) = requester.exchange else { return };

    // The exchange must deliver all writes that the server had when it sent its first answer.
    let status_in_first_answer = match exchange.initial_server_status {
        Some(stored_status) => stored_status,
        None => answer.server_status, // This is the first answer.
    };
    let expected_writes = status_in_first_answer.received_writes();

    // Let the requester handle the answer according to the rules of the protocol.
    rules.receive_answer(requester, answer);
    let has_exchange_ended = requester.exchange.is_none();

    // If the exchange has ended without an expected write, record that for the model checker, which
    // reports it as a violation.
    if has_exchange_ended && !requester.map.has_received_all(expected_writes) {
        state.has_missed_write = true;
    }
    clear_answer_in_transit(state, rules);
}

/// Garbage-collects a tombstone at the server.
///
/// The server need not have received the tombstone: it can also learn that another replica has dropped it.
fn drop_tombstone_at_server(state: &mut State, tombstone: Stamp) {
    // The model represents each write, including a tombstone, by its timestamp (`Stamp`). We remove
    // the key's entry if it is the tombstone or an older write. A newer write stays.
    let key = state.history.key_of(tombstone);
    let server = &mut state.server;
    if server.map.stored_write(key).is_some_and(|stored_write| stored_write <= tombstone) {
        server.map.remove_entry(key);
        server.drop_count += 1;
    }

    // Without the tombstone, an older write that arrives late could revive the key. We mark the
    // tombstone and all older writes as received, so that the server ignores them as duplicates.
    let tombstone_and_older_writes = state.history.write_and_overwritten_writes(tombstone);
    server.map.mark_received(tombstone_and_older_writes);

    // The server records the drop, but will forget it if it loses its data.
    server.dropped_tombstones.insert(tombstone);

    // So we also keep a permanent record. Without it, the missing entry would look like lost data.
    state.tombstones_dropped_anywhere.insert(tombstone);
}

/// Removes the answer in transit, because the requester no longer waits for it.
fn clear_answer_in_transit(state: &mut State, rules: Rules) {
    // Deliberate bug: keep the answer as a stale one, so that the requester can accept it later.
    if rules.accepts_stale_answers() {
        state.stale_answer = state.stale_answer.or(state.answer);
    }
    state.answer = None;
}
