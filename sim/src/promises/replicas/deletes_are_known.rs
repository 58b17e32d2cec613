//! A replica drops a tombstone only after every joined member has the delete or a newer write.
//!
//! A member that has neither could bring the deleted value back. Checked when a member drops a
//! tombstone, and when a member joins.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::crdt::Stamp;
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, WriteLog};
use crate::names::NodeName;

pub(crate) const NO_DELETE_IS_MISSED: Promise = Promise {
    name: "deletes are known",
    sentence: "a replica drops a tombstone only after every joined replica of a member knows it or \
               a newer write of the key; a replica that joins later must know it too, if another \
               replica was joined throughout",
};

/// For each key, the timestamp that a CRDT replica must catch up to before it serves clients.
#[derive(Debug, Default)]
pub(super) struct RequiredToJoin {
    by_key: BTreeMap<QualifiedKey, Stamp>,
}

impl RequiredToJoin {
    pub fn record(&mut self, key: &QualifiedKey, timestamp: Stamp) {
        let required = self.by_key.entry(key.clone()).or_insert(timestamp);
        *required = (*required).max(timestamp);
    }
}

impl WriteLog {
    pub(super) fn check_dropped_tombstones(
        &self,
        node: u8,
        dropped_tombstones: &[(QualifiedKey, Stamp)],
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // A tombstone may be dropped only once every member has the delete, or a newer write.
        for (member, replica) in self.replicas_serving_clients(member_nodes) {
            for (key, delete_timestamp) in dropped_tombstones {
                if replica.has_received_write_or_newer(key, *delete_timestamp) {
                    continue;
                }
                let (node, member) = (NodeName(node), NodeName(member));
                let delete = self.describe_write_at(key, Some(*delete_timestamp));
                let newest_on_member =
                    self.describe_write_at(key, replica.newest_received_timestamp(key));
                let history = self.describe_key_history(key);
                return Err(NO_DELETE_IS_MISSED.broken(format!(
                    "{node} has dropped a tombstone that {member} does not know: {delete}. \
                     The newest write of the key there: {newest_on_member}{history}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn check_newly_joined(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // A replica that starts to serve clients must have every write that all members had.
        let replica = self.observed_replica(node);
        for (key, required_timestamp) in &self.required_to_join.by_key {
            if replica.has_received_write_or_newer(key, *required_timestamp) {
                continue;
            }
            let node = NodeName(node);
            let missing_write = self.describe_write_at(key, Some(*required_timestamp));
            let newest_on_node =
                self.describe_write_at(key, replica.newest_received_timestamp(key));
            let history = self.describe_key_history(key);
            return Err(NO_DELETE_IS_MISSED.broken(format!(
                "{node} has joined without a write that all others knew: {missing_write}. \
                 The newest write of the key there: {newest_on_node}{history}"
            )));
        }
        Ok(())
    }

    /// Stops requiring joining replicas to fetch old writes, if no member can supply them any more.
    pub(super) fn drop_unsatisfiable_join_requirements(&mut self, member_nodes: &BTreeSet<u8>) {
        if self.replicas_serving_clients(member_nodes).next().is_none() {
            self.required_to_join.by_key.clear();
        }
    }
}
