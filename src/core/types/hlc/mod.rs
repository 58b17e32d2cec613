//! Hybrid logical clock: creates unique, increasing timestamps that follow the wall clock.
//!
//! A [`HybridTime`] is a wall time in milliseconds and a counter for events within the same
//! millisecond. Each new time is greater than every time that the clock has created or received. A
//! write that depends on another one therefore has a greater time, even if the nodes' clocks differ
//! (Kulkarni et al., "Logical Physical Clocks", 2014).
//!
//! The clock creates times only below a *reserved* wall time, which the caller has saved. After a
//! restart, it continues there. Times therefore never repeat, even if the wall clock was set back.
//!
//! The module reads no clock: the caller passes in the wall time, which may be wrong.
//!
//! Invariants:
//! 1. Each time is greater than all times created or received before.
//! 2. Each time is below the reserved time of this start, and not below that of the previous start.
//! 3. A new time is at most half of the clock bound ahead of the local clock and of the median of
//!    the other nodes' clocks. A received time is at most the clock bound ahead of the local clock.
//!
//! The caller saves the time that [`HybridClock::wanted_reservation`] returns, then calls
//! [`HybridClock::reserve`], and passes the last reserved time to the next start.

mod peers;

use std::fmt;

pub use peers::PeerClocks;

use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::CLOCK_RESERVE_MS;

/// First value of [`HybridClock::lead_ms`], in milliseconds.
///
/// It is shorter than a restart takes, so quick restarts do not move the clock ahead of the wall
/// clock.
const LEAD_MS_MIN: u64 = 10;

/// Time of a hybrid clock. The wall time is compared first, then the counter.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HybridTime {
    /// Milliseconds since the Unix epoch.
    pub wall: UnixMillis,
    /// Counter that orders the times within the same millisecond.
    pub logical: u32,
}

/// Reason why a clock did not create or accept a time. The clock is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClockRejection {
    /// The time is too far ahead of the local clock or of the other nodes' clocks.
    Ahead {
        /// Difference in milliseconds.
        ahead_ms: u64,
    },
    /// The time is not below the limit that the caller has saved on disk; see
    /// [`HybridClock::reserve`].
    Unreserved,
}

/// Clock of a node that creates unique, increasing times close to the wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HybridClock {
    /// Greatest time created or received since the start.
    latest: HybridTime,
    /// Limit of the times that the node could create before its last restart. New times are not
    /// below this limit, so no time repeats.
    previous_limit: UnixMillis,
    /// Wall time below which the clock may create times. The caller has saved it on disk.
    saved_limit: UnixMillis,
    /// Minimum distance between the next time and a new limit, in milliseconds.
    ///
    /// It grows if the clock follows a faster one and reaches its limit too soon.
    lead_ms: u64,
    /// Maximum difference between the clocks of two nodes, in milliseconds.
    bound_ms: u64,
}

impl HybridClock {
    /// Creates the clock of a node that starts.
    ///
    /// `bound_ms` is the maximum difference between the clocks of two nodes. `saved_limit` is the
    /// last time passed to [`HybridClock::reserve`] before this start, or 0 for the first start.
    #[must_use]
    pub fn new(bound_ms: u64, saved_limit: UnixMillis) -> Self {
        Self {
            latest: HybridTime::default(),
            previous_limit: saved_limit,
            saved_limit,
            lead_ms: LEAD_MS_MIN,
            bound_ms,
        }
    }

    /// Advances the clock to a time that was saved before the start, so that new times are greater.
    pub fn resume(&mut self, latest: HybridTime) {
        self.latest = self.latest.max(latest);
    }

    /// Creates the next time, which is greater than all times created or received before.
    ///
    /// `wall_clock` is the time on the local wall clock, and `peers_median` the median of the other
    /// nodes' wall clocks, or None if none is known.
    ///
    /// # Errors
    /// If the time would be too far ahead, or is not below the limit that was saved on disk.
    pub fn now(
        &mut self,
        wall_clock: UnixMillis,
        peers_median: Option<UnixMillis>,
    ) -> Result<HybridTime, ClockRejection> {
        let next = self.next_time(wall_clock);
        self.check_new_time(next, wall_clock, peers_median)?;

        // After a crash, the clock restarts at the saved limit, so a time beyond the limit could
        // repeat.
        if next.wall >= self.saved_limit {
            return Err(ClockRejection::Unreserved);
        }
        self.latest = next;
        Ok(next)
    }

