//! A replica assumes that all members have a write only if every joined member does.
//!
//! Replicas drop tombstones on this assumption, so a wrong one lets deleted values return. Checked
//! after the steps of a member's replica.

use std::collections::BTreeSet;

use plimsoll::crdt::Replica;

use super::{Promise, Violation, WriteLog};
use crate::names::NodeName;

pub(crate) const REPLICATION_IS_NOT_OVERESTIMATED: Promise = Promise {
    name: "assumed coverage is right",
    sentence: "if a member's replica assumes that all others know a write, every joined replica of \
               a member does know it",
};

impl WriteLog {
    pub fn check_assumed_replication(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // If the replica believes that all members have a write, each of them must really have it.
        let assumed_writes = replica.known_to_all();
        for (member, member_replica) in self.replicas_serving_clients(member_nodes) {
            let received_writes = &member_replica.received_writes;
            if member == node || assumed_writes.is_subset(received_writes) {
                continue;
            }
            let (node, member) = (NodeName(node), NodeName(member));
            let missing_writes = self.describe_writes(&assumed_writes.difference(received_writes));
            return Err(REPLICATION_IS_NOT_OVERESTIMATED.broken(format!(
                "{node} assumes that {member} knows these writes, but it does not: {missing_writes}"
            )));
        }
        Ok(())
    }
}
