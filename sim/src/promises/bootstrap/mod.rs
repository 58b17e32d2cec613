//! Promises of the bootstrap, which is the first start of a cluster.
//!
//! A *founder* is a node that starts a new cluster together with others. Each founder first saves a
//! *pledge* (a [`BootstrapAgreement`]): the id of the new cluster and the list of its founders.
//! Only then does it send the pledge to the others, in a hello message. The cluster starts once all
//! listed founders have saved the same pledge. A founder keeps its pledge after a crash, so two
//! clusters never have a common founder.

pub(super) mod cluster_is_founded_once;
pub(super) mod pledge_is_durable_before_sent;
pub(super) mod pledged_once;

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::raft::{BootstrapAgreement, ClusterId, RaftId};

use super::{Promise, Violation};
use crate::names::member_names;

/// Checks that nodes which bootstrap a cluster together agree on its id and initial members.
#[derive(Debug, Default)]
pub(crate) struct BootstrapChecker {
    /// Each node's pledge: its agreement, saved on disk, to start a certain cluster.
    saved_pledges: BTreeMap<RaftId, BootstrapAgreement>,
    /// Initial members of each cluster that has started.
    started_clusters: BTreeMap<ClusterId, BTreeSet<RaftId>>,
}

impl BootstrapChecker {
    /// Returns true if `cluster` is already running, and the node has no pledge that binds it.
    pub fn joins_existing_cluster(&self, id: RaftId, cluster: ClusterId) -> bool {
        self.saved_pledges.get(&id).is_none_or(|pledge| self.is_void(pledge))
            && self.started_clusters.contains_key(&cluster)
    }

    /// Returns true if a founder has a greater pledge, or another cluster has started instead.
    fn is_void(&self, pledge: &BootstrapAgreement) -> bool {
        let mut others = pledge.founders.iter().filter_map(|it| self.saved_pledges.get(&it.id));
        !self.started_clusters.contains_key(&pledge.cluster)
            && (self.has_cluster() || others.any(|other| other.cluster > pledge.cluster))
    }

    /// Returns true if a node will wait forever for the other initial members to start its cluster.
    ///
    /// `node_exists` must return false for a node that has lost its disk.
    pub fn is_bootstrap_stuck(&self, id: RaftId, node_exists: impl Fn(RaftId) -> bool) -> bool {
        // A pledge is a node's durable agreement to start a cluster with certain nodes (founders).
        let Some(pledge) = self.saved_pledges.get(&id) else { return false };
        if self.started_clusters.contains_key(&pledge.cluster) {
            return false;
        }

        pledge.founders.iter().any(|founder| !node_exists(founder.id))
    }

    /// Returns true if two nodes have pledged to start different clusters.
    pub fn has_rival_pledges(&self) -> bool {
        BTreeSet::from_iter(self.saved_pledges.values().map(|pledge| pledge.cluster)).len() > 1
    }

    /// Returns true if any saved agreement to start a cluster lists this node as an initial member.
    pub fn is_in_any_agreement(&self, id: RaftId) -> bool {
        let mut founders = self.saved_pledges.values().flat_map(|pledge| &pledge.founders);
        founders.any(|founder| founder.id == id)
    }

    pub fn has_cluster(&self) -> bool {
        !self.started_clusters.is_empty()
    }
}

