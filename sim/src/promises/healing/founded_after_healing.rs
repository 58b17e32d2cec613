//! Every node finishes its bootstrap soon after all faults are repaired.
//!
//! Otherwise, a fault during the first start could block a cluster forever. Checked in
//! `sim/src/world/raft/bootstrap.rs`, ten election timeouts after the repair.

use crate::promises::Promise;

pub(crate) const FOUNDED_AFTER_HEALING: Promise = Promise {
    name: "founded after healing",
    sentence: "within ten election timeouts after all faults are repaired, no founder is still waiting \
               for its cluster to start",
};
