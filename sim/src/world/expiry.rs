//! Makes clocks wrong, and calculates how early or late keys may expire as a result.
//!
//! Keys expire by *log time*: the timestamps that the leader writes to the log. A new leader does
//! not trust its own clock, but takes the time on which the clocks of a majority agree. This time
//! is correct while fewer than half of the clocks are wrong. If no majority agrees, log time
//! continues from the last timestamp in the log. It then lags behind, and keys expire late.

use std::collections::BTreeMap;

use plimsoll::raft::{AppliedCommand, Node};

use super::{Host, HostIndex, World};
use crate::coverage::Situation;
use crate::invariants::{ExpiryConditions, Violation};

/// Upper limit for a round trip, including delayed messages, in milliseconds.
const ROUND_TRIP_MAX_MS: u64 = 1_000;
/// Stands for an unlimited lag in microseconds. Small enough that sums do not overflow.
const UNLIMITED_LAG_US: u64 = u64::MAX / 4;

/// Record of how wrong clocks have affected the cluster, to decide how early or late keys may expire.
#[derive(Debug, Default)]
pub(super) struct ClockErrors {
    /// True if half or more of the voters have had a wrong clock at the same time.
    has_lost_correct_majority: bool,
    /// Number of elections in which no majority of clocks agreed on the current time.
    elections_without_agreed_time: u64,
    /// For each term, how far the leader's timestamps may lag behind the true time, in microseconds.
    timestamp_lag_us_by_term: BTreeMap<u64, u64>,
}

impl ClockErrors {
    /// Returns how far the timestamps of the last leader before `term` may lag, in microseconds.
    fn lag_us_before_term(&self, term: u64) -> u64 {
        let previous_leader = self.timestamp_lag_us_by_term.range(..term).next_back();
        previous_leader.map_or(0, |(_term, lag_us)| *lag_us)
    }

    /// Returns how far the timestamps of a term's leader may lag, in microseconds.
    fn lag_us_in_term(&self, term: u64) -> u64 {
        // If we have no record of the term, we allow any lag.
        self.timestamp_lag_us_by_term.get(&term).copied().unwrap_or(UNLIMITED_LAG_US)
    }

    /// Returns true if wrong clocks may have kept keys from expiring on time.
    pub const fn may_have_delayed_expiry(&self) -> bool {
        self.has_lost_correct_majority || self.elections_without_agreed_time > 0
    }
}

impl World {
    /// Makes the wall clock of a host jump by `jump_ms` milliseconds, or less if necessary.
    pub(super) fn jump_clock(&mut self, index: HostIndex, jump_ms: i64) {
        // A clock counts as wrong if its error exceeds a tolerance. The cluster only has to cope
        // with wrong clocks on a minority of the voters. If one more wrong clock still leaves a
        // correct majority, we make the full jump.
        if self.tolerates_wrong_clock_on(index) {
            self.hosts[index].clock.step(jump_ms);
            return;
        }

        // Otherwise, shorten the jump so that the error stays within the tolerance. We use only
        // half of the tolerance, because the clock may also drift.
        let error_max_ms = self.clock_tolerance_ms() / 2;
        let clock = &mut self.hosts[index].clock;
        let old_error_ms = clock.error_ms(self.run.now_us);
        let new_error_ms = (old_error_ms + jump_ms).clamp(-error_max_ms, error_max_ms);
        clock.step(new_error_ms - old_error_ms);
    }

    /// Returns true if a majority of the voters would still have correct clocks if this node's clock were
    /// wrong.
    fn tolerates_wrong_clock_on(&self, index: HostIndex) -> bool {
        let other_hosts = self.hosts.iter().filter(|host| host.index != index);
        let wrong_clocks = 1 + other_hosts.filter(|host| self.has_wrong_clock(host)).count();
        let voter_count = match self.checker.membership.voters().count() {
            // The cluster is not bootstrapped yet.
            0 => self.initial_member_count(),
            count => count,
        };
        2 * wrong_clocks < voter_count
    }

    fn has_wrong_clock(&self, host: &Host) -> bool {
        host.clock.error_ms(self.run.now_us).abs() > self.clock_tolerance_ms()
    }

