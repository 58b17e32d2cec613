//! Checks that a decoded snapshot contains a state that commands can produce. Others are rejected, even if
//! their digest is correct.
//!
//! 1. Versions, deadlines and sequence numbers are in range: no revision is above the newest, no deadline is
//!    further away than the longest time to live, and no cached result is outside its session's window.
//! 2. Sessions belong to this epoch and were not used before they were opened.
//! 3. The history matches the entries: the last change of each key in the history is what the entries contain,
//!    and each entry written since the start of the history has its event.
//!
//! The decoder has already checked order and counts. Configured limits are not checked here, because they
//! apply before a command is proposed.

use std::collections::BTreeMap;

use super::command::{CommandResult, Rejection, RejectionReason, SessionId, WriteResult};
use super::history::{KeyEvent, RevisionChange};
use super::key::QualifiedKey;
use super::machine::StateMachine;
use super::record::Record;
use super::session::{CachedResult, ClientSession};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{EventKind, Version};
use crate::core::types::limits::{HISTORY_REVISIONS_MAX, REMOVALS_MAX, TTL_MS_MAX, limit};

/// Result of checking an invariant of a decoded snapshot.
pub(super) type Validation = Result<(), InvalidSnapshot>;

/// Error for a snapshot that violates an invariant.
#[derive(Clone, Copy)]
pub(super) struct InvalidSnapshot {
    /// Text for the error message that names what was expected, such as "a revision with an event".
    pub expected: &'static str,
}

impl InvalidSnapshot {
    const fn should_have(expected: &'static str) -> Self {
        Self { expected }
    }
}

/// Map from each key to its most recent put or removal in the state machine's change history.
type LastEventByKey<'a> = BTreeMap<&'a QualifiedKey, &'a KeyEvent>;

impl StateMachine {
    /// Returns true if an entry is valid, and too old for any history.
    ///
    /// The decoder asks while it has the entry at hand: a later pass would miss the cache each time.
    pub(super) fn is_old_and_valid(&self, record: &Record) -> bool {
        self.revision.saturating_sub(record.revision()) >= limit!(HISTORY_REVISIONS_MAX) as u64
            && self.check_version(record.version).is_ok()
            && self.check_deadline(record.deadline).is_ok()
    }

    /// Checks that a state decoded from a snapshot is consistent. `unchecked` are its other entries.
    pub(super) fn check_invariants(&self, unchecked: &[(QualifiedKey, Record)]) -> Validation {
        for (_, record) in unchecked {
            self.check_version(record.version)?;
            self.check_deadline(record.deadline)?;
        }
        for (id, session) in self.sessions.iter() {
            self.check_snapshot_session(*id, session)?;
        }
        self.check_history(unchecked)
    }

    /// Checks that a version in a snapshot is not from the future.
    ///
    /// A version contains a revision, the state machine's count of changes, which must be between 1
    /// and the current count. Restoring a backup does not reset the count.
    fn check_version(&self, version: Version) -> Validation {
        let is_in_range = match version {
            Version::Numbered { revision, .. } => (1..=self.revision).contains(&revision),
            Version::Unversioned | Version::Stamped { .. } => false,
        };
        require(is_in_range, InvalidSnapshot::should_have("a version up to the current revision"))
    }

    fn check_deadline(&self, deadline: Option<UnixMillis>) -> Validation {
        let Some(deadline) = deadline else { return Ok(()) };
        let latest = self.log_time.after(TTL_MS_MAX);
        let is_possible = UnixMillis(0) < deadline && deadline <= latest;
        require(is_possible, InvalidSnapshot::should_have("a deadline within the maximum TTL"))
    }

