//! Former names in `hlc`.

use crate::clock::UnixMillis;
use crate::hlc::HybridClock;

pub use crate::hlc::ClockRejection as ClockRefusal;

impl HybridClock {
    /// Former name of [`HybridClock::first_unused_time`].
    #[must_use]
    #[deprecated(note = "renamed to `first_unused_time`")]
    pub fn given_below(&self) -> UnixMillis {
        self.first_unused_time()
    }
}
