//! Types for time, and a clock for tests.
//!
//! The core receives the time as an argument and never reads a clock. `store::SystemClock` is the
//! clock of the system.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A point in time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Returns the time `milliseconds` later, or the largest possible time.
    #[must_use]
    pub const fn after(self, milliseconds: u64) -> Self {
        Self(self.0.saturating_add(milliseconds))
    }

    /// Returns the time in seconds since the Unix epoch. Lua uses this form for `expires_at`.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "exact for the next 285,000 years")]
    pub const fn as_seconds(self) -> f64 {
        self.0 as f64 / 1_000.0
    }
}

impl fmt::Debug for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// The current time on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds on a clock that does not go back while the process runs.
    pub monotonic_ms: u64,
    /// Time on the system clock, which can be wrong and can jump.
    pub wall: UnixMillis,
}

/// Converts seconds to milliseconds, rounded up.
///
/// The function ignores the rounding error of floats: 0.3 s are 300 ms, although `0.3 * 1000.0` is
/// slightly more. This error grows with the number.
#[must_use]
pub fn milliseconds_of(seconds: f64) -> f64 {
    let exact = seconds * 1_000.0;
    (exact - (exact * f64::EPSILON).max(1e-6)).ceil()
}

/// A source of the current time.
///
/// A store needs a clock that never goes back. A node tolerates a wrong clock, because it compares
/// its clock with those of the other nodes.
pub trait Clock: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> UnixMillis;
}

/// A clock for tests that advances only on request. Clones share the time.
#[derive(Clone, Debug, Default)]
pub struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
    /// Creates a clock with a start time.
    #[must_use]
    pub fn new(now: UnixMillis) -> Self {
        Self(Arc::new(AtomicU64::new(now.0)))
    }

    /// Advances the clock.
    pub fn advance_ms(&self, milliseconds: u64) {
        self.0.fetch_add(milliseconds, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(Ordering::SeqCst))
    }
}
