//! The events that can happen in a state, and their effects.
//!
//! Writes and whole maps can arrive in any order, repeatedly or never. A replica can lose its state at any
//! time. Each replica has its own clock, which continues after a restart.

use std::sync::Arc;

use plimsoll::clock::UnixMillis;

use super::bounds::Bounds;
use super::history::Writes;
use super::operations::{self, CLOCK_SKEW_MAX_MS};
use super::state::{CLOCK_TIMES, Replica, Snapshot, State};

/// An event at one of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// Index of the replica at which the event happens.
    pub replica: usize,
    /// Kind of the event.
    pub kind: EventKind,
}

/// The kind of an event at a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum EventKind {
    /// The replica receives a single write, given by its index in the history of all writes.
    ReceiveWrite { write_index: usize },
    /// The replica merges the complete map of another replica.
    MergeMap { peer_index: usize },
    /// The clock of the replica advances to the time `now`.
    AdvanceClock { now: UnixMillis },
    /// A snapshot of the replica is taken.
    TakeSnapshot,
    /// The replica restarts from the snapshot.
    RestartFromSnapshot,
    /// The replica restarts without its state.
    RestartEmpty,
}

/// Lists all events that could happen next at any replica, for the model checker to try.
///
/// The events are appended to `events`, even if they would leave the state unchanged.
pub fn add_possible_events(state: &State, bounds: &Bounds, events: &mut Vec<Event>) {
    // List everything that could happen next at each replica. The model checker tries each event.
    for replica in 0..state.replicas.len() {
        let mut add = |kind: EventKind| events.push(Event { replica, kind });

        // Any single write can arrive.
        for write_index in 0..state.history.all_writes().len() {
            add(EventKind::ReceiveWrite { write_index });
        }
        // The whole map of any other replica can arrive.
        for peer_index in (0..state.replicas.len()).filter(|index| *index != replica) {
            add(EventKind::MergeMap { peer_index });
        }
        if let Some(now) = next_clock_time(state, replica) {
            add(EventKind::AdvanceClock { now });
        }

        // The replica can lose its data and restart at any time.
        add(EventKind::RestartEmpty);

        // The model keeps a single snapshot for the whole cluster. Any replica can replace it with
        // a new one, and any replica can restart from it.
        if bounds.allows_snapshots() {
            add(EventKind::TakeSnapshot);
        }
        if state.snapshot.is_some() {
            add(EventKind::RestartFromSnapshot);
        }
    }
}

/// Returns the time to which a replica's clock can jump next. The modelled clocks step through the
/// fixed values in [`CLOCK_TIMES`].
///
/// Returns None if the clock shows the last value, or if the jump would put it too far ahead of
/// another clock.
fn next_clock_time(state: &State, replica: usize) -> Option<UnixMillis> {
    let now = state.replicas[replica].now();
    let next_time = CLOCK_TIMES.into_iter().find(|time| *time > now)?;

    // No clock may run ahead of the slowest clock by more than the maximum skew.
    let slowest_time = state.replicas.iter().map(|replica| replica.now()).min()?;
    (next_time <= slowest_time.after(CLOCK_SKEW_MAX_MS)).then_some(next_time)
}

/// Returns the state of all replicas after an event.
#[must_use]
pub fn state_after_event(state: &State, event: Event) -> State {
    let mut next = state.clone();
    let replica = &state.replicas[event.replica];

    // Apply the event to a copy of the replica's map.
    let mut map = replica.map().clone();
    let mut received_writes = replica.received_writes();
    match event.kind {
        EventKind::ReceiveWrite { write_index } => {
            let write = &state.history.all_writes()[write_index];
            operations::merge(&mut map, &write.entry);
            received_writes.insert(write_index);
        }
        EventKind::MergeMap { peer_index } => {
            let peer = &state.replicas[peer_index];
            operations::merge_map(&mut map, peer.map());
            received_writes = received_writes.union(peer.received_writes());
        }
        // The replica's clock is part of its map.
        EventKind::AdvanceClock { now } => operations::advance(&mut map, now),
        // Taking a snapshot leaves the replica unchanged.
        EventKind::TakeSnapshot => {
            next.snapshot = Some(Snapshot { entries: operations::save(&map), received_writes });
            return next;
        }
        // Both kinds of restart replace the replica's data, but its clock keeps its time.
        EventKind::RestartFromSnapshot => {
            let snapshot = state.snapshot.as_ref().expect("a snapshot was taken");
            map = state.restore_map(snapshot, replica.now());
            received_writes = snapshot.received_writes;
        }
        EventKind::RestartEmpty => {
            map = operations::new_map(replica.now());
            received_writes = Writes::default();
        }
    }
    next.replicas[event.replica] = Arc::new(Replica::new(map, received_writes));
    next
}
