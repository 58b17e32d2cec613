//! Clocks for stores and nodes. They differ in how they react when the system time is changed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::adapters::boot_clock;
use crate::core::types::clock::{Clock, UnixMillis};

/// Monotonic clock that starts at the system time and ignores later adjustments of the system time.
///
/// It counts the time for which the computer sleeps. Memory stores use it by default.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Duration,
    /// System time at the moment when this clock was created.
    system_time_at_start: UnixMillis,
}

impl SystemClock {
    /// Creates a clock that starts at the current system time.
    #[must_use]
    pub fn new() -> Self {
        Self { start: boot_clock::now(), system_time_at_start: system_time() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> UnixMillis {
        let elapsed = boot_clock::now().saturating_sub(self.start);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        self.system_time_at_start.after(elapsed_ms)
    }
}

/// Clock that follows the system time but never goes back.
///
/// If the system time is set back, this clock stands still until the system time has caught up.
#[derive(Debug, Default)]
pub struct WallClock {
    /// Greatest time that the clock has returned so far, in milliseconds since the Unix epoch.
    latest_ms: AtomicU64,
}

impl WallClock {
    /// Creates a clock that shows the system time.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl Clock for WallClock {
    fn now(&self) -> UnixMillis {
        let now = system_time();
        let latest = self.latest_ms.fetch_max(now.0, Ordering::Relaxed);
        UnixMillis(latest.max(now.0))
    }
}

/// Clock that shows the system time, even if the system time goes back.
///
/// Nodes use this clock, because they detect wrong clocks themselves. They must
/// notice when a wrong system time is corrected, and [`WallClock`] would hide a correction
/// backwards. `KV` uses it too, because scripts compute expirations from the system time.
#[derive(Clone, Copy, Debug, Default)]
pub struct RawWallClock;

impl Clock for RawWallClock {
    fn now(&self) -> UnixMillis {
        system_time()
    }
}

/// Returns the system time, or 0 if it is before 1970.
fn system_time() -> UnixMillis {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    #[cfg(simulated)]
    let since_epoch = crate::adapters::system::current()
        .map_or(since_epoch, |it| since_epoch + it.wall_clock_lead());
    UnixMillis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
