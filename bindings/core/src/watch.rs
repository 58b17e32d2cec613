//! A watch that one thread can close while another waits for its next change.

use std::sync::Arc;
use std::time::Duration;

use plimsoll::entry::{Change, Version};
use plimsoll::error::{Error, Result};
use plimsoll::store::Watch;
use tokio::sync::{Mutex, watch};

/// Watch for several threads. Clones share it, and each change goes to one caller.
#[derive(Clone)]
pub struct SharedWatch(Arc<Shared>);

struct Shared {
    watch: Mutex<Watch>,
    state: watch::Sender<State>,
}

struct State {
    is_closed: bool,
    position: Option<Version>,
}

impl SharedWatch {
    /// Shares a watch.
    #[must_use]
    pub fn new(watch: Watch) -> Self {
        let state = watch::Sender::new(State { is_closed: false, position: watch.position() });
        Self(Arc::new(Shared { watch: Mutex::new(watch), state }))
    }

    /// Waits for the next change, or returns None once the watch is closed. Dropping the future loses no change.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn next(&self, timeout: Option<Duration>) -> Result<Option<Change>> {
        let mut state = self.0.state.subscribe();
        let mut watch = self.0.watch.lock().await;
        let result = tokio::select! {
            biased;
            _ = state.wait_for(|state| state.is_closed) => Ok(None),
            result = watch.next(timeout) => result,
        };
        self.remember_position(&watch);
        if matches!(result, Ok(None)) {
            watch.close();
        }
        result
    }

    /// Returns the error for a wait that the caller's own timer has ended.
    #[must_use]
    pub fn timeout_error(&self, limit: Duration) -> Error {
        Watch::timeout_error(limit, self.0.watch.try_lock().ok().and_then(|it| it.obstacle()))
    }

    /// Returns the version after which a new watch can continue this one, also after its end.
    #[must_use]
    pub fn position(&self) -> Option<Version> {
        // A quiet watch moves on with the changes of other keys.
        if let Ok(watch) = self.0.watch.try_lock() {
            self.remember_position(&watch);
        }
        self.0.state.borrow().position
    }

    fn remember_position(&self, watch: &Watch) {
        let position = watch.position();
        self.0.state.send_modify(|state| state.position = position.or(state.position));
    }

    /// Ends the watch, and each wait for its next change.
    pub fn close(&self) {
        self.0.state.send_modify(|state| state.is_closed = true);
        if let Ok(mut watch) = self.0.watch.try_lock() {
            self.remember_position(&watch);
            watch.close();
        }
    }
}
