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
//! Until a store serves in its new replica, the node saves both settings. After a restart, it then
//! knows that either replica may have only a part of the entries, and looks at both before it serves.
//!
//! The setting of a member counts as its *vote*, but there is no election: a node that starts for
//! the first time uses its own settings until it hears other members. A node with very many
//! namespaces publishes only the first settings, and does not check the other namespaces.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::crdt::{MemberId, Replica, ReplicaRejection};
use crate::core::gossip::ReplicaKind;
use crate::core::types::error::Error;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::CRDT_CLAIMS_MAX;
use crate::network::node::namespace_settings::{
    NameHash, PackedSetting, hash_name, pack, published_settings, unpack, unpublished_namespaces,
};
use crate::network::node::old_entries::{setting_of, store_name};
use crate::network::protocol::DurabilityConflict;

#[cfg(test)]
mod tests;

/// Inputs for deciding whether each CRDT namespace is stored on disk (durable) or only in memory
/// (volatile). The main input is what each member has configured.
#[derive(Debug)]
pub(super) struct MemberSettings<'a> {
    pub own_id: MemberId,
    /// This node's configured setting for each CRDT namespace (keyspace): durable or volatile.
    pub own_settings: &'a BTreeMap<Keyspace, ReplicaKind>,
    /// Namespace settings (durable or volatile) received from each of the other members.
    pub other_settings: BTreeMap<MemberId, &'a [PackedSetting]>,
    /// Number of members that have not yet sent us which of their CRDT namespaces are durable.
    ///
    /// The count starts over when this node restarts.
    pub unheard_members: usize,
    /// Storage mode (on disk or in memory) that this node has previously chosen for each namespace.
    pub earlier_decisions: &'a BTreeSet<PackedSetting>,
    /// True if this node has joined an existing cluster, and has not heard from every member yet.
    ///
    /// The other members may already have data. A newcomer therefore follows their choice of
    /// storing a namespace on disk or in memory.
    pub is_newcomer: bool,
}

/// Records for each CRDT namespace whether the cluster stores it on disk or only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::network::node) struct DurabilityDecisions {
    by_namespace: BTreeMap<NameHash, Decision>,
}

/// Decision to store one CRDT namespace on disk (durable) or only in memory (volatile).
///
/// Each member's configuration counts as one vote.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Decision {
    votes: Votes,
    /// Chosen way to store the data: on disk (durable) or only in memory (volatile).
    chosen_kind: ReplicaKind,
    /// True if a tie keeps this choice, also after a restart.
    is_final: bool,
    stage: Stage,
}

/// What a node knows about the entries that a store may have in the replica that it does not use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The node has never served the store, and other nodes may have had another setting.
    New,
    /// The node has saved another setting, and has not served the store since.
    Changed,
    /// The node has found the other replica without entries.
    Served,
}

/// The durability (durable or volatile) that each member has configured for one CRDT namespace.
type Votes = BTreeMap<MemberId, ReplicaKind>;

