//! Compares this node's wall clock with the clocks of the other voters.
//!
//! The leader timestamps all commands, so it needs a correct clock. A clock is *wrong* if the
//! clocks of a majority are close to each other and it is far from their median, the *agreed time*.

use super::Node;
use crate::core::raft::clock::{ClockLimits, WallClocks};
use crate::core::raft::{Now, RaftId};
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::crossed;

/// The time that another member has reported stays usable for this many election timeouts.
const CLOCK_READING_MAX_AGE_TIMEOUTS: u64 = 4;
/// A node with a wrong wall clock starts no election for this many election timeouts.
///
/// The pause gives another node enough time for two election attempts.
const CAMPAIGN_PAUSE_TIMEOUTS: u64 = 4;

impl Node {
    /// Returns true if this node's wall clock is far from the time that a majority of the voters
    /// agree on.
    ///
    /// A node with a wrong clock gives up leadership, and does not run for election.
    #[must_use]
    pub fn is_clock_wrong(&self, now: Now) -> bool {
        let Some(agreed_time) = self.agreed_time(now) else { return false };
        !self.are_clocks_close(agreed_time, now.wall)
    }

    /// Keeps this node from running for election for a while. Called when its wall clock is wrong.
    pub(super) const fn pause_campaigning(&mut self, now: Now) {
        self.clock_found_wrong_ms = Some(now.monotonic_ms);
    }

    pub(super) fn was_clock_recently_wrong(&self, now: Now) -> bool {
        let Some(found_wrong_ms) = self.clock_found_wrong_ms else { return false };
        let pause_ms = CAMPAIGN_PAUSE_TIMEOUTS * self.options.election_ms();
        !crossed!(CAMPAIGN_PAUSE_TIMEOUTS, now.monotonic_ms - found_wrong_ms >= pause_ms)
    }

    /// Returns true if the wall clock of `member` is known to be close to the clocks of a majority.
    pub(super) fn has_correct_clock(&self, member: RaftId, now: Now) -> bool {
        let Some(member_time) = self.clocks.estimate(member, now) else { return false };
        let Some(agreed_time) = self.agreed_time(now) else { return false };
        self.are_clocks_close(member_time, agreed_time)
    }

    /// Returns true if the wall clock of `member` is known to be far from the clocks of a majority.
    pub(super) fn has_wrong_clock(&self, member: RaftId, now: Now) -> bool {
        let times = self.clocks.estimate(member, now).zip(self.agreed_time(now));
        times.is_some_and(|(member_time, agreed)| !self.are_clocks_close(member_time, agreed))
    }

    /// Returns the current time according to a majority of the voters.
    ///
    /// Looks for a majority whose wall clocks are close to each other, and returns the median of
    /// these clocks. Returns None if no such majority is known.
    pub(super) fn agreed_time(&self, now: Now) -> Option<UnixMillis> {
        // A reading that is just one bound off, as from a delayed message, can agree with some right
        // clocks and not with others. It must not make those others look wrong.
        let closely_agreed =
            self.compare_clocks(self.options.clock_bound_ms / 2, now).agreed_time();
        closely_agreed.or_else(|| self.wall_clocks(now).agreed_time())
    }

    pub(super) fn wall_clocks(&self, now: Now) -> WallClocks {
        self.compare_clocks(self.options.clock_bound_ms, now)
    }

    fn compare_clocks(&self, max_difference_ms: u64, now: Now) -> WallClocks {
        let limits = ClockLimits {
            max_difference_ms,
            max_reading_age_ms: CLOCK_READING_MAX_AGE_TIMEOUTS * self.options.election_ms(),
        };
        self.clocks.compare(&self.voters(), self.id, limits, now)
    }

    const fn are_clocks_close(&self, one: UnixMillis, other: UnixMillis) -> bool {
        one.0.abs_diff(other.0) <= self.options.clock_bound_ms
    }
}
