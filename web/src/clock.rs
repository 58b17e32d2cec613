//! The clock of the engine, which JavaScript provides.

use std::sync::atomic::{AtomicU64, Ordering};

use plimsoll::clock::{Clock, UnixMillis};

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    /// Returns the Unix time in milliseconds.
    safe fn now_ms() -> f64;
}

/// Greatest time that JavaScript has returned so far.
static LATEST_MS: AtomicU64 = AtomicU64::new(0);

/// Clock that follows JavaScript's time but never goes back, because an expired entry must not return.
pub struct HostClock;

impl Clock for HostClock {
    fn now(&self) -> UnixMillis {
        let now = now_ms() as u64;
        UnixMillis(LATEST_MS.fetch_max(now, Ordering::Relaxed).max(now))
    }
}
