//! Names the parameters of the faults that affect CRDT nodes.
//!
//! A schedule file stores the same few fields for each kind of fault, so the meaning of `set`,
//! `for_ms` and `amount` depends on the kind.

use super::node_set::NodeSet;
use crate::faults::{Fault, FaultKind};

/// Parameters of a fault that crashes a node and restarts it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// Seed that decides whether the power fails too, and which unsynced data then survives.
    pub crash_seed: u64,
    /// Time from the crash until the restart, in milliseconds.
    pub down_ms: u64,
}

impl Restart {
    pub const fn from_fault(fault: Fault) -> Self {
        // A crash stores its seed in the field in which other faults store a set of links.
        Self { crash_seed: fault.set, down_ms: fault.for_ms }
    }

    /// Returns `fault` with the parameters of this restart.
    pub const fn store_in(self, fault: Fault) -> Fault {
        // A crash stores its seed in the field in which other faults store a set of links.
        Fault { set: self.crash_seed, for_ms: self.down_ms, ..fault }
    }
}

/// Returns a fault that removes a member. The `early_nodes` learn of the removal immediately, and
/// the remaining nodes after `late_ms`.
pub(super) const fn staggered_removal(
    removed_host: u8,
    early_nodes: NodeSet,
    late_ms: u64,
) -> Fault {
    // The fault's set of nodes learns of the removal at once, and all other nodes when the fault ends.
    Fault::new(FaultKind::Remove).at(removed_host).on(early_nodes.bits).lasting(late_ms)
}

/// Returns the value that stands for a fault in the hash of a run.
pub(super) const fn fault_fingerprint(fault: Fault) -> u64 {
    let Fault { set: bit_set_or_seed, for_ms: duration_ms, .. } = fault;
    // XOR is a cheap way to combine both parameters into one hash input.
    bit_set_or_seed ^ duration_ms
}
