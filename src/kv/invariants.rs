//! Checks that a decoded snapshot contains a state that commands can produce. Others are rejected, even if
//! their digest is correct.
//!
//! 1. Versions, deadlines and sequence numbers are in range: no revision is above the newest, no deadline is
//!    further away than the longest time to live, and no reply is outside its session's window.
//! 2. Sessions belong to this epoch and were not used before they were opened.
//! 3. The history matches the entries: the last change of each key in the history is what the entries contain,
//!    and each entry written since the start of the history has its event.
//!
//! The decoder has already checked order and counts. Configured limits are not checked here, because they
//! apply before a command is proposed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::command::{CommandResult, Rejection, RejectionReason, SessionId, WriteResult};
use super::history::KeyEvent;
use super::key::QualifiedKey;
use super::machine::StateMachine;
use super::record::Record;
use super::session::{ClientSession, Executed};
use crate::clock::UnixMillis;
use crate::entry::{EventKind, Version};
use crate::limits::{REMOVALS_MAX, SESSION_REPLIES_MAX, TTL_MS_MAX};

/// Result of a check. The error says what was expected, for example "a session of this epoch".
pub(super) type CheckResult = Result<(), &'static str>;

/// Keys that have changed, each with its newest record, or None if the key was removed.
type ChangedKeys<'a> = BTreeMap<&'a QualifiedKey, Option<&'a Arc<Record>>>;

impl StateMachine {
    /// Checks all invariants. Takes O(n log n).
    pub(super) fn check_invariants(&self) -> CheckResult {
        for (_, record) in self.entries.iter() {
            self.check_record(record)?;
        }
        for (id, session) in self.sessions.iter() {
            self.check_session(*id, session)?;
        }
        self.check_history()
    }

    fn check_record(&self, record: &Record) -> CheckResult {
        self.check_version(record.version)?;
        self.check_deadline(record.deadline)
    }

    /// Checks that the state machine can have created a version.
    fn check_version(&self, version: Version) -> CheckResult {
        let is_possible = match version {
            // Revisions count up from 1. A restore changes the epoch but continues the count, so this
            // also holds for versions of earlier epochs.
            Version::Numbered { revision, .. } => (1..=self.revision).contains(&revision),
            Version::Unversioned | Version::Stamped { .. } => false,
        };
        require(is_possible, "a version that was given")
    }

    fn check_deadline(&self, deadline: Option<UnixMillis>) -> CheckResult {
        let Some(deadline) = deadline else { return Ok(()) };
        let latest = self.log_time.after(TTL_MS_MAX);
        let is_possible = UnixMillis(0) < deadline && deadline <= latest;
        require(is_possible, "a deadline within a time to live")
    }

    fn check_session(&self, id: SessionId, session: &ClientSession) -> CheckResult {
        // Each text of `require` says what a valid snapshot contains.
        require(id.epoch == self.epoch, "a session of this epoch")?;

        // The log entry at `id.index` opened the session, and the entry at `last_index` contains
        // its last command. Both are the same only if the session has had no command yet.
        let has_no_commands = session.low == 0 && session.replies.is_empty();
        let is_unused = session.last_index == id.index && has_no_commands;
        let was_used_later = session.last_index > id.index;
        require(was_used_later || is_unused, "a session used after it was opened")?;

        // A session stores the replies to those commands that the client may still send again.
        // Their sequence numbers begin with `low`.
        for (seq, Executed { execution, reply }) in &session.replies {
            let is_within_window = *seq >= session.low && *seq - session.low < SESSION_REPLIES_MAX;
            require(is_within_window, "a sequence number within the window")?;

            // The command was executed after the session was opened.
            let is_index_possible =
                id.index < execution.index && execution.index <= session.last_index;
            let is_time_possible = execution.log_time <= self.log_time;
            require(is_index_possible && is_time_possible, "a command executed since")?;
            self.check_reply(id, session.last_index, reply)?;
        }
        Ok(())
    }

    /// Checks a reply that a client session has stored for one of its commands. `last_index` is the
    /// log index of the session's last command.
    fn check_reply(
        &self,
        session: SessionId,
        last_index: u64,
        reply: &CommandResult,
    ) -> CheckResult {
        // A client session stores the replies to its commands, in case the client sends a command
        // again. Check that this reply is a possible one. Each text of `require` says what a valid
        // snapshot contains.
        match reply {
            CommandResult::Written(written) => self.check_written(std::slice::from_ref(written)),
            CommandResult::Transacted(results) => self.check_written(results),
            // This command removes expired entries, but not more than `REMOVALS_MAX` at a time.
            CommandResult::Advanced(removed) => {
                require(*removed <= REMOVALS_MAX, "as many removals as a command makes")
            }
            // A client can use its session to open another one. The id of the new session contains
            // the log index of that command. It follows the command that opened this session, at
            // `session.index`, and is not later than the last command of this session.
            CommandResult::SessionOpened(opened) => {
                let is_index_possible = session.index < opened.index && opened.index <= last_index;
                let is_possible = opened.epoch == self.epoch && is_index_possible;
                require(is_possible, "a session opened through this one")
            }
            CommandResult::Refused(refusal) => self.check_refusal(*refusal),
        }
    }

