//! Promises about nodes and Raft clusters whose checks are outside this folder. Paths are relative
//! to `sim/src`.

use crate::promises::Promise;

/// Checked in `clients/mod.rs`.
pub(crate) const LINEARIZABLE: Promise = Promise {
    name: "linearizable",
    sentence: "a single order of all operations, consistent with real time, explains every response and \
               watch event",
};

/// Checked in `panics.rs`.
pub(crate) const NO_PANIC: Promise =
    Promise { name: "no panic", sentence: "no input makes a node panic" };

/// Checked in `world/raft/inputs.rs`, `world/replicas/clients.rs`, `world/replicas/heal.rs` and
/// `production/run/convergence.rs`.
pub(crate) const OPERATION_ENDS: Promise = Promise {
    name: "operation ends",
    sentence: "a node responds to every request by the first tick after the request's deadline",
};

/// Checked in `world/raft/checks.rs` and `production/hosts.rs`.
pub(crate) const NO_UNEXPECTED_STOP: Promise = Promise {
    name: "node lives",
    sentence: "a node stops by itself only after its storage has failed",
};

/// Checked in `world/raft/stability.rs`.
pub(crate) const READS_SERVED: Promise = Promise {
    name: "reads are answered",
    sentence: "while the cluster has a stable leader, an up-to-date voter answers reads, even if one or \
               two messages are lost",
};

/// Checked in `world/raft/bootstrap.rs`.
pub(crate) const FOUNDED_AFTER_HEALING: Promise = Promise {
    name: "founded after healing",
    sentence: "within ten election timeouts after all faults are repaired, no founder is still waiting \
               for its cluster to start",
};

/// Checked in `world/raft/heal.rs`.
pub(crate) const REMOVED_NODE_IS_NO_VOTER: Promise = Promise {
    name: "removed node knows",
    sentence: "after all faults are repaired, a removed node no longer counts itself as a voter",
};

/// Checked in `world/raft/heal.rs` and `production/run/recovery.rs`.
pub(crate) const LEADER_AFTER_HEALING: Promise = Promise {
    name: "leader after healing",
    sentence: "the cluster elects a leader within ten election timeouts after all faults are repaired",
};

/// Checked in `world/raft/heal.rs` and `production/run/recovery.rs`.
pub(crate) const RESOLVED_AFTER_HEALING: Promise = Promise {
    name: "resolved after healing",
    sentence: "every pending operation gets a known outcome after all faults are repaired",
};

/// Checked in `world/raft/heal.rs` and `production/run/recovery.rs`.
pub(crate) const CONVERGED_AFTER_HEALING: Promise = Promise {
    name: "converged after healing",
    sentence: "all members reach the same state after all faults are repaired, and no expired entry \
               remains",
};
