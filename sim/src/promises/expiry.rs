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
/// Longest normal gap between two applied commands, in microseconds. A longer gap counts as time
/// without a leader.
const LEADERLESS_GAP_US: u64 = 300_000;
/// Tolerance for entries that expire early even though all clocks are right, in microseconds.
///
/// The time to live starts when a write is proposed, so part of it has passed when the write
/// becomes visible.
const EARLY_TOLERANCE_US: u64 = 1_500_000;
/// Tolerance for entries that expire late even though all clocks are right, in microseconds.
///
/// Expiry takes time: the leader proposes the removal at its next tick, may have to retry, and
/// needs a majority to commit it.
const LATE_TOLERANCE_US: u64 = 3_000_000;
/// Extra tolerance for late expiry of entries, in microseconds, for each election with disagreeing
/// clocks.
///
/// After such an election, the new leader resumes from the last timestamp in the log, so its time
/// lags behind.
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

/// Key-value entry that will expire: when it was written, and how long it should live.
#[derive(Clone, Copy, Debug)]
struct ExpiringEntry {
    deadline: UnixMillis,
    /// Time to live in microseconds.
    ttl_us: u64,
    /// Simulator time at which the write was proposed, in microseconds.
    proposed_at_us: u64,
    /// Log index of the write.
    index: u64,
    /// Simulator time at which the first node applied the entry's write, in microseconds.
    written_at_us: u64,
    /// Term of the leader that gave the write its timestamp.
    write_term: u64,
    /// Total time without a leader from the start of the simulation until this entry was written,
    /// in microseconds.
    total_leaderless_at_write_us: u64,
    /// Upper bound for how far the leader's time was behind the true time when it wrote this entry,
    /// in microseconds. The deadline may be too early by as much.
    max_timestamp_lag_us: u64,
}

/// Timing of an applied command, used to decide how early or late the command may expire entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryConditions {
    /// Current simulator time in microseconds.
    pub now_us: u64,
    /// Simulator time at which the command was proposed, in microseconds.
    pub proposed_us: u64,
    /// Term in which the command was proposed.
    pub term: u64,
    /// Upper bound for the error in a new leader's estimate of the current time, in microseconds.
    ///
    /// None means that there is no bound, because too many voters have had wrong clocks.
    pub leader_clock_error_max_us: Option<u64>,
    /// Number of elections after which the new leader could not determine the time, because the
    /// voters' clocks disagreed.
    pub elections_without_agreed_time: u64,
    /// Upper bound for how far the leader's time is behind the true time, in microseconds.
    ///
    /// A leader falls behind if it cannot determine the time at its election and resumes from an
    /// old timestamp.
    pub timestamp_lag_us: u64,
}

impl ExpiryChecker {
    /// Checks that a command gives new entries the right deadlines, and removes expired entries on
    /// time.
    ///
    /// Call this once for each command. The result is only for test coverage: it is true if an
    /// entry was written under one leader and expired under a later one.
    pub fn check_applied(
        &mut self,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<bool, Violation> {
        self.record_command_time(conditions.now_us);

        let mut previous_deadline = None;
        let mut has_expired_under_later_leader = false;
        for event in key_events(applied) {
            // Keys must expire on time, and in the order of their deadlines.
            if event.kind == EventKind::Expire {
                let entry = self.entry_of_expired_key(&event.key, applied)?;
                self.check_expired_on_time(&event.key, entry, applied, conditions)?;
                check_expiry_order(&event.key, entry.deadline, previous_deadline, applied)?;
                previous_deadline = Some(entry.deadline);
                has_expired_under_later_leader |= conditions.term > entry.write_term;
            }

            check_written_deadline(event, applied)?;
            self.track_deadline(event, applied, conditions);
        }

        // The caller counts this case for test coverage.
        Ok(has_expired_under_later_leader)
    }

    /// Records when a command was applied, and updates the estimate of the time without a leader.
    ///
    /// Only a leader can commit commands, so we assume that there was no leader during a long gap
    /// between commands.
    const fn record_command_time(&mut self, now_us: u64) {
        let gap_us = now_us - self.last_command_us;
        self.last_command_us = now_us;
        if gap_us > LEADERLESS_GAP_US {
            self.total_leaderless_us += gap_us;
        }
    }

    /// Returns how far a new leader's time may be behind the true time, in microseconds.
    ///
    /// Use this for a leader that could not determine the time, because the voters' clocks
    /// disagreed.
    pub const fn tolerated_lag_us(&self, previous_term_lag_us: u64, now_us: u64) -> u64 {
        // The leader continues from the timestamp of the last command, so the time since then is
        // lost.
        let since_last_command_us = now_us - self.last_command_us;
        previous_term_lag_us + CLOCK_DISAGREEMENT_DELAY_US + since_last_command_us
    }

    /// Looks up the recorded deadline and write time of a key that has just expired.
    fn entry_of_expired_key(
        &self,
        key: &QualifiedKey,
        applied: &AppliedCommand,
    ) -> Result<&ExpiringEntry, Violation> {
        // We remember every entry that has a deadline. If we don't find the key, it has expired
        // without having a deadline, which violates the invariant.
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
        // The log time (the command's timestamp) must have reached the deadline.
        if applied.log_time < entry.deadline {
            return Err(EXPIRY_ORDER.broken(format!(
                "at index {} and log time {:?}, {key:?} expires before its deadline {:?}",
                applied.index, applied.log_time, entry.deadline
            )));
        }

        // By the simulator's exact clock, the entry must have expired neither too early nor too
        // late.
        self.check_lifetime(key, entry, applied.index, conditions)
    }

    /// Checks that an entry's actual lifetime matches its time to live, allowing for clock errors.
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

    /// Remembers the new deadline of a key that has changed, or forgets the key if it can no longer
    /// expire.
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

        // Remember the write, so that we can check the entry's lifetime when it expires.
        let ttl_ms = deadline.0 - applied.log_time.0;
        let entry = ExpiringEntry {
            deadline,
            ttl_us: ttl_ms * 1_000,
            index: applied.index,
            write_term: conditions.term,
            proposed_at_us: conditions.proposed_us,
            written_at_us: conditions.now_us,
            total_leaderless_at_write_us: self.total_leaderless_us,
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

/// Checks that the leader removes expired entries in the order of their deadlines.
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

/// Returns the time to live with which a command writes `key`, or None if it sets none.
fn find_ttl(applied: &AppliedCommand, key: &QualifiedKey) -> Option<Ttl> {
    applied.command.action.writes().iter().find_map(|write| match write {
        Write::Put { key: written, ttl, .. } if written == key => *ttl,
        _ => None,
    })
}
