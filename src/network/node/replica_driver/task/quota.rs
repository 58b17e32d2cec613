//! Applies the quota of the replicas, and warns before they reach it or their limit on tombstones.

use std::sync::atomic::Ordering;

use tracing::warn;

use super::ReplicaDriver;
use crate::core::gossip::{ReplicaKind, quota};
use crate::core::types::clock::Now;
use crate::network::node::events::CRDT;
use crate::network::node::replica_driver::REPLICA_KINDS;
use crate::network::node::replica_driver::writes::{Refusal, Write, WriteAction};

/// Limits about which the node has warned.
#[derive(Default)]
pub(super) struct Warned {
    memory: bool,
    tombstones: [bool; REPLICA_KINDS.len()],
}

impl ReplicaDriver {
    fn quota_bytes(&self) -> u64 {
        self.context.metrics.crdt_quota_bytes.load(Ordering::Relaxed)
    }

    /// Returns true while the replicas run, and the Raft driver does not yet know the size of its data.
    pub(super) fn awaits_quota(&self) -> bool {
        self.quota_bytes() == 0 && self.gossip_node.replica(ReplicaKind::Volatile).is_some()
    }

    pub(super) fn execute_within_quota(&mut self, write: Write, now: Now) {
        let (limit, node) = (self.quota_bytes(), &mut self.gossip_node);
        if let WriteAction::Put(value, ttl) = &write.action
            && let Err(full) =
                quota::admit(node, limit, write.replica_kind, &write.key, value, ttl.is_some())
        {
            _ = write.result_sender.send(Err(Refusal::Full(full)));
            return;
        }
        self.writes.execute(write, node, now);
    }

    /// Reports the memory of the replicas to the Raft driver, and warns at nine tenths of each limit.
    pub(super) fn report_quota(&mut self) {
        let (bytes, quota) = (quota::used_bytes(&self.gossip_node), self.quota_bytes());
        self.context.metrics.crdt_bytes.store(bytes, Ordering::Relaxed);
        let node = &self.context.options.name;
        if quota > 0 && comes_close(&mut self.warned.memory, bytes, quota) {
            warn!(target: CRDT, node, bytes, quota, "the CRDT data is close to the quota");
        }
        let limit = self.context.options.crdt.tombstones_max;
        for (kind, has_warned) in REPLICA_KINDS.into_iter().zip(&mut self.warned.tombstones) {
            let Some(replica) = self.gossip_node.replica(kind) else { continue };
            let (space, tombstones) = (kind.as_str(), replica.newest_map().tombstones_len());
            if comes_close(has_warned, tombstones as u64, limit as u64) {
                warn!(target: CRDT, node, space, tombstones, limit, "the tombstones are close to crdt.max_tombstones");
            }
        }
    }
}

/// Returns true when a number reaches nine tenths of its limit, and again only after it was below eight tenths.
fn comes_close(is_close: &mut bool, number: u64, limit: u64) -> bool {
    let was_close = *is_close;
    *is_close = number >= limit - limit / if was_close { 5 } else { 10 };
    *is_close && !was_close
}
