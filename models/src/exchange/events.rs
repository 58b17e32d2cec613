//! The events that can happen in a state, and their effects.
//!
//! Messages can be lost, delayed and repeated: the server can answer the last request at any time or
//! never, and the answer can arrive at any time. The server does nothing else while an answer is in
//! transit. This loses no case, because the same events can happen before the answer or after its arrival.

use super::rule::{Answer, Exchange, KEYS};
use super::state::{Server, State};
use super::weakened_rules::Rules;
use crate::collection::types::{Stamp, WriteSet};

/// An event in a state transfer, either at the requesting replica (the asker) or at the serving replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum Event {
    /// A write arrives at the asker (the requesting replica).
    ///
    /// If `lists_older_writes` is true, all older writes to the same key also count as received.
    AskerWrite { write: Stamp, lists_older_writes: bool },
    /// A write arrives at the server.
    ServerWrite { write: Stamp },
    /// The server drops the tombstone `write`, or learns that another replica has dropped it.
    ServerDrop { write: Stamp },
    /// The asker (the requesting replica) drops the tombstone of a key.
    AskerDrop { key: usize },
    /// The requester starts a new exchange (state transfer), and abandons any running one.
    StartExchange,
    /// The server answers the latest request.
    Answer { answer: Answer },
    /// The answer to the latest request arrives at the requester.
    ReceiveAnswer,
    /// A stale answer arrives at the requester. Only a deliberate bug causes this event.
    ReceiveLateAnswer,
    /// The asker (the requesting replica) restarts from a snapshot, and must join the cluster again.
    RestartAsker,
    /// The server restarts without its data.
    RestartServer,
}

/// Appends all events that can happen next to `events`. Some of the events may have no effect.
pub fn add_possible_events(state: &State, rules: Rules, events: &mut Vec<Event>) {
    // The requester can abandon the state transfer and start again at any time.
    events.push(Event::StartExchange);

    // Pause the server while its answer is in transit. This shrinks the state space but loses no behavior,
    // because the server can take the same steps after the answer has arrived.
    if state.answer.is_some() {
        events.push(Event::ReceiveAnswer);
    } else {
        add_possible_server_events(state, rules, events);
    }
    if state.late_answer.is_some() {
        events.push(Event::ReceiveLateAnswer);
    }
    if state.remaining_events.snapshot_restarts > 0 {
        events.push(Event::RestartAsker);
    }

    // The requester accepts writes and drops tombstones only after it has joined the cluster.
    let requester = &state.asker;
    if requester.has_joined {
        add_possible_requester_events(state, events);
    }
}

/// Appends to `events` each write that the requester could receive, and each tombstone that it could drop.
fn add_possible_requester_events(state: &State, events: &mut Vec<Event>) {
    let requester = &state.asker;
    for write in state.history.writes() {
        // The write arrives on its own.
        if !requester.map.has_received(write) {
            events.push(Event::AskerWrite { write, lists_older_writes: false });
        }
        // The write arrives with a list of the older writes that it overwrote.
        let older_writes = state.history.same_key_up_to(write).difference(WriteSet::single(write));
        if !requester.map.has_received_all(older_writes) {
            events.push(Event::AskerWrite { write, lists_older_writes: true });
        }
    }

    for key in 0..KEYS {
        if can_requester_drop_tombstone(state, key) {
            events.push(Event::AskerDrop { key });
        }
    }
}

/// Appends to `events` each possible step of the server: an answer, a write, a tombstone drop or a restart.
fn add_possible_server_events(state: &State, rules: Rules, events: &mut Vec<Event>) {
    let State { asker: requester, server, history, remaining_events, .. } = state;

    // Answer each request that the requester could have sent.
    if let Some(exchange) = &requester.exchange {
        for request in exchange.possible_requests(&requester.map) {
            let answer = server.answer(rules, history, request);
            events.push(Event::Answer { answer });
        }
    }

    for write in history.writes() {
        if !server.map.has_received(write) {
            events.push(Event::ServerWrite { write });
        }
        if history.deletes.contains(write) && can_server_drop_tombstone(state, write) {
            events.push(Event::ServerDrop { write });
        }
    }
    if remaining_events.server_restarts > 0 {
        events.push(Event::RestartServer);
    }
}

