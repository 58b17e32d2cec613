//! Invariants of the bootstrap, which is the first start of a cluster.
//!
//! A *founder* is a node that starts a new cluster together with others. Each founder first saves a *pledge*:
//! the id of the new cluster and the list of its founders. Only then does it send the pledge to the others.
//! The cluster starts once all listed founders have saved the same pledge. A founder keeps its pledge after a
//! crash, so two clusters never have a common founder.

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

/// New clusters, and the nodes that have agreed to start them.
#[derive(Debug, Default)]
pub(crate) struct Bootstraps {
    /// The pledge that each node has saved: the id of a new cluster, and the nodes that start it together.
    pledges: BTreeMap<RaftId, BootstrapAgreement>,
    /// Nodes that have started each cluster together.
    clusters: BTreeMap<ClusterId, BTreeSet<RaftId>>,
}

impl Bootstraps {
    /// Records what a node has saved about itself, and checks that it still agrees to start the same cluster.
    ///
    /// This agreement is its *pledge*: the id of the new cluster, and the nodes that start it together.
    pub fn record_identity(&mut self, identity: &Identity) -> Result<(), Violation> {
        // Before several nodes start a new cluster, each of them saves a *pledge*: its final
        // agreement to start this cluster with a fixed list of nodes. A node that changed its
        // pledge could start two clusters.
        let saved_before = self.pledges.get(&identity.id);
        let pledge = identity.pledge.as_ref();
        if saved_before.is_some() && saved_before != pledge {
            return Err(PLEDGED_ONCE.broken(format!(
                "{} had saved the pledge to {}, and now has {}",
                MemberName(identity.id.0),
                pledge_text(saved_before),
                pledge_text(pledge)
            )));
        }
        if let Some(pledge) = pledge {
            self.pledges.insert(identity.id, pledge.clone());
        }
        Ok(())
    }

    /// Checks that a node has saved its pledge before it sends it to others.
    ///
    /// With a *pledge*, a node agrees to start a new cluster together with certain others. It sends the
    /// pledge in a hello, the message with which nodes without a cluster find each other.
    pub fn check_hello(&self, hello: &Hello) -> Result<(), Violation> {
        // Nodes without a cluster send each other *hellos*, to start a new cluster together. A
        // hello may contain the node's *pledge*: its final agreement to start a cluster with
        // certain nodes. The others rely on it, so the node must have saved it first.
        let saved = self.pledges.get(&hello.member.id);
        let is_pledge_saved = hello.pledge.is_none() || hello.pledge.as_ref() == saved;
        if !is_pledge_saved {
            return Err(PLEDGE_DURABLE_BEFORE_SENT.broken(format!(
                "{} sends the pledge to {}, but has saved {}",
                MemberName(hello.member.id.0),
                pledge_text(hello.pledge.as_ref()),
                pledge_text(saved)
            )));
        }
        Ok(())
    }

    /// Returns true if a node joins an existing cluster instead of starting a new one.
    ///
    /// Such a node has not agreed to start a cluster (made a *pledge*), and its cluster has already
    /// started.
    pub fn joins_existing_cluster(&self, id: RaftId, cluster: ClusterId) -> bool {
        !self.pledges.contains_key(&id) && self.clusters.contains_key(&cluster)
    }

    /// Returns true if a founder has made a pledge to a cluster that can never start.
    ///
    /// `is_in_use` returns true if a node still uses an id.
    pub fn is_pledge_void(&self, id: RaftId, is_in_use: impl Fn(RaftId) -> bool) -> bool {
        // With a *pledge*, a node agrees to start a new cluster together with certain others, its founders.
        // The pledge is not void if this cluster has started.
        let Some(pledge) = self.pledges.get(&id) else { return false };
        if self.clusters.contains_key(&pledge.cluster) {
            return false;
        }

        // The cluster starts only after all its founders have made the same pledge. This can no longer happen
        // if one of them has made a different pledge, which it keeps forever, or has lost its disk and its
        // id.
        pledge.founders.iter().any(|founder| {
            let other_pledge = self.pledges.get(&founder.id);
            !is_in_use(founder.id) || other_pledge.is_some_and(|other| other != pledge)
        })
    }

    /// Returns true if any node has agreed (made a *pledge*) to start a cluster with this one.
    pub fn is_in_any_pledge(&self, id: RaftId) -> bool {
        let lists_node =
            |pledge: &BootstrapAgreement| pledge.founders.iter().any(|founder| founder.id == id);
        self.pledges.values().any(lists_node)
    }

    /// Returns true if any cluster has started.
    pub fn has_cluster(&self) -> bool {
        !self.clusters.is_empty()
    }

    /// Checks a node that has started a new cluster together with others.
    pub fn check_new_cluster(
        &mut self,
        founder: RaftId,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // Several nodes, the *founders*, have started a new cluster together. Before that, this one
        // must have saved its *pledge*: the final agreement to start exactly this cluster.
        let saved = self.pledges.get(&founder);
        let Some(pledge) = saved.filter(|pledge| pledge.cluster == cluster) else {
            return Err(FOUNDED_ONCE.broken(format!(
                "{} starts cluster {cluster}, but its pledge is to {}",
                MemberName(founder.0),
                pledge_text(saved)
            )));
        };

        // All other founders must have made the same pledge.
        let founders: BTreeSet<RaftId> = pledge.founders.iter().map(|member| member.id).collect();
        if let Some(other) = founders.iter().find(|id| self.pledges.get(id) != Some(pledge)) {
            return Err(FOUNDED_ONCE.broken(format!(
                "{} starts {}, but {} has not made this pledge",
                MemberName(founder.0),
                pledge_text(Some(pledge)),
                MemberName(other.0)
            )));
        }

        // None of them may have started another cluster.
        let has_common_founder = |(other, others): (&ClusterId, &BTreeSet<RaftId>)| {
            *other != cluster && !others.is_disjoint(&founders)
        };
        if self.clusters.iter().any(has_common_founder) {
            return Err(FOUNDED_ONCE.broken(format!(
                "{} start cluster {cluster}, but one of them has already started another cluster",
                member_names(founders.iter().map(|id| id.0))
            )));
        }
        self.clusters.insert(cluster, founders);
        Ok(())
    }
}

