//! Log position of a client's last operation, for recorded histories.
//!
//! Use it with a client that executes one operation at a time, and call [`PositionRecorder::take`] after
//! each. An operation that the cluster has rejected without executing it has no position.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::ClientObserver;
use crate::check::history::LogPosition;
use crate::kv::{Command, SessionStamp};
use crate::protocol::{AppliedWrite, ReadPosition};

/// Observer of a client that keeps the log position of the client's last operation.
#[derive(Debug, Default)]
pub struct PositionRecorder(Mutex<Option<OperationPosition>>);

/// Position in the log at which an operation was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationPosition {
    /// Log index of the operation, greatest timestamp in the log until then, and epoch of the data.
    pub label: LogPosition,
    /// Number of the write in its client session. None for a read.
    pub stamp: Option<SessionStamp>,
}

impl PositionRecorder {
    /// Returns and removes the position of the last operation. Returns None if the client has
    /// executed no operation since the last call.
    pub fn take(&self) -> Option<OperationPosition> {
        self.lock().take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<OperationPosition>> {
        // The value is valid even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientObserver for PositionRecorder {
    fn applied(&self, command: &Command, applied: &AppliedWrite) {
        // A command without a session stamp opens a session. Histories do not contain it.
        let Some(stamp) = command.session else { return };
        if applied.reply.is_refused_unexecuted() {
            return;
        }

        let AppliedWrite { index, log_time, .. } = *applied;
        // A session belongs to one epoch, so the epoch of the session is that of the write.
        let label = LogPosition { index, log_time, epoch: stamp.session.epoch };
        *self.lock() = Some(OperationPosition { label, stamp: Some(stamp) });
    }

    fn read(&self, ReadPosition { index, log_time, epoch }: ReadPosition) {
        *self.lock() =
            Some(OperationPosition { label: LogPosition { index, log_time, epoch }, stamp: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::UnixMillis;
    use crate::kv::{Action, CommandResult, Rejection, RejectionReason, SessionId};

    #[test]
    fn command_that_was_not_executed_has_no_position() {
        let stamp = SessionStamp { session: SessionId { epoch: 7, index: 3 }, seq: 1, low: 1 };
        let command = Command { session: Some(stamp), action: Action::Advance };
        let refused = |reason| CommandResult::Refused(Rejection { reason, index: None });
        let position_of = |command: &Command, reply| {
            let latest = PositionRecorder::default();
            latest.applied(command, &AppliedWrite { index: 9, log_time: UnixMillis(5), reply });
            latest.take()
        };

        // The state machine executes a command with a failed condition, so it has a position.
        let label = LogPosition { index: 9, log_time: UnixMillis(5), epoch: 7 };
        let position = Some(OperationPosition { label, stamp: Some(stamp) });
        assert_eq!(position_of(&command, refused(RejectionReason::Absent)), position);

        for reason in [
            RejectionReason::SessionExpired,
            RejectionReason::SequenceTooLow,
            RejectionReason::SequenceTooHigh,
        ] {
            assert_eq!(position_of(&command, refused(reason)), None, "{reason:?}");
        }
        let opened = CommandResult::SessionOpened(stamp.session);
        assert_eq!(position_of(&Command::new(Action::OpenSession), opened), None);
    }
}
