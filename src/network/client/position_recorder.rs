//! Log position of a client's last operation, for recorded histories.
//!
//! Use a [`PositionRecorder`] with a client that executes one operation at a time, and call
//! [`PositionRecorder::take`] after each. An operation that the cluster has rejected without
//! executing it has no position.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::ClientObserver;
use crate::core::check::history::LogPosition;
use crate::core::kv::{Command, SessionStamp};
use crate::network::protocol::{AppliedWrite, ReadPosition};

/// Records where a client's most recent operation falls in the Raft log.
///
/// A write falls at its own log entry, and a read at the last entry applied before the read.
#[derive(Debug, Default)]
pub struct PositionRecorder(Mutex<Option<OperationPosition>>);

/// Position in the log at which an operation was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationPosition {
    /// Raft log position that labels the operation in a recorded history.
    ///
    /// It consists of the log index, and the state machine's clock and random id at that index.
    pub log_position: LogPosition,
    /// Client session and sequence number of a write. None for a read.
    pub stamp: Option<SessionStamp>,
}

impl OperationPosition {
    const fn for_write(write: &AppliedWrite, stamp: SessionStamp) -> Self {
        // The epoch identifies the state machine, and changes when a backup is restored. A session
        // is only valid in the epoch in which it was opened, so the write has the session's epoch.
        let epoch = stamp.session.epoch;
        let log_position = LogPosition { index: write.index, log_time: write.log_time, epoch };
        Self { log_position, stamp: Some(stamp) }
    }
}

impl PositionRecorder {
    /// Takes the recorded Raft log position of the client's last read or write.
    ///
    /// Returns None if the client has executed no operation since the last call.
    pub fn take(&self) -> Option<OperationPosition> {
        self.lock_last_position().take()
    }

    fn record(&self, position: OperationPosition) {
        *self.lock_last_position() = Some(position);
    }

    fn lock_last_position(&self) -> MutexGuard<'_, Option<OperationPosition>> {
        // The value is valid even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientObserver for PositionRecorder {
    fn applied(&self, command: &Command, result: &AppliedWrite) {
        // We record the log position of writes only. The command that opens a session is no write,
        // and has no session stamp (session id and sequence number).
        let Some(session_stamp) = command.session else { return };

        // If the session was invalid, for example expired, the write was never executed.
        if result.reply.is_session_rejection() {
            return;
        }

        self.record(OperationPosition::for_write(result, session_stamp));
    }

    fn read(&self, position: ReadPosition) {
        let ReadPosition { index, log_time, epoch } = position;
        let label = LogPosition { index, log_time, epoch };
        self.record(OperationPosition { log_position: label, stamp: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{Action, CommandResult, Rejection, RejectionReason, SessionId};
    use crate::core::types::clock::UnixMillis;

    const LOG_POSITION: LogPosition = LogPosition { index: 9, log_time: UnixMillis(5), epoch: 7 };
    const SESSION: SessionId = SessionId { epoch: LOG_POSITION.epoch, index: 3 };
    const STAMP: SessionStamp = SessionStamp { session: SESSION, seq: 1, min_retry_seq: 1 };

    /// Reports a command and its reply to a `PositionRecorder`, and returns what it has recorded.
    fn recorded_position(command: &Command, reply: CommandResult) -> Option<OperationPosition> {
        let LogPosition { index, log_time, .. } = LOG_POSITION;
        let recorder = PositionRecorder::default();
        recorder.applied(command, &AppliedWrite { index, log_time, reply });
        recorder.take()
    }

    fn command_in_session() -> Command {
        Command { session: Some(STAMP), action: Action::Advance }
    }

    fn rejected(reason: RejectionReason) -> CommandResult {
        CommandResult::Refused(Rejection { reason, index: None })
    }

    #[test]
    fn command_with_a_failed_condition_has_a_position() {
        let position = recorded_position(&command_in_session(), rejected(RejectionReason::Absent));

        assert_eq!(
            position,
            Some(OperationPosition { log_position: LOG_POSITION, stamp: Some(STAMP) })
        );
    }

    #[test]
    fn command_that_was_not_executed_has_no_position() {
        for reason in [
            RejectionReason::SessionExpired,
            RejectionReason::SequenceTooLow,
            RejectionReason::SequenceTooHigh,
        ] {
            let position = recorded_position(&command_in_session(), rejected(reason));
            assert_eq!(position, None, "{reason:?}");
        }
    }

    #[test]
    fn command_that_opens_a_session_has_no_position() {
        let command = Command::new(Action::OpenSession);

        assert_eq!(recorded_position(&command, CommandResult::SessionOpened(SESSION)), None);
    }
}
