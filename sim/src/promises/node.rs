//! Promises that a node keeps running and responds to requests.

use plimsoll::raft::Node;

use crate::names::NodeName;
use crate::promises::{Promise, Violation};

/// Without it, one message could end a process. `sim/src/panics.rs` turns a caught panic into a
/// violation.
pub(crate) const NO_PANIC: Promise =
    Promise { name: "no panic", sentence: "no input makes a node panic" };

/// Without it, a caller could wait forever. `sim/src/world/raft/inputs.rs` checks the requests of a
/// Raft member after each tick. The clients of the replicas check their own requests.
pub(crate) const OPERATION_ENDS: Promise = Promise {
    name: "operation ends",
    sentence: "a node responds to every request by the first tick after the request's deadline",
};

/// Without it, one lost message could make a read time out. `sim/src/world/raft/stability.rs` tracks
/// when the cluster is stable, and checks each failed read.
pub(crate) const READS_SERVED: Promise = Promise {
    name: "reads are answered",
    sentence: "while the cluster has a stable leader, an up-to-date voter answers reads, even if one or \
               two messages are lost",
};

/// Without it, a passing fault could take a member down. Checked after each step of a Raft member.
pub(crate) const NO_UNEXPECTED_STOP: Promise = Promise {
    name: "node lives",
    sentence: "a node stops by itself only after its storage has failed",
};

/// Reason that a node reports when it stops after a storage failure.
pub(crate) const STORAGE_FAILED: &str = "storage failed";

pub(crate) fn check_node_lives(host_index: u8, node: &Node) -> Result<(), Violation> {
    if let Some(reason) = node.stopped()
        && reason != STORAGE_FAILED
    {
        let name = NodeName(host_index);
        return Err(NO_UNEXPECTED_STOP.broken(format!("{name} stopped: {reason}")));
    }
    Ok(())
}