    fn check_snapshot_session(&self, id: SessionId, session: &ClientSession) -> Validation {
        // Restoring a backup starts a new epoch and discards all older sessions.
        require(
            id.epoch == self.epoch,
            InvalidSnapshot::should_have("a session of the current epoch"),
        )?;
        check_last_use(id, session)?;

        // A session caches the results of its commands, in case the client retries them.
        for (seq, CachedResult { execution, result, writes_hash }) in &session.results {
            require(
                writes_hash.is_none() || self.switched_at.is_some(),
                InvalidSnapshot::should_have("a cached result of this format version"),
            )?;

            // The window is the range of sequence numbers that the client may still retry.
            require(
                session.is_in_window(*seq),
                InvalidSnapshot::should_have("a sequence number within the window"),
            )?;

            // The command must have run while the session was in use, and not in the future.
            let is_during_session = is_index_during_session(execution.index, id, session);
            let is_in_past = execution.log_time <= self.log_time;
            require(
                is_during_session && is_in_past,
                InvalidSnapshot::should_have("a command executed during its session"),
            )?;

            self.check_cached_result(result, id, session)?;
        }
        Ok(())
    }

    fn check_cached_result(
        &self,
        result: &CommandResult,
        session_id: SessionId,
        session: &ClientSession,
    ) -> Validation {
        // A result that a snapshot has cached for retries must be one that a command can return.
        match result {
            CommandResult::Written(write) => self.check_write_results(std::slice::from_ref(write)),
            _ if let Some((put, _)) = result.sum() => self.check_write_results(&[put]),
            CommandResult::Transacted(writes) => self.check_write_results(writes),
            CommandResult::Advanced(expired_entries_removed) => require(
                *expired_entries_removed <= limit!(REMOVALS_MAX),
                InvalidSnapshot::should_have("a removal count within the limit"),
            ),
            CommandResult::SessionOpened(child_id) => {
                self.check_child_session(*child_id, session_id, session)
            }
            CommandResult::Refused(rejection) => self.check_snapshot_rejection(*rejection),
        }
    }

    /// Validates a cached "session opened" result in a snapshot.
    fn check_child_session(
        &self,
        child_id: SessionId,
        parent_id: SessionId,
        parent: &ClientSession,
    ) -> Validation {
        // A command sent in the parent session has opened the child session. So the child must
        // date from the parent's lifetime, which began after the last restore from a backup.
        let opened_at = child_id.index;
        let is_during_parent = is_index_during_session(opened_at, parent_id, parent);
        let is_after_last_restore = child_id.epoch == self.epoch;
        require(
            is_during_parent && is_after_last_restore,
            InvalidSnapshot::should_have("a session opened during its parent session"),
        )
    }

    /// Validates the versions and expiry times in a command's cached write results.
    ///
    /// Restoring a backup discards all cached results, so none can be from an earlier epoch.
    fn check_write_results(&self, results_of_one_command: &[WriteResult]) -> Validation {
        // In a valid snapshot, all puts of one command have the same version. That version is from
        // the current epoch (the time since the last restore from a backup).
        let error = InvalidSnapshot::should_have("one version of the current epoch per command");
        let mut previous_version = None;
        for result in results_of_one_command {
            let WriteResult::Put { version, deadline } = *result else { continue };
            self.check_version(version)?;
            self.check_deadline(deadline)?;

            require(previous_version.is_none_or(|previous| previous == version), error)?;
            require(self.has_current_epoch(version), error)?;
            previous_version = Some(version);
        }
        Ok(())
    }

    fn check_snapshot_rejection(&self, rejection: Rejection) -> Validation {
        // If a transaction was rejected, `index` says which of its writes failed, counting from 1.
        if rejection.index == Some(0) {
            return Err(InvalidSnapshot::should_have("a write position counted from 1"));
        }

        match rejection.reason {
            // A snapshot may contain the rejection of a write whose condition failed.
            RejectionReason::Absent => Ok(()),
            RejectionReason::Exists(version) | RejectionReason::OtherVersion(version) => {
                self.check_version(version)
            }
            // These rejections are never stored, because the command was not executed.
            RejectionReason::SessionExpired
            | RejectionReason::SequenceTooLow
            | RejectionReason::SequenceTooHigh => {
                Err(InvalidSnapshot::should_have("a rejection for a failed condition"))
            }
        }
    }

    fn has_current_epoch(&self, version: Version) -> bool {
        matches!(version, Version::Numbered { epoch, .. } if epoch == self.epoch)
    }

