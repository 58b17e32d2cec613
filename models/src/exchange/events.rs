//! The events that can happen in a state, and their effects.
//!
//! Messages can be lost, delayed and repeated: the server can answer the last request at any time or
//! never, and the answer can arrive at any time. The server does nothing else while an answer is in
//! transit. This loses no case, because the same events can happen before the answer or after its arrival.

use super::rule::{self, Answer, Exchange, KEYS};
use super::state::{Server, State};
use crate::collection::types::{Stamp, WriteSet};

/// An event in a model of two replicas, in which one replica (the requester) copies the state of
/// the other (the server).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum Event {
    /// A write arrives at the requester.
    ///
    /// If `lists_older_writes` is true, the message also names the older writes to the same key.
    /// The requester marks those as received, because they are overwritten.
    RequesterReceivesWrite { write: Stamp, lists_older_writes: bool },
    /// A write arrives at the server, the replica that sends its state to another replica.
    ServerReceivesWrite { write: Stamp },
    /// The server garbage-collects a tombstone.
    ///
    /// If the server never stored the tombstone, it learns that another replica has
    /// garbage-collected it.
    ServerDropsTombstone { tombstone: Stamp },
    /// The requester garbage-collects the tombstone of a key.
    RequesterDropsTombstone { key: usize },
    /// The requester begins to copy the server's state, and abandons any unfinished copy.
    StartExchange,
    /// The server sends its answer to the requester's latest request.
    Answer { answer: Answer },
    /// The requester receives the server's answer to its latest request.
    ReceiveAnswer,
    /// The requester receives a delayed answer to a request that it has abandoned.
    ///
    /// Only a deliberate bug causes this event, because a correct requester ignores such answers.
    ReceiveStaleAnswer,
    /// The requester restarts from a snapshot, and must then join the cluster again.
    RestartRequesterFromSnapshot,
    /// The server restarts without its data.
    RestartServerWithoutData,
}

/// Appends all events that can happen next to `events`. Some of the events may have no effect.
pub fn add_possible_events(state: &State, events: &mut Vec<Event>) {
    // At any time, the requester can start an exchange, which copies the server's state.
    events.push(Event::StartExchange);

    // To keep the model small, the server pauses while its answer is in transit.
    let is_answer_in_transit = state.answer.is_some();
    if is_answer_in_transit {
        events.push(Event::ReceiveAnswer);
    } else {
        add_possible_server_events(state, events);
    }

    // An answer to an abandoned request can arrive too.
    if state.stale_answer.is_some() {
        events.push(Event::ReceiveStaleAnswer);
    }

    add_possible_requester_events(state, events);
}

fn add_possible_requester_events(state: &State, events: &mut Vec<Event>) {
    // The requester is one of the model's two replicas. It can restart a limited number of times.
    if state.remaining_budget.snapshot_restarts > 0 {
        events.push(Event::RestartRequesterFromSnapshot);
    }

    // It receives writes and drops tombstones only while it is a member of the cluster.
    if state.requester.has_joined {
        add_possible_write_arrivals_at_requester(state, events);
        add_possible_tombstone_drops_at_requester(state, events);
    }
}

