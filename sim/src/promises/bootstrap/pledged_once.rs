//! A founder never loses its pledge, and changes it only if that cluster can no longer start.
//!
//! Otherwise, the founder could start a second cluster, and clients would see two separate stores.
//! Checked whenever a node saves its identity or reads it at a restart.

use plimsoll::raft::Identity;

use super::{BootstrapChecker, Promise, Violation, describe_pledge};
use crate::names::MemberName;

pub(crate) const PLEDGE_NEVER_CHANGES: Promise = Promise {
    name: "pledged once",
    sentence: "a founder keeps its pledge after every crash, and for as long as that cluster can start",
};

impl BootstrapChecker {
    /// Checks that a node has kept its agreement to start a cluster, and records that agreement.
    pub fn check_and_record_pledge(&mut self, identity: &Identity) -> Result<(), Violation> {
        // A pledge is a node's durable agreement to start a cluster.
        let previous_pledge = self.saved_pledges.get(&identity.id);
        let current_pledge = identity.bootstrap_agreement.as_ref();
        let may_change = previous_pledge.is_none_or(|previous| {
            self.is_void(previous) && current_pledge.is_some_and(|it| it.cluster > previous.cluster)
        });
        if !may_change && previous_pledge != current_pledge {
            return Err(PLEDGE_NEVER_CHANGES
                .broken(format!(
                    "{} had saved the pledge to {}, and now has {}",
                    MemberName(identity.id.0),
                    describe_pledge(previous_pledge),
                    describe_pledge(current_pledge)
                ))
                .witness(format_args!("{} has saved its pledge", MemberName(identity.id.0))));
        }
        if let Some(pledge) = current_pledge {
            self.saved_pledges.insert(identity.id, pledge.clone());
        }
        Ok(())
    }
}
