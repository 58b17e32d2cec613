//! A stable cluster serves reads.
//!
//! Otherwise, one lost message could make a read time out. `sim/src/world/raft/stability.rs` tracks
//! when the cluster is stable, and checks each failed read.

use crate::promises::Promise;

pub(crate) const READS_SERVED: Promise = Promise {
    name: "reads are answered",
    sentence: "while the cluster has a stable leader, an up-to-date voter answers reads, even if one or \
               two messages are lost",
};
