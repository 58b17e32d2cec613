//! Wall clock of a simulated host. It can be wrong, and faults can make it jump.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use madsim::time::TimeHandle;
use plimsoll::clock::{Clock, UnixMillis};

/// Wall clock of a simulated machine: the correct simulated time plus an error offset.
pub(super) struct HostClock {
    /// Error of this clock in milliseconds; positive if the clock is ahead. Faults change it.
    pub offset_ms: AtomicI64,
    /// Highest time that this clock has ever shown, in milliseconds since the Unix epoch.
    pub highest_reading_unix_ms: AtomicU64,
    /// Time for which the machine has slept, in milliseconds. Timers don't count it.
    pub slept_ms: AtomicU64,
}

/// Monotonic clock of a node: the time of its runtime, plus the sleeps of its machine.
pub(super) struct BootClock(pub Arc<dyn Clock>, pub Arc<HostClock>);

impl Clock for BootClock {
    fn now(&self) -> UnixMillis {
        self.0.now().after(self.1.slept_ms.load(Ordering::Relaxed))
    }
}

impl Clock for HostClock {
    fn now(&self) -> UnixMillis {
        let offset_ms = self.offset_ms.load(Ordering::Relaxed);
        let now_ms = correct_wall_time().0.saturating_add_signed(offset_ms);

        // Keep the highest reading for the checks, because a fault may set the clock back.
        self.highest_reading_unix_ms.fetch_max(now_ms, Ordering::Relaxed);
        UnixMillis(now_ms)
    }
}

/// Returns the true wall-clock time of the simulation, unaffected by the error of any host's clock.
pub(super) fn correct_wall_time() -> UnixMillis {
    let now = TimeHandle::current().now_time();
    let since_epoch = now.duration_since(UNIX_EPOCH).expect("a run starts after 1970");
    UnixMillis(u64::try_from(since_epoch.as_millis()).expect("the time fits into 64 bits"))
}
