//! Settings of a Raft node: periods, limits and thresholds.
//!
//! Addresses and files are settings of the driver, not of the node.

use crate::core::types::limits::{RAFT_CHUNK_BYTES, RAFT_LOG_BYTES_MAX, RAFT_SNAPSHOT_KEPT_BYTES};

/// Settings of a Raft node. All members of a cluster should use the same timing settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Time between two ticks, in milliseconds of monotonic time.
    pub tick_ms: u64,
    /// Number of ticks between two heartbeats of a leader.
    pub heartbeat_ticks: usize,
    /// Shortest election timeout in ticks. The longest is twice as long.
    ///
    /// A follower that hears no leader for this time starts an election. A leader that hears no
    /// quorum for this time steps down.
    pub election_ticks: usize,
    /// Largest tolerated difference between the wall clocks of two members, in milliseconds.
    pub clock_bound_ms: u64,
    /// Minimum number of log entries that the node applies between two regular snapshots.
    ///
    /// Snapshots of a large state are expensive, so the node also waits until the log is about half
    /// as large as the last snapshot, or twice as large from 2 MiB on.
    pub snapshot_threshold: u64,
    /// Size limit for the log, in bytes. Above this size, the node takes a snapshot even
    /// if it has applied fewer than `snapshot_threshold` entries since the last one. If the memory
    /// allows, a snapshot of 2 MiB or more raises the limit to its own size.
    pub log_bytes_max: usize,
    /// Maximum size of a snapshot that the node caches in memory for lagging followers, in bytes.
    ///
    /// A larger snapshot is in memory only while the node sends it.
    pub snapshot_kept_bytes: u64,
    /// Number of snapshot bytes in one message.
    pub chunk_bytes: usize,
    /// Election priority: among candidates with equal logs, the highest priority wins.
    ///
    /// It is a preference, which ends after a few election timeouts without a leader.
    pub priority: i64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tick_ms: 100,
            heartbeat_ticks: 2,
            election_ticks: 10,
            // Largest tolerated difference between the clocks of two members.
            clock_bound_ms: 10_000,
            // Minimum number of log entries between two regular snapshots.
            snapshot_threshold: 8_192,
            log_bytes_max: RAFT_LOG_BYTES_MAX,
            // Largest snapshot to cache in memory, and size of the chunks in which we send one.
            snapshot_kept_bytes: RAFT_SNAPSHOT_KEPT_BYTES,
            chunk_bytes: RAFT_CHUNK_BYTES,
            // No preference for this node in elections.
            priority: 0,
        }
    }
}

impl Options {
    /// Returns the shortest election timeout in milliseconds.
    #[must_use]
    pub const fn election_ms(&self) -> u64 {
        self.election_ticks as u64 * self.tick_ms
    }
}
