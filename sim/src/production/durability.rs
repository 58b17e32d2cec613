//! Checks that what a node shows to others would survive a power failure at this moment.
//!
//! A crash finds an early acknowledgement only if it hits the short time until the sync. These
//! checks need no crash: they recover a copy of the disk without its unsynced data.

use plimsoll::crdt::{Options, Stamp};
use plimsoll::kv::QualifiedKey;
use plimsoll::node::read_replica;

use super::disk::last_log_index;
use super::hosts::Host;
use super::runtime::now_us;
use super::state::RunState;
use crate::names::NodeName;
use crate::promises::DURABLE_BEFORE_VISIBLE;

/// Recovery is slow, so the simulator checks one in this many writes.
pub(super) const DURABILITY_CHECK_PERIOD: u64 = 3;
/// Time for which the acknowledgement of a disk may be on its way after the loss of that disk.
const LATE_ACKNOWLEDGEMENT_US: u64 = 30_000_000;

impl RunState {
    /// Checks an entry that `node` is the first to apply.
    pub fn check_entry_is_durable(&mut self, node: u8, index: u64) {
        // The voters may be changing, so this demands the majority of a slightly smaller cluster.
        let voters = self.host(node).status.as_ref().map_or(1, |it| it.raft.voters.len());
        let needed = voters.div_ceil(2);
        let has_entry = |host: &&Host| {
            host.disks_replaced_at_us.is_some_and(|at| now_us() < at + LATE_ACKNOWLEDGEMENT_US)
                || self.durable_index(host) >= index
        };
        let count = self.hosts.iter().filter(has_entry).take(needed).count();
        if count < needed {
            let node = NodeName(node);
            let details = format!("{node} applies index {index}, which is on {count} disks");
            self.record_violation(
                DURABLE_BEFORE_VISIBLE
                    .broken(details)
                    .witness(format_args!("{node} applies index {index}")),
            );
        }
    }

    pub fn check_snapshot_is_durable(&mut self, node: u8, index: u64) {
        let (name, durable) = (NodeName(node), self.durable_index(self.host(node)));
        if durable < index {
            let details = format!("{name} installs index {index}, but its disk ends at {durable}");
            self.record_violation(
                DURABLE_BEFORE_VISIBLE
                    .broken(details)
                    .witness(format_args!("{name} installs a snapshot up to index {index}")),
            );
        }
    }

    /// Checks a write that the durable replica of `node` has just acknowledged.
    pub fn check_replica_write_is_durable(&mut self, node: u8, key: &QualifiedKey, stamp: Stamp) {
        let saved = read_replica(self.host(node).replica_disk.synced_copy(), Options::default());
        // Without an entry, a newer delete may have replaced the write, and lost its tombstone.
        if let Ok(Some(replica)) = saved
            && replica.map().entry(key).is_some_and(|entry| entry.stamp() < stamp)
        {
            let node = NodeName(node);
            let details = format!("{node} acknowledges a write of {key:?} that is not on its disk");
            self.record_violation(DURABLE_BEFORE_VISIBLE.broken(details).witness(format_args!(
                "{node} accepts the put of {key:?} or accepts the delete of {key:?}"
            )));
        }
    }

    fn durable_index(&self, host: &Host) -> u64 {
        last_log_index(host.raft_disk.synced_copy(), self.plan.storage_options())
    }
}
