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

/// For each key, the minimum timestamp that a replica must have received when it joins.
#[derive(Debug, Default)]
pub(super) struct RequiredToJoin {
    by_key: BTreeMap<QualifiedKey, Stamp>,
}

impl RequiredToJoin {
    pub fn record(&mut self, key: &QualifiedKey, stamp: Stamp) {
        let required = self.by_key.entry(key.clone()).or_insert(stamp);
        *required = (*required).max(stamp);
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
        for (member, replica) in self.replicas_serving_clients(member_nodes) {
            for (key, delete_stamp) in dropped_tombstones {
                if replica.has_received_write_or_newer(key, *delete_stamp) {
                    continue;
                }
                let (node, member) = (NodeName(node), NodeName(member));
                let delete = self.describe_stamp(key, Some(*delete_stamp));
                let newest_on_member = self.describe_stamp(key, replica.newest_received_stamp(key));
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
        let replica = self.observed_replica(node);
        for (key, required_stamp) in &self.required_to_join.by_key {
            if replica.has_received_write_or_newer(key, *required_stamp) {
                continue;
            }
            let node = NodeName(node);
            let missing_write = self.describe_stamp(key, Some(*required_stamp));
            let newest_on_node = self.describe_stamp(key, replica.newest_received_stamp(key));
            let history = self.describe_key_history(key);
            return Err(NO_DELETE_IS_MISSED.broken(format!(
                "{node} has joined without a write that all others knew: {missing_write}. \
                 The newest write of the key there: {newest_on_node}{history}"
            )));
        }
        Ok(())
    }

    /// Drops the requirements if no joined member remains to supply the writes.
    pub(super) fn waive_catch_up_if_no_source(&mut self, member_nodes: &BTreeSet<u8>) {
        let has_source =
            member_nodes.iter().any(|node| self.observed_replicas[usize::from(*node)].has_joined);
        if !has_source {
            self.required_to_join.by_key.clear();
        }
    }
}
