//! Promises of expiry: entries expire in the order of their deadlines, and on time.
//!
//! The state machine compares deadlines with *log time*, the timestamp of the newest command. At
//! its election, a leader takes an *anchor*: the time on which the clocks of a majority agree. Log
//! time then advances from the anchor with the leader's monotonic clock. A leader that finds no
//! such majority continues from the last log time, which then lags behind.
//!
//! The limits for early and late expiry are in simulator time, which is exact. They apply while
//! fewer than half of the voters have wrong clocks. An anchor is then wrong by at most the clock
//! bound, the normal error of a right clock and a round trip. Two anchors affect an entry: that of
//! the leader that wrote it, and that of the leader that expires it. An entry that has lived only
//! under right clocks has a tighter limit for early expiry, which applies in every run.

pub(super) mod correct_timestamps;
pub(super) mod exact_deadline;
pub(super) mod expiry_order;
pub(super) mod not_early;
pub(super) mod not_late;

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::entry::EventKind;
use plimsoll::kv::{KeyEvent, QualifiedKey};
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};
use crate::trace::Seconds;
use not_late::{CLOCK_DISAGREEMENT_DELAY_US, LeaderlessTime};

/// Largest drift of a simulated clock, in percent.
const DRIFT_PERCENT_MAX: u64 = 2;

/// Checks that entries with a time to live expire in order and on time.
#[derive(Debug, Default)]
pub(crate) struct ExpiryChecker {
    expiring_entries: BTreeMap<QualifiedKey, ExpiringEntry>,
    /// Simulator time at which the last command was applied, in microseconds.
    last_command_us: u64,
    last_term: u64,
    leaderless: LeaderlessTime,
}

/// Key-value entry that will expire: when it was written, and how long it should live.
#[derive(Clone, Copy, Debug)]
struct ExpiringEntry {
    deadline: UnixMillis,
    ttl_us: u64,
    /// Simulator time at which the write was proposed, in microseconds.
    proposed_us: u64,
    /// Log index of the write.
    index: u64,
    /// Simulator time at which the first node applied the entry's write, in microseconds.
    written_at_us: u64,
    /// Term of the leader that gave the write its timestamp.
    write_term: u64,
    /// Total time that the cluster had spent without a leader when this entry was written.
    leaderless_at_write: LeaderlessTime,
    /// Maximum lag of the write's timestamp behind the true time, in microseconds.
    timestamp_lag_us: u64,
}

/// Times and clock errors of an applied command, for checking that it expires entries on time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryConditions {
    /// Current simulator time in microseconds.
    pub now_us: u64,
    /// Simulator time at which the command was proposed, in microseconds.
    pub proposed_us: u64,
    /// Term in which the command was proposed.
    pub term: u64,
    /// Simulator time since which all clocks have been right, in microseconds.
    pub clocks_right_since_us: u64,
    /// Largest difference between two right clocks, in microseconds.
    pub right_clocks_skew_us: u64,
    /// Maximum error of a newly elected leader's clock, in microseconds.
    ///
    /// None if the error is unbounded, because too many voters have had wrong clocks.
    pub leader_clock_error_max_us: Option<u64>,
    /// Total time for which monotonic clocks have stood still, in microseconds. It may count for no TTL.
    pub clocks_stopped_us: u64,
    /// Number of elections at which the voters' clocks disagreed.
    pub elections_without_agreed_time: u64,
    /// Maximum lag of the leader's timestamps behind the true time, in microseconds.
    ///
    /// If the clocks disagree at its election, a leader resumes from the last timestamp in the log.
    pub timestamp_lag_us: u64,
}

