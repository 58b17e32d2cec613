//! Decides whether each CRDT namespace is durable or volatile, if the configurations of the nodes
//! differ.
//!
//! Each node has two CRDT replicas: the durable one saves its data on disk, the volatile one keeps
//! it only in memory. The setting `durable` in a node's configuration assigns each namespace to one
//! of them. If nodes disagreed, they would keep different data under one name. Each node therefore
//! publishes its settings, and the value that most members have configured applies to all. A node
//! with the other value rejects calls on the namespace.
//!
//! A decision stays until most members have configured the other value. Each node saves its
//! decisions, and assumes that members which it has not heard since its start still agree with
//! them. Therefore, the namespace stays where its data is in case of a tie, and on a node that
//! starts during a partition. Without an earlier decision, a tie means durable; a node that was
//! added to a cluster follows the others.
//!
//! The setting of a member counts as its *vote*, but there is no election: a node that starts for
//! the first time uses its own settings until it hears other members. A node with very many
//! namespaces publishes only the first settings, and does not check the other namespaces.

use std::collections::{BTreeMap, BTreeSet};

use crate::crdt::MemberId;
use crate::error::Error;
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::node::namespace_settings::{
    NameHash, PackedSetting, hash_name, pack, published_settings, unpack,
};
use crate::protocol::DurabilityConflict;

#[cfg(test)]
mod tests;

/// The members' settings for which CRDT namespaces are stored on disk (durable) or only in memory.
#[derive(Debug)]
pub(super) struct MemberSettings<'a> {
    pub own_id: MemberId,
    /// CRDT namespaces in this node's configuration, each durable or volatile.
    pub own_settings: &'a BTreeMap<Keyspace, ReplicaKind>,
    /// Namespace settings (durable or volatile) received from each of the other members.
    pub other_settings: BTreeMap<MemberId, &'a [PackedSetting]>,
    /// Number of other members from which this node has received no namespace settings since it started.
    pub unheard_members: usize,
    /// This node's saved decisions on which CRDT namespaces are stored on disk.
    pub earlier_decisions: &'a BTreeSet<PackedSetting>,
    /// True if this node has joined an existing cluster, and has not yet received every member's
    /// settings.
    ///
    /// A newcomer defers to the other members, because they may already have data.
    pub is_newcomer: bool,
}

/// The decision for each CRDT namespace: stored on disk (durable) or only in memory (volatile).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct DurabilityDecisions {
    by_namespace: BTreeMap<NameHash, Decision>,
}

/// Result of the majority vote on whether one CRDT namespace is durable or volatile.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Decision {
    votes: Votes,
    durability: ReplicaKind,
    /// True if this node must save the decision to disk.
    ///
    /// False if the decision is provisional, or if this node has not configured the namespace.
    must_survive_restart: bool,
}

/// The durability (durable or volatile) that each member has configured for one CRDT namespace.
type Votes = BTreeMap<MemberId, ReplicaKind>;

impl MemberSettings<'_> {
    /// Decides by majority vote whether each CRDT namespace is durable or volatile.
    ///
    /// A tie keeps the earlier decision, so that existing data stays accessible.
    pub fn decide(&self) -> DurabilityDecisions {
        let mut by_namespace = BTreeMap::new();
        for (name_hash, votes) in self.votes_by_namespace() {
            if let Some(decision) = self.decide_namespace(name_hash, votes) {
                by_namespace.insert(name_hash, decision);
            }
        }
        DurabilityDecisions { by_namespace }
    }

    /// Groups the durability settings of all members by namespace.
    fn votes_by_namespace(&self) -> BTreeMap<NameHash, Votes> {
        let own_settings = published_settings(self.own_settings);
        let mut all_settings = self.other_settings.clone();
        all_settings.insert(self.own_id, &own_settings);

        // Each setting is a member's vote on whether a namespace is durable or volatile.
        let mut votes: BTreeMap<NameHash, Votes> = BTreeMap::new();
        for (member, settings) in all_settings {
            for setting in settings {
                let (name_hash, durability) = unpack(*setting);
                votes.entry(name_hash).or_default().insert(member, durability);
            }
        }

        // This node publishes only its first namespaces, in key order. It cannot vote on the rest, so
        // it leaves them undecided and discards the other members' votes on them.
        let published_count = own_settings.len();
        for unpublished in self.own_settings.keys().skip(published_count) {
            votes.remove(&hash_name(unpublished.as_str()));
        }
        votes
    }

    /// Decides whether one CRDT namespace is durable or volatile.
    ///
    /// Returns None if there is no clear majority for a namespace that only other members use.
    fn decide_namespace(&self, name_hash: NameHash, votes: Votes) -> Option<Decision> {
        // The members vote on whether the namespace is durable or volatile. A majority counts only
        // if the members that have not voted yet could not overturn it.
        let winner = majority(&votes, self.unheard_members);

        // A node that has not configured the namespace only follows the majority.
        let is_configured_here = votes.contains_key(&self.own_id);
        if !is_configured_here {
            return winner.map(|durability| Decision {
                votes,
                durability,
                must_survive_restart: false,
            });
        }

        // Without a majority, keep the earlier decision, because the namespace may have data.
        if let Some(durability) = winner.or_else(|| self.earlier_decision(name_hash)) {
            return Some(Decision { votes, durability, must_survive_restart: true });
        }

        // The namespace is new on this node. The decision is provisional until all votes are in.
        let durability = self.initial_durability(&votes);
        let are_all_votes_in = self.unheard_members == 0;
        Some(Decision { votes, durability, must_survive_restart: are_all_votes_in })
    }

    /// Returns whether this node last decided to keep a namespace on disk or in memory, or None if it is new.
    fn earlier_decision(&self, name_hash: NameHash) -> Option<ReplicaKind> {
        let is_saved = |durability: &ReplicaKind| {
            self.earlier_decisions.contains(&pack(name_hash, *durability))
        };
        [ReplicaKind::Durable, ReplicaKind::Volatile].into_iter().find(is_saved)
    }

    /// Decides whether a new CRDT namespace is stored on disk, from the members' settings known so far.
    fn initial_durability(&self, votes: &Votes) -> ReplicaKind {
        // The other members may already have data in the namespace, so a newcomer follows them.
        if self.is_newcomer {
            let mut other_votes = votes.clone();
            other_votes.remove(&self.own_id);
            if let Some(durability) = majority_so_far(&other_votes) {
                return durability;
            }
        }

        // In case of a tie, the namespace is durable.
        majority_so_far(votes).unwrap_or(ReplicaKind::Durable)
    }
}

