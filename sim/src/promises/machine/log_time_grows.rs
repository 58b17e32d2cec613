//! Log time is the highest timestamp of the applied commands, so it never decreases.
//!
//! Deadlines are in log time. An expired entry could otherwise become visible again, or expire on
//! one node only. Checked when the first node applies a command.

use plimsoll::clock::UnixMillis;
use plimsoll::kv::LogEntry;
use plimsoll::raft::{AppliedCommand, Node};

use super::{Promise, Violation};

pub(crate) const LOG_TIME_GROWS: Promise = Promise {
    name: "log time grows",
    sentence: "log time is the highest timestamp of the applied commands, so it never decreases",
};

pub(super) fn check(
    node: &Node,
    applied: &AppliedCommand,
    last_log_time: UnixMillis,
) -> Result<(), Violation> {
    let AppliedCommand { index, log_time, .. } = *applied;

    // If a snapshot has already replaced the entry, its timestamp is unknown.
    let timestamp = node.log().entry(index).and_then(|entry| LogEntry::peek_stamp(&entry.data));
    let expected = timestamp.unwrap_or(log_time).max(last_log_time);
    if log_time == expected {
        return Ok(());
    }
    Err(LOG_TIME_GROWS.broken(format!(
        "after the command at index {index}, log time is {log_time:?}, but the highest timestamp \
         is {expected:?}"
    )))
}
