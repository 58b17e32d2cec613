//! Gives the memory of deleted entries back to the system.
//!
//! glibc does that by itself only at the end of its heap, so one live block keeps all below it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Size by which the data has to shrink to be worth a walk through the heap, in bytes.
const WORTH_TRIMMING_BYTES: u64 = 16 << 20;

/// A trim is repeated twice, after this many looks each, because a log and its snapshot let go of values later.
const LOOKS_BETWEEN_TRIMS: u64 = 30;

#[derive(Default)]
pub(crate) struct HeapTrimmer {
    /// Greatest size of the data since it has last shrunk, in bytes.
    peak: AtomicU64,
    looks_left: AtomicU64,
}

impl HeapTrimmer {
    /// Trims the heap in the background whenever the data has shrunk by a quarter.
    pub fn observe(&self, bytes: u64) {
        let peak = self.peak.load(Ordering::Relaxed).max(bytes);
        let has_shrunk = peak - bytes >= WORTH_TRIMMING_BYTES.max(peak / 4);
        self.peak.store(if has_shrunk { bytes } else { peak }, Ordering::Relaxed);
        let looks_left = match has_shrunk {
            true => 2 * LOOKS_BETWEEN_TRIMS + 1,
            false => self.looks_left.load(Ordering::Relaxed).saturating_sub(1),
        };
        self.looks_left.store(looks_left, Ordering::Relaxed);
        #[cfg(all(target_os = "linux", target_env = "gnu", not(madsim)))]
        if looks_left % LOOKS_BETWEEN_TRIMS == 1 {
            #[expect(unsafe_code, reason = "the function has no preconditions")]
            let trim = || _ = unsafe { libc::malloc_trim(0) };
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn_blocking(trim)),
                Err(_) => trim(),
            }
        }
    }
}
