//! A client session lasts until it is the least recently used one of a full store, or until a
//! disaster recovery.
//!
//! If a session ended earlier, its client could not retry a write. If it lasted longer, a retry could
//! take effect twice, because a recovery may lose the record of the session's commands. Checked
//! against `check::session` when the first node applies a command.

use plimsoll::check::session::{Admission, SessionRejection, Sessions};
use plimsoll::kv::{CommandResult, Rejection, RejectionReason, SessionStamp};
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const SESSION_LIFETIME: Promise = Promise {
    name: "session lifetime",
    sentence: "a client session lasts until it is the least recently used one of a full store, or \
               until a disaster recovery",
};

/// The sessions that the state machine must have.
#[derive(Debug, Default)]
pub(super) struct OpenSessions(Sessions<()>);

impl OpenSessions {
    pub fn check(&mut self, applied: &AppliedCommand) -> Result<(), Violation> {
        let reply = &applied.outcome.reply;
        if let CommandResult::SessionOpened(id) = reply {
            self.0.open((id.epoch, id.index));
        }

        let Some(SessionStamp { session, seq, min_retry_seq: low }) = applied.command.session
        else {
            return Ok(());
        };
        let admission = self.0.admit((session.epoch, session.index), seq, low);
        let has_ended = admission == Admission::Refused(SessionRejection::UnknownSession);
        let is_rejected = matches!(
            reply,
            CommandResult::Refused(Rejection { reason: RejectionReason::SessionExpired, .. })
        );
        let problem = match (has_ended, is_rejected) {
            (true, false) => "has ended, but the state machine accepts it",
            (false, true) => "must be open, but the state machine rejects it as expired",
            _ => return Ok(()),
        };
        Err(SESSION_LIFETIME.broken(format!(
            "the command at index {} uses the session from index {} of epoch {:x}; this session \
             {problem}",
            applied.index, session.index, session.epoch
        )))
    }
}
