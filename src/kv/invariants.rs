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
use super::history::KeyEvent;
use super::key::QualifiedKey;
use super::machine::StateMachine;
use super::record::Record;
use super::session::{CachedResult, ClientSession};
use crate::clock::UnixMillis;
use crate::entry::{EventKind, Version};
use crate::limits::{REMOVALS_MAX, TTL_MS_MAX};

/// Result of checking an invariant of a decoded snapshot.
pub(super) type Validation = Result<(), InvalidSnapshot>;

/// Error for a snapshot that violates an invariant.
pub(super) struct InvalidSnapshot {
    /// Description of what a valid snapshot would contain.
    pub expected: &'static str,
}

impl InvalidSnapshot {
    const fn expected(expected: &'static str) -> Self {
        Self { expected }
    }
}

/// Most recent change of each key, among the changes that are kept for watchers.
type LastEventByKey<'a> = BTreeMap<&'a QualifiedKey, &'a KeyEvent>;

impl StateMachine {
    /// Checks that a state decoded from a snapshot is consistent. Takes O(n log n).
    pub(super) fn check_invariants(&self) -> Validation {
        for (_, record) in self.entries.iter() {
            self.check_version(record.version)?;
            self.check_deadline(record.deadline)?;
        }
        for (id, session) in self.sessions.iter() {
            self.check_session(*id, session)?;
        }
        self.check_history()
    }

    /// Checks that `version` has a revision between 1 and the current revision.
    ///
    /// A restore continues the count of revisions, so this also holds for versions of earlier epochs.
    fn check_version(&self, version: Version) -> Validation {
        let is_in_range = match version {
            Version::Numbered { revision, .. } => (1..=self.revision).contains(&revision),
            Version::Unversioned | Version::Stamped { .. } => false,
        };
        require(is_in_range, InvalidSnapshot::expected("a version up to the current revision"))
    }

    fn check_deadline(&self, deadline: Option<UnixMillis>) -> Validation {
        let Some(deadline) = deadline else { return Ok(()) };
        let latest = self.log_time.after(TTL_MS_MAX);
        let is_possible = UnixMillis(0) < deadline && deadline <= latest;
        require(is_possible, InvalidSnapshot::expected("a deadline within the maximum TTL"))
    }

    fn check_session(&self, id: SessionId, session: &ClientSession) -> Validation {
        // Restoring a backup starts a new epoch and discards all sessions, so no session can be
        // from an earlier epoch.
        require(
            id.epoch == self.epoch,
            InvalidSnapshot::expected("a session of the current epoch"),
        )?;
        check_last_use(id, session)?;

        // A session caches the results of its commands, in case the client retries them.
        for (seq, CachedResult { execution, result }) in &session.results {
            // The window is the range of sequence numbers that the client may still retry.
            require(
                session.is_in_window(*seq),
                InvalidSnapshot::expected("a sequence number within the window"),
            )?;

            // The command must have run while the session was in use, and not in the future.
            let is_during_session = is_index_during_session(execution.index, id, session);
            let is_in_past = execution.log_time <= self.log_time;
            require(
                is_during_session && is_in_past,
                InvalidSnapshot::expected("a command executed during its session"),
            )?;

            self.check_cached_result(result, id, session)?;
        }
        Ok(())
    }

    /// Checks that a command of the given client session could have returned `result`.
    fn check_cached_result(
        &self,
        result: &CommandResult,
        id: SessionId,
        session: &ClientSession,
    ) -> Validation {
        match result {
            CommandResult::Written(write) => self.check_write_results(std::slice::from_ref(write)),
            CommandResult::Transacted(writes) => self.check_write_results(writes),
            // This command advanced the state machine's clock and removed expired entries. One
            // command can only remove a limited number of them.
            CommandResult::Advanced(removed_count) => require(
                *removed_count <= REMOVALS_MAX,
                InvalidSnapshot::expected("a removal count within the limit"),
            ),
            // A client can use its session to open another one, which we call a child session.
            CommandResult::SessionOpened(child_id) => {
                self.check_child_session(*child_id, id, session)
            }
            CommandResult::Refused(rejection) => self.check_cached_rejection(*rejection),
        }
    }

    /// Checks that a command of the session `parent` could have opened the session `child_id`.
    fn check_child_session(
        &self,
        child_id: SessionId,
        parent_id: SessionId,
        parent: &ClientSession,
    ) -> Validation {
        // A session id holds the log index at which the session was opened, and the epoch (the id
        // of the state machine) that opened it. An index from another epoch refers to another log.
        let is_from_our_log = child_id.epoch == self.epoch;
        let is_during_parent = is_index_during_session(child_id.index, parent_id, parent);
        require(
            is_from_our_log && is_during_parent,
            InvalidSnapshot::expected("a session opened during its parent session"),
        )
    }

    /// Checks the cached results of the writes of one command.
    fn check_write_results(&self, results: &[WriteResult]) -> Validation {
        let mut previous_version = None;
        for result in results {
            // Only the result of a put has a version and a deadline that we can check.
            let WriteResult::Put { version, deadline } = *result else { continue };
            self.check_version(version)?;
            self.check_deadline(deadline)?;

            // The results belong to one command, which gives all of its puts the same version.
            let matches_previous_put = previous_version.is_none_or(|previous| previous == version);
            previous_version = Some(version);

            // Restoring a backup starts a new epoch and discards all cached results, so the version
            // can't be from an earlier epoch.
            require(
                matches_previous_put && self.has_current_epoch(version),
                InvalidSnapshot::expected("one version of the current epoch per command"),
            )?;
        }
        Ok(())
    }

