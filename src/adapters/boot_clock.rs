//! A monotonic clock that counts the time for which the computer sleeps.
//!
//! On Linux and macOS, `Instant` and tokio's timers stand still during a sleep. A TTL or a lock that
//! was measured with them would outlast the night. No timer follows this clock, so whoever waits for
//! one of its deadlines has to wake up now and then, and read it.

use std::time::{Duration, Instant};

cfg_if::cfg_if! {
    if #[cfg(simulated)] {
        pub(crate) fn now() -> Duration {
            let awake = tokio::time::TimeHandle::try_current().map_or(Duration::ZERO, |it| it.elapsed());
            super::system::current().map_or(awake, |system| awake + system.slept())
        }
    } else if #[cfg(unix)] {
        /// Returns the time since the computer has started. All processes read the same clock.
        #[expect(unsafe_code, reason = "the standard library has no clock that counts sleep")]
        pub(crate) fn now() -> Duration {
            #[cfg(target_vendor = "apple")]
            let clock = libc::CLOCK_MONOTONIC_RAW;
            #[cfg(any(target_os = "linux", target_os = "android"))]
            let clock = libc::CLOCK_BOOTTIME;
            #[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
            let clock = libc::CLOCK_MONOTONIC;

            let mut time = std::mem::MaybeUninit::<libc::timespec>::uninit();
            // SAFETY: the pointer is valid, and a call that succeeds has filled in the time.
            let time = unsafe {
                assert_eq!(libc::clock_gettime(clock, time.as_mut_ptr()), 0, "the clock exists");
                time.assume_init()
            };
            Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
        }
    } else {
        /// Returns the time since the first call. On Windows, `Instant` counts sleep.
        pub(crate) fn now() -> Duration {
            static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
            START.elapsed()
        }
    }
}

/// Measures time for a task, including sleep.
///
/// Until the computer sleeps, it shows tokio's time, which a test may pause and advance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch {
    runtime: tokio::time::Instant,
    awake: Instant,
    boot: Duration,
}

impl Stopwatch {
    pub fn start() -> Self {
        Self { runtime: tokio::time::Instant::now(), awake: Instant::now(), boot: now() }
    }

    pub fn elapsed(&self) -> Duration {
        // The boot clock starts last and stops first, so only a sleep makes its interval longer.
        let with_sleep = now().saturating_sub(self.boot);
        let has_slept = with_sleep > self.awake.elapsed();
        self.runtime.elapsed().max(if has_slept { with_sleep } else { Duration::ZERO })
    }
}
