//! Activates a deliberate bug of `models/bugs` on the calling thread.
//!
//! The model checker calls a model from threads of its own, so a model activates its bug in each
//! call.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Calls `run` with the named deliberate bug active on this thread, or with no bug if `name` is
/// None.
pub fn with<T>(name: Option<&'static str>, run: impl FnOnce() -> T) -> T {
    let _restore = RestoreOnDrop(ACTIVE.replace(name));
    run()
}

/// Returns true if the bug is active on this thread.
#[cfg_attr(test, expect(dead_code, reason = "only the copy with the bugs calls this function"))]
pub fn is_active(name: &str) -> bool {
    ACTIVE.get() == Some(name)
}

/// A guard that reactivates the previously active bug when it is dropped, even during a panic.
struct RestoreOnDrop(Option<&'static str>);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        ACTIVE.set(self.0);
    }
}