    /// Returns the error up to which a wall clock counts as correct, in milliseconds.
    fn clock_tolerance_ms(&self) -> i64 {
        (self.run.plan.clock_bound_ms / 4).cast_signed()
    }

    pub(super) fn record_leader_timestamp_lag(&mut self, leader: HostIndex, term: u64) {
        // A leader writes timestamps to the log, and they may lag behind the true time. If most
        // clocks agreed at its election, the leader starts from the agreed time, and has no lag.
        let node = self.hosts[leader].node().expect("the leader is running");
        if has_found_agreeing_clocks(node) {
            self.clock_errors.timestamp_lag_us_by_term.insert(term, 0);
            return;
        }
        self.clock_errors.elections_without_agreed_time += 1;
        self.run.coverage.count_situation(Situation::ClockUnresolved);

        // Without an agreed time, the leader counts on from the previous leader's last timestamp.
        // So it inherits the previous lag, and `tolerated_lag_us` adds the time that has passed
        // since that timestamp.
        let previous_lag_us = self.clock_errors.lag_us_before_term(term);
        let lag_us = self.checker.expiry.tolerated_lag_us(previous_lag_us, self.run.now_us);
        self.clock_errors.timestamp_lag_us_by_term.insert(term, lag_us);
    }

    /// Checks that a command expires keys neither too early nor too late.
    ///
    /// Returns true if the command expires a key that was written under an earlier leader.
    pub(super) fn check_key_expiry(&mut self, applied: &AppliedCommand) -> Result<bool, Violation> {
        // If too many clocks are wrong, a leader may adopt a wrong time. Its timestamps stay in the
        // log, so we remember this for the rest of the run.
        if !self.has_majority_of_correct_clocks() {
            self.clock_errors.has_lost_correct_majority = true;
        }

        // Wrong clocks make keys expire early or late, so the checker must know the clock errors.
        let conditions = self.expiry_conditions(applied);
        self.checker.expiry.check_applied(applied, conditions)
    }

    /// Collects the times and clock errors that decide how early or late a command may expire keys.
    fn expiry_conditions(&self, applied: &AppliedCommand) -> ExpiryConditions {
        // A key's time to live starts when its command is proposed. If we have no record of the
        // proposal, we use the current time, which is the latest possible one.
        let now_us = self.run.now_us;
        let recorded_proposal_us = self.checker.raft.proposed_us(applied.index, applied.term);
        ExpiryConditions {
            now_us,
            proposed_us: recorded_proposal_us.unwrap_or(now_us),
            term: applied.term,

            // Keys expire by the leader's time, so these errors make them expire early or late.
            leader_clock_error_max_us: self.leader_clock_error_max_us(),
            elections_without_agreed_time: self.clock_errors.elections_without_agreed_time,
            timestamp_lag_us: self.clock_errors.lag_us_in_term(applied.term),
        }
    }

    fn has_majority_of_correct_clocks(&self) -> bool {
        let membership = &self.checker.membership;
        let voter_hosts = membership.voters().filter_map(|id| self.hosts.with_id(id));
        let wrong_clocks = voter_hosts.filter(|host| self.has_wrong_clock(host)).count();
        wrong_clocks == 0 || 2 * wrong_clocks < membership.voters().count()
    }

    /// Returns how wrong a new leader's time can be in microseconds, or None if there is no limit.
    fn leader_clock_error_max_us(&self) -> Option<u64> {
        // A new leader adopts the time on which a majority of the clocks agree. If half of the
        // clocks have ever been wrong at once, that time may be arbitrarily wrong.
        if self.clock_errors.has_lost_correct_majority {
            return None;
        }

        // Otherwise, at least one of the agreeing clocks is correct, and the others are close to
        // it. Reading the clocks over the network adds up to one round trip.
        let correct_clock_error_ms = self.clock_tolerance_ms().unsigned_abs();
        let agreeing_clocks_spread_ms = self.run.plan.clock_bound_ms;
        Some((correct_clock_error_ms + agreeing_clocks_spread_ms + ROUND_TRIP_MAX_MS) * 1_000)
    }
}

/// Returns true if a majority of the voters' clocks agreed on the time at a leader's election.
fn has_found_agreeing_clocks(leader: &Node) -> bool {
    !leader.status().clock_unresolved
}
