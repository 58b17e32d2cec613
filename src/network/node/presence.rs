//! Tracks the clients that have left, but whose requests have not all reached the driver yet.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::adapters::process_end::has_hung_up;

#[derive(Default)]
pub(super) struct Presences(Mutex<Vec<Weak<Presence>>>);

/// The socket of a client while it is open. The connection and the tasks of its requests share it.
pub(super) struct Presence(Mutex<Option<i32>>);

/// The connection's share of a presence. It must be dropped before the socket is closed.
pub(super) struct Visit(pub Arc<Presence>);

impl Presences {
    /// Returns None if the client has left already, which [`Presences::departed`] may have missed.
    pub fn enter(&self, socket: i32) -> Option<Visit> {
        let visit = Visit(Arc::new(Presence(Mutex::new(Some(socket)))));
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == all.capacity() {
            all.retain(|it| it.strong_count() > 0);
        }
        all.push(Arc::downgrade(&visit.0));
        (!has_hung_up(socket)).then_some(visit)
    }

    pub fn departed(&self) -> Vec<Weak<Presence>> {
        let has_left = |it: Arc<Presence>| {
            it.0.lock().unwrap_or_else(PoisonError::into_inner).is_none_or(has_hung_up)
        };
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter(|it| it.upgrade().is_some_and(has_left)).cloned().collect()
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        *self.0.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