    /// Checks a rejection that a client session has cached.
    fn check_cached_rejection(&self, rejection: Rejection) -> Validation {
        // We are validating a snapshot, in which a client session has cached this rejection. The
        // snapshot is invalid if the state machine could never have cached it.
        //
        // A rejected transaction reports which of its writes failed. The first write is number 1.
        if let Some(failed_write_number) = rejection.index
            && failed_write_number < 1
        {
            return Err(InvalidSnapshot::expected("a write position counted from 1"));
        }

        match rejection.reason {
            // The condition of a write failed. Such rejections are cached, and some of them report
            // the version that the key had.
            RejectionReason::Absent => Ok(()),
            RejectionReason::Exists(version) | RejectionReason::OtherVersion(version) => {
                self.check_version(version)
            }
            // The session itself rejected the command, before executing it. Such rejections are
            // never cached, so finding one makes the snapshot invalid.
            RejectionReason::SessionExpired
            | RejectionReason::SequenceTooLow
            | RejectionReason::SequenceTooHigh => {
                Err(InvalidSnapshot::expected("a rejection for a failed condition"))
            }
        }
    }

    fn has_current_epoch(&self, version: Version) -> bool {
        matches!(version, Version::Numbered { epoch, .. } if epoch == self.epoch)
    }

    /// Checks that the history of recent changes agrees with the current entries.
    fn check_history(&self) -> Validation {
        // The history lists the recent events (puts and removals) of all keys. Check the events
        // themselves first, and find the last event of each key.
        let last_events = self.check_events_and_collect_last()?;

        // The last event decides a key's current state. After a put, the key must have the record
        // that the put wrote. After a removal, both records must be None.
        for (key, last_event) in &last_events {
            let current_record = self.entries.get(*key);
            let matches_event = current_record == last_event.record.as_ref();
            require(matches_event, InvalidSnapshot::expected("entries that match the history"))?;
        }

        // Conversely, each entry must have an event, unless it was written so long ago that its
        // event has been compacted out of the history.
        for (key, record) in self.entries.iter() {
            let is_compacted = record.revision() <= self.history.compacted_revision();
            let has_event = last_events.contains_key(key);
            require(
                is_compacted || has_event,
                InvalidSnapshot::expected("an event for each recently written entry"),
            )?;
        }
        Ok(())
    }

    /// Checks the events of the history in order, and returns the last event of each key.
    fn check_events_and_collect_last(&self) -> Result<LastEventByKey<'_>, InvalidSnapshot> {
        // Walk the snapshot's history from the oldest change on, tracking each key's last event.
        let mut last_event_by_key = LastEventByKey::new();
        for change in self.history.iter() {
            // A command only gets a revision if it changes a key, so no change can be empty.
            if change.events.is_empty() {
                return Err(InvalidSnapshot::expected("a revision with an event"));
            }

            for event in change.events.iter() {
                if let Some(written_record) = &event.record {
                    self.check_put(change.revision, written_record)?;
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

    /// Checks a put in the history: its version must match `revision`, and its expiry time must be valid.
    fn check_put(&self, revision: u64, record: &Record) -> Validation {
        let version = Version::Numbered { epoch: self.epoch, revision };
        require(
            record.version == version,
            InvalidSnapshot::expected("a write with the version of its revision"),
        )?;
        self.check_deadline(record.deadline)
    }

    /// Checks that a delete or expire event can follow the previous event of the same key.
    fn check_removal(&self, kind: EventKind, previous_event: Option<&KeyEvent>) -> Validation {
        // The snapshot's history has a delete or an expiry of a key. That is only possible
        // if the key existed, so we look at the key's previous event.
        let error = InvalidSnapshot::expected("a removal of an existing entry");

        // Without a previous event, the key's put must have been compacted out of the history.
        let Some(previous_event) = previous_event else {
            let was_history_compacted = self.history.compacted_revision() > 0;
            return require(was_history_compacted, error);
        };

        // If the previous event wrote no record, it was a removal too, so the key didn't exist.
        let Some(removed_record) = &previous_event.record else { return Err(error) };

        // A key can be deleted at any time, but it can only expire once its deadline has passed.
        if kind == EventKind::Expire {
            let has_deadline_passed = !removed_record.is_live(self.log_time);
            return require(has_deadline_passed, error);
        }
        Ok(())
    }
}

/// Checks the log index at which a client session was last used.
fn check_last_use(id: SessionId, session: &ClientSession) -> Validation {
    // Opening a session counts as its first use. Until the client sends a command, the session
    // must still be exactly as it was opened.
    let opened_at_index = id.index;
    let is_newly_opened = *session == ClientSession::opened_at(opened_at_index);
    if is_newly_opened {
        return Ok(());
    }

    // Otherwise, the client has sent a command, which must come later in the log.
    let was_used_later = session.last_used_index > opened_at_index;
    require(was_used_later, InvalidSnapshot::expected("a session used after it was opened"))
}

/// Returns true if a client session was in use at this log index: after its opening, up to its last command.
const fn is_index_during_session(index: u64, id: SessionId, session: &ClientSession) -> bool {
    id.index < index && index <= session.last_used_index
}

fn require(is_valid: bool, error: InvalidSnapshot) -> Validation {
    if is_valid { Ok(()) } else { Err(error) }
}
