//! The invariants of the model, and the situations that the model checker must reach.
//!
//! Together, the invariants mean that an exchange in many messages has the same result as one in a single
//! moment: it loses nothing while it runs (`covered`), it delivers everything that the server had at its
//! first answer (`moment`), and it ends (`ends`).

use stateright::Property;

use super::ExchangeModel;
use super::rule::{self, KEYS};
use super::state::State;
use crate::group::Invariant;

/// The invariants, each with its name and a sentence that explains it.
pub const INVARIANTS: &[Invariant] = &[
    Invariant {
        name: NEWEST_WRITE_IS_STORED,
        meaning: "the asker has the newest write that it covers, or nothing if that was a dropped \
            tombstone",
    },
    Invariant {
        name: NO_WRITE_IS_MISSED,
        meaning: "after the exchange, the asker covers everything that the server covered in its \
            first answer",
    },
    Invariant { name: EXCHANGE_TERMINATES, meaning: "the exchange ends once nothing else happens" },
];

// Names of the invariants in the output.
const NEWEST_WRITE_IS_STORED: &str = "covered";
const NO_WRITE_IS_MISSED: &str = "moment";
const EXCHANGE_TERMINATES: &str = "ends";

// Names of the difficult cases that the model checker must reach.
const DELETED_KEY_FOUND: &str = "something is held that the server has dropped";
const NEW_WRITES_REQUESTED: &str = "more is asked for after the walk";
const NEEDED_TOMBSTONE_DROPPED: &str = "the server drops what the asker lacks during the exchange";

/// Maximum number of requests that a replica may need to copy a peer's state. Beyond that, the
/// model checker reports that the copy never ends.
const REQUESTS_MAX: usize = 16;

/// Returns all properties for the model checker: the invariants, and the difficult cases that at
/// least one state must reach.
#[must_use]
pub fn properties() -> Vec<Property<ExchangeModel>> {
    vec![
        // The model checker verifies these invariants in every reachable state.
        Property::always(NEWEST_WRITE_IS_STORED, |model, state| {
            check_invariant(model, || is_newest_write_stored(state))
        }),
        Property::always(NO_WRITE_IS_MISSED, |model, state: &State| {
            check_invariant(model, || !state.has_missed_write)
        }),
        Property::always(EXCHANGE_TERMINATES, |model, state| {
            check_invariant(model, || exchange_terminates(state))
        }),
        // These difficult cases must occur in at least one state, or the invariants prove little.
        Property::sometimes(DELETED_KEY_FOUND, |_, state| has_found_deleted_key(state)),
        Property::sometimes(NEW_WRITES_REQUESTED, |_, state| is_fetching_new_writes(state)),
        Property::sometimes(NEEDED_TOMBSTONE_DROPPED, |_, state| {
            has_server_dropped_needed_tombstone(state)
        }),
    ]
}

/// Evaluates an invariant for the model checker, which sees only the first violation of a search.
fn check_invariant(model: &ExchangeModel, invariant: impl FnOnce() -> bool) -> bool {
    // In a mutation test, the deliberate bug must also affect the code that the invariant calls.
    let holds = model.rules.with_injected_bug_if_any(invariant);
    model.run_mode.hide_later_violations(holds)
}

/// Checks that a replica loses no write while it copies a peer's state. For each key, the replica
/// must store the newest write that it has received.
///
/// It may store nothing if that write is a garbage-collected tombstone.
fn is_newest_write_stored(state: &State) -> bool {
    let requester = &state.requester;
    (0..KEYS).all(|key| {
        let entry = requester.map.entries[key];
        let newest_received = state.history.newest(key, requester.map.received_writes);
        let is_dropped_tombstone =
            newest_received.is_some_and(|write| state.tombstones_dropped_anywhere.contains(write));
        entry == newest_received || (entry.is_none() && is_dropped_tombstone)
    })
}

/// Returns true if the current state transfer finishes once all writes and faults stop.
fn exchange_terminates(state: &State) -> bool {
    // In an exchange, the requester copies the server's state. Play it to the end, without faults.
    let mut requester = state.requester;
    for _ in 0..REQUESTS_MAX {
        // The requester clears `exchange` when the exchange is complete.
        let Some(exchange) = &requester.exchange else { return true };

        // Any possible request will do, because their order does not matter.
        let requests = exchange.possible_requests(&requester.map);
        let request = requests.first().expect("an exchange in progress has a next request");
        let answer = state.server.answer(&state.history, *request);
        rule::receive_answer(&mut requester, &answer);
    }

    // A correct exchange needs fewer than `REQUESTS_MAX` requests, so this one is stuck.
    false
}

/// Returns true if the requester has found out that the server has deleted one of its keys.
fn has_found_deleted_key(state: &State) -> bool {
    let requester = &state.requester;
    let Some(exchange) = &requester.exchange else { return false };
    exchange.deleted_on_server.iter().any(Option::is_some)
}

fn is_fetching_new_writes(state: &State) -> bool {
    let requester = &state.requester;
    requester.exchange.is_some_and(|exchange| exchange.is_fetching_new_writes)
}

/// Returns true if the replica that is copying the server's state may miss a delete, because the
/// server has garbage-collected a tombstone during the copy.
fn has_server_dropped_needed_tombstone(state: &State) -> bool {
    let requester = &state.requester;
    let Some(exchange) = &requester.exchange else { return false };
    let Some(status_at_start) = exchange.server_status_at_start else { return false };
    let current_status = state.server.status(&state.history);
    current_status.drop_count > status_at_start.drop_count
        && requester.map.may_have_missed_delete(&current_status)
}
