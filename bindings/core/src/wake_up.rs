//! Lets a thread of the program sleep until a future can go on.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::Wake;
use std::time::Duration;

/// Waker for one call.
///
/// It replaces `thread::park`. On macOS that uses a semaphore which a `fork` invalidates, so a thread
/// that has parked in the parent crashes when it parks in the child.
#[derive(Default)]
pub struct WakeUp {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl WakeUp {
    /// Waits for a wake-up since the last wait, but no longer than `limit`.
    pub fn wait(&self, limit: Duration) {
        let is_set = self.is_set.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(is_set, limit, |is_set| !*is_set);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

impl Wake for WakeUp {
    fn wake(self: Arc<Self>) {
        *self.is_set.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_one();
    }
}
