//! Keeps the entries that a follower needs after the snapshot that it is receiving.
//!
//! A transfer can take longer than the time between two snapshots of the leader. If the leader
//! compacted its log meanwhile, the follower would need the next snapshot, and so on without end.
//! From the start of a transfer until the follower has all committed entries, the leader therefore
//! keeps what the follower lacks. It keeps these entries only in memory.
//!
//! No write waits for such a follower. The leader gives the attempt up if the kept entries outgrow
//! their limit, or if the follower goes silent. The follower then starts over with a new snapshot.

use std::collections::BTreeMap;

use super::Node;
use crate::core::raft::message::SnapshotId;
use crate::core::raft::{Now, RaftId};

/// Followers that catch up from a snapshot of this leader.
#[derive(Debug, Default)]
pub(super) struct CatchUps {
    running: BTreeMap<RaftId, CatchUp>,
    /// Reason of each follower's last failed attempt, until the driver fetches it.
    failures: BTreeMap<RaftId, String>,
}

#[derive(Debug)]
struct CatchUp {
    snapshot: SnapshotId,
    /// Monotonic time at which the follower was last active, in milliseconds.
    heard_ms: u64,
}

impl CatchUps {
    pub fn begin(&mut self, follower: RaftId, snapshot: SnapshotId, now: Now) {
        self.running.insert(follower, CatchUp { snapshot, heard_ms: now.monotonic_ms });
    }

    /// Ends the attempt of a follower, if it has one, and records why.
    pub fn give_up(&mut self, follower: RaftId, why: String) {
        if self.running.remove(&follower).is_some() {
            self.failures.insert(follower, why);
        }
    }

    pub fn len(&self) -> usize {
        self.running.len()
    }
}

impl Node {
    /// Returns a follower that has failed to catch up from a snapshot, with the reason.
    #[doc(hidden)]
    pub fn poll_failed_catch_up(&mut self) -> Option<(RaftId, String)> {
        self.catch_ups.failures.pop_first()
    }

    /// Ends the attempts of the followers that have caught up, were removed or are silent.
    pub(super) fn tick_catch_ups(&mut self, now: Now) {
        for (follower, mut catch_up) in std::mem::take(&mut self.catch_ups.running) {
            let Some(progress) = self.replication_progress(follower) else { continue };
            if progress.matched >= self.commit() {
                continue;
            }
            if progress.recent_active {
                catch_up.heard_ms = now.monotonic_ms;
            }
            let silent_ms = now.monotonic_ms - catch_up.heard_ms;
            let patience_ms = self.installation_timeout_ms(catch_up.snapshot);
            self.catch_ups.running.insert(follower, catch_up);
            if silent_ms >= patience_ms {
                self.catch_ups
                    .give_up(follower, format!("it has not responded for {silent_ms} ms"));
            }
        }
    }

    /// Frees the entries that a snapshot has released, except those that a follower needs to catch up.
    pub(super) fn free_released_entries(&mut self) {
        while self.log().released_bytes() > 0 {
            let Some((last_unneeded, follower)) = self.slowest_catch_up() else {
                return self.raw_node.mut_store().free_released_up_to(u64::MAX);
            };
            self.raw_node.mut_store().free_released_up_to(last_unneeded);

            // Beyond the size of a snapshot, a new snapshot is the shorter way for the follower.
            let usage = self.usage();
            let useful_bytes = usage.next_snapshot.max(self.options.log_bytes_max as u64);
            let bytes_max = useful_bytes.min(self.quota.kept_log_bytes_max(usage));
            if self.log().released_bytes() as u64 <= bytes_max {
                return;
            }
            let remedy =
                if bytes_max < useful_bytes { ", or give the leader more memory" } else { "" };
            let why = format!(
                "the writes outrun it: it lacks more than the {bytes_max} bytes of entries that the leader \
                 can keep; slow the writes, check its network and its disk{remedy}"
            );
            self.catch_ups.give_up(follower, why);
        }
    }

    /// Returns the follower that needs the oldest entries, after the last index that it does not need.
    fn slowest_catch_up(&self) -> Option<(u64, RaftId)> {
        let positions = self.catch_ups.running.iter().filter_map(|(follower, catch_up)| {
            let matched = self.replication_progress(*follower)?.matched;
            Some((matched.max(catch_up.snapshot.index), *follower))
        });
        positions.min()
    }
}
