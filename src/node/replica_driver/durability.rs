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
//! There is no vote: a node that starts for the first time uses its own settings until it hears
//! other members. A node with very many namespaces publishes only the first settings, and does not
//! check the other namespaces.

use std::collections::{BTreeMap, BTreeSet};

use crate::crdt::MemberId;
use crate::error::Error;
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::limits::CRDT_CLAIMS_MAX;
use crate::node::namespace_settings::{decode, encode, hash, published_settings};
use crate::protocol::DurabilityConflict;

#[cfg(test)]
mod tests;

/// Configurations of all members, from which a node decides whether each CRDT namespace is durable
/// or volatile.
#[derive(Debug)]
pub(super) struct MemberSettings<'a> {
    pub own_id: MemberId,
    /// CRDT namespaces in this node's configuration, each durable or volatile.
    pub own_settings: &'a BTreeMap<Keyspace, ReplicaKind>,
    /// CRDT namespaces that the other members have configured, as far as this node has received
    /// them. Each number contains the hash of a name, and 1 in the lowest bit if it is durable.
    pub other_settings: BTreeMap<MemberId, &'a [u64]>,
    /// Number of other members whose settings have not arrived since this node started.
    pub missing_members: usize,
    /// CRDT namespaces about which this node has decided before, encoded like `other_settings`: the
    /// hash of a name, and 1 in the lowest bit if the namespace is durable.
    pub earlier_decisions: &'a BTreeSet<u64>,
    /// True if this node was added to an existing cluster and has not received the settings of all
    /// members since.
    ///
    /// The cluster may already have data in a namespace. Such a node therefore ignores its own
    /// setting if most of the other members have configured the opposite.
    pub is_newcomer: bool,
}

/// Decisions of a node whether each CRDT namespace is durable or volatile. Each key is the hash of
/// a namespace's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct DurabilityDecisions(BTreeMap<u64, Decision>);

/// Decision of a node whether one CRDT namespace is durable or volatile.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Decision {
    settings: Settings,
    /// Result of the decision: the namespace is durable or volatile.
    space: ReplicaKind,
    /// True if this node saves on disk whether the namespace is durable or volatile, so that this
    /// stays the same after a restart.
    ///
    /// False if the namespace is missing in this node's configuration, or if settings of other
    /// members have yet to arrive and could change the result.
    is_final: bool,
}

/// Setting of each member for one CRDT namespace: whether the namespace is durable or volatile.
type Settings = BTreeMap<MemberId, ReplicaKind>;

impl MemberSettings<'_> {
    /// Decides for each CRDT namespace whether it is durable or volatile.
    ///
    /// The value that most members have configured wins. In case of a tie, the earlier decision
    /// remains, because the data is there.
    pub fn decide(&self) -> DurabilityDecisions {
        // Find out which members have configured each namespace as durable, and which as volatile.
        // The members send these settings to each other, with a hash instead of the name.
        let own_settings = published_settings(self.own_settings);
        let mut all_settings = self.other_settings.clone();
        all_settings.insert(self.own_id, &own_settings);
        let mut namespaces: BTreeMap<u64, Settings> = BTreeMap::new();
        for (member, settings) in all_settings {
            for setting in settings {
                let (name_hash, space) = decode(*setting);
                namespaces.entry(name_hash).or_default().insert(member, space);
            }
        }

        // A member sends at most `CRDT_CLAIMS_MAX` settings. If this node has more, the others do
        // not know the rest, so it makes no decision about them and uses them as configured.
        for unpublished in self.own_settings.keys().skip(CRDT_CLAIMS_MAX) {
            namespaces.remove(&hash(unpublished.as_str()));
        }

        let mut decisions = BTreeMap::new();
        for (name_hash, settings) in namespaces {
            if let Some(decision) = self.decide_namespace(name_hash, settings) {
                decisions.insert(name_hash, decision);
            }
        }
        DurabilityDecisions(decisions)
    }

    /// Decides whether one CRDT namespace is durable or volatile.
    ///
    /// Returns None if the namespace is missing in this node's configuration and the other members
    /// have no clear majority.
    fn decide_namespace(&self, name_hash: u64, settings: Settings) -> Option<Decision> {
        // `Space` means durable or volatile. The value that most members have configured wins.
        // No value wins in case of a tie, or if settings that have not arrived yet could change the
        // result.
        let majority = majority(&settings, self.missing_members);

        // A node that has not configured the namespace itself only follows the majority.
        let is_configured_here = settings.contains_key(&self.own_id);
        if !is_configured_here {
            let space = majority?;
            return Some(Decision { settings, space, is_final: false });
        }

        // Without a majority, the node keeps its earlier decision, because the namespace may
        // already have data. If it has never decided about this namespace, it makes a first
        // decision.
        let majority_or_earlier = majority.or_else(|| self.earlier_decision(name_hash));
        let space = majority_or_earlier.unwrap_or_else(|| self.initial_durability(&settings));

        // The node saves final decisions. A first decision is not final while settings are missing.
        let is_final = majority_or_earlier.is_some() || self.missing_members == 0;
        Some(Decision { settings, space, is_final })
    }

    /// Returns this node's saved decision whether a CRDT namespace is durable or volatile, or None
    /// if there is none.
    fn earlier_decision(&self, name_hash: u64) -> Option<ReplicaKind> {
        let spaces = [ReplicaKind::Durable, ReplicaKind::Volatile];
        spaces.into_iter().find(|space| self.earlier_decisions.contains(&encode(name_hash, *space)))
    }

    /// Decides whether a CRDT namespace is durable or volatile, if the members have no clear
    /// majority and this node has not decided about the namespace before.
    fn initial_durability(&self, settings: &Settings) -> ReplicaKind {
        // The node needs a result now, so it ignores settings that have not arrived yet.
        let missing_members = 0;

        // The other members may already have data in the namespace, so a newcomer follows them.
        if self.is_newcomer {
            let mut other_settings = settings.clone();
            other_settings.remove(&self.own_id);
            if let Some(space) = majority(&other_settings, missing_members) {
                return space;
            }
        }

        // In case of a tie, the namespace is durable.
        majority(settings, missing_members).unwrap_or(ReplicaKind::Durable)
    }
}

