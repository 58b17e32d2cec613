//! The version of a written entry consists of the cluster's epoch and the command's revision.
//!
//! If two writes had the same version, a conditional write could overwrite a value that its client
//! has never seen. Checked when the first node applies a command.

use plimsoll::entry::Version;
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const VERSION_MATCHES_COMMAND: Promise = Promise {
    name: "version once",
    sentence: "a version identifies a single write: it contains the revision of the command that made \
               the write",
};

pub(super) fn check(applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
    let Some(change) = &applied.outcome.change else { return Ok(()) };

    // Each written entry's version is the command's revision, plus the id of the cluster's history.
    let expected = Version::Numbered { epoch, revision: change.revision };
    for record in change.events.iter().filter_map(|event| event.record.as_ref()) {
        if record.version != expected {
            return Err(VERSION_MATCHES_COMMAND.broken(format!(
                "the command at index {} made version {:?} instead of {expected:?}",
                applied.index, record.version
            )));
        }
    }
    Ok(())
}
