//! Makes clocks wrong, and calculates how early or late keys may expire as a result.
//!
//! Keys expire by *log time*: the timestamps that the leader writes to the log. A new leader does
//! not trust its own clock, but takes the time on which the clocks of a majority agree. This time
//! is correct while fewer than half of the clocks are wrong. If no majority agrees, log time
//! continues from the last timestamp in the log. It then lags behind, and keys expire late.

use std::collections::BTreeMap;

use plimsoll::raft::AppliedCommand;

use super::RaftPart;
use crate::coverage::Situation;
use crate::promises::{ExpiryConditions, Violation, check_newest_timestamp};
use crate::world::events::HostIndex;
use crate::world::host::Host;
use crate::world::run::Injection;

/// Upper limit for a round trip, including delayed messages, in milliseconds.
const ROUND_TRIP_MAX_MS: u64 = 1_000;
/// Value for a clock lag without limit, in microseconds. It is small enough to add safely.
const UNLIMITED_LAG_US: u64 = u64::MAX / 4;

/// Record of the clock errors in a simulated cluster. They may make keys expire early or late.
#[derive(Debug, Default)]
pub(super) struct ClockErrors {
    /// True if half or more of the voters have ever had wrong clocks at the same time.
    pub had_too_many_wrong_clocks: bool,
    /// Last time at which a clock was wrong or has jumped, in microseconds.
    last_wrong_us: u64,
    /// Total time for which monotonic clocks have stood still, in microseconds.
    stopped_us: u64,
    /// True if the cluster has ever had a single voter, which must trust its own clock.
    had_single_voter: bool,
    /// Number of elections in which no majority of the voters' clocks agreed on the time.
    elections_without_agreed_time: u64,
    /// For each Raft term, how far the leader's timestamps may lag behind the true time, in
    /// microseconds.
    timestamp_lag_us_by_term: BTreeMap<u64, u64>,
}

impl ClockErrors {
    /// Returns how far a leader's timestamps may lag behind the simulator's clock, in microseconds.
    fn timestamp_lag_us(&self, term: u64) -> u64 {
        self.timestamp_lag_us_by_term.get(&term).copied().unwrap_or(UNLIMITED_LAG_US)
    }

    /// Returns true if clock errors may have made keys expire late.
    pub const fn may_have_delayed_expiry(&self) -> bool {
        self.had_too_many_wrong_clocks || self.elections_without_agreed_time > 0
    }
}

