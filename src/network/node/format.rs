//! Format version of the cluster, as the tasks of a node see it.
//!
//! The Raft node decides when the cluster switches (`src/core/raft/node/format.rs`), and the driver
//! publishes the [`FormatPhase`]. From the switch on, the node
//! - exchanges no frames with nodes of an older release;
//! - keeps the shapes of values in CRDT writes;
//! - marks its directory, so that an older release refuses to open it.

use crate::adapters::transport::{ALL_FORMATS, Formats};
use crate::core::kv::{FIRST_FORMAT, SHAPES_FORMAT};
use crate::core::raft;

/// Progress of the cluster from the first format version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FormatPhase {
    /// Some member runs an older release.
    Mixed,
    /// The node knows of no older member. The leader switches once it has heard from all.
    Expected,
    /// The cluster has this format version.
    Switched(u8),
}

impl FormatPhase {
    /// Returns the phase of a node that starts with this encoded identity.
    pub fn at_start(identity: Option<&[u8]>) -> Self {
        match identity {
            Some(&[format @ (SHAPES_FORMAT..), ..]) => Self::Switched(format),
            _ => Self::Expected,
        }
    }

    /// Returns the phase after a step of the Raft node.
    ///
    /// A switch is final, although a restarted node may have to apply it again.
    pub fn after_step(self, node: &raft::Node) -> Self {
        let format = self.format().max(node.machine().format());
        if format > FIRST_FORMAT {
            Self::Switched(format)
        } else if node.has_member_without(SHAPES_FORMAT) {
            Self::Mixed
        } else {
            Self::Expected
        }
    }

    /// Returns the format version of the cluster.
    pub fn format(self) -> u8 {
        if let Self::Switched(format) = self { format } else { FIRST_FORMAT }
    }

    /// Returns the formats in which this node may talk to another node.
    pub fn formats_of_peers(self) -> Formats {
        self.format()..=*ALL_FORMATS.end()
    }
}
