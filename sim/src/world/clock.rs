//! Clocks of a simulated host, calculated from simulated time.
//!
//! The monotonic clock may run fast or slow, but never backwards. The wall clock is the monotonic
//! clock plus an offset, which a fault can change at any time. A jump of the wall clock takes
//! effect at once, without smoothing. The *true time* is the simulator's own time.

use plimsoll::clock::UnixMillis;
use plimsoll::raft::Now;

use crate::trace::WALL_START_MS;

const MILLION: i64 = 1_000_000;

/// Monotonic clock and wall clock of one simulated computer.
#[derive(Clone, Copy, Debug)]
pub struct HostClock {
    /// Simulated time of the last change of the clock rate, in microseconds.
    rate_changed_us: u64,
    /// Reading of the monotonic clock when its rate last changed, in microseconds.
    monotonic_at_change_us: u64,
    /// Error of the clock rate in parts per million. A negative value means a slow clock.
    drift_ppm: i64,
    /// Sum of all jumps of the wall clock, in milliseconds.
    offset_ms: i64,
    /// Highest value that `offset_ms` has had.
    highest_offset_ms: i64,
    /// Time for which the monotonic clock has stood still in sleeps, in milliseconds.
    missed_ms: u64,
}

impl HostClock {
    /// Creates a `HostClock` that shows the correct time and does not drift.
    #[must_use]
    pub const fn accurate() -> Self {
        Self {
            rate_changed_us: 0,
            monotonic_at_change_us: 0,
            drift_ppm: 0,
            offset_ms: 0,
            highest_offset_ms: 0,
            missed_ms: 0,
        }
    }

    /// Reads the host's monotonic clock and wall clock.
    ///
    /// `true_us` is the simulator's own time, in microseconds.
    #[must_use]
    pub fn now(&self, true_us: u64) -> Now {
        let monotonic_ms = self.monotonic_us(true_us) / 1_000;
        let wall = UnixMillis((WALL_START_MS + monotonic_ms).saturating_add_signed(self.offset_ms));
        Now { monotonic_ms: monotonic_ms - self.missed_ms, wall }
    }

    /// Takes a sleep that has just ended off the monotonic clock. Returns its milliseconds.
    pub(crate) fn miss(&mut self, from_us: u64, until_us: u64) -> u64 {
        let from_us = from_us.max(self.rate_changed_us);
        let slept_ms = self.now(until_us).monotonic_ms - self.now(from_us).monotonic_ms;
        self.missed_ms += slept_ms;
        slept_ms
    }

    /// Returns the simulated time at which a timer fires, in microseconds.
    ///
    /// The timer runs on the host's monotonic clock, so it fires early if that clock is fast.
    #[must_use]
    pub fn timer_expiry_us(&self, start_us: u64, duration_us: u64) -> u64 {
        let rate_ppm = u64::try_from(MILLION + self.drift_ppm).expect("a clock runs forwards");
        start_us + duration_us * MILLION.unsigned_abs() / rate_ppm
    }

    /// Returns the error of the wall clock in milliseconds. It is positive if the clock is ahead.
    #[must_use]
    pub fn error_ms(&self, true_us: u64) -> i64 {
        let wall_ms = self.now(true_us).wall.0;
        let correct_ms = WALL_START_MS + true_us / 1_000;
        wall_ms.cast_signed() - correct_ms.cast_signed()
    }

    /// Makes the wall clock jump by `by_ms` milliseconds, forwards or backwards.
    pub const fn step(&mut self, by_ms: i64) {
        self.offset_ms = self.offset_ms.saturating_add(by_ms);
        if self.offset_ms > self.highest_offset_ms {
            self.highest_offset_ms = self.offset_ms;
        }
    }

    /// Returns the farthest that jumps have ever put the wall clock ahead, in milliseconds.
    pub(crate) const fn highest_lead_ms(&self) -> u64 {
        self.highest_offset_ms.unsigned_abs()
    }

    /// Makes both the monotonic clock and the wall clock run fast or slow from now on.
    ///
    /// `true_us` is the current simulated time. `drift_ppm` is the rate error in parts per million.
    pub fn set_drift(&mut self, true_us: u64, drift_ppm: i64) {
        self.monotonic_at_change_us = self.monotonic_us(true_us);
        self.rate_changed_us = true_us;
        self.drift_ppm = drift_ppm;
    }

    /// Returns the time that the monotonic clock shows, in microseconds.
    fn monotonic_us(&self, true_us: u64) -> u64 {
        let elapsed_us = (true_us - self.rate_changed_us).cast_signed();
        let measured_us = elapsed_us + elapsed_us * self.drift_ppm / MILLION;
        self.monotonic_at_change_us + measured_us.unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms_to_us(milliseconds: u64) -> u64 {
        milliseconds * 1_000
    }

    #[test]
    fn monotonic_clock_continues_through_jumps_and_drift() {
        let mut clock = HostClock::accurate();
        assert_eq!(clock.now(ms_to_us(5)).monotonic_ms, 5);

        // The wall clock jumps back by 90 ms. The monotonic clock does not.
        let jump_ms = -90;
        clock.step(jump_ms);
        assert_eq!(clock.now(ms_to_us(5)).monotonic_ms, 5);
        assert_eq!(clock.error_ms(ms_to_us(5)), jump_ms);

        // The clock begins to run 10 % fast. In the next 10 ms, it advances by 11 ms.
        let ten_percent_fast_ppm = 100_000;
        clock.set_drift(ms_to_us(5), ten_percent_fast_ppm);
        assert_eq!(clock.now(ms_to_us(5)).monotonic_ms, 5);
        assert_eq!(clock.now(ms_to_us(15)).monotonic_ms, 5 + 11);

        // The clock begins to run at half speed. In the next 10 ms, it advances by 5 ms.
        let half_speed_ppm = -500_000;
        clock.set_drift(ms_to_us(15), half_speed_ppm);
        assert_eq!(clock.now(ms_to_us(25)).monotonic_ms, 16 + 5);

        // At half speed, a timer of 5 ms fires after 10 ms.
        let start_us = ms_to_us(25);
        assert_eq!(clock.timer_expiry_us(start_us, ms_to_us(5)), start_us + ms_to_us(10));
    }
}
