//! Compares this node's wall clock with the clocks of the other voters.
//!
//! The leader timestamps all commands, so it needs a correct clock. A clock is *wrong* if the
//! clocks of a majority are close to each other and it is far from their median, the *agreed time*.

use super::Node;
use crate::clock::UnixMillis;
use crate::raft::clock::ClockLimits;
use crate::raft::{Now, RaftId};

/// Age, in election timeouts, after which a reading of another member's clock is ignored.
const CLOCK_READING_MAX_AGE_TIMEOUTS: u64 = 4;
/// Time, in election timeouts, for which a node stops campaigning after it finds its clock wrong.
///
/// The pause gives another node enough time for two election attempts.
const CAMPAIGN_PAUSE_TIMEOUTS: u64 = 4;

impl Node {
    /// Returns true if this node's wall clock is far from the time that a majority of the voters agree on.
    ///
    /// A node with a wrong clock neither leads nor campaigns.
    #[must_use]
    pub fn is_clock_wrong(&self, now: Now) -> bool {
        let Some(agreed_time) = self.agreed_time(now) else { return false };
        !self.are_clocks_close(agreed_time, now.wall)
    }

    /// Keeps this node from campaigning for a while, because it has found its wall clock wrong.
    pub(super) const fn pause_campaigning(&mut self, now: Now) {
        self.clock_found_wrong_ms = Some(now.monotonic_ms);
    }

    pub(super) fn was_clock_recently_wrong(&self, now: Now) -> bool {
        let Some(found_wrong_ms) = self.clock_found_wrong_ms else { return false };
        let pause_ms = CAMPAIGN_PAUSE_TIMEOUTS * self.options.election_ms();
        now.monotonic_ms - found_wrong_ms < pause_ms
    }

    /// Returns true if another member's clock is known to be close to the clocks of a majority.
    pub(super) fn has_correct_clock(&self, member: RaftId, now: Now) -> bool {
        let Some(member_time) = self.clocks.estimate(member, now) else { return false };
        let Some(agreed_time) = self.agreed_time(now) else { return false };
        self.are_clocks_close(member_time, agreed_time)
    }

    /// Returns the time on which the clocks of a majority of the voters agree.
    ///
    /// Clocks agree if they are close to each other, and their median counts as the time. Returns None
    /// if no such majority is known.
    pub(super) fn agreed_time(&self, now: Now) -> Option<UnixMillis> {
        let limits = ClockLimits {
            max_difference_ms: self.options.clock_bound_ms,
            max_reading_age_ms: CLOCK_READING_MAX_AGE_TIMEOUTS * self.options.election_ms(),
        };
        self.clocks.agreed_time(&self.voters(), self.id, limits, now)
    }

    const fn are_clocks_close(&self, one: UnixMillis, other: UnixMillis) -> bool {
        one.0.abs_diff(other.0) <= self.options.clock_bound_ms
    }
}
