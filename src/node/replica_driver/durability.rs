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
    NameHash, PackedSetting, hash_name, pack, published_settings, unpack, unpublished_namespaces,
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
    /// The replica that stores the namespace.
    chosen_kind: ReplicaKind,
    /// True if this node saves the decision to disk, so that it still applies after a restart.
    is_saved: bool,
}

/// The durability (durable or volatile) that each member has configured for one CRDT namespace.
type Votes = BTreeMap<MemberId, ReplicaKind>;

impl MemberSettings<'_> {
    /// Decides by majority vote whether each CRDT namespace is durable or volatile.
    ///
    /// A tie keeps the earlier decision, so that existing data stays accessible.
    pub fn decide_by_majority(&self) -> DurabilityDecisions {
        let mut by_namespace = BTreeMap::new();
        for (name_hash, votes) in self.votes_by_namespace() {
            if let Some(decision) = self.decide_namespace(name_hash, votes) {
                by_namespace.insert(name_hash, decision);
            }
        }
        DurabilityDecisions { by_namespace }
    }

    /// Returns the votes of all members, for each namespace that this node decides on.
    fn votes_by_namespace(&self) -> BTreeMap<NameHash, Votes> {
        // Each member publishes one vote for each of its namespaces: durable or volatile.
        let own_votes = published_settings(self.own_settings);
        let mut votes_by_member = self.other_settings.clone();
        votes_by_member.insert(self.own_id, &own_votes);

        let mut votes_by_namespace: BTreeMap<NameHash, Votes> = BTreeMap::new();
        for (member, packed_votes) in votes_by_member {
            for packed_vote in packed_votes {
                let (name_hash, vote) = unpack(*packed_vote);
                votes_by_namespace.entry(name_hash).or_default().insert(member, vote);
            }
        }

        // If we have very many namespaces, we can't publish a vote for each. We don't decide on a
        // namespace of ours without our own vote, so we discard the others' votes on it too.
        for namespace in unpublished_namespaces(self.own_settings) {
            votes_by_namespace.remove(&hash_name(namespace.as_str()));
        }
        votes_by_namespace
    }

    /// Decides whether one CRDT namespace is durable or volatile.
    ///
    /// Returns None if there is no clear majority for a namespace that only other members use.
    fn decide_namespace(&self, name_hash: NameHash, votes: Votes) -> Option<Decision> {
        // Each member that has configured the namespace votes for durable or volatile. There is
        // only a winner if the members that we haven't heard from could not overturn the majority.
        let winner = majority(&votes, self.unheard_members);

        let have_we_configured_it = votes.contains_key(&self.own_id);
        match winner {
            // We save decisions on our own namespaces, so that they still apply after a restart.
            Some(kind) if have_we_configured_it => Some(Decision::saved(kind, votes)),
            Some(kind) => Some(Decision::unsaved(kind, votes)),

            // Our own namespaces need a decision even without a winner, while others can wait.
            None if have_we_configured_it => Some(self.decide_without_winner(name_hash, votes)),
            None => None,
        }
    }

    fn decide_without_winner(&self, name_hash: NameHash, votes: Votes) -> Decision {
        // The votes don't settle whether the durable or the volatile replica stores the namespace.
        // If we've decided on a replica before, it may already have data, so we stay with it.
        if let Some(kind) = self.earlier_decision(name_hash) {
            return Decision::saved(kind, votes);
        }

        // The namespace is new to us, so we choose by the votes so far. More votes could change our
        // choice, so we only save it to disk once we've heard from all members.
        let kind = self.replica_kind_for_new_namespace(&votes);
        if self.unheard_members == 0 {
            Decision::saved(kind, votes)
        } else {
            Decision::unsaved(kind, votes)
        }
    }

    /// Returns whether this node last decided to keep a namespace on disk or in memory, or None if it is new.
    fn earlier_decision(&self, name_hash: NameHash) -> Option<ReplicaKind> {
        let is_saved = |durability: &ReplicaKind| {
            self.earlier_decisions.contains(&pack(name_hash, *durability))
        };
        [ReplicaKind::Durable, ReplicaKind::Volatile].into_iter().find(is_saved)
    }

    /// Chooses the replica that stores a new namespace, from the votes known so far.
    fn replica_kind_for_new_namespace(&self, votes: &Votes) -> ReplicaKind {
        // The members vote on whether the durable or the volatile replica stores the namespace. If
        // we've only just joined the cluster, the others may already have stored data. Our vote
        // must not overrule where they keep that data, so we first count only their votes.
        if self.is_newcomer {
            let mut other_votes = votes.clone();
            other_votes.remove(&self.own_id);
            if let Some(kind) = majority_so_far(&other_votes) {
                return kind;
            }
        }

        // We're not a newcomer, or the others have no majority. So we count all votes, including
        // ours. In a tie we choose the durable replica, as the safer one.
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

impl Decision {
    /// Creates a decision that this node saves to disk.
    const fn saved(chosen_kind: ReplicaKind, votes: Votes) -> Self {
        Self { votes, chosen_kind, is_saved: true }
    }

    /// Creates a decision that this node forgets when it restarts.
    const fn unsaved(chosen_kind: ReplicaKind, votes: Votes) -> Self {
        Self { votes, chosen_kind, is_saved: false }
    }

    fn members_voting_against(&self, kind: ReplicaKind) -> BTreeSet<MemberId> {
        let opposing_votes = self.votes.iter().filter(|(_, vote)| **vote != kind);
        opposing_votes.map(|(member, _)| *member).collect()
    }
}

impl DurabilityDecisions {
    /// Returns the durability decisions that must survive a restart, encoded for the disk.
    pub fn decisions_to_save(&self) -> BTreeSet<PackedSetting> {
        let decisions = self.by_namespace.iter().filter(|(_, decision)| decision.is_saved);
        decisions.map(|(name_hash, decision)| pack(*name_hash, decision.chosen_kind)).collect()
    }

    /// Checks that a request uses a namespace with the durability that the cluster has decided on.
    ///
    /// # Errors
    /// `INVALID` if the request uses a durable namespace as volatile, or vice versa.
    pub fn check(&self, requested: ReplicaKind, namespace: &str) -> Result<(), Error> {
        match self.decision_for(namespace) {
            Some(decision) if decision.chosen_kind != requested => {
                Err(wrong_durability_error(decision.chosen_kind, namespace))
            }
            _ => Ok(()),
        }
    }

    /// Returns the namespaces that this node is configured to keep on disk and other members in
    /// memory, or vice versa.
    pub fn conflicts(
        &self,
        own_votes: &BTreeMap<Keyspace, ReplicaKind>,
    ) -> Vec<DurabilityConflict> {
        // For each keyspace, the members vote on which kind of replica stores it: the durable or
        // the volatile one. We list the keyspaces for which our own vote is contested.
        let mut conflicts = Vec::new();
        for (keyspace, &own_vote) in own_votes {
            let Some(decision) = self.decision_for(keyspace.as_str()) else { continue };

            // It's a conflict if any member has voted differently, or the decision went against us.
            let disagreeing_members = decision.members_voting_against(own_vote);
            let is_decided_against_us = decision.chosen_kind != own_vote;
            if is_decided_against_us || !disagreeing_members.is_empty() {
                let have_we_voted_durable = own_vote == ReplicaKind::Durable;
                conflicts.push(DurabilityConflict {
                    keyspace: keyspace.clone(),
                    durable: have_we_voted_durable,
                    others: disagreeing_members,
                    is_refused: is_decided_against_us,
                });
            }
        }
        conflicts
    }

    fn decision_for(&self, namespace: &str) -> Option<&Decision> {
        self.by_namespace.get(&hash_name(namespace))
    }
}

/// Returns the error for a call that uses a volatile namespace as durable, or the other way round.
fn wrong_durability_error(kind_in_cluster: ReplicaKind, namespace: &str) -> Error {
    // The caller treats a namespace as durable although the cluster keeps it volatile, or vice
    // versa. We quote both settings as a configuration file spells them.
    let (cluster_setting, caller_setting) = match kind_in_cluster {
        ReplicaKind::Durable => ("durable: true", "durable: false"),
        ReplicaKind::Volatile => ("durable: false", "durable: true"),
    };
    let problem = format!(
        "the namespace {namespace} has {cluster_setting} in this cluster, and {caller_setting} here"
    );

    // The user must write the same setting into the configuration of every node. The command line
    // has no such setting, and uses a prefix such as "crdt-durable:" before the name instead.
    let prefixed_name = match kind_in_cluster {
        ReplicaKind::Durable => format!("crdt-durable:{namespace}"),
        ReplicaKind::Volatile => format!("crdt:{namespace}"),
    };
    let fix =
        format!("write the same in all configurations, and {prefixed_name} on the command line");

    // Programs can recognize this error by its detail `reason=durable`, which names the setting.
    Error::invalid(format!("{problem}; {fix}")).with_detail("reason", "durable")
}
