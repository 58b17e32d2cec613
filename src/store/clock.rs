//! Clocks for stores and nodes. They differ in how they react when the system time is changed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::clock::{Clock, UnixMillis};

/// Clock that starts at the system time and ignores later changes of it. It never goes back.
///
/// Memory stores use it by default.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
    /// System time at `start`.
    wall_at_start: UnixMillis,
}

impl SystemClock {
    /// Creates a clock that starts at the current system time.
    #[must_use]
    pub fn new() -> Self {
        Self { start: Instant::now(), wall_at_start: wall_now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> UnixMillis {
        let elapsed = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.wall_at_start.after(elapsed)
    }
}

/// Clock that follows the system time but never goes back.
///
/// If the system time is set back, this clock stands still until the system time has caught up. Use
/// it for deadlines that other programs read too.
#[derive(Debug, Default)]
pub struct WallClock {
    /// Latest time that the clock has returned.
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
        let now = wall_now();
        let latest = self.latest_ms.fetch_max(now.0, Ordering::Relaxed);
        UnixMillis(latest.max(now.0))
    }
}

/// Clock that shows the system time, even if the system time goes back.
///
/// Cluster nodes use it, because they detect wrong clocks themselves. With [`WallClock`], a node
/// whose system time was briefly an hour ahead would stand still for an hour.
#[derive(Clone, Copy, Debug, Default)]
pub struct RawWallClock;

impl Clock for RawWallClock {
    fn now(&self) -> UnixMillis {
        wall_now()
    }
}

/// Returns the system time, or 0 if it is before 1970.
fn wall_now() -> UnixMillis {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX))
}
