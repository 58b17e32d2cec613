//! Former names in `history::recorder`.

use crate::kv::CommandResult;

/// Former name of [`CommandResult::is_refused_unexecuted`].
#[must_use]
#[deprecated(note = "renamed to `CommandResult::is_refused_unexecuted`")]
pub const fn is_refused_unexecuted(reply: &CommandResult) -> bool {
    reply.is_refused_unexecuted()
}