    /// Checks the results of all writes of one command.
    fn check_written(&self, results: &[WriteResult]) -> CheckResult {
        // All values that a command sets get the same version. Its epoch changes with each restore.
        let mut command_version = None;
        for written in results {
            let WriteResult::Put { version, deadline } = *written else { continue };
            self.check_version(version)?;
            self.check_deadline(deadline)?;
            let is_same = *command_version.get_or_insert(version) == version;
            let is_possible = is_same && self.has_current_epoch(version);
            require(is_possible, "one version for one command")?;
        }
        Ok(())
    }

    /// Checks a rejection that a client session has stored as the reply to one of its commands.
    /// Returns an error if a session never stores such a rejection.
    ///
    /// A session stores the reply if a condition of the command does not hold. It stores nothing if
    /// it rejects the command itself, for example because of a wrong sequence number.
    fn check_refusal(&self, Rejection { reason, index }: Rejection) -> CheckResult {
        require(index != Some(0), "operations counted from 1")?;
        match reason {
            RejectionReason::Exists(version) | RejectionReason::OtherVersion(version) => {
                self.check_version(version)
            }
            RejectionReason::Absent => Ok(()),
            RejectionReason::SessionExpired
            | RejectionReason::SequenceTooLow
            | RejectionReason::SequenceTooHigh => Err("a refusal that is kept"),
        }
    }

    fn has_current_epoch(&self, version: Version) -> bool {
        matches!(version, Version::Numbered { epoch, .. } if epoch == self.epoch)
    }

    /// Checks that the recent changes lead to the current entries.
    fn check_history(&self) -> CheckResult {
        // The history contains the most recent changes, for watchers. Repeat them in order: the
        // last change of a key determines its record. Each text of `require` says what a valid
        // snapshot contains.
        let mut changed = ChangedKeys::new();
        for change in self.history.iter() {
            require(!change.events.is_empty(), "a revision with an event")?;
            for event in &*change.events {
                match &event.record {
                    Some(record) => self.check_put(change.revision, record)?,
                    None => self.check_removal(event, &changed)?,
                }
                changed.insert(&event.key, event.record.as_ref());
            }
        }

        // Each changed key must now have the record of its last change, or none if it was removed.
        for (key, last_record) in &changed {
            let has_last_record = self.entries.get(*key) == *last_record;
            require(has_last_record, "entries that the history has made")?;
        }

        // `compacted` is the last revision that the history no longer contains. Each entry that was
        // written later must have a change in the history.
        for (key, record) in self.entries.iter() {
            // `check_version` accepts no other versions.
            let Version::Numbered { revision, .. } = record.version else { continue };
            let is_before_history = revision <= self.history.compacted();
            let is_possible = is_before_history || changed.contains_key(key);
            require(is_possible, "a history of all that was written since it begins")?;
        }
        Ok(())
    }

    /// Checks the record that a change has written.
    fn check_put(&self, revision: u64, record: &Record) -> CheckResult {
        let version = Version::Numbered { epoch: self.epoch, revision };
        require(record.version == version, "a write with the version of its revision")?;
        self.check_deadline(record.deadline)
    }

    /// Checks that the key of a delete or expire event was present before the event.
    fn check_removal(&self, event: &KeyEvent, earlier_changes: &ChangedKeys<'_>) -> CheckResult {
        let was_present = match earlier_changes.get(&event.key) {
            // The history contains the put of the key. A delete can follow at any time, but an
            // expire event only after the deadline.
            Some(Some(record)) => {
                let has_expired = !record.is_live(self.log_time);
                event.kind == EventKind::Delete || has_expired
            }
            // The history contains an earlier removal of the key.
            Some(None) => false,
            // The key was put before the history starts. This is possible if the history has
            // dropped old revisions.
            None => self.history.compacted() > 0,
        };
        require(was_present, "a removal of what was there")
    }
}

fn require(is_valid: bool, expected: &'static str) -> CheckResult {
    if is_valid { Ok(()) } else { Err(expected) }
}
