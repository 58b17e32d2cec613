//! Invariants of the bootstrap, which is the first start of a cluster.
//!
//! A *founder* is a node that starts a new cluster together with others. Each founder first saves a
//! *pledge* (a [`BootstrapAgreement`]): the id of the new cluster and the list of its founders.
//! Only then does it send the pledge to the others, in a [`Hello`]. The cluster starts once all
//! listed founders have saved the same pledge. A founder keeps its pledge after a crash, so two
//! clusters never have a common founder.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::raft::{BootstrapAgreement, ClusterId, Hello, Identity, RaftId};

use super::{Promise, Violation};
use crate::names::{MemberName, member_names};

pub(super) const PLEDGE_DURABLE_BEFORE_SENT: Promise = Promise {
    name: "pledge is durable before sent",
    sentence: "a founder sends its pledge to start a cluster only after the pledge is durable",
};
pub(super) const PLEDGE_NEVER_CHANGES: Promise = Promise {
    name: "pledged once",
    sentence: "a founder keeps its pledge after every crash and never makes another one",
};
pub(super) const CLUSTER_STARTS_AS_PLEDGED: Promise = Promise {
    name: "cluster is founded once",
    sentence: "all founders of a cluster have made the same pledge, and no two clusters have a common \
               founder",
};
pub(crate) const FOUNDED_AFTER_HEALING: Promise = Promise {
    name: "founded after healing",
    sentence: "within ten election timeouts after all faults are repaired, no founder is still waiting \
               for its cluster to start",
};

/// Checks that nodes which bootstrap a cluster together agree on its id and initial members.
#[derive(Debug, Default)]
pub(crate) struct BootstrapChecker {
    /// Each node's pledge on disk. A pledge is a promise to start one particular cluster and no
    /// other.
    saved_pledges: BTreeMap<RaftId, BootstrapAgreement>,
    /// Initial members of each cluster that has started.
    started_clusters: BTreeMap<ClusterId, BTreeSet<RaftId>>,
}

impl BootstrapChecker {
    /// Checks that a node never changes or loses its pledge: its promise to start one particular
    /// cluster.
    ///
    /// The checker remembers the pledge in `identity` for later checks.
    pub fn check_and_record_pledge(&mut self, identity: &Identity) -> Result<(), Violation> {
        // Before nodes start a new cluster together, each of them saves a pledge: a promise to
        // start this cluster and no other.
        let node_id = identity.id;
        let previous_pledge = self.saved_pledges.get(&node_id);
        let current_pledge = identity.pledge.as_ref();

        // A node that changed or lost its pledge could start a second cluster, so we report that
        // as a broken invariant.
        if previous_pledge.is_some() && previous_pledge != current_pledge {
            return Err(PLEDGE_NEVER_CHANGES.broken(format!(
                "{} had saved the pledge to {}, and now has {}",
                MemberName(node_id.0),
                describe_pledge(previous_pledge),
                describe_pledge(current_pledge)
            )));
        }

        // Remember the pledge for later checks.
        if let Some(pledge) = current_pledge {
            self.saved_pledges.insert(node_id, pledge.clone());
        }
        Ok(())
    }

    /// Checks that a node's hello message promises to start a cluster only if that promise is
    /// already on disk.
    pub fn check_hello(&self, hello: &Hello) -> Result<(), Violation> {
        // A hello message may carry its sender's pledge: a promise to start one particular cluster.
        // If it carries none, there is nothing to check.
        let Some(sent_pledge) = &hello.pledge else { return Ok(()) };

        // Other nodes rely on the pledge, so the sender must already have saved it to disk.
        // Otherwise, the sender could forget the pledge in a crash and make a different one.
        let sender = hello.member.id;
        let saved_pledge = self.saved_pledges.get(&sender);
        if saved_pledge == Some(sent_pledge) {
            return Ok(());
        }
        Err(PLEDGE_DURABLE_BEFORE_SENT.broken(format!(
            "{} sends its pledge to start {}, but has saved {}",
            MemberName(sender.0),
            describe_pledge(Some(sent_pledge)),
            describe_pledge(saved_pledge)
        )))
    }

    /// Returns true if a node is joining `cluster` as a newcomer instead of starting it.
    ///
    /// That is the case if the cluster has already started, and the node never promised to start
    /// any cluster.
    pub fn joins_existing_cluster(&self, id: RaftId, cluster: ClusterId) -> bool {
        !self.saved_pledges.contains_key(&id) && self.started_clusters.contains_key(&cluster)
    }

    /// Returns true if a node will wait forever for the other initial members to start its cluster.
    ///
    /// `node_exists` must return false for a node that has lost its disk.
    pub fn is_bootstrap_stuck(&self, id: RaftId, node_exists: impl Fn(RaftId) -> bool) -> bool {
        // To bootstrap a cluster, each of its founders (the initial members) saves a pledge: a
        // promise to start this cluster and no other. It then waits for the other founders.
        // A node can't be stuck if it has made no pledge, or if its cluster has already started.
        let Some(pledge) = self.saved_pledges.get(&id) else { return false };
        if self.started_clusters.contains_key(&pledge.cluster) {
            return false;
        }

        // The cluster starts only once all founders have saved the same pledge. That can never
        // happen if a founder no longer exists, or has already made a different pledge.
        pledge.founders.iter().any(|founder| {
            let founder_pledge = self.saved_pledges.get(&founder.id);
            let has_different_pledge = founder_pledge.is_some_and(|saved| saved != pledge);
            !node_exists(founder.id) || has_different_pledge
        })
    }