/// Returns the setting (on disk or in memory) that has the most votes so far, or None for a tie.
fn majority_so_far(votes: &Votes) -> Option<ReplicaKind> {
    let outstanding_votes = 0;
    majority(votes, outstanding_votes)
}

/// Returns the setting (on disk or in memory) that most members have configured for a namespace.
///
/// Returns None in case of a tie, or if the outstanding votes could change the result.
fn majority(votes: &Votes, outstanding_votes: usize) -> Option<ReplicaKind> {
    let durable_votes = votes.values().filter(|vote| **vote == ReplicaKind::Durable).count();
    let volatile_votes = votes.len() - durable_votes;
    if durable_votes > volatile_votes + outstanding_votes {
        Some(ReplicaKind::Durable)
    } else if volatile_votes > durable_votes + outstanding_votes {
        Some(ReplicaKind::Volatile)
    } else {
        None
    }
}

impl DurabilityDecisions {
    /// Returns the durability decisions that must survive a restart, encoded for the disk.
    pub fn decisions_to_save(&self) -> BTreeSet<PackedSetting> {
        let decisions =
            self.by_namespace.iter().filter(|(_, decision)| decision.must_survive_restart);
        decisions.map(|(name_hash, decision)| pack(*name_hash, decision.durability)).collect()
    }

    /// Checks that a request uses a namespace with the durability that the cluster has decided on.
    ///
    /// # Errors
    /// `INVALID` if the request uses a durable namespace as volatile, or vice versa.
    pub fn check(&self, requested: ReplicaKind, namespace: &str) -> Result<(), Error> {
        match self.by_namespace.get(&hash_name(namespace)) {
            Some(decision) if decision.durability != requested => {
                Err(wrong_durability(decision.durability, namespace))
            }
            _ => Ok(()),
        }
    }

    /// Returns the namespaces that this node is configured to keep on disk and other members in
    /// memory, or vice versa.
    pub fn conflicts(
        &self,
        own_settings: &BTreeMap<Keyspace, ReplicaKind>,
    ) -> Vec<DurabilityConflict> {
        // Each member assigns a namespace (keyspace) to its durable or its volatile replica.
        let mut conflicts = Vec::new();
        for (keyspace, own_durability) in own_settings {
            let Some(decision) = self.by_namespace.get(&hash_name(keyspace.as_str())) else {
                continue;
            };
            let opposing_votes = decision.votes.iter().filter(|(_, vote)| *vote != own_durability);
            let disagreeing_members: BTreeSet<_> =
                opposing_votes.map(|(member, _)| *member).collect();

            // If the cluster has decided otherwise, this node refuses requests on the namespace.
            let is_refused = decision.durability != *own_durability;
            if is_refused || !disagreeing_members.is_empty() {
                conflicts.push(DurabilityConflict {
                    keyspace: keyspace.clone(),
                    durable: *own_durability == ReplicaKind::Durable,
                    others: disagreeing_members,
                    is_refused,
                });
            }
        }
        conflicts
    }
}

/// Returns the error for a call that uses a volatile namespace as durable, or the other way round.
fn wrong_durability(cluster_durability: ReplicaKind, namespace: &str) -> Error {
    let is_durable_in_cluster = cluster_durability == ReplicaKind::Durable;
    let is_durable_here = !is_durable_in_cluster;
    // Configuration files select the durability with the key `durable`, the CLI with a name prefix.
    let cli_prefix = if is_durable_in_cluster { "crdt-durable" } else { "crdt" };
    let problem = format!(
        "the namespace {namespace} has durable: {is_durable_in_cluster} in this cluster, and \
         durable: {is_durable_here} here"
    );
    let fix = format!(
        "write the same in all configurations, and {cli_prefix}:{namespace} on the command line"
    );
    Error::invalid(format!("{problem}; {fix}")).with_detail("reason", "durable")
}
