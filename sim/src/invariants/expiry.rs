//! Invariants of expiry: entries expire in the order of their deadlines, neither too early nor too late.
//!
//! The state machine compares deadlines with log time. At its election, a leader takes an *anchor*: the time
//! on which the clocks of a majority agree. Log time then advances from the anchor with the leader's
//! monotonic clock.
//!
//! The limits for early and late expiry are in true time. They apply while fewer than half of the voters have
//! wrong clocks. An anchor is then wrong by at most the clock bound, the normal error of a right clock and a
//! round trip. Two anchors affect an entry: that of the leader that wrote it, and that of the leader that
//! expires it.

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

/// Entries that have a deadline, as observed from applied commands.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    entries: BTreeMap<QualifiedKey, ExpiringEntry>,
    /// True time of the last command, in microseconds.
    last_command_us: u64,
    /// Sum of all long waits between two commands, in microseconds.
    long_waits_us: u64,
}

/// Entry with a deadline, and the conditions under which it was written.
#[derive(Clone, Copy, Debug)]
struct ExpiringEntry {
    deadline: UnixMillis,
    /// Time to live in microseconds.
    ttl_us: u64,
    /// True time at which the write was proposed, in microseconds.
    proposed_us: u64,
    /// Log index of the write.
    index: u64,
    /// True time at which the write was first applied, in microseconds.
    written_us: u64,
    /// Term of the leader that gave the write its timestamp.
    term: u64,
    /// Total time that the cluster had spent without a leader before the write, in microseconds.
    long_waits_us: u64,
    /// Time by which the clock of the state machine may have been slow at the write, in
    /// microseconds.
    ///
    /// Entries expire by this clock, so a slow clock delays their expiry.
    lag_us: u64,
}

/// State of the clocks and the leader when a command is applied.
///
/// It determines how much too early or too late an entry may expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryConditions {
    /// True time in microseconds.
    pub now_us: u64,
    /// True time at which the command was proposed, in microseconds.
    pub proposed_us: u64,
    /// Term of the leader that gave the command its timestamp. A node may apply it in a later term.
    pub term: u64,
    /// Time by which the clock of a new leader can be wrong, in microseconds.
    ///
    /// A new leader takes the time on which the clocks of a majority agree. None if so many clocks have been
    /// wrong that this time can have any error.
    pub anchor_error_us: Option<u64>,
    /// Number of leaders so far that were elected while the voters' clocks did not agree.
    pub leaders_without_clock: u64,
    /// Time by which the clock of the state machine may be slow in the term of the command, in
    /// microseconds.
    ///
    /// Entries expire by this clock, so a slow clock delays their expiry.
    pub lag_us: u64,
}

