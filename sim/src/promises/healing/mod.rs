//! Promises that a Raft cluster recovers after all faults are repaired.

pub(super) mod converged_after_healing;
pub(super) mod founded_after_healing;
pub(super) mod leader_after_healing;
pub(super) mod removed_node_knows;
pub(super) mod resolved_after_healing;
