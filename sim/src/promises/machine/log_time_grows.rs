//! Log time, the timestamp of the newest command, never decreases.
//!
//! Deadlines are in log time, so an expired entry could otherwise become visible again. Checked
//! when the first node applies a command.

use plimsoll::clock::UnixMillis;
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const LOG_TIME_GROWS: Promise =
    Promise { name: "log time grows", sentence: "log time never decreases" };

pub(super) fn check(applied: &AppliedCommand, last_log_time: UnixMillis) -> Result<(), Violation> {
    if applied.log_time >= last_log_time {
        return Ok(());
    }
    Err(LOG_TIME_GROWS.broken(format!(
        "the command at index {} has log time {:?}, and the one before had {:?}",
        applied.index, applied.log_time, last_log_time
    )))
}
