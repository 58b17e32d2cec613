//! Situations that the checker must reach, so that no invariant holds for lack of a hard case.

use plimsoll::entry::EventKind;
use plimsoll::error::ErrorKind;
use stateright::{Model, Property};

use super::bounds::Bounds;
use super::invariants::responses;
use super::state::{Call, State, Status};
use super::write::Response;

/// Returns the situations that a search must reach. Each is required if its bound is above 0.
pub fn situations<M: Model<State = State>>(bounds: Bounds) -> Vec<Property<M>> {
    let mut all = Vec::new();
    let mut require = |bound: u8, name, condition: fn(&M, &State) -> bool| {
        all.extend((bound > 0).then(|| Property::sometimes(name, condition)));
    };
    // Hard cases for `linearizable`.
    require(bounds.conditions, "a compare-and-set loses against another write", |_, state| {
        has_response(state, |it| {
            matches!(it, Response::ConditionFailed { kind: ErrorKind::Conflict, .. })
        })
    });
    require(bounds.transactions, "a transaction fails at its second key", |_, state| {
        has_response(state, |it| matches!(it, Response::ConditionFailed { step: Some(2), .. }))
    });
    require(bounds.rewinds, "the clock is behind log time", |_, state| {
        state.clock < state.store.machine.log_time()
    });
    // Hard cases for `unique-versions`.
    require(bounds.writes, "readers see two versions", |_, state| state.seen.len() > 1);
    require(bounds.restores, "a restore takes back a revision", |_, state| {
        state.calls.iter().any(|call| call.applied_count() > 0)
            && state.store.machine.revision() == 0
    });
    // Hard cases for `applied-once`.
    require(bounds.retries, "a write and its retry both arrive", |_, state| {
        has_applied_call(state, |it| it.requests.iter().filter(|it| it.is_delivered).count() > 1)
    });
    require(bounds.duplicates, "a duplicate arrives after its result is dropped", |_, state| {
        has_applied_call(state, |call| {
            call.deliveries.iter().any(|it| it.response.is_session_rejection())
        })
    });
    require(bounds.abandons, "a write with an unknown outcome takes effect", |_, state| {
        has_applied_call(state, |call| call.status == Status::Abandoned)
    });
    // Hard cases for `sessions`, `revisions` and `snapshots`.
    require(bounds.restores + bounds.evictions, "a client loses its session", |_, state| {
        has_response(state, |response| *response == Response::SessionExpired)
    });
    require(bounds.leases.min(bounds.ticks), "an expiry and a put share a revision", |_, state| {
        let mut changes = state.store.machine.changes_after(0).into_iter().flatten();
        changes.any(|it| it.events.iter().map(|it| it.kind).eq([EventKind::Expire, EventKind::Put]))
    });
    require(bounds.snapshots, "a snapshot has entries and sessions", |_, state| {
        !state.store.machine.is_empty() && state.store.machine.sessions_len() > 0
    });
    all
}

fn has_response(state: &State, is_match: fn(&Response) -> bool) -> bool {
    responses(state).any(|(_, response, _)| is_match(response))
}

pub fn has_applied_call(state: &State, is_match: fn(&Call) -> bool) -> bool {
    state.calls.iter().any(|call| call.applied_count() == 1 && is_match(call))
}