    /// Advances the clock to a time received from another node, so that new times are greater.
    ///
    /// # Errors
    /// If the received time is too far ahead of the local clock.
    pub fn observe(
        &mut self,
        remote: HybridTime,
        wall_clock: UnixMillis,
    ) -> Result<(), ClockRejection> {
        self.check(remote, wall_clock)?;
        self.latest = self.latest.max(remote);
        Ok(())
    }

    /// Checks a time received from another node without advancing the clock.
    ///
    /// # Errors
    /// If the received time is too far ahead of the local clock.
    pub fn check(&self, remote: HybridTime, wall_clock: UnixMillis) -> Result<(), ClockRejection> {
        let ahead_ms = remote.wall.0.saturating_sub(wall_clock.0);
        if ahead_ms > self.bound_ms {
            return Err(ClockRejection::Ahead { ahead_ms });
        }
        Ok(())
    }

    /// Returns a new limit for the times that the clock creates, if it has nearly reached the
    /// current limit.
    ///
    /// The caller saves the limit on disk, then passes it to [`HybridClock::reserve`].
    ///
    /// Returns None while the local clock is wrong, so that it does not affect later starts.
    /// `peers_median` returns the median of the other nodes' clocks; it is called only if needed.
    #[must_use]
    pub fn wanted_reservation(
        &self,
        wall_clock: UnixMillis,
        peers_median: impl FnOnce() -> Option<UnixMillis>,
    ) -> Option<UnixMillis> {
        // The clock creates times only below the limit that is saved on disk. Request the next
        // limit early, when half of the reserved time has passed.
        let next = self.next_time(wall_clock);
        let needed_limit =
            wall_clock.after(CLOCK_RESERVE_MS / 2).max(next.wall.after(self.lead_ms / 2));
        if needed_limit < self.saved_limit {
            return None;
        }

        // A clock that is far ahead must not determine the limit, and so the times of later starts.
        if self.check_new_time(next, wall_clock, peers_median()).is_err() {
            return None;
        }

        // Stay only slightly ahead of the next hybrid time. Each restart continues at the limit, so
        // repeated restarts would otherwise push the clock further and further ahead.
        Some(wall_clock.after(CLOCK_RESERVE_MS).max(next.wall.after(self.lead_ms)))
    }

    /// Allows the clock to create times below `limit`. The caller has saved this limit on disk.
    ///
    /// After a restart, the clock continues at the limit, so times never repeat.
    pub fn reserve(&mut self, limit: UnixMillis) {
        // If the clock reached the old limit before the new one was saved, ask earlier next time.
        let was_limit_reached = self.latest.wall >= self.saved_limit;
        if was_limit_reached {
            self.lead_ms = (2 * self.lead_ms).min(CLOCK_RESERVE_MS);
        }
        self.saved_limit = self.saved_limit.max(limit);
    }

    /// Returns a wall time that is greater than that of every time created, also by earlier starts.
    ///
    /// After a clean stop, the next start may use this time in place of the last one passed to
    /// [`HybridClock::reserve`].
    #[must_use]
    pub fn first_unused_time(&self) -> UnixMillis {
        self.previous_limit.max(self.latest.wall.after(1))
    }

    /// Returns the greatest time created or received since the start.
    #[must_use]
    pub const fn latest(&self) -> HybridTime {
        self.latest
    }

    /// Returns the maximum difference between the clocks of two nodes, in milliseconds.
    #[must_use]
    pub const fn bound_ms(&self) -> u64 {
        self.bound_ms
    }

    /// Returns the next time, which may be too far ahead or above the saved limit.
    fn next_time(&self, wall_clock: UnixMillis) -> HybridTime {
        let wall = wall_clock.max(self.previous_limit);
        self.latest.next().max(HybridTime { wall, logical: 0 })
    }

