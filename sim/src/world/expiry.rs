//! Makes clocks wrong, and calculates how early or late keys may expire as a result.
//!
//! Keys expire by *log time*: the timestamps that the leader writes to the log. A new leader does
//! not trust its own clock, but takes the time on which the clocks of a majority agree. This time
//! is correct while fewer than half of the clocks are wrong. If no majority agrees, log time
//! continues from the last timestamp in the log. It then lags behind, and keys expire late.

use std::collections::BTreeMap;

use plimsoll::raft::AppliedCommand;

use super::{Host, HostIndex, World};
use crate::coverage::Situation;
use crate::invariants::ExpiryConditions;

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
    /// Returns true if wrong clocks may have kept keys from expiring on time.
    pub const fn may_have_delayed_expiry(&self) -> bool {
        self.has_lost_correct_majority || self.elections_without_agreed_time > 0
    }
}

impl World {
    /// Makes the wall clock of a host jump by `jump_ms` milliseconds.
    ///
    /// The jump is shortened if half of the voters would otherwise have a wrong clock.
    pub(super) fn jump_clock(&mut self, index: HostIndex, jump_ms: i64) {
        let may_become_wrong = self.tolerates_wrong_clock_on(index);
        // Use only half of the tolerance, because the clock may also drift.
        let error_max_ms = self.clock_tolerance_ms() / 2;
        let clock = &mut self.hosts[index].clock;
        if may_become_wrong {
            clock.step(jump_ms);
        } else {
            let old_error_ms = clock.error_ms(self.run.now_us);
            let new_error_ms = (old_error_ms + jump_ms).clamp(-error_max_ms, error_max_ms);
            clock.step(new_error_ms - old_error_ms);
        }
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

    /// Records how far the timestamps of a new leader may lag behind the true time.
    pub(super) fn record_max_timestamp_lag(&mut self, leader: HostIndex, term: u64) {
        let node = self.hosts[leader].node().expect("the leader is running");
        let lag_us_by_term = &mut self.clock_errors.timestamp_lag_us_by_term;

        // A new leader takes its time from a majority of agreeing clocks, and then has no lag.
        let do_clocks_agree = !node.status().clock_unresolved;
        if do_clocks_agree {
            lag_us_by_term.insert(term, 0);
            return;
        }
        self.clock_errors.elections_without_agreed_time += 1;
        self.run.coverage.count_situation(Situation::ClockUnresolved);

        // Without such a majority, the leader continues from the last timestamp in the log. So it
        // inherits the previous leader's lag, and the expiry checker must tolerate even more.
        let previous_term = lag_us_by_term.range(..term).next_back();
        let previous_lag_us = previous_term.map_or(0, |(_, lag_us)| *lag_us);
        let lag_us = self.checker.expiry.tolerated_lag_us(previous_lag_us, self.run.now_us);
        lag_us_by_term.insert(term, lag_us);
    }

    /// Collects the times and clock errors that decide how early or late a command may expire keys.
    pub(super) fn expiry_conditions(&mut self, applied: &AppliedCommand) -> ExpiryConditions {
        // Once too many clocks have been wrong, the error of the leader's clock has no limit.
        if !self.has_majority_of_correct_clocks() {
            self.clock_errors.has_lost_correct_majority = true;
        }
        let errors = &self.clock_errors;
        let leader_clock_error_max_us = if errors.has_lost_correct_majority {
            None
        } else {
            Some(self.leader_clock_error_max_us())
        };

        // From these values, the checker calculates how early or late the command may expire keys.
        let proposed_us = self.checker.raft.proposed_us(applied.index, applied.term);
        let timestamp_lag_us = errors.timestamp_lag_us_by_term.get(&applied.term).copied();
        ExpiryConditions {
            now_us: self.run.now_us,
            proposed_us: proposed_us.unwrap_or(self.run.now_us),
            term: applied.term,
            leader_clock_error_max_us,
            elections_without_agreed_time: errors.elections_without_agreed_time,
            timestamp_lag_us: timestamp_lag_us.unwrap_or(UNLIMITED_LAG_US),
        }
    }

    fn has_majority_of_correct_clocks(&self) -> bool {
        let membership = &self.checker.membership;
        let voter_hosts = membership.voters().filter_map(|id| self.hosts.with_id(id));
        let wrong_clocks = voter_hosts.filter(|host| self.has_wrong_clock(host)).count();
        wrong_clocks == 0 || 2 * wrong_clocks < membership.voters().count()
    }

    /// Returns how wrong a new leader's time can be, in microseconds, provided that most clocks are correct.
    fn leader_clock_error_max_us(&self) -> u64 {
        // The leader uses the time of a majority of agreeing clocks. At least one is correct.
        let correct_clock_error_ms = self.clock_tolerance_ms().unsigned_abs();
        let agreeing_clocks_spread_ms = self.run.plan.clock_bound_ms;
        (correct_clock_error_ms + agreeing_clocks_spread_ms + ROUND_TRIP_MAX_MS) * 1_000
    }
}
