//! Log position of a client's last operation, for recorded histories.
//!
//! Use a [`PositionRecorder`] with a client that executes one operation at a time, and call
//! [`PositionRecorder::take`] after each. An operation that the cluster has rejected without
//! executing it has no position.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::ClientObserver;
use crate::check::history::LogPosition;
use crate::kv::{Command, SessionStamp};
use crate::protocol::{AppliedWrite, ReadPosition};

/// Records the log position of a client's most recent read or write.
#[derive(Debug, Default)]
pub struct PositionRecorder(Mutex<Option<OperationPosition>>);

/// Position in the log at which an operation was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationPosition {
    /// Log index of the operation, with the state machine's time and epoch at that index.
    pub label: LogPosition,
    /// Client session and sequence number of a write. None for a read.
    pub stamp: Option<SessionStamp>,
}

impl PositionRecorder {
    /// Returns and removes the position of the last operation. Returns None if the client has
    /// executed no operation since the last call.
    pub fn take(&self) -> Option<OperationPosition> {
        self.last_position().take()
    }

    fn last_position(&self) -> MutexGuard<'_, Option<OperationPosition>> {
        // The value is valid even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientObserver for PositionRecorder {
    fn applied(&self, command: &Command, applied: &AppliedWrite) {
        // Remember where in the log the client's latest write was executed, for history checkers.
        // Skip commands that only open a session, and writes that their session has rejected.
        let Some(stamp) = command.session else { return };
        if applied.reply.is_session_rejection() {
            return;
        }

        // A session belongs to one epoch, so the epoch of the session is that of the write.
        let epoch = stamp.session.epoch;
        let position = LogPosition { index: applied.index, log_time: applied.log_time, epoch };
        *self.last_position() = Some(OperationPosition { label: position, stamp: Some(stamp) });
    }

    fn read(&self, position: ReadPosition) {
        let ReadPosition { index, log_time, epoch } = position;
        let label = LogPosition { index, log_time, epoch };
        *self.last_position() = Some(OperationPosition { label, stamp: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::UnixMillis;
    use crate::kv::{Action, CommandResult, Rejection, RejectionReason, SessionId};

    const LOG_POSITION: LogPosition = LogPosition { index: 9, log_time: UnixMillis(5), epoch: 7 };
    const SESSION: SessionId = SessionId { epoch: LOG_POSITION.epoch, index: 3 };
    const STAMP: SessionStamp = SessionStamp { session: SESSION, seq: 1, low: 1 };

    /// Returns the position that a new recorder keeps for a command with the given reply.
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

        assert_eq!(position, Some(OperationPosition { label: LOG_POSITION, stamp: Some(STAMP) }));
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