impl RaftPart<'_> {
    /// Makes the wall clock of a simulated host jump by `jump_ms` milliseconds.
    ///
    /// The jump is shortened if it would leave the cluster without a majority of correct clocks.
    pub(super) fn jump_clock(&mut self, index: HostIndex, jump_ms: i64) {
        if self.run.plan.has_unreliable_clocks() {
            return self.jump_clock_without_limit(index, jump_ms);
        }
        self.raft.clock_errors.last_wrong_us = self.run.now_us;
        if self.tolerates_wrong_clock_on(index) {
            self.hosts[index].clock.step(jump_ms);
            return;
        }

        // Otherwise, shorten the jump so that the error stays within the tolerance. We use only
        // half of the tolerance, because the clock may also drift.
        let error_max_ms = self.clock_tolerance_ms().cast_signed() / 2;
        let clock = &mut self.hosts[index].clock;
        let old_error_ms = clock.error_ms(self.run.now_us);
        let new_error_ms = (old_error_ms + jump_ms).clamp(-error_max_ms, error_max_ms);
        clock.step(new_error_ms - old_error_ms);
    }

    pub(crate) const fn record_stopped_clock(&mut self, stopped_ms: i64) {
        self.raft.clock_errors.stopped_us += stopped_ms.unsigned_abs() * 1_000;
    }

    /// Makes a wall clock jump, even if no majority of correct clocks remains.
    pub(crate) fn jump_clock_without_limit(&mut self, index: HostIndex, jump_ms: i64) {
        self.hosts[index].clock.step(jump_ms);
        self.raft.clock_errors.last_wrong_us = self.run.now_us;
        self.raft.clock_errors.had_too_many_wrong_clocks |= !self.has_majority_of_correct_clocks();
    }

    /// Sets the first wrong wall clock right, counted from the host `first`.
    pub(crate) fn set_clock_right(&mut self, first: HostIndex) -> Injection {
        let mut hosts = self.hosts.iter().cycle().skip(first.into()).take(self.hosts.len());
        let Some(host) = hosts.find(|it| self.has_wrong_clock(it)) else {
            return Injection::Skipped;
        };
        self.jump_clock_without_limit(host.index, -host.clock.error_ms(self.run.now_us));
        Injection::Done
    }

    /// Returns true if the cluster can tolerate a wrong clock on this node.
    ///
    /// A majority of the voters must keep correct clocks.
    fn tolerates_wrong_clock_on(&self, index: HostIndex) -> bool {
        // Count this node's clock as wrong. The wrong clocks must then still be a minority.
        let other_hosts = self.hosts.iter().filter(|host| host.index != index);
        let wrong_clocks = 1 + other_hosts.filter(|host| self.has_wrong_clock(host)).count();
        let voter_count = match self.raft.checker.membership.voters().count() {
            // Before the bootstrap there are no voters, so we use the planned cluster size.
            0 => self.initial_member_count(),
            count => count,
        };
        2 * wrong_clocks < voter_count
    }

    fn has_wrong_clock(&self, host: &Host) -> bool {
        host.clock.error_ms(self.run.now_us).unsigned_abs() > self.clock_tolerance_ms()
    }

    /// Returns how far a wall clock may be off and still count as correct, in milliseconds.
    fn clock_tolerance_ms(&self) -> u64 {
        self.run.plan.clock_bound_ms / 4
    }

    /// Records how far a new leader's timestamps may lag behind the true time.
    pub(super) fn record_leader_timestamp_lag(&mut self, leader: HostIndex, term: u64) {
        // If a majority of the clocks agree, the new leader adopts their time and has no lag.
        let node = self.hosts[leader].node().expect("the leader is running");
        let did_clocks_agree = !node.status().was_elected_while_clocks_disagreed;
        if did_clocks_agree {
            self.raft.clock_errors.timestamp_lag_us_by_term.insert(term, 0);
            return;
        }

        // Otherwise, the leader continues from the last timestamp in the log. It inherits the
        // previous leader's lag, and the checker adds the time that has passed since.
        let previous_leader =
            self.raft.clock_errors.timestamp_lag_us_by_term.range(..term).next_back();
        let previous_lag_us = previous_leader.map_or(0, |(_term, lag_us)| *lag_us);
        let lag_us = self.raft.checker.expiry.tolerated_lag_us(previous_lag_us, self.run.now_us);
        self.raft.clock_errors.timestamp_lag_us_by_term.insert(term, lag_us);

        self.raft.clock_errors.elections_without_agreed_time += 1;
        self.run.coverage.count_situation(Situation::ClockUnresolved);
    }

    /// Checks that no timestamp in a node's log comes from a single wrong clock.
    pub(super) fn check_timestamps(&mut self, index: HostIndex) -> Result<(), Violation> {
        let errors = &mut self.raft.clock_errors;
        errors.had_single_voter |= self.raft.checker.membership.voters().count() == 1;
        let Some(node) = self.hosts[index].node().filter(|_| !errors.had_single_voter) else {
            return Ok(());
        };
        let leads_ms = self.hosts.iter().map(|host| host.clock.highest_lead_ms());
        check_newest_timestamp(node, self.run.now_us, leads_ms)
    }

    /// Checks that a command expires keys neither too early nor too late.
    ///
    /// Returns true if the command expires a key that an earlier leader wrote.
    pub(super) fn check_key_expiry(&mut self, applied: &AppliedCommand) -> Result<bool, Violation> {
        // Too many wrong clocks can put wrong timestamps in the log. Remember that, so that the
        // check below tolerates them for the rest of the run.
        if !self.has_majority_of_correct_clocks() {
            self.raft.clock_errors.had_too_many_wrong_clocks = true;
        }

        if self.hosts.iter().any(|host| self.has_wrong_clock(host)) {
            self.raft.clock_errors.last_wrong_us = self.run.now_us;
        }

        // A key's time to live starts when its command is proposed, which is now at the latest.
        let now_us = self.run.now_us;
        let proposed_us = self.raft.checker.raft.proposed_us(applied.index, applied.term);
        let conditions = ExpiryConditions {
            now_us,
            proposed_us: proposed_us.unwrap_or(now_us),
            term: applied.term,

            clocks_right_since_us: self.raft.clock_errors.last_wrong_us,
            clocks_stopped_us: self.raft.clock_errors.stopped_us,
            right_clocks_skew_us: 2 * self.clock_tolerance_ms() * 1_000,
            leader_clock_error_max_us: self.leader_clock_error_max_us(),
            elections_without_agreed_time: self.raft.clock_errors.elections_without_agreed_time,
            timestamp_lag_us: self.raft.clock_errors.timestamp_lag_us(applied.term),
        };
        self.raft.checker.expiry.check_applied(applied, conditions)
    }

    fn has_majority_of_correct_clocks(&self) -> bool {
        let membership = &self.raft.checker.membership;
        let voter_hosts = membership.voters().filter_map(|id| self.hosts.with_id(id));
        let wrong_clocks = voter_hosts.filter(|host| self.has_wrong_clock(host)).count();
        wrong_clocks == 0 || 2 * wrong_clocks < membership.voters().count()
    }

    /// Returns the maximum error of a new leader's time, in microseconds, or None if unlimited.
    fn leader_clock_error_max_us(&self) -> Option<u64> {
        // Without a majority of correct clocks, the leader's time may be arbitrarily wrong.
        if self.raft.clock_errors.had_too_many_wrong_clocks {
            return None;
        }

        // Otherwise, the leader takes its time from a clock that is close to a correct one. It
        // reads that clock over the network, which adds up to one round trip.
        let correct_clock_error_max_ms = self.clock_tolerance_ms();
        let clock_difference_max_ms = self.run.plan.clock_bound_ms;
        Some((correct_clock_error_max_ms + clock_difference_max_ms + ROUND_TRIP_MAX_MS) * 1_000)
    }
}
