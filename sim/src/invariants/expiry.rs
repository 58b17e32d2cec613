//! Invariants of expiry: entries expire in the order of their deadlines, and on time.
//!
//! The state machine compares deadlines with *log time*, the timestamp of the newest command. At
//! its election, a leader takes an *anchor*: the time on which the clocks of a majority agree. Log
//! time then advances from the anchor with the leader's monotonic clock. A leader that finds no
//! such majority continues from the last log time, which then lags behind.
//!
//! The limits for early and late expiry are in simulator time, which is exact. They apply while
//! fewer than half of the voters have wrong clocks. An anchor is then wrong by at most the clock
//! bound, the normal error of a right clock and a round trip. Two anchors affect an entry: that of
//! the leader that wrote it, and that of the leader that expires it.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::entry::{EventKind, Ttl};
use plimsoll::kv::{Action, KeyEvent, QualifiedKey, Write};
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation, check_deadline};
use crate::trace::Seconds;

pub(super) const EXPIRY_ORDER: Promise = Promise {
    name: "expiry order",
    sentence: "entries expire once log time has reached their deadlines, earliest deadlines first",
};
pub(super) const NOT_EARLY: Promise = Promise {
    name: "not early",
    sentence: "an entry exists for at least its time to live, minus the error of the leaders' clocks",
};
pub(super) const NOT_LATE: Promise = Promise {
    name: "not late",
    sentence: "an entry is gone after its time to live, plus the error of the leaders' clocks and the \
               time without a leader",
};

/// Largest drift of a simulated clock, in percent.
pub(crate) const DRIFT_PERCENT_MAX: u64 = 2;
/// Gap between two applied commands above which the checker assumes there was no leader, in microseconds.
const LEADERLESS_GAP_US: u64 = 300_000;
/// How much too early an entry may expire even if all clocks are right, in microseconds.
///
/// A write gets its timestamp when it is proposed, but becomes visible only when it is applied.
const EARLY_TOLERANCE_US: u64 = 1_500_000;
/// How much too late an entry may expire even if all clocks are right, in microseconds.
///
/// The leader proposes the removal at its next tick, perhaps repeatedly, and a majority must commit
/// it.
const LATE_TOLERANCE_US: u64 = 3_000_000;
/// Extra expiry delay allowed for each election in which the voters' clocks disagreed, in
/// microseconds.
const CLOCK_DISAGREEMENT_DELAY_US: u64 = 10_000_000;

/// Checks that entries with a time to live expire in order and on time.
#[derive(Debug, Default)]
pub(crate) struct ExpiryChecker {
    expiring_entries: BTreeMap<QualifiedKey, ExpiringEntry>,
    /// Simulator time at which the last command was applied, in microseconds.
    last_command_us: u64,
    /// Estimated total time that the cluster has spent without a leader, in microseconds.
    total_leaderless_us: u64,
}

/// Key-value entry that will expire, with the facts needed to check that it expires on time.
#[derive(Clone, Copy, Debug)]
struct ExpiringEntry {
    deadline: UnixMillis,
    /// Time to live in microseconds.
    ttl_us: u64,
    /// Simulator time at which the write was proposed, in microseconds.
    proposed_at_us: u64,
    /// Log index of the write.
    index: u64,
    /// Simulator time at which the write was first applied, in microseconds.
    written_at_us: u64,
    /// Term of the leader that gave the write its timestamp.
    write_term: u64,
    /// Total time that the cluster had spent without a leader before the write, in microseconds.
    total_leaderless_at_write_us: u64,
    /// How far the write's timestamp may have lagged behind simulator time, in microseconds.
    max_timestamp_lag_us: u64,
}

/// Times and clock errors when a command is applied. They determine how early or late entries may expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryConditions {
    /// Current simulator time in microseconds.
    pub now_us: u64,
    /// Simulator time at which the command was proposed, in microseconds.
    pub proposed_us: u64,
    /// Term in which the command was proposed.
    pub term: u64,
    /// Largest possible error of a new leader's time, which the leader derives from the voters' clocks.
    ///
    /// In microseconds. None if so many clocks have been wrong that the error is unbounded.
    pub leader_clock_error_max_us: Option<u64>,
    /// Number of elections so far in which no majority of clocks agreed on the current time.
    pub elections_without_agreed_time: u64,
    /// How far the command's timestamp may lag behind simulator time, in microseconds.
    pub timestamp_lag_us: u64,
}

