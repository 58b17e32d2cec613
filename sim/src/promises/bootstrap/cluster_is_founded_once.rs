//! A cluster starts only after all its founders have saved the same pledge, and no two clusters
//! have a common founder.
//!
//! Otherwise, nodes that were configured as one cluster could serve two separate stores. Checked
//! when a node starts a cluster.

use std::collections::BTreeSet;

use plimsoll::raft::{ClusterId, RaftId};

use super::{BootstrapChecker, Promise, Violation, describe_pledge};
use crate::names::{MemberName, member_names};

pub(crate) const CLUSTER_STARTS_AS_PLEDGED: Promise = Promise {
    name: "cluster is founded once",
    sentence: "all founders of a cluster have made the same pledge, and no two clusters have a common \
               founder",
};

impl BootstrapChecker {
    pub fn record_cluster_start(
        &mut self,
        node_id: RaftId,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // A pledge is a node's durable agreement to start one cluster with certain initial members,
        // the founders. The node may start only the cluster that it has pledged to.
        let saved_pledge = self.saved_pledges.get(&node_id);
        let Some(pledge) = saved_pledge.filter(|pledge| pledge.cluster == cluster) else {
            return Err(CLUSTER_STARTS_AS_PLEDGED
                .broken(format!(
                    "{} starts cluster {cluster}, but its pledge is to {}",
                    MemberName(node_id.0),
                    describe_pledge(saved_pledge)
                ))
                .witness(format_args!(
                    "{} has saved its pledge or starts",
                    MemberName(node_id.0)
                )));
        };

        // All founders must have saved the same pledge.
        let founders: BTreeSet<RaftId> = pledge.founders.iter().map(|founder| founder.id).collect();
        for founder in &founders {
            if self.saved_pledges.get(founder) != Some(pledge) {
                return Err(CLUSTER_STARTS_AS_PLEDGED
                    .broken(format!(
                        "{} starts {}, but {} has not made this pledge",
                        MemberName(node_id.0),
                        describe_pledge(Some(pledge)),
                        MemberName(founder.0)
                    ))
                    .witness(format_args!(
                        "{} has saved its pledge or starts",
                        MemberName(node_id.0)
                    )));
            }
        }

        // No founder may have started another cluster.
        for (other_cluster, other_founders) in &self.started_clusters {
            let has_common_founder = !other_founders.is_disjoint(&founders);
            if *other_cluster != cluster && has_common_founder {
                return Err(CLUSTER_STARTS_AS_PLEDGED
                    .broken(format!(
                        "{} start cluster {cluster}, but one of them has already started another \
                     cluster",
                        member_names(founders.iter().map(|id| id.0))
                    ))
                    .witness(format_args!(
                        "{} has saved its pledge or starts",
                        MemberName(node_id.0)
                    )));
            }
        }
        self.started_clusters.insert(cluster, founders);
        Ok(())
    }
}