impl ExpiryChecker {
    /// Checks the deadlines that a command sets and the entries that it expires. Call it only once.
    ///
    /// Returns true if an expired entry was written in an earlier term.
    pub fn check_applied(
        &mut self,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<bool, Violation> {
        // A long gap between two commands suggests a time without a leader, which delays expiry.
        self.leaderless.record_gap(conditions.now_us - self.last_command_us);
        self.last_command_us = conditions.now_us;

        if std::mem::replace(&mut self.last_term, conditions.term) != conditions.term {
            self.check_downtime_counts(applied, conditions)?;
        }

        let mut previous_deadline = None;
        let mut has_expired_entry_of_older_term = false;
        for event in key_events(applied) {
            // An entry must expire on time, and in the order of the deadlines.
            if event.kind == EventKind::Expire {
                let tracked = self.expiring_entries.get(&event.key);
                let entry = expiry_order::check_deadline_has_passed(&event.key, tracked, applied)?;
                self.check_lifetime(&event.key, entry, applied.index, conditions)?;
                expiry_order::check_order(&event.key, entry.deadline, previous_deadline, applied)?;
                previous_deadline = Some(entry.deadline);
                has_expired_entry_of_older_term |= entry.write_term < conditions.term;
            }

            // The history checks whether an increment has kept a deadline, or its lack of one, rightly.
            let tracked = self.expiring_entries.get(&event.key).map(|entry| entry.deadline);
            if applied.command.action.increment().is_some_and(|(_, it)| it.keeps_deadline)
                && event.record.as_ref().is_some_and(|record| record.deadline == tracked)
            {
                continue;
            }

            // A written entry must have the right deadline. Remember it for the checks above.
            exact_deadline::check_event(event, applied)?;
            self.track_deadline(event, applied, conditions);
        }
        Ok(has_expired_entry_of_older_term)
    }

    /// Returns a key that has this deadline, and the log index of its write.
    pub fn key_with_deadline(&self, deadline: UnixMillis) -> Option<(&QualifiedKey, u64)> {
        let mut entries = self.expiring_entries.iter();
        let (key, entry) = entries.find(|(_, entry)| entry.deadline == deadline)?;
        Some((key, entry.index))
    }

    /// Returns how far a new leader's timestamps may lag if the clocks disagreed at its election.
    pub const fn tolerated_lag_us(&self, previous_term_lag_us: u64, now_us: u64) -> u64 {
        // The leader continues from the timestamp of the last command.
        let since_last_command_us = now_us - self.last_command_us;
        previous_term_lag_us + CLOCK_DISAGREEMENT_DELAY_US + since_last_command_us
    }

    fn check_downtime_counts(
        &self,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<(), Violation> {
        let clock_errors_us = match conditions.leader_clock_error_max_us {
            // A leader without an agreed time records its downtime as a lag, which later leaders keep.
            Some(_) if conditions.elections_without_agreed_time > 0 => return Ok(()),
            Some(_) if conditions.clocks_right_since_us == 0 => conditions.right_clocks_skew_us,
            Some(error_us) => 2 * error_us,
            None => return Ok(()),
        };
        let mut alive =
            self.expiring_entries.iter().filter(|(_, it)| it.deadline > applied.log_time);
        alive.try_for_each(|(key, entry)| {
            not_late::check_survivor(&Lifetime {
                key,
                entry,
                index: applied.index,
                conditions,
                clock_errors_us,
            })
        })
    }

    fn check_lifetime(
        &self,
        key: &QualifiedKey,
        entry: &ExpiringEntry,
        index: u64,
        conditions: ExpiryConditions,
    ) -> Result<(), Violation> {
        // While all clocks are right, it does not matter what they did before the write.
        if conditions.clocks_right_since_us < entry.proposed_us {
            let entry = &ExpiringEntry { timestamp_lag_us: 0, ..*entry };
            let clock_errors_us = conditions.right_clocks_skew_us;
            not_early::check(&Lifetime { key, entry, index, conditions, clock_errors_us })?;
        }

        // If too many clocks are wrong, the error is unbounded and nothing else can be checked.
        let Some(leader_clock_error_us) = conditions.leader_clock_error_max_us else {
            return Ok(());
        };

        // One leader writes the entry and another may expire it, so two clocks can be wrong.
        let clock_errors_us = 2 * leader_clock_error_us;
        let lifetime = Lifetime { key, entry, index, conditions, clock_errors_us };
        not_early::check(&lifetime)?;
        not_late::check(&lifetime, self.leaderless)
    }

    fn track_deadline(
        &mut self,
        event: &KeyEvent,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) {
        // Stop tracking a key that is gone or has no deadline any more.
        let Some(deadline) = event.record.as_ref().and_then(|record| record.deadline) else {
            self.expiring_entries.remove(&event.key);
            return;
        };

        // Remember the circumstances of the write, to check later that the entry expires on time.
        let ttl_ms = deadline.0 - applied.log_time.0;
        let entry = ExpiringEntry {
            deadline,
            ttl_us: ttl_ms * 1_000,
            index: applied.index,
            write_term: conditions.term,
            proposed_us: conditions.proposed_us,
            written_at_us: conditions.now_us,
            leaderless_at_write: self.leaderless,
            timestamp_lag_us: conditions.timestamp_lag_us,
        };
        self.expiring_entries.insert(event.key.clone(), entry);
    }
}

/// An entry that has just expired, with the data needed to check how long it has lived.
struct Lifetime<'a> {
    key: &'a QualifiedKey,
    entry: &'a ExpiringEntry,
    /// Log index of the command that removes the entry.
    index: u64,
    conditions: ExpiryConditions,
    /// Combined clock error of the leaders that wrote and removed the entry, in microseconds.
    clock_errors_us: u64,
}

impl Lifetime<'_> {
    const fn elapsed_us(&self) -> u64 {
        self.conditions.now_us - self.entry.written_at_us
    }

    fn drift_us(&self) -> u64 {
        self.entry.ttl_us.max(self.elapsed_us()) * DRIFT_PERCENT_MAX / 100
    }

    fn describe(&self, allowed_us: u64) -> String {
        let Self { key, entry, index, .. } = self;
        format!(
            "{key:?} was written by the command at index {} ({}) with a time to live of {} ms, and the \
             command at index {index} removed it after {} ms; the allowed error is {} ms",
            entry.index,
            Seconds(entry.written_at_us),
            entry.ttl_us / 1_000,
            self.elapsed_us() / 1_000,
            allowed_us / 1_000
        )
    }
}

fn key_events(applied: &AppliedCommand) -> &[KeyEvent] {
    match &applied.outcome.change {
        Some(change) => &change.events,
        None => &[],
    }
}
