//! Model of a cluster, to test which membership changes its leader proposes.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::raft::{Member, MemberChange, RaftId};
use crate::network::node::membership::JoinRequest;
use crate::network::node::membership::rules::{ClusterView, MembershipConfig, Reachability};
use crate::network::node::metadata::NodeMetadata;

/// Time after which the leader demotes an unreachable voter, in milliseconds.
pub const FAILURE_TIMEOUT_MS: u64 = 600_000;

/// Reachability of a member that works well.
pub const HEALTHY: Reachability = Reachability {
    is_responding: true,
    is_caught_up: true,
    is_alive_in_gossip: true,
    unreachable_ms: None,
};

/// Members of a cluster and nodes that ask to join, as the leader sees them.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Members, and nodes that ask to join.
    pub nodes: BTreeMap<RaftId, TestNode>,
    /// Members, with their names and addresses in the Raft log.
    pub members: BTreeMap<RaftId, Member>,
    pub voters: BTreeSet<RaftId>,
    pub learners: BTreeSet<RaftId>,
    pub config: MembershipConfig,
    /// Voters that have not confirmed the last addition of a member.
    pub unconfirmed: BTreeSet<RaftId>,
    pub leader: RaftId,
}

/// State of one node, as the leader sees it.
#[derive(Clone, Debug)]
pub struct TestNode {
    pub metadata: NodeMetadata,
    /// True if the leader has received the metadata.
    pub is_metadata_known: bool,
    pub reachability: Reachability,
    /// Name and address in the join request of the node. None if it has sent none.
    pub requested: Option<Member>,
    pub may_replace_member: bool,
}

/// Returns node `number`, with the name `n<number>`.
pub fn member(number: u64) -> Member {
    Member { id: RaftId(number), name: format!("n{number}"), address: format!("host:{number}") }
}

/// Returns node `number`, with the name of node `other`.
pub fn namesake(number: u64, other: u64) -> Member {
    Member { name: format!("n{other}"), ..member(number) }
}