    /// Returns true if any saved agreement to start a cluster lists this node as an initial member.
    pub fn is_in_any_agreement(&self, id: RaftId) -> bool {
        let mut founders = self.saved_pledges.values().flat_map(|pledge| &pledge.founders);
        founders.any(|founder| founder.id == id)
    }

    /// Returns true if any cluster has started.
    pub fn has_cluster(&self) -> bool {
        !self.started_clusters.is_empty()
    }

    /// Records that a node has started a cluster, and checks that all initial members had agreed to
    /// start it.
    pub fn record_cluster_start(
        &mut self,
        node_id: RaftId,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // A node may start a cluster only if it has saved a pledge: a promise to start this cluster
        // and no other. Any other start breaks the invariant.
        let saved_pledge = self.saved_pledges.get(&node_id);
        let Some(pledge) = saved_pledge.filter(|pledge| pledge.cluster == cluster) else {
            return Err(CLUSTER_STARTS_AS_PLEDGED.broken(format!(
                "{} starts cluster {cluster}, but its pledge is to {}",
                MemberName(node_id.0),
                describe_pledge(saved_pledge)
            )));
        };

        // The pledge lists the cluster's founders (its initial members). Each of them must have
        // saved the same pledge.
        let founders: BTreeSet<RaftId> = pledge.founders.iter().map(|founder| founder.id).collect();
        for founder in &founders {
            if self.saved_pledges.get(founder) != Some(pledge) {
                return Err(CLUSTER_STARTS_AS_PLEDGED.broken(format!(
                    "{} starts {}, but {} has not made this pledge",
                    MemberName(node_id.0),
                    describe_pledge(Some(pledge)),
                    MemberName(founder.0)
                )));
            }
        }

        // No founder may have started another cluster.
        for (other_cluster, other_founders) in &self.started_clusters {
            let has_common_founder = !other_founders.is_disjoint(&founders);
            if *other_cluster != cluster && has_common_founder {
                return Err(CLUSTER_STARTS_AS_PLEDGED.broken(format!(
                    "{} start cluster {cluster}, but one of them has already started another \
                     cluster",
                    member_names(founders.iter().map(|id| id.0))
                )));
            }
        }
        self.started_clusters.insert(cluster, founders);
        Ok(())
    }
}

/// Describes a node's pledge (its agreement to start a cluster) for a failure report.
fn describe_pledge(pledge: Option<&BootstrapAgreement>) -> String {
    let Some(pledge) = pledge else { return "no cluster".to_owned() };
    let founders = member_names(pledge.founders.iter().map(|founder| founder.id.0));
    format!("cluster {} of {founders} (pledge of {:?})", pledge.cluster, pledge.at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plimsoll::clock::UnixMillis;
    use plimsoll::raft::Member;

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
        // Simulate that the node has saved a pledge: its agreement to start this cluster with these
        // founders (initial members). A node stores its pledge in its `Identity` record.
        let pledge = agreement_to_start(cluster, founder_ids);
        let identity = Identity { pledge: Some(pledge), ..Identity::new(node) };
        checker.check_and_record_pledge(&identity).unwrap();
    }

    fn agreement_to_start(cluster: ClusterId, founder_ids: &[RaftId]) -> BootstrapAgreement {
        // These tests only need the ids of the cluster and of its founders (its initial members).
        // All other fields get arbitrary values.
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

        // Node 3 is not a founder. It may not start the cluster, and counts as a joining node.
        assert!(checker.record_cluster_start(NODE_3, CLUSTER_A).is_err());
        assert!(checker.joins_existing_cluster(NODE_3, CLUSTER_A));
    }

    #[test]
    fn clusters_with_a_common_founder_are_a_violation() {
        // Clusters A and B have different founders (initial members), so both may start.
        let mut checker = BootstrapChecker::default();
        let founders_of_a = [NODE_1];
        let founders_of_b = [NODE_2];
        save_pledge(&mut checker, NODE_1, CLUSTER_A, &founders_of_a);
        save_pledge(&mut checker, NODE_2, CLUSTER_B, &founders_of_b);
        assert_eq!(checker.record_cluster_start(NODE_1, CLUSTER_A), Ok(()));
        assert_eq!(checker.record_cluster_start(NODE_2, CLUSTER_B), Ok(()));

        // Make node 2 the founder of cluster C too. A node may only pledge to found one cluster, so
        // we erase its first pledge.
        checker.saved_pledges.remove(&NODE_2);
        save_pledge(&mut checker, NODE_2, CLUSTER_C, &[NODE_2]);

        // Node 2 is already a founder of B, so starting C is a violation.
        assert!(checker.record_cluster_start(NODE_2, CLUSTER_C).is_err());
    }

    #[test]
    fn bootstrap_is_stuck_when_a_founder_disagrees_or_is_gone() {
        // A cluster can start only once all its founders have pledged (promised) to start it.
        let mut checker = BootstrapChecker::default();
        let founders_of_a = [NODE_1, NODE_2];
        let founders_of_b = [NODE_2, NODE_3];

        // Node 1 needs node 2 for cluster A, but node 2 has pledged to start cluster B.
        save_pledge(&mut checker, NODE_1, CLUSTER_A, &founders_of_a);
        save_pledge(&mut checker, NODE_2, CLUSTER_B, &founders_of_b);
        let all_nodes_exist = |_: RaftId| true;
        assert!(checker.is_bootstrap_stuck(NODE_1, all_nodes_exist));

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
