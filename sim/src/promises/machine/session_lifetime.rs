//! The state machine rejects commands of client sessions from another epoch.
//!
//! A disaster recovery begins a new epoch and may lose the record of a session's commands, so a
//! retry could take effect twice. Checked when the first node applies a command.

use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const SESSION_OF_EPOCH: Promise = Promise {
    name: "sessions end with their epoch",
    sentence: "the state machine rejects all commands of client sessions that were opened in another \
               epoch",
};

pub(super) fn check(applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
    // Each disaster recovery begins a new epoch. Sessions of other epochs must be rejected.
    let Some(session) = applied.command.session.map(|stamp| stamp.session) else { return Ok(()) };
    if session.epoch == epoch || applied.outcome.reply.is_session_rejection() {
        return Ok(());
    }
    Err(SESSION_OF_EPOCH.broken(format!(
        "the command at index {} of session {session:?} was executed in epoch {epoch:x}",
        applied.index
    )))
}
