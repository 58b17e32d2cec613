//! Gives the memory of deleted entries back to the system.
//!
//! glibc does that by itself only at the end of its heap, so one live block keeps all below it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Size by which the data has to shrink to be worth a walk through the heap, in bytes.
const WORTH_TRIMMING_BYTES: u64 = 16 << 20;

/// Greatest size of some data since the last trim, in bytes.
#[derive(Default)]
pub(crate) struct HeapTrimmer(AtomicU64);

impl HeapTrimmer {
    /// Trims the heap in the background whenever the data has shrunk by a quarter.
    pub fn observe(&self, bytes: u64) {
        let peak = self.0.load(Ordering::Relaxed).max(bytes);
        let has_shrunk = peak - bytes >= WORTH_TRIMMING_BYTES.max(peak / 4);
        self.0.store(if has_shrunk { bytes } else { peak }, Ordering::Relaxed);
        #[cfg(all(target_os = "linux", target_env = "gnu", not(madsim)))]
        if has_shrunk {
            #[expect(unsafe_code, reason = "the function has no preconditions")]
            let trim = || _ = unsafe { libc::malloc_trim(0) };
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn_blocking(trim)),
                Err(_) => trim(),
            }
        }
    }
}
