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
    /// Returns true if wrong clocks may have kept keys from expiring on time.
    pub const fn may_have_delayed_expiry(&self) -> bool {
        self.has_lost_correct_majority || self.elections_without_agreed_time > 0
    }
}

/// Facts about the keys that a command has expired, for the coverage report.
pub(super) struct ExpiredKeys {
    /// True if one of the keys was written under an earlier leader than the command.
    pub has_key_of_earlier_leader: bool,
}

impl World {
    /// Makes the wall clock of a host jump by `jump_ms` milliseconds, or less if necessary.
    pub(super) fn jump_clock(&mut self, index: HostIndex, jump_ms: i64) {
        // A clock counts as wrong if its error exceeds a tolerance. The cluster only has to cope
        // with wrong clocks on a minority of the voters. If it can take this one, jump all the way.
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

    pub(super) fn record_max_timestamp_lag(&mut self, leader: HostIndex, term: u64) {
        // Keys expire by the timestamps that the leader writes to the log. To check expiry later,
        // we record how far the timestamps of this new leader may lag behind the true time.
        let node = self.hosts[leader].node().expect("the leader is running");
        let lag_us_by_term = &mut self.clock_errors.timestamp_lag_us_by_term;

        // At its election, a leader compares the clocks of the voters. If a majority of the clocks
        // agree, its timestamps start from their time, and there is no lag.
        if has_found_agreeing_clocks(node) {
            lag_us_by_term.insert(term, 0);
            return;
        }
        self.clock_errors.elections_without_agreed_time += 1;
        self.run.coverage.count_situation(Situation::ClockUnresolved);

        // Otherwise, it continues from the last timestamp in the log, as if no time had passed. For
        // example, if that timestamp lagged by 2 s and was written 3 s ago, the lag is now 5 s. The
        // expiry checker knows when the last command was applied, and adds a safety margin.
        let previous_term = lag_us_by_term.range(..term).next_back();
        let previous_lag_us = previous_term.map_or(0, |(_term, lag_us)| *lag_us);
        let lag_us = self.checker.expiry.tolerated_lag_us(previous_lag_us, self.run.now_us);
        lag_us_by_term.insert(term, lag_us);
    }

    /// Checks that a command expires keys neither too early nor too late.
    pub(super) fn check_key_expiry(
        &mut self,
        applied: &AppliedCommand,
    ) -> Result<ExpiredKeys, Violation> {
        // If too many clocks are wrong, a leader may adopt a wrong time. Its timestamps stay in the
        // log, so we remember this for the rest of the run.
        if !self.has_majority_of_correct_clocks() {
            self.clock_errors.has_lost_correct_majority = true;
        }

        // The checker allows for the clock errors so far. It also reports one rare case.
        let conditions = self.expiry_conditions(applied);
        let has_key_of_earlier_leader = self.checker.expiry.check_applied(applied, conditions)?;
        Ok(ExpiredKeys { has_key_of_earlier_leader })
    }

    /// Collects the times and clock errors that decide how early or late a command may expire keys.
    fn expiry_conditions(&self, applied: &AppliedCommand) -> ExpiryConditions {
        // Keys expire by the timestamps that leaders write to the log, so the expiry checker must
        // know how wrong those can be. A new leader adopts the time on which most clocks agree. The
        // error of that time has a limit only if a majority of the clocks has always been correct.
        let errors = &self.clock_errors;
        let leader_clock_error_max_us = if errors.has_lost_correct_majority {
            None
        } else {
            Some(self.leader_clock_error_max_us())
        };

        // If the clocks don't agree at an election, the leader continues from the last timestamp in
        // the log, and so lags behind the true time. We've counted such elections, and recorded the
        // lag of each term. If we have no record of the command's term, we allow any lag.
        let elections_without_agreed_time = errors.elections_without_agreed_time;
        let recorded_lag_us = errors.timestamp_lag_us_by_term.get(&applied.term).copied();
        let timestamp_lag_us = recorded_lag_us.unwrap_or(UNLIMITED_LAG_US);

        let proposed_us = self.checker.raft.proposed_us(applied.index, applied.term);
        ExpiryConditions {
            now_us: self.run.now_us,
            proposed_us: proposed_us.unwrap_or(self.run.now_us),
            term: applied.term,
            leader_clock_error_max_us,
            elections_without_agreed_time,
            timestamp_lag_us,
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

/// Returns true if a majority of the voters' clocks agreed on the time at a leader's election.
fn has_found_agreeing_clocks(leader: &Node) -> bool {
    !leader.status().clock_unresolved
}
