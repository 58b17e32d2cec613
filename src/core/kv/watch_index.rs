//! Wakes only the watches that a change concerns.
//!
//! Watches read their changes from the history. One that has read them all *rests* here under its prefix,
//! and the index scans each new change once for all of them.
//!
//! **Invariant:** no change concerns a watch between the revision at which it began to rest and the one
//! that [`Subscription::skip`] returns. So the watch does not need those changes, even if the history drops them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use super::history::Distance;
use super::machine::StateMachine;

/// The watches of one state machine. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct WatchIndex(Arc<Mutex<State>>);

/// The side that applies commands. Dropping it closes the index.
#[derive(Default)]
pub(crate) struct WatchScanner(pub WatchIndex);

/// The place of a watch in the index.
pub(crate) struct Subscription {
    index: WatchIndex,
    id: u64,
    prefix: Arc<[u8]>,
}

#[derive(Default)]
struct State {
    /// Last revision that the index has scanned.
    revision: u64,
    last_id: u64,
    /// The resting watches by prefix and id. No inner map is empty.
    resting: BTreeMap<Arc<[u8]>, BTreeMap<u64, Option<Waker>>>,
    /// For each other watch, the revision up to which it may skip.
    awake: BTreeMap<u64, u64>,
    distance: Distance,
    is_closed: bool,
}

impl WatchIndex {
    pub fn subscribe(&self, keyspace: &str, prefix: &[u8]) -> Subscription {
        let state = &mut *self.state();
        state.last_id += 1;
        state.awake.insert(state.last_id, 0);
        let prefix = [keyspace.as_bytes(), b"\0", prefix].concat().into();
        Subscription { index: self.clone(), id: state.last_id, prefix }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchScanner {
    /// Wakes the watches that the new changes concern. They must be able to see this state already.
    ///
    /// Returns true whenever the history has moved on so far that positions outside the index should follow.
    pub fn scan(&self, machine: &StateMachine) -> bool {
        let (mut state, mut wakers) = (self.0.state(), Vec::new());
        let has_watches = !state.resting.is_empty() || !state.awake.is_empty();
        match machine.changes_after(state.revision).filter(|_| has_watches) {
            Some(changes) => {
                for change in changes {
                    for event in change.events.iter() {
                        state.wake_prefixes_of(event.key.as_bytes(), &mut wakers);
                    }
                    state.revision = change.revision;
                    state.distance.add(change);
                }
            }
            // A snapshot has replaced the changes. Each watch finds that out by itself.
            None => state.wake_all(&mut wakers),
        }
        state.revision = machine.revision();
        let is_far = state.distance.is_far();
        if is_far {
            state.distance = Distance::default();
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        is_far
    }

    pub fn close(&self) {
        let (mut state, mut wakers) = (self.0.state(), Vec::new());
        state.is_closed = true;
        state.wake_all(&mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    #[cfg(feature = "store")]
    pub fn is_closed(&self) -> bool {
        self.0.state().is_closed
    }
}

impl Drop for WatchScanner {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    fn wake_prefixes_of(&mut self, mut key: &[u8], wakers: &mut Vec<Waker>) {
        // Each prefix of the key sorts at or before the nearest one, so it is a part of what both share.
        let up_to = |key| (Bound::Unbounded, Bound::Included(key));
        while let Some((nearest, _)) = self.resting.range::<[u8], _>(up_to(key)).next_back() {
            key = &key[..nearest.iter().zip(key).take_while(|(a, b)| a == b).count()];
            let watches = self.resting.remove(key);
            self.wake(watches.unwrap_or_default(), wakers);
        }
    }

    fn wake_all(&mut self, wakers: &mut Vec<Waker>) {
        while let Some((_, watches)) = self.resting.pop_first() {
            self.wake(watches, wakers);
        }
    }

    fn wake(&mut self, watches: BTreeMap<u64, Option<Waker>>, wakers: &mut Vec<Waker>) {
        for (id, waker) in watches {
            self.awake.insert(id, self.revision);
            wakers.extend(waker);
        }
    }

    fn skip(&self, id: u64, scanned: u64) -> u64 {
        scanned.max(self.awake.get(&id).copied().unwrap_or(self.revision))
    }
}

impl Subscription {
    /// Returns the revision after which a watch continues that has itself scanned up to `scanned`.
    pub fn skip(&self, scanned: u64) -> u64 {
        self.index.state().skip(self.id, scanned)
    }

    /// Lets the watch rest. Returns true instead if it has more to scan, and else false if the index is closed.
    pub fn rest(&self, scanned: u64, waker: Option<&Waker>) -> Poll<bool> {
        let mut state = self.index.state();
        let has_more = state.skip(self.id, scanned) < state.revision;
        if has_more || state.is_closed {
            return Poll::Ready(has_more);
        }
        state.awake.remove(&self.id);
        let slot =
            state.resting.entry(Arc::clone(&self.prefix)).or_default().entry(self.id).or_default();
        // A waker may own a task, whose watches need the lock when they are dropped.
        let _replaced = waker.and_then(|waker| slot.replace(waker.clone()));
        drop(state);
        Poll::Pending
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.index.state();
        state.awake.remove(&self.id);
        let Some(watches) = state.resting.get_mut(&self.prefix) else { return };
        let _waker = watches.remove(&self.id);
        if watches.is_empty() {
            state.resting.remove(&self.prefix);
        }
        drop(state);
    }
}
