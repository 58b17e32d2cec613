//! Once a write is fully replicated, no replica returns an older value of its key.
//!
//! Otherwise, a deleted or overwritten value could reappear. Checked whenever the joined replica of
//! a member changes.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, WriteLog};
use crate::names::NodeName;

pub(crate) const OLD_VALUES_NEVER_RETURN: Promise = Promise {
    name: "nothing comes back",
    sentence: "once the replicas of all members know a write, or one has dropped it as a \
               tombstone, no joined replica returns an older value of the key, until all of them \
               have lost the write",
};

/// For each key, the newest write that has reached all members.
#[derive(Debug, Default)]
pub(super) struct ReplicatedWrites {
    by_key: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
}

impl ReplicatedWrites {
    pub fn record(&mut self, key: &QualifiedKey, timestamp: Stamp, id: WriteId) {
        let newest = self.by_key.entry(key.clone()).or_insert((timestamp, id));
        *newest = (*newest).max((timestamp, id));
    }
}

impl WriteLog {
    /// Forgets replicated writes that no member has any more. Call this when the members change.
    pub fn forget_lost_writes(&mut self, member_nodes: &BTreeSet<u8>) {
        let observed = &self.observed_replicas;
        self.replicated_writes.by_key.retain(|_, (_, write_id)| {
            member_nodes.iter().any(|node| observed[usize::from(*node)].has_received(*write_id))
        });
        self.drop_unsatisfiable_join_requirements(member_nodes);
    }

    pub(super) fn check_no_older_value(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
        now: UnixMillis,
    ) -> Result<(), Violation> {
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // Once a write has reached all members, no older value of its key may be visible. A missing
        // value is fine: the key may have been deleted or have expired.
        for (key, entry) in &self.observed_replica(node).entries {
            let Some((replicated_timestamp, replicated_id)) =
                self.replicated_writes.by_key.get(key)
            else {
                continue;
            };
            if entry.stamp() < *replicated_timestamp && replica.map().get(key, now).is_some() {
                let node = NodeName(node);
                let old_value = self.describe_write_at(key, Some(entry.stamp()));
                let replicated_write = self.describe_write(*replicated_id);
                let history = self.describe_key_history(key);
                return Err(OLD_VALUES_NEVER_RETURN.broken(format!(
                    "{node} returns an old value: {old_value}. \
                     All replicas had already known a newer write: {replicated_write}{history}"
                )));
            }
        }
        Ok(())
    }
}
