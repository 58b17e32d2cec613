//! Format version of the cluster, as the tasks of a node see it.
//!
//! The Raft node decides when the cluster switches (`src/core/raft/node/format.rs`), and the driver
//! publishes the [`FormatPhase`]. From the switch on, the node
//! - exchanges no frames with nodes of an older release;
//! - keeps the shapes of values in CRDT writes;
//! - marks its directory, so that an older release refuses to open it.

use tokio::sync::watch;

use crate::adapters::transport::{ALL_FORMATS, Formats};
use crate::core::kv::{DEADLINES_FORMAT, FIRST_FORMAT, NEWEST_FORMAT, SHAPES_FORMAT};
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

/// Time in which the other processes of a folder connect to a new node, in milliseconds.
const RECONNECT_MS: u64 = 2_000;

/// Puts off the switch for increments while a process of an older release may have to take over the folder.
pub(super) struct OlderProcesses {
    /// Each connection of such a process has a receiver.
    connections: watch::Sender<()>,
    expected_until_ms: u64,
}

impl OlderProcesses {
    pub fn new(connections: watch::Sender<()>, is_folder_new: bool, now_ms: u64) -> Self {
        Self {
            connections,
            expected_until_ms: if is_folder_new { 0 } else { now_ms + RECONNECT_MS },
        }
    }

    /// Returns the newest format to which this node may switch.
    pub fn allowed_format(&mut self, now_ms: u64) -> u8 {
        if self.connections.receiver_count() > 0 {
            self.expected_until_ms = now_ms + RECONNECT_MS;
        }
        if now_ms < self.expected_until_ms { DEADLINES_FORMAT } else { NEWEST_FORMAT }
    }
}