impl MemberSettings<'_> {
    /// Decides whether each CRDT namespace is stored on disk or only in memory. Each member's
    /// configuration counts as one vote, and the majority wins.
    ///
    /// A tie keeps the earlier decision, because switching would hide the data stored so far.
    pub fn decide_by_majority(&self) -> DurabilityDecisions {
        let mut by_namespace = BTreeMap::new();
        for (name_hash, votes) in self.votes_by_namespace() {
            if let Some(decision) = self.decide_namespace(name_hash, votes) {
                by_namespace.insert(name_hash, decision);
            }
        }
        DurabilityDecisions { by_namespace }
    }

    /// Collects for each CRDT namespace which members want it on disk, and which want it in memory.
    fn votes_by_namespace(&self) -> BTreeMap<NameHash, Votes> {
        // Each member publishes its settings. A setting packs the hash of a namespace's name with a
        // vote to make that namespace durable or volatile.
        let own_settings = published_settings(self.own_settings);
        let mut settings_by_member = self.other_settings.clone();
        settings_by_member.insert(self.own_id, &own_settings);

        let mut votes_by_namespace: BTreeMap<NameHash, Votes> = BTreeMap::new();
        for (member, settings) in settings_by_member {
            for setting in settings {
                let (name_hash, vote) = unpack(*setting);
                votes_by_namespace.entry(name_hash).or_default().insert(member, vote);
            }
        }

        // If we have too many namespaces to publish them all, the rest takes no part in the vote.
        for namespace in unpublished_namespaces(self.own_settings) {
            votes_by_namespace.remove(&hash_name(namespace.as_str()));
        }
        votes_by_namespace
    }

    /// Decides whether one CRDT namespace is stored on disk (durable) or only in memory (volatile).
    ///
    /// May return None, for "undecided", but only if this node does not use the namespace itself.
    fn decide_namespace(&self, name_hash: NameHash, votes: Votes) -> Option<Decision> {
        // Each member that uses the namespace votes on which kind of replica stores it.
        let do_we_use_namespace = votes.contains_key(&self.own_id);
        match certain_winner(&votes, self.unheard_members) {
            Some(kind) if do_we_use_namespace => Some(Decision::persistent(kind, votes)),
            Some(kind) => Some(Decision::until_restart(kind, votes)),
            // The vote is tied or still open. We only force a decision if we need one ourselves.
            None if do_we_use_namespace => Some(self.decide_without_winner(name_hash, votes)),
            None => None,
        }
    }

    fn decide_without_winner(&self, namespace: NameHash, votes: Votes) -> Decision {
        // The vote on which kind of replica stores the namespace has no winner. We keep our earlier
        // decision, because that replica may already have data.
        if let Some(kind) = self.earlier_decision(namespace) {
            return Decision::persistent(kind, votes);
        }

        // Otherwise, choose from the votes so far. The choice only persists if no vote is missing.
        let kind = self.replica_kind_for_new_namespace(&votes);
        if self.unheard_members == 0 {
            Decision::persistent(kind, votes)
        } else {
            Decision::until_restart(kind, votes)
        }
    }

    /// Returns this node's earlier choice for a CRDT namespace: durable (on disk) or volatile (in
    /// memory). Returns None if no choice was saved.
    fn earlier_decision(&self, name_hash: NameHash) -> Option<ReplicaKind> {
        let is_saved = |durability: &ReplicaKind| {
            self.earlier_decisions.contains(&pack(name_hash, *durability))
        };
        [ReplicaKind::Durable, ReplicaKind::Volatile].into_iter().find(is_saved)
    }

    /// Chooses whether a new CRDT namespace is stored on disk (durable) or in memory (volatile).
    fn replica_kind_for_new_namespace(&self, votes: &Votes) -> ReplicaKind {
        // Each member votes for the durable or the volatile replica. If we've only just joined the
        // cluster, the other members may already have data in the replica that they voted for. So
        // we follow their majority, without counting our own vote.
        if self.is_newcomer {
            let mut other_votes = votes.clone();
            other_votes.remove(&self.own_id);
            if let Some(kind) = winner_so_far(&other_votes) {
                return kind;
            }
        }

        // Otherwise, we count all votes, including ours. A tie yields no majority, and we then
        // choose the durable replica, because it doesn't lose data in a restart.
        winner_so_far(votes).unwrap_or(ReplicaKind::Durable)
    }
}

impl Stage {
    /// Returns true if a store has to wait until the node has fetched the `other` replica.
    pub fn waits_for(self, other: Option<&Replica>) -> bool {
        // A durable store that has served stays available on a node that starts alone.
        self != Self::Served && is_joining(other)
    }
}

/// Returns true if a replica has not received the data of the other members yet.
pub(super) fn is_joining(replica: Option<&Replica>) -> bool {
    replica.is_none_or(|replica| replica.check_readable() == Err(ReplicaRejection::NotJoined))
}

/// Returns the storage mode (durable or volatile) that most of the members heard so far have voted
/// for. Returns None for a tie.
fn winner_so_far(votes: &Votes) -> Option<ReplicaKind> {
    let outstanding_votes = 0;
    certain_winner(votes, outstanding_votes)
}

/// Counts the members' votes on a namespace, and returns the winner: durable or volatile.
///
/// Returns None for a tie, or if the votes that have not arrived yet could change the result.
fn certain_winner(votes: &Votes, outstanding_votes: usize) -> Option<ReplicaKind> {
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
    /// Creates a decision on where to store a namespace. The decision survives a restart.
    const fn persistent(chosen_kind: ReplicaKind, votes: Votes) -> Self {
        Self { votes, chosen_kind, is_final: true, stage: Stage::Served }
    }

    /// Creates a decision on where to store a namespace. The decision is forgotten at a restart.
    const fn until_restart(chosen_kind: ReplicaKind, votes: Votes) -> Self {
        Self { votes, chosen_kind, is_final: false, stage: Stage::New }
    }

    fn members_voting_against(&self, kind: ReplicaKind) -> BTreeSet<MemberId> {
        let opposing_votes = self.votes.iter().filter(|(_, vote)| **vote != kind);
        opposing_votes.map(|(member, _)| *member).collect()
    }
}

impl DurabilityDecisions {
    /// Encodes this node's choice (on disk or in memory) for each CRDT namespace, so that the
    /// choices can be saved. Omits choices that need not survive a restart.
    pub fn decisions_to_save(&self) -> BTreeSet<PackedSetting> {
        let mut settings = BTreeSet::new();
        for (name_hash, decision) in &self.by_namespace {
            let kind = decision.chosen_kind;
            match decision.stage {
                Stage::New => {}
                Stage::Changed => {
                    settings.insert(pack(*name_hash, kind));
                    settings.insert(pack(*name_hash, kind.other()));
                }
                Stage::Served => _ = settings.insert(pack(*name_hash, kind)),
            }
        }
        settings
    }