fn add_possible_write_arrivals_at_requester(state: &State, events: &mut Vec<Event>) {
    // Any client write can arrive at the requester, one of the model's two replicas.
    let requester_map = &state.requester.map;
    for write in state.history.writes() {
        // The write can arrive alone.
        if !requester_map.has_received(write) {
            events.push(Event::RequesterReceivesWrite { write, lists_older_writes: false });
        }

        // Or it can arrive with a list of the older writes that it overwrote.
        let older_writes = state.history.writes_overwritten_by(write);
        if !requester_map.has_received_all(older_writes) {
            events.push(Event::RequesterReceivesWrite { write, lists_older_writes: true });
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

/// Appends everything that the server can do next to `events`: answer a request, receive a write,
/// garbage-collect a tombstone, or restart without its data.
fn add_possible_server_events(state: &State, events: &mut Vec<Event>) {
    let State { server, history, remaining_budget, .. } = state;
    let requester = &state.requester;

    // While the requester copies the server's state, the server can answer its next request.
    // The requester may have a choice of requests, so we add an event for each.
    if let Some(exchange) = &requester.exchange {
        for request in exchange.possible_requests(&requester.map) {
            let answer = server.answer(history, request);
            events.push(Event::Answer { answer });
        }
    }

    // Any client write can reach the server, and the server can garbage-collect tombstones.
    for write in history.writes() {
        if !server.map.has_received(write) {
            events.push(Event::ServerReceivesWrite { write });
        }
        if history.deletes.contains(write) && can_server_drop_tombstone(state, write) {
            events.push(Event::ServerDropsTombstone { tombstone: write });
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

    // The server can be configured to keep each tombstone until its peer, the requester, has
    // received it. It never waits for a peer that is still joining the cluster.
    let requester = &state.requester;
    if state.is_server_configured_to_wait() && requester.has_joined {
        return requester.map.has_received(tombstone);
    }
    true
}

/// Returns true if the requester stores a tombstone for `key`, and may garbage-collect it because
/// it has received all older writes to the key.
fn can_requester_drop_tombstone(state: &State, key: usize) -> bool {
    let requester = &state.requester;
    let history = &state.history;
    let Some(entry) = requester.map.entries[key] else { return false };
    let is_tombstone = history.deletes.contains(entry);
    is_tombstone && requester.map.has_received_all(history.write_and_overwritten_writes(entry))
}

/// Returns the next state of the model, after `event` has happened.
#[must_use]
pub fn state_after_event(state: &State, event: Event) -> State {
    let mut next = *state;
    match event {
        Event::RequesterReceivesWrite { write, lists_older_writes } => {
            deliver_write_to_requester(&mut next, write, lists_older_writes);
        }
        Event::ServerReceivesWrite { write } => {
            next.server.map.merge(state.history.key_of(write), write)
        }
        Event::ServerDropsTombstone { tombstone } => drop_tombstone_at_server(&mut next, tombstone),
        Event::RequesterDropsTombstone { key } => drop_tombstone_at_requester(&mut next, key),
        // In an exchange, the requester copies the server's state through requests and answers.
        Event::StartExchange => start_exchange(&mut next),
        // The server sends an answer, which stays in transit until the requester receives it.
        Event::Answer { answer } => next.answer = Some(answer),
        Event::ReceiveAnswer => {
            let answer = state.answer.expect("an answer is in transit");
            deliver_answer(&mut next, &answer);
        }
        Event::ReceiveStaleAnswer => {
            let answer = state.stale_answer.expect("a stale answer is in transit");
            deliver_answer(&mut next, &answer);
        }
        Event::RestartRequesterFromSnapshot => restart_requester_from_snapshot(&mut next),
        Event::RestartServerWithoutData => restart_server_without_data(&mut next),
    }
    next
}

fn deliver_write_to_requester(state: &mut State, write: Stamp, lists_older_writes: bool) {
    let key = state.history.key_of(write);
    let listed_writes = if lists_older_writes {
        state.history.write_and_overwritten_writes(write)
    } else {
        WriteSet::default()
    };
    rule::receive_write_from_peer(&mut state.requester, key, write, listed_writes);
}

fn start_exchange(state: &mut State) {
    let requester = &mut state.requester;
    requester.exchange = Some(Exchange::new(&requester.map));

    // The requester abandons its previous request, so it would ignore the answer.
    remove_answer_from_network(state);
}

/// Delivers the server's answer to the replica that copies the server's state.
///
/// Sets `has_missed_write` if the copy finishes without a write that the server had at the start.
fn deliver_answer(state: &mut State, answer: &Answer) {
    // The requester ignores answers unless it is copying the server's state (an exchange).
    let requester = &mut state.requester;
    let Some(exchange) = requester.exchange else { return };

    // The exchange must deliver all writes that the server had when it sent its first answer.
    let expected_writes = match exchange.server_status_at_start {
        Some(first_status) => first_status.received_writes,
        None => answer.server_status.received_writes, // This is the first answer.
    };

    rule::receive_answer(requester, answer);
    let has_exchange_ended = requester.exchange.is_none();
    if has_exchange_ended && !requester.map.has_received_all(expected_writes) {
        // The model checker reports this flag as a violated invariant.
        state.has_missed_write = true;
    }

    remove_answer_from_network(state);
}

/// Garbage-collects a tombstone at the server.
///
/// A server that never received the tombstone removes the deleted value instead.
fn drop_tombstone_at_server(state: &mut State, tombstone: Stamp) {
    // Remove the key's entry, unless it is newer than the tombstone.
    let key = state.history.key_of(tombstone);
    let server = &mut state.server;
    if server.map.stored_write(key).is_some_and(|stored_write| stored_write <= tombstone) {
        server.map.remove_entry(key);
        server.drop_count += 1;
    }

    // Mark the older writes as received too, so that a late arrival can't revive the key.
    let tombstone_and_older_writes = state.history.write_and_overwritten_writes(tombstone);
    server.map.mark_received(tombstone_and_older_writes);

    // Record the dropped tombstone in two sets. The server's own set is lost if the server loses
    // its data, so the model checker's invariants read the global set.
    server.dropped_tombstones.insert(tombstone);
    state.tombstones_dropped_anywhere.insert(tombstone);
}

fn drop_tombstone_at_requester(state: &mut State, key: usize) {
    let tombstone = state.requester.map.entries[key].take().expect("the key has a tombstone");
    state.tombstones_dropped_anywhere.insert(tombstone);
}

fn restart_requester_from_snapshot(state: &mut State) {
    // The requester keeps its data, but must rejoin the cluster, and forgets its pending request.
    let requester = &mut state.requester;
    requester.has_joined = false;
    requester.exchange = None;
    remove_answer_from_network(state);
    state.remaining_budget.snapshot_restarts -= 1;
}

fn restart_server_without_data(state: &mut State) {
    state.server = Server { incarnation: state.server.incarnation.next(), ..Server::default() };
    state.remaining_budget.server_data_losses -= 1;
}

/// Removes the server's answer from the network, once it is delivered or its request is abandoned.
fn remove_answer_from_network(state: &mut State) {
    state.answer = None;
}