/// Describes the cluster that a node has agreed to start: its id, the nodes that start it together, and the
/// time at which its clock begins.
fn pledge_text(pledge: Option<&BootstrapAgreement>) -> String {
    let Some(pledge) = pledge else { return "no cluster".to_owned() };
    let founders = member_names(pledge.founders.iter().map(|member| member.id.0));
    format!("cluster {} of {founders} (pledge of {:?})", pledge.cluster, pledge.at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plimsoll::clock::UnixMillis;
    use plimsoll::raft::Member;

    /// Returns the identity of node `id`, which has agreed to start `cluster` together with all
    /// `founders`.
    fn identity(id: u64, cluster: u64, founders: &[u64]) -> Identity {
        // The agreement is called *pledge*. The node saves it as a part of its identity.
        let member =
            |id: &u64| Member { id: RaftId(*id), name: String::new(), address: String::new() };
        let founders = founders.iter().map(member).collect();
        let pledge = BootstrapAgreement {
            cluster: ClusterId(cluster),
            epoch: 1,
            at: UnixMillis(0),
            founders,
        };
        Identity { pledge: Some(pledge), ..Identity::new(RaftId(id)) }
    }

    fn bootstraps_after(saved: &[Identity]) -> Bootstraps {
        let mut bootstraps = Bootstraps::default();
        for identity in saved {
            bootstraps.record_identity(identity).unwrap();
        }
        bootstraps
    }

    #[test]
    fn cluster_without_the_pledges_of_all_founders_is_a_violation() {
        // Nodes 1 and 2 want to start cluster 7 together. Each of them must first save its pledge,
        // the final agreement to do so, in its identity. Only node 1 has done this.
        let (cluster, founders) = (ClusterId(7), [1, 2]);
        let mut bootstraps = bootstraps_after(&[identity(1, cluster.0, &founders)]);
        assert!(bootstraps.check_new_cluster(RaftId(1), cluster).is_err());

        // Once node 2 has saved the same pledge, both may start the cluster.
        bootstraps.record_identity(&identity(2, cluster.0, &founders)).unwrap();
        assert_eq!(bootstraps.check_new_cluster(RaftId(1), cluster), Ok(()));
        assert_eq!(bootstraps.check_new_cluster(RaftId(2), cluster), Ok(()));

        // Node 2 may not start another cluster. Node 3 has made no pledge, so it may not start a
        // cluster at all, but it can join the existing one.
        assert!(bootstraps.check_new_cluster(RaftId(2), ClusterId(8)).is_err());
        assert!(bootstraps.check_new_cluster(RaftId(3), cluster).is_err());
        assert!(bootstraps.joins_existing_cluster(RaftId(3), cluster));
    }

    #[test]
    fn clusters_with_a_common_founder_are_a_violation() {
        // Nodes 1 and 2 have each agreed (made a *pledge*) to start a cluster of their own, and
        // have started it.
        let mut bootstraps = bootstraps_after(&[identity(1, 7, &[1]), identity(2, 8, &[2])]);
        assert_eq!(bootstraps.check_new_cluster(RaftId(1), ClusterId(7)), Ok(()));
        assert_eq!(bootstraps.check_new_cluster(RaftId(2), ClusterId(8)), Ok(()));

        // If node 2 had also started cluster 9, its data would belong to two clusters.
        bootstraps.clusters.insert(ClusterId(9), [RaftId(2)].into());
        assert!(bootstraps.check_new_cluster(RaftId(2), ClusterId(8)).is_err());
    }

    #[test]
    fn pledge_is_void_when_its_founders_pledged_to_different_clusters() {
        // Node 1 has agreed (made a *pledge*) to start cluster 7 with node 2. But node 2 has agreed to start
        // cluster 8 with node 3, so cluster 7 can never start: the pledge of node 1 is void.
        let mut bootstraps = bootstraps_after(&[identity(1, 7, &[1, 2]), identity(2, 8, &[2, 3])]);
        let is_in_use = |_: RaftId| true;
        assert!(bootstraps.is_pledge_void(RaftId(1), is_in_use));

        // Node 3 can still agree to start cluster 8, unless it has lost its id.
        assert!(!bootstraps.is_pledge_void(RaftId(2), is_in_use));
        assert!(bootstraps.is_pledge_void(RaftId(2), |id| id != RaftId(3)));

        // After cluster 8 has started, the pledge of node 3 stays valid, even if node 2 loses its id.
        bootstraps.record_identity(&identity(3, 8, &[2, 3])).unwrap();
        bootstraps.check_new_cluster(RaftId(2), ClusterId(8)).unwrap();
        assert!(!bootstraps.is_pledge_void(RaftId(3), |id| id != RaftId(2)));
    }
}