impl Cluster {
    /// Creates a cluster of healthy voters and standbys. Their ids start at 1; node 1 leads.
    ///
    /// The arguments are the failure domains of the members. An empty text means no failure domain.
    pub fn new(voter_domains: &[&str], standby_domains: &[&str]) -> Self {
        let config = MembershipConfig {
            max_voters: voter_domains.len(),
            max_standbys: 4,
            failure_timeout_ms: FAILURE_TIMEOUT_MS,
        };
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            members: BTreeMap::new(),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            config,
            unconfirmed: BTreeSet::new(),
            leader: RaftId(1),
        };
        for (number, domain) in (1..).zip(voter_domains.iter().chain(standby_domains)) {
            cluster.add_node(number, domain);
            cluster.members.insert(RaftId(number), member(number));
            if cluster.voters.len() < voter_domains.len() {
                cluster.voters.insert(RaftId(number));
            } else {
                cluster.learners.insert(RaftId(number));
            }
        }
        cluster
    }

    /// Adds a healthy node that is not a member yet. Keeps the node if it exists already.
    fn add_node(&mut self, number: u64, domain: &str) -> &mut TestNode {
        let failure_domain = if domain.is_empty() { None } else { Some(domain.to_owned()) };
        let node = TestNode {
            metadata: NodeMetadata { is_eligible: true, priority: 100, failure_domain },
            is_metadata_known: true,
            reachability: HEALTHY,
            requested: None,
            may_replace_member: true,
        };
        self.nodes.entry(RaftId(number)).or_insert(node)
    }

    /// Changes the state of one node.
    pub fn change_node(mut self, number: u64, change: impl FnOnce(&mut TestNode)) -> Self {
        change(self.nodes.get_mut(&RaftId(number)).expect("the node exists"));
        self
    }

    /// Makes a node unreachable since this time.
    pub fn unreachable_for(self, number: u64, ms: u64) -> Self {
        let reachability = Reachability {
            is_responding: false,
            is_caught_up: false,
            is_alive_in_gossip: false,
            unreachable_ms: Some(ms),
        };
        self.change_node(number, |node| node.reachability = reachability)
    }

    /// Makes a learner respond, but lag behind the log.
    pub fn lagging(self, number: u64) -> Self {
        self.change_node(number, |node| node.reachability.is_caught_up = false)
    }

    pub fn with_priority(self, number: u64, priority: i64) -> Self {
        self.change_node(number, |node| node.metadata.priority = priority)
    }

    /// Configures a node so that it must not vote.
    pub fn ineligible(self, number: u64) -> Self {
        self.change_node(number, |node| node.metadata.is_eligible = false)
    }

    /// Makes the leader lack the metadata of a node.
    pub fn without_metadata(self, number: u64) -> Self {
        self.change_node(number, |node| node.is_metadata_known = false)
    }

    /// Adds a join request. The sender is a new node in the given failure domain, or a member that
    /// reports its name and address.
    pub fn with_request(mut self, sender: Member, domain: &str) -> Self {
        let node = self.add_node(sender.id.0, domain);
        node.requested = Some(sender);
        self
    }

    /// Clears `may_replace_member` in the join request of a node.
    pub fn cannot_replace_member(self, number: u64) -> Self {
        self.change_node(number, |node| node.may_replace_member = false)
    }

    /// Removes the join request of a node.
    pub fn without_request(self, number: u64) -> Self {
        self.change_node(number, |node| node.requested = None)
    }

    /// Adds a node that has asked to join to the cluster, as a learner.
    pub fn with_learner(mut self, number: u64) -> Self {
        self.learners.insert(RaftId(number));
        self.with_updated_log(number)
    }

    /// Updates the log to the name and address that a node has reported in its join request.
    pub fn with_updated_log(mut self, number: u64) -> Self {
        let requested = self.nodes[&RaftId(number)].requested.clone();
        self.members.insert(RaftId(number), requested.expect("the node has sent a request"));
        self
    }

    pub fn with_limits(mut self, max_voters: usize, max_standbys: usize) -> Self {
        self.config.max_voters = max_voters;
        self.config.max_standbys = max_standbys;
        self
    }

    /// Makes a voter miss the last addition of a member, as if it had only just stopped.
    pub fn unconfirmed(mut self, number: u64) -> Self {
        self.unconfirmed.insert(RaftId(number));
        self
    }

    /// Returns the changes that the leader proposes next, or none if nothing has to change.
    pub fn next_changes(&self) -> Vec<MemberChange> {
        let proposed = self.with_view(|view| view.next_change());
        proposed.map(|proposed| proposed.changes).unwrap_or_default()
    }

    /// Returns the status message of the leader, or an empty text without a message.
    pub fn status_message(&self) -> String {
        self.with_view(|view| view.describe_what_blocks_changes()).unwrap_or_default()
    }

    fn with_view<T>(&self, read: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let mut metadata = BTreeMap::new();
        let mut reachability = BTreeMap::new();
        for (id, node) in &self.nodes {
            if node.is_metadata_known {
                metadata.insert(*id, node.metadata.clone());
            }
            if self.members.contains_key(id) {
                reachability.insert(*id, node.reachability);
            }
        }
        let join_requests: Vec<JoinRequest> =
            self.nodes.values().filter_map(TestNode::join_request).collect();
        read(&ClusterView {
            leader: &self.members[&self.leader],
            voters: &self.voters,
            learners: &self.learners,
            members: &self.members,
            metadata: &metadata,
            reachability,
            join_requests: join_requests.iter().collect(),
            unconfirmed: self.unconfirmed.clone(),
            verdicts: &BTreeMap::new(),
            config: &self.config,
        })
    }

    /// Applies a membership change as Raft would.
    pub fn apply(&mut self, changes: &[MemberChange]) {
        // A leader that has to become a learner only transfers leadership. The new leader then
        // proposes the change again.
        if changes.contains(&MemberChange::Demote(self.leader)) {
            let mut followers = self.voters.iter().filter(|id| **id != self.leader);
            let next_leader = followers.find(|id| self.is_responding(**id));
            self.leader = *next_leader.expect("another voter responds");
            return;
        }

        for change in changes {
            let id = change.id();
            match change {
                MemberChange::AddLearner(member) => {
                    self.members.insert(id, member.clone());
                    self.learners.insert(id);
                }
                MemberChange::Move(member) => {
                    self.members.insert(id, member.clone());
                }
                MemberChange::Promote(_) => {
                    assert!(self.learners.remove(&id), "{id:?} is not a learner");
                    self.voters.insert(id);
                }
                MemberChange::Demote(_) => {
                    assert!(self.voters.remove(&id), "{id:?} is not a voter");
                    self.learners.insert(id);
                }
                MemberChange::Remove(_) => {
                    assert!(self.members.remove(&id).is_some(), "{id:?} is not a member");
                    self.voters.remove(&id);
                    self.learners.remove(&id);
                    self.nodes.remove(&id);
                }
            }
        }
    }

    fn is_responding(&self, id: RaftId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.reachability.is_responding)
    }

    /// Returns true if a majority of the voters responds to the leader.
    pub fn has_responding_majority(&self) -> bool {
        let responding = self.voters.iter().filter(|id| self.is_responding(**id)).count();
        responding > self.voters.len() / 2
    }

    pub fn is_unreachable(&self, id: RaftId) -> bool {
        self.nodes[&id].reachability.unreachable_ms.is_some()
    }

    pub fn failure_domain(&self, id: RaftId) -> Option<&str> {
        self.nodes[&id].metadata.failure_domain.as_deref()
    }

    /// Returns the failure domains in which there is a voter.
    pub fn voter_domains(&self) -> BTreeSet<&str> {
        self.voters.iter().filter_map(|id| self.failure_domain(*id)).collect()
    }
}

impl TestNode {
    fn join_request(&self) -> Option<JoinRequest> {
        Some(JoinRequest {
            member: self.requested.clone()?,
            metadata: self.metadata.clone(),
            applied_index: 0,
            may_replace_member: self.may_replace_member,
        })
    }
}
