//! Invariants of the bootstrap, which is the first start of a cluster.
//!
//! A *founder* is a node that starts a new cluster together with others. Each founder first saves a
//! [`BootstrapAgreement`]: the id of the new cluster and the list of its founders. Only then does
//! it send the agreement to the others, in a [`Hello`]. The cluster starts once all listed founders
//! have saved the same agreement. A founder keeps its agreement after a crash, so two clusters
//! never have a common founder.
//!
//! Failure reports, and the fields of [`Identity`] and [`Hello`], call the agreement a *pledge*.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::raft::{BootstrapAgreement, ClusterId, Hello, Identity, RaftId};

use super::{Promise, Violation};
use crate::names::{MemberName, member_names};

pub(super) const PLEDGE_DURABLE_BEFORE_SENT: Promise = Promise {
    name: "pledge is durable before sent",
    sentence: "a founder sends its pledge to start a cluster only after the pledge is durable",
};
pub(super) const PLEDGED_ONCE: Promise = Promise {
    name: "pledged once",
    sentence: "a founder keeps its pledge after every crash and never makes another one",
};
pub(super) const FOUNDED_ONCE: Promise = Promise {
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
    /// Bootstrap agreement (cluster id and initial members) that each node has saved to disk.
    agreements: BTreeMap<RaftId, BootstrapAgreement>,
    /// Initial members of each cluster that has started.
    started_clusters: BTreeMap<ClusterId, BTreeSet<RaftId>>,
}

impl BootstrapChecker {
    /// Records the bootstrap agreement (pledge) on a node's disk, and checks that it never
    /// changes or vanishes.
    pub fn check_and_record_pledge(&mut self, identity: &Identity) -> Result<(), Violation> {
        // A pledge is a node's agreement to start one particular cluster with certain founders.
        let previous_agreement = self.agreements.get(&identity.id);
        let current_agreement = identity.pledge.as_ref();

        // A node that changed its agreement could bootstrap two clusters.
        if previous_agreement.is_some() && previous_agreement != current_agreement {
            return Err(PLEDGED_ONCE.broken(format!(
                "{} had saved the pledge to {}, and now has {}",
                MemberName(identity.id.0),
                describe_agreement(previous_agreement),
                describe_agreement(current_agreement)
            )));
        }
        if let Some(agreement) = current_agreement {
            self.agreements.insert(identity.id, agreement.clone());
        }
        Ok(())
    }

    /// Checks that a node has saved its bootstrap agreement to disk before it sends the agreement.
    pub fn check_hello(&self, hello: &Hello) -> Result<(), Violation> {
        // A pledge is a node's agreement to start one particular cluster with certain founders.
        let sent_agreement = hello.pledge.as_ref();
        let saved_agreement = self.agreements.get(&hello.member.id);
        if sent_agreement.is_none() || sent_agreement == saved_agreement {
            return Ok(());
        }
        Err(PLEDGE_DURABLE_BEFORE_SENT.broken(format!(
            "{} sends its pledge to start {}, but has saved {}",
            MemberName(hello.member.id.0),
            describe_agreement(sent_agreement),
            describe_agreement(saved_agreement)
        )))
    }

    /// Returns true if a node can only join `cluster`: the cluster has started, and the
    /// node never agreed to a bootstrap.
    pub fn joins_existing_cluster(&self, id: RaftId, cluster: ClusterId) -> bool {
        !self.agreements.contains_key(&id) && self.started_clusters.contains_key(&cluster)
    }

    /// Returns true if a node has agreed to bootstrap a cluster that can never start.
    ///
    /// `node_exists` returns false for the id of a node that has lost its disk.
    pub fn is_bootstrap_stuck(&self, id: RaftId, node_exists: impl Fn(RaftId) -> bool) -> bool {
        let Some(agreement) = self.agreements.get(&id) else { return false };
        if self.started_clusters.contains_key(&agreement.cluster) {
            return false;
        }

        // The cluster needs the same agreement from all its founders, and agreements are final.
        agreement.founders.iter().any(|founder| {
            let founder_agreement = self.agreements.get(&founder.id);
            let has_other_agreement = founder_agreement.is_some_and(|other| other != agreement);
            !node_exists(founder.id) || has_other_agreement
        })
    }

    /// Returns true if any saved bootstrap agreement lists the node as an initial member.
    pub fn is_in_any_agreement(&self, id: RaftId) -> bool {
        let mut founders = self.agreements.values().flat_map(|agreement| &agreement.founders);
        founders.any(|founder| founder.id == id)
    }

    /// Returns true if any cluster has started.
    pub fn has_cluster(&self) -> bool {
        !self.started_clusters.is_empty()
    }