fn describe_pledge(pledge: Option<&BootstrapAgreement>) -> String {
    let Some(pledge) = pledge else { return "no cluster".to_owned() };
    let founders = member_names(pledge.founders.iter().map(|founder| founder.id.0));
    format!("cluster {} of {founders} (pledge of {:?})", pledge.cluster, pledge.at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plimsoll::clock::UnixMillis;
    use plimsoll::raft::{Identity, Member};

    const NODE_1: RaftId = RaftId(1);
    const NODE_2: RaftId = RaftId(2);
    const NODE_3: RaftId = RaftId(3);
    const CLUSTER_A: ClusterId = ClusterId(7);
    const CLUSTER_B: ClusterId = ClusterId(8);
    const CLUSTER_C: ClusterId = ClusterId(9);

    fn save_pledge(
        checker: &mut BootstrapChecker,
        node: RaftId,
        cluster: ClusterId,
        founder_ids: &[RaftId],
    ) {
        let pledge = agreement_to_start(cluster, founder_ids);
        let identity = Identity { bootstrap_agreement: Some(pledge), ..Identity::new(node) };
        checker.check_and_record_pledge(&identity).unwrap();
    }

    fn agreement_to_start(cluster: ClusterId, founder_ids: &[RaftId]) -> BootstrapAgreement {
        let founder = |id: &RaftId| Member { id: *id, name: String::new(), address: String::new() };
        let founders = founder_ids.iter().map(founder).collect();
        BootstrapAgreement { cluster, epoch: 1, at: UnixMillis(0), founders }
    }

    #[test]
    fn cluster_starts_only_after_all_founders_agree() {
        let mut checker = BootstrapChecker::default();
        let founders = [NODE_1, NODE_2];

        // Only node 1 has pledged (promised) to start the cluster, so it may not start yet.
        save_pledge(&mut checker, NODE_1, CLUSTER_A, &founders);
        assert!(checker.record_cluster_start(NODE_1, CLUSTER_A).is_err());

        // Once node 2 has pledged too, both nodes may start this cluster, but no other.
        save_pledge(&mut checker, NODE_2, CLUSTER_A, &founders);
        assert_eq!(checker.record_cluster_start(NODE_1, CLUSTER_A), Ok(()));
        assert_eq!(checker.record_cluster_start(NODE_2, CLUSTER_A), Ok(()));
        assert!(checker.record_cluster_start(NODE_2, CLUSTER_B).is_err());

        assert!(checker.record_cluster_start(NODE_3, CLUSTER_A).is_err());
        assert!(checker.joins_existing_cluster(NODE_3, CLUSTER_A));
    }

    #[test]
    fn clusters_with_a_common_founder_are_a_violation() {
        let mut checker = BootstrapChecker::default();

        // Each node pledges (promises) to start a cluster with itself as the only founder.
        save_pledge(&mut checker, NODE_1, CLUSTER_A, &[NODE_1]);
        save_pledge(&mut checker, NODE_2, CLUSTER_B, &[NODE_2]);
        assert_eq!(checker.record_cluster_start(NODE_1, CLUSTER_A), Ok(()));
        assert_eq!(checker.record_cluster_start(NODE_2, CLUSTER_B), Ok(()));

        // Node 2 forgets its pledge and makes another one, but must not start a second cluster.
        checker.saved_pledges.remove(&NODE_2);
        save_pledge(&mut checker, NODE_2, CLUSTER_C, &[NODE_2]);
        assert!(checker.record_cluster_start(NODE_2, CLUSTER_C).is_err());
    }

    #[test]
    fn bootstrap_is_stuck_only_when_a_founder_is_gone() {
        let mut checker = BootstrapChecker::default();
        let founders_of_a = [NODE_1, NODE_2];
        let founders_of_b = [NODE_2, NODE_3];

        // Node 1 needs node 2 for cluster A, but node 2 has pledged to start cluster B.
        save_pledge(&mut checker, NODE_1, CLUSTER_A, &founders_of_a);
        save_pledge(&mut checker, NODE_2, CLUSTER_B, &founders_of_b);
        let all_nodes_exist = |_: RaftId| true;
        assert!(!checker.is_bootstrap_stuck(NODE_1, all_nodes_exist));

        // Node 2 needs node 3, which can still make its pledge as long as it exists.
        let all_but_node_3_exist = |id: RaftId| id != NODE_3;
        assert!(!checker.is_bootstrap_stuck(NODE_2, all_nodes_exist));
        assert!(checker.is_bootstrap_stuck(NODE_2, all_but_node_3_exist));

        // Once cluster B has started, the loss of a founder no longer matters.
        save_pledge(&mut checker, NODE_3, CLUSTER_B, &founders_of_b);
        checker.record_cluster_start(NODE_2, CLUSTER_B).unwrap();
        let all_but_node_2_exist = |id: RaftId| id != NODE_2;
        assert!(!checker.is_bootstrap_stuck(NODE_3, all_but_node_2_exist));
    }
}
