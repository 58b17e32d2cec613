//! Commands run in the newest format version, whichever version the cluster began in.
//!
//! An older state machine does not compare a retry with the first write, and its snapshots can't hold
//! the result of an increment. Checked when the first node applies a command, and at the end of a run.

use plimsoll::kv::{Action, NEWEST_FORMAT};
use plimsoll::raft::{AppliedCommand, Node};

use super::{Promise, Violation};

pub(crate) const NEWEST_FORMAT_RUNS: Promise = Promise {
    name: "newest format",
    sentence: "a leader switches the cluster to the newest format before its first command",
};

pub(crate) fn check_format_of_command(
    node: &Node,
    applied: &AppliedCommand,
) -> Result<(), Violation> {
    let format = node.machine().format();
    // The switch itself only advances log time.
    if format == NEWEST_FORMAT || applied.command.action == Action::Advance {
        return Ok(());
    }
    let index = applied.index;
    Err(NEWEST_FORMAT_RUNS.broken(format!("the command at index {index} runs in format {format}")))
}

pub(crate) fn check_switched(leader: &Node) -> Result<(), Violation> {
    let format = leader.machine().format();
    if format == NEWEST_FORMAT {
        return Ok(());
    }
    Err(NEWEST_FORMAT_RUNS.broken(format!("the cluster has stayed in format {format}")))
}
