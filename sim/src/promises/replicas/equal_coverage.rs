//! Joined replicas that have received the same writes contain the same values.
//!
//! Otherwise, clients would read different values forever. Checked whenever a joined replica
//! changes. Each replica expires values by its own clock, so values with a deadline are exempt.

use std::collections::BTreeSet;

use plimsoll::kv::QualifiedKey;

use super::observed::ObservedReplica;
use super::{Promise, Violation, WriteLog};
use crate::names::NodeName;

pub(crate) const SAME_WRITES_SAME_VALUES: Promise = Promise {
    name: "equal coverage",
    sentence: "joined replicas that know the same writes contain the same values, apart from those \
               with a deadline",
};

impl WriteLog {
    pub(super) fn check_equal_values(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        let replica = self.observed_replica(node);
        for (other_node, other_replica) in self.replicas_serving_clients(member_nodes) {
            // Two replicas that have received the same writes must have the same values.
            let has_same_writes = other_replica.received_writes == replica.received_writes;
            if other_node == node || !has_same_writes {
                continue;
            }
            if other_replica.non_expiring_values == replica.non_expiring_values {
                continue;
            }

            let history = match replica.find_key_with_different_value(other_replica) {
                Some(key) => self.describe_key_history(key),
                None => String::new(),
            };
            return Err(SAME_WRITES_SAME_VALUES.broken(format!(
                "{} and {} know the same writes, but contain different values{history}",
                NodeName(node),
                NodeName(other_node)
            )));
        }
        Ok(())
    }
}

impl ObservedReplica {
    fn find_key_with_different_value<'a>(&'a self, other: &'a Self) -> Option<&'a QualifiedKey> {
        let our_values = &self.non_expiring_values;
        let their_values = &other.non_expiring_values;
        let mut keys = our_values.keys().chain(their_values.keys());
        keys.find(|key| our_values.get(key) != their_values.get(key))
    }
}
