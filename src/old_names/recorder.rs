//! Former names in `history::recorder`.

use crate::kv::CommandResult;

/// Former name of [`CommandResult::is_session_rejection`].
#[must_use]
#[deprecated(note = "renamed to `CommandResult::is_session_rejection`")]
pub const fn is_refused_unexecuted(reply: &CommandResult) -> bool {
    reply.is_session_rejection()
}