    /// Checks that a new time is at most half of the clock bound ahead of the local clock and of
    /// the other nodes' clocks.
    fn check_new_time(
        &self,
        time: HybridTime,
        wall_clock: UnixMillis,
        peers_median: Option<UnixMillis>,
    ) -> Result<(), ClockRejection> {
        // Nodes reject times that are ahead of their clock by more than the bound. Allow only half
        // of the bound, because some clocks are behind the median.
        let earlier_clock = peers_median.map_or(wall_clock, |median| median.min(wall_clock));
        let ahead_ms = time.wall.0.saturating_sub(earlier_clock.0);
        if ahead_ms > self.bound_ms / 2 {
            return Err(ClockRejection::Ahead { ahead_ms });
        }
        Ok(())
    }
}

impl HybridTime {
    /// Returns the smallest time that is greater than this one.
    #[must_use]
    const fn next(self) -> Self {
        match self.logical.checked_add(1) {
            Some(logical) => Self { wall: self.wall, logical },
            None => Self { wall: self.wall.after(1), logical: 0 },
        }
    }

    /// Appends the time to `writer`.
    pub fn encode(self, writer: &mut Writer) {
        writer.unsigned(self.wall.0);
        writer.unsigned(u64::from(self.logical));
    }

    /// Reads the bytes that [`HybridTime::encode`] wrote.
    ///
    /// # Errors
    /// If the bytes are invalid.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let wall = UnixMillis(reader.unsigned("a wall time")?);
        let logical = reader.unsigned("a logical time")?;
        let logical = u32::try_from(logical).map_err(|_| reader.expected("a logical time"))?;
        Ok(Self { wall, logical })
    }
}

impl fmt::Display for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall.0, self.logical)
    }
}

