//! The rule for a leader's timestamps. The node, readers of its files and a model share it; it is no
//! API for programs.
//!
//! Log time measures elapsed time. Only the wall clocks can tell how long there was no leader, so
//! the log also records the *lag* of log time behind them:
//! 1. A timestamp is the leader's start time plus its monotonic time since then.
//! 2. When timestamp plus lag no longer fits the wall clocks, the leader records a new lag.
//! 3. A new leader starts at the agreed time minus the lag, and never before the last timestamp.
//!
//! Without the lag, an election would mistake each earlier step of the clocks for downtime, and
//! expire entries that were written after the step.
//!
//! One wrong clock can make the lag too large. The state machine subtracts the lag from the deadline
//! of a put, so the leader corrects each deadline before it appends the put.

use super::Now;
pub use super::clock::WallClocks;
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::RAFT_LAG_TOLERANCE_MS;

/// Source of the timestamps of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaderClock {
    start_time: UnixMillis,
    /// Monotonic time of the election in milliseconds.
    elected_ms: u64,
    /// Newest lag in the leader's log, in milliseconds.
    pub lag_ms: i64,
}

impl LeaderClock {
    /// Starts the clock of a new leader, from the last timestamp and the last lag in its log.
    #[must_use]
    pub fn start(last_timestamp: UnixMillis, lag_ms: i64, clocks: &WallClocks, now: Now) -> Self {
        // A negative lag may come from clocks that were wrongly set back, and are right again now.
        let behind_ms = lag_ms.max(0);
        let start_time = match clocks.agreed_time() {
            Some(agreed) => {
                UnixMillis(agreed.0.saturating_sub_signed(behind_ms)).max(last_timestamp)
            }
            None => last_timestamp,
        };
        Self { start_time, elected_ms: now.monotonic_ms, lag_ms }
    }

    /// Returns the log time and the lag with which a sole voter would continue its state now.
    #[cfg(all(feature = "node", feature = "store"))]
    pub(crate) fn resume(
        machine: &crate::core::kv::StateMachine,
        wall: UnixMillis,
    ) -> (UnixMillis, i64) {
        let (clocks, now) = (WallClocks::of(wall, &[], 0), Now { monotonic_ms: 0, wall });
        let clock = Self::start(machine.log_time(), machine.lag_ms(), &clocks, now);
        (clock.timestamp(now), clock.changed_lag_ms(&clocks, now).unwrap_or(clock.lag_ms))
    }

    /// Returns the timestamp for a command that is proposed now.
    #[must_use]
    pub fn timestamp(self, now: Now) -> UnixMillis {
        let elapsed_ms = now.monotonic_ms - self.elected_ms;
        self.start_time.after(elapsed_ms)
    }

    /// Returns true if the lag fits the leader's own wall clock. A write then needs no further check.
    #[must_use]
    pub fn fits_own_clock(self, now: Now) -> bool {
        self.expected_wall_time(now).0.abs_diff(now.wall.0) <= RAFT_LAG_TOLERANCE_MS
    }

    /// Returns the lag that the leader has to record, or None if the last one still fits.
    #[must_use]
    pub fn changed_lag_ms(self, clocks: &WallClocks, now: Now) -> Option<i64> {
        // Outside the majority, the leader may be the first whose clock was set right. It then takes
        // the latest clock, because a lag that is too small would end locks at the next election.
        let majority =
            clocks.majority.filter(|[first, _, last]| (first..=last).contains(&&now.wall));
        let [earliest, median, latest] = majority.unwrap_or([clocks.latest; 3]);

        // Any clock of the majority may explain the lag, and so may a later one that is unknown. If
        // the lag followed whoever responds, each election could add their skew to log time again.
        let expected = self.expected_wall_time(now);
        let is_too_small = expected.after(RAFT_LAG_TOLERANCE_MS) < earliest;
        let is_too_large = latest.after(RAFT_LAG_TOLERANCE_MS.max(clocks.unknown_ms)) < expected;
        let lag_ms = median.0.wrapping_sub(self.timestamp(now).0).cast_signed();
        (is_too_small || is_too_large).then_some(lag_ms)
    }

    /// Returns the time of day to append for a put with a deadline, or None if too few clocks are known.
    ///
    /// `kept` is the deadline in log time of the entry that the put replaces, if the put keeps it.
    #[must_use]
    pub fn logged_deadline(
        self,
        deadline: UnixMillis,
        kept: Option<UnixMillis>,
        clocks: &WallClocks,
        now: Now,
    ) -> Option<UnixMillis> {
        if let Some(kept) = kept {
            return Some(UnixMillis(kept.0.saturating_add_signed(self.lag_ms)));
        }
        // A majority contains a right clock, so its earliest clock is not ahead.
        let [_, median, latest] = clocks.majority.unwrap_or([clocks.earliest?; 3]);
        let expected = self.expected_wall_time(now);
        let is_lag_ahead = latest.after(RAFT_LAG_TOLERANCE_MS) < expected;
        Some(if is_lag_ahead { deadline.after(expected.0 - median.0) } else { deadline })
    }

    fn expected_wall_time(self, now: Now) -> UnixMillis {
        UnixMillis(self.timestamp(now).0.saturating_add_signed(self.lag_ms))
    }
}