    /// Checks that the history of recent changes agrees with the current entries.
    fn check_history(&self, unchecked: &[(QualifiedKey, Record)]) -> Validation {
        // The history lists the recent events (puts and removals) of all keys. Check the events
        // themselves first, and find the last event of each key.
        let last_events = self.check_events_and_collect_last()?;

        // The last event decides a key's current state.
        for (key, last_event) in &last_events {
            let matches_event = match &last_event.record {
                Some(put_record) => {
                    self.entries.get(key).is_some_and(|it| it.record() == *put_record)
                }
                // The event removed the key.
                None => self.entries.get(key).is_none(),
            };
            require(matches_event, InvalidSnapshot::should_have("entries that match the history"))?;
        }

        // Conversely, each entry must have an event, unless it was written so long ago that its
        // event has been compacted out of the history.
        for (key, record) in unchecked {
            let is_compacted = record.revision() <= self.history.compacted_revision();
            require(
                is_compacted || last_events.contains_key(key),
                InvalidSnapshot::should_have("an event for each recently written entry"),
            )?;
        }
        Ok(())
    }

    /// Validates each put and removal in the change history. Returns the last event of each key.
    fn check_events_and_collect_last(&self) -> Result<LastEventByKey<'_>, InvalidSnapshot> {
        // The history is a list of revisions, oldest first. Each revision must have at least one
        // event, which puts or removes a key.
        let mut last_event_by_key = LastEventByKey::new();
        for RevisionChange { revision, events } in self.history.iter() {
            if events.is_empty() {
                return Err(InvalidSnapshot::should_have("a revision with an event"));
            }

            for event in events.iter() {
                if let Some(written_record) = &event.record {
                    self.check_put(*revision, written_record)?;
                } else {
                    // An event without a record removes its key. Whether that is possible depends
                    // on what happened to the key before.
                    let previous_event = last_event_by_key.get(&event.key).copied();
                    self.check_removal(event.kind, previous_event)?;
                }
                last_event_by_key.insert(&event.key, event);
            }
        }
        Ok(last_event_by_key)
    }

    /// Validates a record that the change history lists as written at `revision`.
    ///
    /// The record's version must contain that revision, and its expiry time must be within the
    /// maximum TTL.
    fn check_put(&self, revision: u64, record: &Record) -> Validation {
        let version = Version::Numbered { epoch: self.epoch, revision };
        require(
            record.version == version,
            InvalidSnapshot::should_have("a write with the version of its revision"),
        )?;
        self.check_deadline(record.deadline)
    }

    /// Checks that a delete or expire event can follow the previous event of the same key.
    fn check_removal(&self, kind: EventKind, previous_event: Option<&KeyEvent>) -> Validation {
        // The event history in a snapshot may only remove a key that exists at that point.
        let has_dropped_old_events = self.history.compacted_revision() > 0;
        let is_possible = match previous_event {
            // The key was put. It can be deleted at any time, but only expires after its deadline.
            Some(KeyEvent { record: Some(put_record), .. }) => match kind {
                EventKind::Expire => !put_record.is_live(self.log_time),
                _ => true,
            },
            // The key was already removed.
            Some(KeyEvent { record: None, .. }) => false,
            // The key can only exist if its put was among the dropped events.
            None => has_dropped_old_events,
        };
        require(is_possible, InvalidSnapshot::should_have("a removal of an existing entry"))
    }
}

/// Checks that a client session's last command, if it has one, comes after the session was opened.
fn check_last_use(id: SessionId, session: &ClientSession) -> Validation {
    // If the client hasn't sent a command in this session yet, there is no last use to check.
    let is_unused = *session == ClientSession::opened_at(id.index);
    if is_unused {
        return Ok(());
    }

    // Otherwise, the last command must have a higher log index than the one that opened the
    // session.
    let was_used_later = session.last_used_index > id.index;
    require(was_used_later, InvalidSnapshot::should_have("a session used after it was opened"))
}

/// Returns true if a Raft log index lies between a client session's opening (exclusive) and its
/// last command (inclusive).
const fn is_index_during_session(index: u64, id: SessionId, session: &ClientSession) -> bool {
    id.index < index && index <= session.last_used_index
}

fn require(is_valid: bool, error: InvalidSnapshot) -> Validation {
    if is_valid { Ok(()) } else { Err(error) }
}