impl fmt::Debug for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND_MS: u64 = 5_000;
    /// Median of the other nodes' clocks, while none is known.
    const NO_MEDIAN: fn() -> Option<UnixMillis> = || None;

    /// Returns the clock of a node that starts with this saved limit.
    fn clock(saved_limit: u64) -> HybridClock {
        HybridClock::new(BOUND_MS, UnixMillis(saved_limit))
    }

    #[test]
    fn full_counter_advances_the_wall_time() {
        let full = HybridTime { wall: UnixMillis(7), logical: u32::MAX };
        assert_eq!(full.next(), HybridTime { wall: UnixMillis(8), logical: 0 });
    }

    #[test]
    fn clock_creates_no_time_beyond_half_the_bound() {
        // The next time is 10,000 ms. With a bound of 5,000 ms, it may be at most 2,500 ms ahead of
        // the local clock and of the median of the others.
        for (wall_clock, peers_median, is_allowed) in [
            (10_000, None, true),
            (7_500, None, true),
            (7_499, None, false),
            (10_000, Some(7_500), true),
            (10_000, Some(7_499), false),
            (7_499, Some(20_000), false),
        ] {
            let mut clock = clock(10_000);
            let saved_limit = UnixMillis(20_000);
            clock.reserve(saved_limit);
            let before = clock.clone();
            let time = clock.now(UnixMillis(wall_clock), peers_median.map(UnixMillis));
            assert_eq!(time.is_ok(), is_allowed, "{wall_clock} {peers_median:?}");
            assert_eq!(clock != before, is_allowed, "a rejected time changes nothing");
        }
    }

    #[test]
    fn clock_rejects_received_time_beyond_the_bound() {
        let mut clock = clock(0);
        let at = |wall| HybridTime { wall: UnixMillis(wall), logical: 3 };
        clock.observe(at(15_000), UnixMillis(10_000)).expect("within the bound");
        let rejected = clock.observe(at(15_001), UnixMillis(10_000));
        assert_eq!(rejected, Err(ClockRejection::Ahead { ahead_ms: 5_001 }));
        assert_eq!(clock.latest(), at(15_000));
    }

    #[test]
    fn clean_stop_releases_only_unused_time() {
        // The previous start may have used any time below its saved limit.
        let mut clock = clock(10_000);
        assert_eq!(clock.first_unused_time(), UnixMillis(10_000));

        clock.reserve(UnixMillis(20_000));
        let last = clock.now(UnixMillis(12_000), None).expect("the time is below the limit");
        assert_eq!(last.wall, UnixMillis(12_000));
        assert_eq!(clock.first_unused_time(), UnixMillis(12_001));

        // The next start creates greater times, even if the wall clock was set back.
        let mut restarted = HybridClock::new(BOUND_MS, clock.first_unused_time());
        restarted.reserve(UnixMillis(20_000));
        let next = restarted.now(UnixMillis(11_000), None).expect("the time is below the limit");
        assert!(next > last);
    }

    #[test]
    fn quick_restarts_do_not_move_the_clock_ahead() {
        // Each start continues at the limit that the previous start has saved on disk.
        let mut saved_limit = UnixMillis(0);
        let mut last = HybridTime::default();
        for start in 0..500 {
            // Each start creates two times, saves a new limit if needed, and is then killed.
            let wall_clock = UnixMillis(100_000 + 20 * start);
            let mut clock = clock(saved_limit.0);
            for _ in 0..2 {
                if let Some(limit) = clock.wanted_reservation(wall_clock, NO_MEDIAN) {
                    clock.reserve(limit);
                    saved_limit = limit;
                }
                let next = clock.now(wall_clock, None).expect("the clock is not too far ahead");
                assert!(last < next && next.wall < saved_limit, "{next} after {last}");
                last = next;
            }
        }
    }

    #[test]
    fn clock_keeps_creating_times_while_another_clock_is_ahead() {
        // A clock that follows a faster one can reach its saved limit before the next limit is on
        // disk. It then rejects requests for times, and must learn to save limits earlier.
        for (ahead_ms, sync_ms) in [(900, 12), (1_100, 8), (1_100, 12), (2_000, 100)] {
            let mut clock = clock(0);
            // The limit that is being saved on disk, and the time at which this started.
            let mut unsaved_limit: Option<(UnixMillis, u64)> = None;
            let mut syncs = 0;
            let mut rejected = 0;
            for ms in 0..20_000 {
                // Another node, whose clock is ahead, sends a message every 10 ms.
                let wall_clock = UnixMillis(100_000 + ms);
                if ms % 10 == 0 {
                    let remote = HybridTime { wall: wall_clock.after(ahead_ms), logical: 0 };
                    clock.observe(remote, wall_clock).expect("within the bound");
                }

                // Saving a limit takes `sync_ms`. Until then, the previous limit applies.
                if let Some((limit, started_ms)) = unsaved_limit
                    && ms >= started_ms + sync_ms
                {
                    clock.reserve(limit);
                    unsaved_limit = None;
                }
                if unsaved_limit.is_none()
                    && let Some(limit) = clock.wanted_reservation(wall_clock, NO_MEDIAN)
                {
                    unsaved_limit = Some((limit, ms));
                    syncs += 1;
                }
                rejected += u64::from(clock.now(wall_clock, None).is_err());
            }

            // The clock learns to ask early enough, without saving limits all the time.
            let rejected_max = 10 * sync_ms + 100;
            let syncs_max = 20_000 / sync_ms;
            assert!(
                rejected < rejected_max && syncs < syncs_max,
                "{rejected} rejected, {syncs} syncs"
            );
        }
    }

    #[test]
    fn wrong_clock_reserves_no_time() {
        // The clock creates times only below a limit that is saved on disk. A new clock has none.
        let mut clock = clock(0);
        let now = UnixMillis(10_000);
        assert_eq!(clock.now(now, None), Err(ClockRejection::Unreserved));
        let limit = clock.wanted_reservation(now, NO_MEDIAN).expect("no limit is saved yet");
        assert_eq!(limit, UnixMillis(11_000));

        // A wall clock that is far ahead of the other nodes must not determine a limit.
        let wrong_clock = UnixMillis(99_000_000);
        let median_of_others = || Some(now);
        assert_eq!(clock.wanted_reservation(wrong_clock, median_of_others), None);

        // The clock asks for the next limit when half of the time until the current one has passed.
        clock.reserve(limit);
        assert!(clock.now(now, None).is_ok());
        assert_eq!(clock.wanted_reservation(now, NO_MEDIAN), None);
        let next_limit = clock.wanted_reservation(UnixMillis(10_500), NO_MEDIAN);
        assert_eq!(next_limit, Some(UnixMillis(11_500)));
    }
}