/// Returns what most members have configured for a CRDT namespace: durable or volatile.
///
/// Returns None in case of a tie, or if the settings of `missing_members` further members could
/// change the result.
fn majority(settings: &Settings, missing_members: usize) -> Option<ReplicaKind> {
    let durable = settings.values().filter(|space| **space == ReplicaKind::Durable).count();
    let volatile = settings.len() - durable;
    if durable > volatile + missing_members {
        Some(ReplicaKind::Durable)
    } else if volatile > durable + missing_members {
        Some(ReplicaKind::Volatile)
    } else {
        None
    }
}

impl DurabilityDecisions {
    /// Returns the decisions that this node saves on disk: for each CRDT namespace, whether it is
    /// durable or volatile.
    ///
    /// Each number contains the hash of a namespace's name, and 1 in the lowest bit if the
    /// namespace is durable.
    pub fn final_decisions(&self) -> BTreeSet<u64> {
        let decisions = self.0.iter().filter(|(_, decision)| decision.is_final);
        decisions.map(|(name_hash, decision)| encode(*name_hash, decision.space)).collect()
    }

    /// Checks that a call uses a CRDT namespace as the cluster does: as durable or as volatile.
    ///
    /// # Errors
    /// `INVALID` if the members have decided for the opposite of `space`.
    pub fn check(&self, space: ReplicaKind, keyspace: &str) -> Result<(), Error> {
        match self.0.get(&hash(keyspace)) {
            Some(decision) if decision.space != space => {
                Err(wrong_durability(decision.space == ReplicaKind::Durable, keyspace))
            }
            _ => Ok(()),
        }
    }

    /// Returns the conflicts between this node's configuration and the other members.
    ///
    /// There is one for each namespace that this node has configured as durable, and another member
    /// or the majority as volatile, or the other way round.
    pub fn disputes(
        &self,
        own_settings: &BTreeMap<Keyspace, ReplicaKind>,
    ) -> Vec<DurabilityConflict> {
        // The members decide together whether each CRDT namespace is durable or volatile. The
        // configuration of a member may differ from the decision, and from other members.
        let mut disputes = Vec::new();
        for (keyspace, own_setting) in own_settings {
            let Some(decision) = self.0.get(&hash(keyspace.as_str())) else { continue };

            // Find the members that have configured the opposite of this node.
            let mut others = BTreeSet::new();
            for (member, setting) in &decision.settings {
                if setting != own_setting {
                    others.insert(*member);
                }
            }

            // If the cluster has decided for the opposite, this node rejects calls on the
            // namespace.
            let is_refused = decision.space != *own_setting;
            if is_refused || !others.is_empty() {
                let (keyspace, durable) = (keyspace.clone(), *own_setting == ReplicaKind::Durable);
                disputes.push(DurabilityConflict { keyspace, durable, others, is_refused });
            }
        }
        disputes
    }
}

/// Returns the error for a call that uses a volatile namespace as durable, or the other way round.
fn wrong_durability(is_durable_in_cluster: bool, namespace: &str) -> Error {
    // The configuration of a node contains `durable: true` or `durable: false` for each namespace.
    // On the command line, the prefix of the name has the same meaning.
    let is_durable_here = !is_durable_in_cluster;
    let prefix = if is_durable_in_cluster { "crdt-durable" } else { "crdt" };
    Error::invalid(format!(
        "the namespace {namespace} has durable: {is_durable_in_cluster} in this cluster, and \
         durable: {is_durable_here} here; write the same in all configurations, and \
         {prefix}:{namespace} on the command line"
    ))
    .with_detail("reason", "durable")
}