    /// Returns the choices to save, together with the `saved` ones of namespaces that are not configured now.
    ///
    /// A command may run the node of a folder without its configuration, and must not erase what the node knows.
    pub(super) fn merged_with<'a>(
        &self,
        saved: &BTreeSet<PackedSetting>,
        own_namespaces: impl Iterator<Item = &'a Keyspace>,
    ) -> BTreeSet<PackedSetting> {
        let configured = BTreeSet::from_iter(own_namespaces.map(|name| hash_name(name.as_str())));
        let others = saved.iter().filter(|setting| !configured.contains(&unpack(**setting).0));

        // The file has room for both settings of each namespace that a node can publish.
        let mut settings = self.decisions_to_save();
        let room = (2 * CRDT_CLAIMS_MAX).saturating_sub(settings.len());
        settings.extend(others.take(room));
        settings
    }

    /// Finds the stage of each of this node's stores from the `saved` choices.
    ///
    /// `can_serve` looks at the other replica. Returns true if a store can't serve yet.
    pub(super) fn find_stages<'a>(
        &mut self,
        own_namespaces: impl Iterator<Item = &'a Keyspace>,
        saved: &BTreeSet<PackedSetting>,
        can_serve: impl Fn(ReplicaKind, &str, Stage) -> bool,
    ) -> bool {
        let mut is_any_waiting = false;
        for namespace in own_namespaces.map(Keyspace::as_str) {
            let name_hash = hash_name(namespace);
            let Some(decision) = self.by_namespace.get_mut(&name_hash) else { continue };
            let kind = decision.chosen_kind;
            let stage = if saved.contains(&pack(name_hash, kind.other())) {
                Stage::Changed
            } else if saved.contains(&pack(name_hash, kind)) {
                continue;
            } else {
                Stage::New
            };
            if decision.is_final && !can_serve(kind, namespace, stage) {
                decision.stage = stage;
                is_any_waiting = true;
            }
        }
        is_any_waiting
    }

    /// Returns the stage of a namespace, if the cluster keeps it in this replica.
    pub(super) fn stage(&self, kind: ReplicaKind, namespace: &str) -> Option<Stage> {
        let decision = self.decision_for(namespace)?;
        (decision.chosen_kind == kind).then_some(decision.stage)
    }

    /// Returns the stages of all namespaces that the cluster keeps in this replica.
    pub(super) fn stages(&self, kind: ReplicaKind) -> impl Iterator<Item = Stage> {
        let decisions = self.by_namespace.values();
        decisions
            .filter(move |decision| decision.chosen_kind == kind)
            .map(|decision| decision.stage)
    }

    /// Checks that a request agrees with the cluster on whether a namespace is stored on disk.
    ///
    /// # Errors
    /// Fails with `INVALID` if the request expects the namespace on disk but the cluster keeps it
    /// only in memory, or vice versa.
    pub fn check(&self, requested: ReplicaKind, namespace: &str) -> Result<(), Error> {
        match self.decision_for(namespace) {
            Some(decision) if decision.chosen_kind != requested => {
                Err(wrong_durability_error(decision.chosen_kind, namespace))
            }
            _ => Ok(()),
        }
    }

    /// Returns the CRDT namespaces for which this node and other members disagree on whether to
    /// store the data on disk.
    pub fn conflicts(
        &self,
        own_votes: &BTreeMap<Keyspace, ReplicaKind>,
    ) -> Vec<DurabilityConflict> {
        // The members vote on whether each keyspace is durable or volatile. We have a conflict if a
        // member has voted differently from us, or if the decision differs from our vote.
        let mut conflicts = Vec::new();
        for (keyspace, &own_vote) in own_votes {
            let Some(decision) = self.decision_for(keyspace.as_str()) else { continue };

            let disagreeing_members = decision.members_voting_against(own_vote);
            let is_decided_against_us = decision.chosen_kind != own_vote;
            if is_decided_against_us || !disagreeing_members.is_empty() {
                let have_we_voted_durable = own_vote == ReplicaKind::Durable;
                conflicts.push(DurabilityConflict {
                    keyspace: keyspace.clone(),
                    durable: have_we_voted_durable,
                    others: disagreeing_members,
                    // If the decision is against us, we refuse requests for the keyspace.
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

/// Returns the error for a request that disagrees with the cluster on whether a namespace is stored
/// on disk.
fn wrong_durability_error(kind_in_cluster: ReplicaKind, namespace: &str) -> Error {
    // The caller has configured the opposite of what the cluster uses.
    let cluster_setting = setting_of(kind_in_cluster);
    let caller_setting = setting_of(kind_in_cluster.other());
    let problem = format!(
        "the namespace {namespace} has {cluster_setting} in this cluster, and {caller_setting} here"
    );

    // Suggest how to match the cluster: in a configuration file, and on the command line.
    let cli_name = store_name(kind_in_cluster, namespace);
    let fix = format!("write the same in all configurations, and {cli_name} on the command line");
    Error::invalid(format!("{problem}; {fix}")).with_detail("reason", "durable")
}