impl Expiry {
    /// Checks the effect of a command on entries with a deadline. A node is the first to apply the command.
    ///
    /// Returns true if an entry expired under a later leader than the one that wrote it.
    pub fn check_applied(
        &mut self,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<bool, Violation> {
        // A command may remove entries whose time to live has ended. They expire by the clock of
        // the state machine, called *log time*, which only commands advance. While the cluster has
        // no leader, there are no commands, and entries expire later.
        let waited_us = conditions.now_us - self.last_command_us;
        self.last_command_us = conditions.now_us;
        if waited_us > LONG_WAIT_US {
            self.long_waits_us += waited_us;
        }
        let Some(change) = &applied.outcome.change else { return Ok(false) };

        // The command `Advance` removes expired entries in the order of their deadlines. A write removes
        // only the expired entries of its own keys.
        let is_advance = applied.command.action == Action::Advance;
        let mut last_deadline = UnixMillis(0);
        let mut has_expired_under_later_leader = false;
        for event in &*change.events {
            if event.kind == EventKind::Expire {
                let expired = self.check_expired(&event.key, applied, conditions)?;
                if is_advance && expired.deadline < last_deadline {
                    return Err(EXPIRY_ORDER.broken(format!(
                        "at index {}, {:?} with the deadline {:?} expires after an entry with the deadline \
                         {last_deadline:?}",
                        applied.index, event.key, expired.deadline
                    )));
                }
                last_deadline = expired.deadline;
                has_expired_under_later_leader |= expired.term < conditions.term;
            }
            if let Some(record) = &event.record {
                let ttl = ttl_of(applied, &event.key);
                check_deadline(&event.key, record.deadline, ttl, applied.log_time)?;
            }
            self.record_change(event, applied, conditions);
        }
        Ok(has_expired_under_later_leader)
    }

    /// Returns by how much the clock of the state machine (*log time*) can be behind the true time, in
    /// microseconds, if a new leader finds no majority of clocks that agree.
    ///
    /// Log time then continues from its last value, which may be old. `before_us` is the result for the
    /// previous term.
    pub const fn lag_us(&self, before_us: u64, now_us: u64) -> u64 {
        before_us + DISAGREEMENT_US + (now_us - self.last_command_us)
    }

    /// Checks that an entry may expire now, and returns what is known about the entry.
    fn check_expired(
        &self,
        key: &QualifiedKey,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) -> Result<ExpiringEntry, Violation> {
        // A command has removed this entry because its time to live has ended. It must have had a
        // deadline, and the clock of the state machine (*log time*) must have reached it.
        let Some(entry) = self.entries.get(key) else {
            return Err(EXPIRY_ORDER.broken(format!(
                "at index {}, {key:?} expires, but it has no deadline",
                applied.index
            )));
        };
        if entry.deadline > applied.log_time {
            return Err(EXPIRY_ORDER.broken(format!(
                "at index {} and log time {:?}, {key:?} expires before its deadline {:?}",
                applied.index, applied.log_time, entry.deadline
            )));
        }

        // The lifetime must also be right by the true time, which only the simulator knows.
        self.check_lifetime(key, entry, applied.index, conditions)?;
        Ok(*entry)
    }

    /// Checks in true time that an entry expires neither too early nor too late.
    ///
    /// `index` is the log index of the command that removes the entry.
    fn check_lifetime(
        &self,
        key: &QualifiedKey,
        entry: &ExpiringEntry,
        index: u64,
        conditions: ExpiryConditions,
    ) -> Result<(), Violation> {
        // An entry has expired by the clocks of the leaders. The simulator compares its lifetime
        // with the true time and allows for the errors of these clocks. While too many clocks are
        // wrong, there are no limits.
        let Some(anchor_error_us) = conditions.anchor_error_us else { return Ok(()) };

        // A leader sets its clock at its election, and the clock drifts from then on. Two leaders can affect
        // an entry: the one that wrote it, and the one that removes it.
        let elections_us = 2 * anchor_error_us;
        let lifetime_us = conditions.now_us - entry.written_us;
        let drift_us = entry.ttl_us.max(lifetime_us) * DRIFT_PERCENT_MAX / 100;
        let violation_text = |allowed_us: u64| {
            format!(
                "{key:?} was written by the command at index {} ({}) with a time to live of {} ms, and the \
                 command at index {index} removed it after {} ms; the allowed error is {} ms",
                entry.index,
                Seconds(entry.written_us),
                entry.ttl_us / 1_000,
                lifetime_us / 1_000,
                allowed_us / 1_000
            )
        };

        // One leader measures the whole time with a single clock, so the error at its election does not
        // matter. A later leader has its own clock, and also corrects the lag that log time had at the write.
        let has_same_leader = conditions.term == entry.term;
        let new_leader_us = if has_same_leader { 0 } else { elections_us + entry.lag_us };
        let early_us = drift_us + EARLY_TOLERANCE_US + new_leader_us;
        let longest_lifetime_us = conditions.now_us - entry.proposed_us;
        if longest_lifetime_us + early_us < entry.ttl_us {
            return Err(NOT_EARLY.broken(violation_text(early_us)));
        }

        // An entry expires late if there was no leader for a while, or if log time did not follow the clocks
        // after an election.
        let late_us = elections_us
            + drift_us
            + (self.long_waits_us - entry.long_waits_us)
            + conditions.leaders_without_clock * DISAGREEMENT_US
            + LATE_TOLERANCE_US;
        if lifetime_us > entry.ttl_us + late_us {
            return Err(NOT_LATE.broken(violation_text(late_us)));
        }
        Ok(())
    }

    /// Records the deadline of a changed key, or removes the key if it has no deadline any more.
    fn record_change(
        &mut self,
        event: &KeyEvent,
        applied: &AppliedCommand,
        conditions: ExpiryConditions,
    ) {
        // The simulator observes all entries that will expire. A key without a deadline is not one
        // of them.
        let deadline = event.record.as_ref().and_then(|record| record.deadline);
        let Some(deadline) = deadline else {
            self.entries.remove(&event.key);
            return;
        };

        // When the entry expires, its lifetime is compared with the time to live. How much they may differ
        // also depends on the clocks and the leader at the write, so these are stored with the entry.
        let entry = ExpiringEntry {
            deadline,
            ttl_us: (deadline.0 - applied.log_time.0) * 1_000,
            proposed_us: conditions.proposed_us,
            index: applied.index,
            written_us: conditions.now_us,
            term: conditions.term,
            long_waits_us: self.long_waits_us,
            lag_us: conditions.lag_us,
        };
        self.entries.insert(event.key.clone(), entry);
    }
}

/// Returns the time to live that a command gives to a key, or None.
fn ttl_of(applied: &AppliedCommand, key: &QualifiedKey) -> Option<Ttl> {
    applied.command.action.writes().iter().find_map(|write| match write {
        Write::Put { key: written, ttl, .. } if written == key => *ttl,
        _ => None,
    })
}

/// Largest drift of a simulated clock, in percent.
pub(crate) const DRIFT_PERCENT_MAX: u64 = 2;
/// Shortest wait between two commands that counts as time without a leader, in microseconds.
const LONG_WAIT_US: u64 = 300_000;
/// Time by which an entry may expire too early even if all clocks are right, in microseconds.
///
/// This covers the time between the proposal of a command and its application.
const EARLY_TOLERANCE_US: u64 = 1_500_000;
/// Time by which an entry may expire too late even if all clocks are right, in microseconds.
///
/// The leader proposes the removal at its next tick, perhaps repeatedly, and a majority must commit it.
const LATE_TOLERANCE_US: u64 = 3_000_000;
/// Additional delay with which entries may expire if a new leader could not determine the time, in
/// microseconds.
///
/// A new leader takes the time on which the clocks of a majority agree. It finds none if too many
/// clocks are wrong.
const DISAGREEMENT_US: u64 = 10_000_000;
