//! Former names in `hlc`.

use crate::core::types::clock::UnixMillis;
use crate::core::types::hlc::HybridClock;

pub use crate::core::types::hlc::ClockRejection as ClockRefusal;

impl HybridClock {
    /// Former name of [`HybridClock::first_unused_time`].
    #[must_use]
    #[deprecated(note = "renamed to `first_unused_time`")]
    pub fn given_below(&self) -> UnixMillis {
        self.first_unused_time()
    }
}