fn can_server_drop_tombstone(state: &State, tombstone: Stamp) -> bool {
    let State { asker: requester, server, remaining_events: bounds, .. } = state;
    let is_already_dropped = server.dropped_deletes.contains(tombstone);
    if is_already_dropped {
        return false;
    }

    // Some bounds make the server wait until a joined requester has received the tombstone.
    let must_wait_for_requester = requester.has_joined && !bounds.allows_unknown_drops();
    !must_wait_for_requester || requester.map.has_received(tombstone)
}

/// Returns true if the requester stores a tombstone for the key, and has received all older writes to the key.
fn can_requester_drop_tombstone(state: &State, key: usize) -> bool {
    let State { asker: requester, history, .. } = state;
    let Some(entry) = requester.map.entries[key] else { return false };
    let is_tombstone = history.deletes.contains(entry);
    is_tombstone && requester.map.has_received_all(history.same_key_up_to(entry))
}

/// Returns the state of both replicas after an event.
#[must_use]
pub fn after(state: &State, rules: Rules, event: Event) -> State {
    let mut next = *state;
    let State { asker: requester, server, history, .. } = &mut next;
    match event {
        Event::AskerWrite { write, lists_older_writes } => {
            let listed_writes = if lists_older_writes {
                history.same_key_up_to(write)
            } else {
                WriteSet::default()
            };
            rules.receive_push(requester, history.key_of(write), write, listed_writes);
        }
        Event::ServerWrite { write } => server.map.merge(history.key_of(write), write),
        Event::ServerDrop { write } => drop_tombstone_at_server(&mut next, write),
        Event::AskerDrop { key } => {
            let tombstone = requester.map.entries[key].take().expect("the key has a tombstone");
            next.dropped_deletes.insert(tombstone);
        }
        Event::StartExchange => {
            requester.exchange = Some(Exchange::new(&requester.map));
            clear_answer_in_transit(&mut next, rules);
        }
        Event::Answer { answer } => next.answer = Some(answer),
        Event::ReceiveAnswer => {
            let answer = state.answer.expect("an answer is in transit");
            deliver_answer(&mut next, rules, &answer);
        }
        Event::ReceiveLateAnswer => {
            let answer = state.late_answer.expect("a late answer is in transit");
            deliver_answer(&mut next, rules, &answer);
        }
        Event::RestartAsker => {
            requester.has_joined = false;
            requester.exchange = None;
            next.remaining_events.snapshot_restarts -= 1;
            clear_answer_in_transit(&mut next, rules);
        }
        Event::RestartServer => {
            *server = Server { incarnation: server.incarnation.next(), ..Server::default() };
            next.remaining_events.server_restarts -= 1;
        }
    }
    next
}

/// Delivers the server's answer to the requester, and flags a finished state transfer that missed a write.
fn deliver_answer(state: &mut State, rules: Rules, answer: &Answer) {
    let requester = &mut state.asker;
    let Some(exchange) = requester.exchange else { return };

    // The transfer must deliver all writes that the server had when it first answered.
    let server_at_start = exchange.first_answer.unwrap_or(answer.server);
    let expected_writes = server_at_start.received_writes();

    rules.receive_answer(requester, answer);
    let is_finished = requester.exchange.is_none();
    if is_finished && !requester.map.has_received_all(expected_writes) {
        state.has_missed_write = true;
    }
    clear_answer_in_transit(state, rules);
}

/// Garbage-collects a tombstone at the server, even if the server has not received the tombstone yet.
///
/// The second case models a server that learns of a drop by another replica.
fn drop_tombstone_at_server(state: &mut State, tombstone: Stamp) {
    // Remove the key's entry, unless the entry is newer than the tombstone.
    let key = state.history.key_of(tombstone);
    let server = &mut state.server;
    if server.map.entries[key].is_some_and(|entry| entry <= tombstone) {
        server.map.entries[key] = None;
        server.drop_count += 1;
    }

    // Mark all older writes to the key as received, so that a late one cannot revive the value.
    server.map.mark_received(state.history.same_key_up_to(tombstone));

    // The server reports its own drops in its answers. The invariants need the drops of both replicas.
    server.dropped_deletes.insert(tombstone);
    state.dropped_deletes.insert(tombstone);
}

/// Removes the answer in transit, because the requester no longer waits for it.
fn clear_answer_in_transit(state: &mut State, rules: Rules) {
    let answer = state.answer.take();
    if rules.accepts_late_answers() {
        // Injected bug: keep the stale answer, so that the requester can accept it later.
        state.late_answer = state.late_answer.or(answer);
    }
}