    /// Records that an initial member has started a cluster, and checks that all initial members had agreed.
    pub fn record_cluster_start(
        &mut self,
        founder: RaftId,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // The node must have saved an agreement (a "pledge") to bootstrap this cluster.
        let saved_agreement = self.agreements.get(&founder);
        let Some(agreement) = saved_agreement.filter(|saved| saved.cluster == cluster) else {
            return Err(FOUNDED_ONCE.broken(format!(
                "{} starts cluster {cluster}, but its pledge is to {}",
                MemberName(founder.0),
                describe_agreement(saved_agreement)
            )));
        };

        // All other founders must have saved the same agreement.
        let founders: BTreeSet<RaftId> =
            agreement.founders.iter().map(|member| member.id).collect();
        if let Some(other) = founders.iter().find(|id| self.agreements.get(id) != Some(agreement)) {
            return Err(FOUNDED_ONCE.broken(format!(
                "{} starts {}, but {} has not made this pledge",
                MemberName(founder.0),
                describe_agreement(Some(agreement)),
                MemberName(other.0)
            )));
        }

        // No founder may have started another cluster.
        for (other_cluster, other_founders) in &self.started_clusters {
            if *other_cluster != cluster && !other_founders.is_disjoint(&founders) {
                return Err(FOUNDED_ONCE.broken(format!(
                    "{} start cluster {cluster}, but one of them has already started another cluster",
                    member_names(founders.iter().map(|id| id.0))
                )));
            }
        }
        self.started_clusters.insert(cluster, founders);
        Ok(())
    }
}

/// Describes a bootstrap agreement for a failure report.
fn describe_agreement(agreement: Option<&BootstrapAgreement>) -> String {
    let Some(agreement) = agreement else { return "no cluster".to_owned() };
    let founders = member_names(agreement.founders.iter().map(|member| member.id.0));
    format!("cluster {} of {founders} (pledge of {:?})", agreement.cluster, agreement.at)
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

    /// Records that `node` has agreed to bootstrap `cluster` with the initial members `founders`.
    fn record_agreement(
        checker: &mut BootstrapChecker,
        node: RaftId,
        cluster: ClusterId,
        founders: &[RaftId],
    ) {
        let member = |id: &RaftId| Member { id: *id, name: String::new(), address: String::new() };
        let founders = founders.iter().map(member).collect();
        let agreement = BootstrapAgreement { cluster, epoch: 1, at: UnixMillis(0), founders };

        // A node stores its agreement in its identity, as its pledge.
        let identity = Identity { pledge: Some(agreement), ..Identity::new(node) };
        checker.check_and_record_pledge(&identity).unwrap();
    }

    #[test]
    fn cluster_starts_only_after_all_founders_agree() {
        let mut checker = BootstrapChecker::default();
        let founders = [NODE_1, NODE_2];

        // Only node 1 has agreed, so the cluster may not start.
        record_agreement(&mut checker, NODE_1, CLUSTER_A, &founders);
        assert!(checker.record_cluster_start(NODE_1, CLUSTER_A).is_err());

        // Once node 2 has agreed too, both nodes may start this cluster, but no other.
        record_agreement(&mut checker, NODE_2, CLUSTER_A, &founders);
        assert_eq!(checker.record_cluster_start(NODE_1, CLUSTER_A), Ok(()));
        assert_eq!(checker.record_cluster_start(NODE_2, CLUSTER_A), Ok(()));
        assert!(checker.record_cluster_start(NODE_2, CLUSTER_B).is_err());

        // Node 3 is not a founder, so it can only join.
        assert!(checker.record_cluster_start(NODE_3, CLUSTER_A).is_err());
        assert!(checker.joins_existing_cluster(NODE_3, CLUSTER_A));
    }

    #[test]
    fn clusters_with_a_common_founder_are_a_violation() {
        // Clusters A and B have different founders, so both may start.
        let mut checker = BootstrapChecker::default();
        let founders_of_a = [NODE_1];
        let founders_of_b = [NODE_2];
        record_agreement(&mut checker, NODE_1, CLUSTER_A, &founders_of_a);
        record_agreement(&mut checker, NODE_2, CLUSTER_B, &founders_of_b);
        assert_eq!(checker.record_cluster_start(NODE_1, CLUSTER_A), Ok(()));
        assert_eq!(checker.record_cluster_start(NODE_2, CLUSTER_B), Ok(()));

        // If a cluster C has started with the founder of B, the start of B becomes a violation.
        checker.started_clusters.insert(CLUSTER_C, founders_of_b.into());
        assert!(checker.record_cluster_start(NODE_2, CLUSTER_B).is_err());
    }

    #[test]
    fn bootstrap_is_stuck_when_a_founder_disagrees_or_is_gone() {
        let mut checker = BootstrapChecker::default();
        let all_exist = |_: RaftId| true;
        let all_exist_except = |gone: RaftId| move |id: RaftId| id != gone;

        // Node 1 needs node 2 for cluster A, but node 2 has agreed to cluster B.
        record_agreement(&mut checker, NODE_1, CLUSTER_A, &[NODE_1, NODE_2]);
        record_agreement(&mut checker, NODE_2, CLUSTER_B, &[NODE_2, NODE_3]);
        assert!(checker.is_bootstrap_stuck(NODE_1, all_exist));

        // Node 2 needs node 3, which can still agree as long as it exists.
        assert!(!checker.is_bootstrap_stuck(NODE_2, all_exist));
        assert!(checker.is_bootstrap_stuck(NODE_2, all_exist_except(NODE_3)));

        // Once cluster B has started, the loss of a founder no longer matters.
        record_agreement(&mut checker, NODE_3, CLUSTER_B, &[NODE_2, NODE_3]);
        checker.record_cluster_start(NODE_2, CLUSTER_B).unwrap();
        assert!(!checker.is_bootstrap_stuck(NODE_3, all_exist_except(NODE_2)));
    }
}
