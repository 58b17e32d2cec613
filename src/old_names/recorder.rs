//! Former names in `history::recorder`.

use crate::adapters::history::recorder::Recorder;

pub(crate) mod module {
    use crate::core::kv::CommandResult;

    /// Former name of [`CommandResult::is_session_rejection`].
    #[must_use]
    #[deprecated(note = "renamed to `CommandResult::is_session_rejection`")]
    pub const fn is_refused_unexecuted(reply: &CommandResult) -> bool {
        reply.is_session_rejection()
    }
}

pub(crate) mod answers {
    use std::sync::Arc;

    use crate::adapters::history::recorder::answers;
    use crate::core::check::history::{CallResult, LogPosition, Request};
    use crate::core::kv::{CommandResult, MachinePage, Record, StateMachine};

    /// Former name of [`answers::from_record`].
    #[must_use]
    #[deprecated(note = "renamed to `from_record`")]
    pub fn found(record: Option<&Arc<Record>>) -> CallResult {
        answers::from_record(record)
    }

    /// Former name of [`answers::from_page`].
    #[must_use]
    #[deprecated(note = "renamed to `from_page`")]
    pub fn listed(page: &MachinePage) -> CallResult {
        answers::from_page(page)
    }

    /// Former name of [`answers::from_reply`].
    #[must_use]
    #[deprecated(note = "renamed to `from_reply`")]
    pub fn written(request: &Request, reply: &CommandResult) -> Option<CallResult> {
        answers::from_reply(request, reply)
    }

    /// Former name of [`answers::read_position`].
    #[must_use]
    #[deprecated(note = "renamed to `read_position`")]
    pub fn label(machine: &StateMachine, index: u64) -> LogPosition {
        answers::read_position(machine, index)
    }
}

impl Recorder {
    /// Former name of [`Self::with_unreported_writes`].
    #[must_use]
    #[deprecated(note = "renamed to `with_unreported_writes`")]
    pub fn with_others() -> Self {
        Self::with_unreported_writes()
    }
}
