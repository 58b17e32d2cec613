//! Tracks whether a folder is used by a process that does not know the newest format version.
//!
//! Any process of a folder may have to take its node over, so a switch beyond [`OLDEST_PEER_FORMAT`] has to wait for
//! such a process. No such version exists yet. The Raft node decides on switches (`src/core/raft/node/format.rs`).

use tokio::sync::watch;

use crate::core::kv::{NEWEST_FORMAT, OLDEST_PEER_FORMAT};

/// Time in which the other processes of a folder connect to a new node, in milliseconds.
const RECONNECT_MS: u64 = 2_000;

/// The processes of an older release that use the folder of this node.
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
        if now_ms < self.expected_until_ms { OLDEST_PEER_FORMAT } else { NEWEST_FORMAT }
    }
}
