//! The invariants. Each check returns a sentence that describes the violation.

use plimsoll::entry::{Entry, Event, ListQuery, Version};
use plimsoll::kv::StateMachine;

use super::state::{State, Status};
use super::store::{READ_CLOCK, to_entry};
use super::words;
use super::write::{KEYS, Response};
use crate::group::Invariant;

pub const LINEARIZABLE: &str = "linearizable";
pub const UNIQUE_VERSIONS: &str = "unique-versions";
pub const APPLIED_ONCE: &str = "applied-once";
pub const SESSIONS: &str = "sessions";
pub const REVISIONS: &str = "revisions";
pub const SNAPSHOTS: &str = "snapshots";

pub const INVARIANTS: &[Invariant] = &[
    Invariant { name: LINEARIZABLE, meaning: "responses and reads match the specification" },
    Invariant { name: UNIQUE_VERSIONS, meaning: "two writes never share a version" },
    Invariant { name: APPLIED_ONCE, meaning: "a write changes the store at most once" },
    Invariant { name: SESSIONS, meaning: "a session lasts exactly until eviction or a restore" },
    Invariant { name: REVISIONS, meaning: "watchers see each change as one complete revision" },
    Invariant { name: SNAPSHOTS, meaning: "a snapshot loads as the same state, unless damaged" },
];

type Check = Result<(), String>;

pub fn check(invariant: &str, state: &State) -> Check {
    match invariant {
        LINEARIZABLE => check_responses(state).and_then(|()| check_reads(state)),
        UNIQUE_VERSIONS => check_versions(state),
        APPLIED_ONCE => check_applied_once(state),
        SESSIONS => check_sessions(state),
        REVISIONS => check_newest_revision(state),
        SNAPSHOTS => check_snapshot(state),
        _ => unreachable!("no invariant {invariant:?}"),
    }
}

/// Returns each write that has a response: its number, that response and the oracle's.
pub fn responses(state: &State) -> impl Iterator<Item = (usize, &Response, &Response)> {
    state.calls.iter().enumerate().filter_map(|(number, call)| match &call.status {
        Status::Answered { response, expected } => Some((number, response, expected)),
        Status::Waiting | Status::Abandoned => None,
    })
}

fn check_responses(state: &State) -> Check {
    // A rejected session leaves the outcome unknown, so it contradicts no order of the writes.
    for (number, response, expected) in responses(state) {
        if response != expected && !response.is_session_rejection() {
            return Err(format!("w{number} returns {response}; expected {expected}"));
        }
    }
    Ok(())
}

/// Compares a get of each key, and two pages of one entry: from the start, and after the first key.
fn check_reads(state: &State) -> Check {
    let (store, spec) = (&state.store, &state.oracle.spec);
    let show = |entries: &[Entry]| words::list(entries.iter().map(words::entry));
    for full_key @ (_, key) in &KEYS[..state.budget.keys.into()] {
        let actual = store.get(full_key).map(|record| to_entry(key.clone(), record));
        let expected = spec.entry(READ_CLOCK, full_key);
        if actual != expected {
            let (actual, expected) = (show(actual.as_slice()), show(expected.as_slice()));
            return Err(format!("get {key} returns {actual}; expected {expected}"));
        }
    }
    let (keyspace, first_key) = &KEYS[0];
    for cursor in ["", first_key.as_str()] {
        let query = ListQuery::new().after(cursor).limit(1);
        let page = store.machine.list(keyspace.as_str(), &query, READ_CLOCK);
        let items = page.items.iter().map(|(key, record)| to_entry(key.to_key(), record));
        let actual: Vec<_> = items.collect();
        let expected = spec.list(READ_CLOCK, keyspace, &query);
        if actual != expected.items || page.has_more != expected.has_more {
            let show = |items, has_more| show(items) + if has_more { " and more" } else { "" };
            let actual = show(&actual, page.has_more);
            let expected = show(&expected.items, expected.has_more);
            return Err(format!("the page after {cursor:?} has {actual}; expected {expected}"));
        }
    }
    Ok(())
}

fn check_versions(state: &State) -> Check {
    for (position, (_, version, value)) in state.seen.iter().enumerate() {
        for (_, other_version, other_value) in &state.seen[..position] {
            if version == other_version && value != other_value {
                let (first, second) = (other_value.decode(), value.decode());
                let version = words::version(*version);
                return Err(format!(
                    "readers see {version} with the values {first:?} and {second:?}"
                ));
            }
        }
    }
    Ok(())
}

fn check_applied_once(state: &State) -> Check {
    let repeated = state.calls.iter().position(|call| call.applied_count() > 1);
    repeated.map_or(Ok(()), |number| Err(format!("w{number} has changed the store twice")))
}

fn check_sessions(state: &State) -> Check {
    for (number, response, expected) in responses(state) {
        if *response == Response::SequenceRejected {
            return Err(format!(
                "the store rejects the number of w{number} while its client waits"
            ));
        }
        if (*response == Response::SessionExpired) != (*expected == Response::SessionExpired) {
            return Err(format!("w{number} returns {response}; expected {expected}"));
        }
    }
    Ok(())
}

/// Compares the newest revision only, because the checks of earlier states cover the older ones.
fn check_newest_revision(state: &State) -> Check {
    let (machine, spec) = (&state.store.machine, &state.oracle.spec);
    let (revision, expected) = (machine.revision(), spec.revision());
    if revision != expected {
        return Err(format!("the store is at revision {revision}; expected {expected}"));
    }
    let previous = revision.saturating_sub(1);
    let changes = machine.changes_after(previous).into_iter().flatten();
    let actual: Vec<_> = changes.flat_map(|it| it.events.iter()).map(|it| it.to_event()).collect();
    let changes = spec.changes_after(Version::Numbered { epoch: spec.epoch(), revision: previous });
    let events = changes.into_iter().flatten().flat_map(|change| change.events);
    let expected: Vec<_> = events.map(|(_, event)| event).collect();
    if actual != expected {
        let show = |event: &Event| {
            let subject = event.entry.as_ref().map_or(event.key.to_string(), words::entry);
            format!("{} {subject}", event.kind.as_str())
        };
        let [actual, expected] = [actual, expected].map(|it| words::list(it.iter().map(show)));
        return Err(format!("a watcher sees {actual}; expected {expected}"));
    }
    Ok(())
}

fn check_snapshot(state: &State) -> Check {
    // A restore skips a backup that does not load, so each possible backup needs this check too.
    if state.budget.snapshots + state.budget.restores == 0 {
        return Ok(());
    }
    let snapshot = state.store.machine.snapshot();
    match StateMachine::from_snapshot(snapshot.clone()) {
        Ok(loaded) if loaded == state.store.machine => {}
        Ok(_) => return Err("a snapshot loads as another state".to_owned()),
        Err(error) => return Err(format!("a snapshot does not load: {error}")),
    }
    if state.budget.damage == 0 {
        return Ok(());
    }
    for offset in 0..snapshot.len() {
        let mut damaged = snapshot.to_vec();
        damaged[offset] = damaged[offset].wrapping_add(1);
        if StateMachine::from_snapshot(damaged.into()).is_ok() {
            return Err(format!("a snapshot loads although its byte {offset} is damaged"));
        }
    }
    Ok(())
}
