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
pub(super) type Validation = Result<(), Expected>;

/// Violated invariant of a snapshot. The text describes what a valid snapshot would contain.
pub(super) struct Expected(pub &'static str);

/// Most recent change of each key, among the changes that are kept for watchers.
type LastEvents<'a> = BTreeMap<&'a QualifiedKey, &'a KeyEvent>;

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
        require(is_in_range, Expected("a version up to the current revision"))
    }

    fn check_deadline(&self, deadline: Option<UnixMillis>) -> Validation {
        let Some(deadline) = deadline else { return Ok(()) };
        let latest = self.log_time.after(TTL_MS_MAX);
        let is_possible = UnixMillis(0) < deadline && deadline <= latest;
        require(is_possible, Expected("a deadline within the maximum TTL"))
    }

    fn check_session(&self, id: SessionId, session: &ClientSession) -> Validation {
        require(id.epoch == self.epoch, Expected("a session of the current epoch"))?;

        let opened_index = id.index;
        let has_no_commands = session.min_retry_seq == 0 && session.results.is_empty();
        let is_unused = session.last_used_index == opened_index && has_no_commands;
        let was_used_later = session.last_used_index > opened_index;
        require(is_unused || was_used_later, Expected("a session used after it was opened"))?;

        for (seq, CachedResult { execution, result }) in &session.results {
            // The window is the range of sequence numbers that the client may still retry.
            require(session.is_in_window(*seq), Expected("a sequence number within the window"))?;

            let is_during_session = is_index_during_session(execution.index, id, session);
            let is_in_past = execution.log_time <= self.log_time;
            require(
                is_during_session && is_in_past,
                Expected("a command executed during its session"),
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
            // Advancing log time removes a limited number of expired entries.
            CommandResult::Advanced(expired_count) => require(
                *expired_count <= REMOVALS_MAX,
                Expected("a removal count within the limit"),
            ),
            // A client can use its session to open a child session.
            CommandResult::SessionOpened(child) => {
                let opened_at_log_index = child.index;
                let is_during_parent = child.epoch == self.epoch
                    && is_index_during_session(opened_at_log_index, id, session);
                require(is_during_parent, Expected("a session opened during its parent session"))
            }
            CommandResult::Refused(rejection) => self.check_cached_rejection(*rejection),
        }
    }

    /// Checks the results of one command's puts: all need the same valid version, and valid expiry times.
    fn check_write_results(&self, results: &[WriteResult]) -> Validation {
        let mut first_version = None;
        for result in results {
            let WriteResult::Put { version, deadline } = *result else { continue };
            self.check_version(version)?;
            self.check_deadline(deadline)?;

            // A command creates one revision, so all of its puts have the version of the first.
            let command_version = *first_version.get_or_insert(version);
            require(
                version == command_version && self.has_current_epoch(version),
                Expected("one version of the current epoch per command"),
            )?;
        }
        Ok(())
    }

    /// Checks a rejection that a client session has cached. Only failed write conditions are ever cached.
    fn check_cached_rejection(&self, rejection: Rejection) -> Validation {
        let position_in_transaction = rejection.index;
        require(position_in_transaction != Some(0), Expected("a write position counted from 1"))?;
        match rejection.reason {
            RejectionReason::Exists(version) | RejectionReason::OtherVersion(version) => {
                self.check_version(version)
            }
            RejectionReason::Absent => Ok(()),
            // Sessions never cache these rejections, because the command was not executed.
            RejectionReason::SessionExpired
            | RejectionReason::SequenceTooLow
            | RejectionReason::SequenceTooHigh => {
                Err(Expected("a rejection for a failed condition"))
            }
        }
    }

    fn has_current_epoch(&self, version: Version) -> bool {
        matches!(version, Version::Numbered { epoch, .. } if epoch == self.epoch)
    }

    /// Checks that the history of recent changes agrees with the current entries.
    fn check_history(&self) -> Validation {
        let last_events = self.check_events_and_collect_last()?;

        // Each changed key must have the record of its last event, or be absent after a removal.
        for (key, event) in &last_events {
            let matches_event = self.entries.get(*key) == event.record.as_ref();
            require(matches_event, Expected("entries that match the history"))?;
        }

        // Each entry must have an event, unless its revision has been compacted away.
        for (key, record) in self.entries.iter() {
            let Version::Numbered { revision, .. } = record.version else { continue };
            let is_compacted = revision <= self.history.compacted_revision();
            let has_event = last_events.contains_key(key);
            require(
                is_compacted || has_event,
                Expected("an event for each recently written entry"),
            )?;
        }
        Ok(())
    }

    /// Checks the events of the history in order, and returns the last event of each key.
    fn check_events_and_collect_last(&self) -> Result<LastEvents<'_>, Expected> {
        let mut last_events = LastEvents::new();
        for change in self.history.iter() {
            require(!change.events.is_empty(), Expected("a revision with an event"))?;
            for event in &*change.events {
                let previous_event = last_events.insert(&event.key, event);
                match &event.record {
                    Some(record) => self.check_put(change.revision, record)?,
                    None => self.check_removal(event.kind, previous_event)?,
                }
            }
        }
        Ok(last_events)
    }

    /// Checks a put in the history: its version must match `revision`, and its expiry time must be valid.
    fn check_put(&self, revision: u64, record: &Record) -> Validation {
        let version = Version::Numbered { epoch: self.epoch, revision };
        require(record.version == version, Expected("a write with the version of its revision"))?;
        self.check_deadline(record.deadline)
    }

    /// Checks that a delete or expire event can follow the previous event of the same key.
    fn check_removal(&self, kind: EventKind, previous_event: Option<&KeyEvent>) -> Validation {
        let is_possible = match previous_event {
            // After a put, the key can be deleted at any time, but expire only after its deadline.
            // Events have no time, so check only that the deadline has passed by now.
            Some(KeyEvent { record: Some(record), .. }) => {
                kind == EventKind::Delete || !record.is_live(self.log_time)
            }
            // The key was already removed.
            Some(KeyEvent { record: None, .. }) => false,
            // The key's put is not in the history, so the put must have been compacted away.
            None => self.history.compacted_revision() > 0,
        };
        require(is_possible, Expected("a removal of an existing entry"))
    }
}

/// Returns true if a client session was in use at this log index: after its opening, up to its last command.
const fn is_index_during_session(index: u64, id: SessionId, session: &ClientSession) -> bool {
    id.index < index && index <= session.last_used_index
}

fn require(is_valid: bool, expected: Expected) -> Validation {
    if is_valid { Ok(()) } else { Err(expected) }
}