impl ExpiryChecker {
    /// Checks the deadlines that a command sets and the entries that it expires.
    ///
    /// Runs once for each command. Returns true if an entry expired under a later leader than the
    /// one that wrote it.
    pub fn check_applied(
        &mut self,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<bool, Violation> {
        self.record_command_time(conditions.now_us);

        // Check each key that the command has written, deleted or expired. For test coverage, we
        // also return whether an entry was written under one leader and expired under a later one.
        let mut previous_deadline = None;
        let mut has_expired_under_later_leader = false;
        for event in key_events(applied) {
            // An entry must expire on time, and in the right order after the previous one.
            if event.kind == EventKind::Expire {
                let entry = self.find_expiring_entry(&event.key, applied)?;
                self.check_expired_on_time(&event.key, entry, applied, conditions)?;
                check_expiry_order(&event.key, entry.deadline, previous_deadline, applied)?;
                previous_deadline = Some(entry.deadline);
                has_expired_under_later_leader |= conditions.term > entry.write_term;
            }

            // A written value must get the right deadline. We track it until the value expires.
            check_written_deadline(event, applied)?;
            self.track_deadline(event, applied, conditions);
        }
        Ok(has_expired_under_later_leader)
    }

    /// Records when a command was applied. A long gap since the previous command counts as
    /// time without a leader.
    const fn record_command_time(&mut self, now_us: u64) {
        let gap_us = now_us - self.last_command_us;
        self.last_command_us = now_us;
        if gap_us > LEADERLESS_GAP_US {
            self.total_leaderless_us += gap_us;
        }
    }

    /// Returns how far a new leader's timestamps may lag behind simulator time, in microseconds.
    ///
    /// This limit applies if the voters' clocks disagreed at the leader's election.
    pub const fn tolerated_lag_us(&self, previous_term_lag_us: u64, now_us: u64) -> u64 {
        // The leader continues from the timestamp of the last command, so the time since then is
        // lost.
        let since_last_command_us = now_us - self.last_command_us;
        previous_term_lag_us + CLOCK_DISAGREEMENT_DELAY_US + since_last_command_us
    }

    /// Returns the tracked entry of a key that a command expires.
    fn find_expiring_entry(
        &self,
        key: &QualifiedKey,
        applied: &AppliedCommand,
    ) -> Result<&ExpiringEntry, Violation> {
        // The applied command has removed this key as expired. We track every entry that has a
        // deadline. An untracked key has no deadline, so its expiry violates the invariant.
        self.expiring_entries.get(key).ok_or_else(|| {
            let index = applied.index;
            let details = format!("at index {index}, {key:?} expires, but it has no deadline");
            EXPIRY_ORDER.broken(details)
        })
    }

    /// Checks that an entry expires neither too early nor too late.
    fn check_expired_on_time(
        &self,
        key: &QualifiedKey,
        entry: &ExpiringEntry,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<(), Violation> {
        // The state machine's clock is the log time: the timestamp that the leader gave the applied
        // command. Expiring an entry before the log time reaches its deadline breaks an invariant.
        if applied.log_time < entry.deadline {
            return Err(EXPIRY_ORDER.broken(format!(
                "at index {} and log time {:?}, {key:?} expires before its deadline {:?}",
                applied.index, applied.log_time, entry.deadline
            )));
        }

        // The log time itself could be wrong, so we also check how long the entry has really lived,
        // by the simulator's exact clock.
        self.check_lifetime(key, entry, applied.index, conditions)
    }

    /// Checks that an expired entry has lived for its time to live, within the tolerated clock
    /// errors.
    ///
    /// `index` is the log index of the command that removes the entry.
    fn check_lifetime(
        &self,
        key: &QualifiedKey,
        entry: &ExpiringEntry,
        index: u64,
        conditions: ExpiryConditions,
    ) -> Result<(), Violation> {
        // If too many clocks are wrong, the error is unbounded and nothing can be checked.
        let Some(leader_clock_error_us) = conditions.leader_clock_error_max_us else {
            return Ok(());
        };

        // Two leaders affect an entry: one writes it, and one removes it.
        let two_leaders_error_us = 2 * leader_clock_error_us;
        let lifetime_us = conditions.now_us - entry.written_at_us;
        let drift_us = entry.ttl_us.max(lifetime_us) * DRIFT_PERCENT_MAX / 100;
        let violation_text = |allowed_us: u64| {
            format!(
                "{key:?} was written by the command at index {} ({}) with a time to live of {} ms, and the \
                 command at index {index} removed it after {} ms; the allowed error is {} ms",
                entry.index,
                Seconds(entry.written_at_us),
                entry.ttl_us / 1_000,
                lifetime_us / 1_000,
                allowed_us / 1_000
            )
        };

        // Check for early expiry. A single leader's clock error cancels out. A later leader has its
        // own error, and also catches up on the lag of the write's timestamp.
        let has_same_leader = conditions.term == entry.write_term;
        let leader_change_error_us =
            if has_same_leader { 0 } else { two_leaders_error_us + entry.max_timestamp_lag_us };
        let allowed_early_us = drift_us + EARLY_TOLERANCE_US + leader_change_error_us;
        let longest_lifetime_us = conditions.now_us - entry.proposed_at_us;
        if longest_lifetime_us + allowed_early_us < entry.ttl_us {
            return Err(NOT_EARLY.broken(violation_text(allowed_early_us)));
        }

        // Check for late expiry. Time without a leader and disagreeing clocks both delay expiry.
        let allowed_late_us = two_leaders_error_us
            + drift_us
            + (self.total_leaderless_us - entry.total_leaderless_at_write_us)
            + conditions.elections_without_agreed_time * CLOCK_DISAGREEMENT_DELAY_US
            + LATE_TOLERANCE_US;
        if lifetime_us > entry.ttl_us + allowed_late_us {
            return Err(NOT_LATE.broken(violation_text(allowed_late_us)));
        }
        Ok(())
    }

    /// Starts, updates or stops the tracking of a changed key's deadline.
    fn track_deadline(
        &mut self,
        event: &KeyEvent,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) {
        // If the key was removed, or its new value has no deadline, it can no longer expire.
        let deadline = event.record.as_ref().and_then(|record| record.deadline);
        let Some(deadline) = deadline else {
            self.expiring_entries.remove(&event.key);
            return;
        };

        // Otherwise, remember when the entry was written and how long it should live. When the
        // entry expires, we will check that its lifetime was about right.
        let ttl_ms = deadline.0 - applied.log_time.0;
        let entry = ExpiringEntry {
            deadline,
            ttl_us: ttl_ms * 1_000,
            index: applied.index,
            write_term: conditions.term,
            proposed_at_us: conditions.proposed_us,
            written_at_us: conditions.now_us,
            // Time without a leader excuses a late expiry, because only a leader expires entries.
            total_leaderless_at_write_us: self.total_leaderless_us,
            // A lagging timestamp excuses an early expiry, because the deadline is based on it.
            max_timestamp_lag_us: conditions.timestamp_lag_us,
        };
        self.expiring_entries.insert(event.key.clone(), entry);
    }
}

/// Returns the events for the keys that a command has written, deleted or expired.
fn key_events(applied: &AppliedCommand) -> &[KeyEvent] {
    match &applied.outcome.change {
        Some(change) => &change.events,
        None => &[],
    }
}

/// Checks that a command that only removes expired entries takes the earliest deadlines first.
fn check_expiry_order(
    key: &QualifiedKey,
    deadline: UnixMillis,
    previous_deadline: Option<UnixMillis>,
    applied: &AppliedCommand,
) -> Result<(), Violation> {
    // The leader proposes `Advance` commands to remove expired entries, earliest deadline first.
    // Other commands may expire the keys that they touch in any order, so we don't check those.
    if applied.command.action != Action::Advance {
        return Ok(());
    }

    // Compare the key's deadline with that of the previous entry that this command has expired.
    if let Some(previous_deadline) = previous_deadline
        && deadline < previous_deadline
    {
        return Err(EXPIRY_ORDER.broken(format!(
            "at index {}, {key:?} with the deadline {deadline:?} expires after an entry with the \
             deadline {previous_deadline:?}",
            applied.index
        )));
    }
    Ok(())
}

/// Checks the deadline of a value that a command has written.
fn check_written_deadline(event: &KeyEvent, applied: &AppliedCommand) -> Result<(), Violation> {
    // If the key was deleted or has expired, the event has no record, and thus no deadline.
    let Some(record) = &event.record else { return Ok(()) };

    // The deadline must be the time of the write plus the time to live that the command asked for.
    let written_at = applied.log_time;
    let ttl = find_ttl(applied, &event.key);
    check_deadline(&event.key, record.deadline, ttl, written_at)
}

/// Returns the time to live that a command gives to a key, or None.
fn find_ttl(applied: &AppliedCommand, key: &QualifiedKey) -> Option<Ttl> {
    applied.command.action.writes().iter().find_map(|write| match write {
        Write::Put { key: written, ttl, .. } if written == key => *ttl,
        _ => None,
    })
}
