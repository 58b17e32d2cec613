//! Each command that changes an entry increases the revision, the store's change counter, by one.
//!
//! Watches resume from a revision, and could otherwise miss or repeat events. Checked when the
//! first node applies a command.

use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const REVISION_GROWS: Promise = Promise {
    name: "revision grows",
    sentence: "each command that changes an entry gets the next revision",
};

pub(super) fn check(applied: &AppliedCommand, last_revision: Option<u64>) -> Result<(), Violation> {
    let Some(change) = &applied.outcome.change else { return Ok(()) };
    let Some(last_revision) = last_revision else { return Ok(()) };
    if change.revision == last_revision + 1 {
        return Ok(());
    }
    Err(REVISION_GROWS.broken(format!(
        "the command at index {} made revision {}, and the last revision was {last_revision}",
        applied.index, change.revision
    )))
}
