//! Tests of the decisions whether CRDT namespaces are durable or volatile.

use super::ReplicaKind::{Durable, Volatile};
use super::*;
use Expected::{Final, Preliminary};
use TestedNode::{BootstrapMember, Newcomer};

const OWN_ID: MemberId = MemberId(1);
const NAMESPACE: &str = "orders";

// Settings of a member for the namespace: durable, and volatile.
const D: Option<ReplicaKind> = Some(Durable);
const V: Option<ReplicaKind> = Some(Volatile);

/// Cluster whose members have configured a namespace as durable or as volatile.
#[derive(Clone, Copy, Debug)]
struct Cluster<'a> {
    /// Setting of the tested node. None if its configuration lacks the namespace.
    own: Option<ReplicaKind>,
    /// Settings of the other members. None if a setting has not arrived at the tested node.
    others: &'a [Option<ReplicaKind>],
    /// Durability that the tested node has saved before, or None for a new namespace.
    earlier_decision: Option<ReplicaKind>,
}

/// How the tested node became a member of its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TestedNode {
    /// The node has created the cluster together with the others.
    BootstrapMember,
    /// The node was added to an existing cluster, which may already have data.
    Newcomer,
}

/// Expected decision of a node whether a namespace is durable or volatile.
#[derive(Clone, Copy)]
enum Expected {
    /// The node saves this decision.
    Final(ReplicaKind),
    /// The node does not save the decision, because settings of further members may change it.
    Preliminary(ReplicaKind),
}

/// Returns the configuration of a node with these CRDT namespaces.
fn configuration(namespaces: &[(&str, ReplicaKind)]) -> BTreeMap<Keyspace, ReplicaKind> {
    let keyspace = |name| Keyspace::new(name).expect("a valid name");
    namespaces.iter().map(|(name, durability)| (keyspace(name), *durability)).collect()
}

/// Lets the tested node decide whether the namespace is durable or volatile.
fn decide(cluster: Cluster<'_>, tested_node: TestedNode) -> DurabilityDecisions {
    let encode_setting = |durability| pack(hash_name(NAMESPACE), durability);
    let own_setting = cluster.own.map(|durability| (NAMESPACE, durability));

    // The other members have the ids from 2 on. Some of their settings have not arrived.
    let others = cluster.others.iter().map(|setting| setting.map(encode_setting));
    let others: Vec<Option<u64>> = others.collect();
    let mut arrived = BTreeMap::new();
    for (id, setting) in (2..).map(MemberId).zip(&others) {
        if let Some(setting) = setting {
            arrived.insert(id, std::slice::from_ref(setting));
        }
    }

    let settings = MemberSettings {
        own_id: OWN_ID,
        own_settings: &configuration(own_setting.as_slice()),
        unheard_members: others.len() - arrived.len(),
        other_settings: arrived,
        earlier_decisions: &cluster.earlier_decision.map(encode_setting).into_iter().collect(),
        is_newcomer: tested_node == Newcomer,
    };
    settings.decide_by_majority()
}

/// Checks the decision of a node, and whether it reports a conflict.
fn check(cluster: Cluster<'_>, expected: Expected) {
    let decisions = decide(cluster, BootstrapMember);
    let message = format!("{cluster:?}");

    // The node saves a final decision, and returns to it after a restart. It does not save a
    // preliminary one, because settings that have yet to arrive may change it.
    let (decided, saved) = match expected {
        Final(durability) => (durability, BTreeSet::from([pack(hash_name(NAMESPACE), durability)])),
        Preliminary(durability) => (durability, BTreeSet::new()),
    };
    assert_eq!(decisions.decisions_to_save(), saved, "{message}");

    // Each call uses the namespace either as durable or as volatile. The node accepts a call only
    // if this agrees with the decision.
    for durability in [Durable, Volatile] {
        let is_accepted = decisions.check(durability, NAMESPACE).is_ok();
        assert_eq!(is_accepted, durability == decided, "{message}");
        assert!(decisions.check(durability, "unknown").is_ok(), "no member has this namespace");
    }

    // The node reports a conflict if another member has configured the opposite of its own setting,
    // or if the decision is the opposite. In the second case, it also rejects calls.
    let own = cluster.own.expect("the node has configured the namespace");
    let opposite_settings = cluster.others.iter().flatten().filter(|other| **other != own).count();
    let is_overruled = decided != own;
    let has_conflict = opposite_settings > 0 || is_overruled;
    let conflicts = decisions.conflicts(&configuration(&[(NAMESPACE, own)]));
    assert_eq!(conflicts.len(), usize::from(has_conflict), "{message}");
    for conflict in conflicts {
        assert_eq!(conflict.others.len(), opposite_settings, "{message}");
        assert_eq!(conflict.is_refused, is_overruled, "{message}");
    }
}

#[test]
fn majority_decides_and_a_tie_keeps_the_value_in_force() {
    // Each member has configured the namespace as durable (D) or as volatile (V).
    check(Cluster { own: V, others: &[], earlier_decision: None }, Final(Volatile));
    check(Cluster { own: V, others: &[], earlier_decision: D }, Final(Volatile));
    check(Cluster { own: V, others: &[V, D], earlier_decision: D }, Final(Volatile));
    check(Cluster { own: D, others: &[V, D], earlier_decision: V }, Final(Durable));

    // A tie keeps the earlier decision. Without one, the namespace is durable.
    check(Cluster { own: V, others: &[D], earlier_decision: None }, Final(Durable));
    check(Cluster { own: V, others: &[D], earlier_decision: V }, Final(Volatile));
    check(Cluster { own: D, others: &[V], earlier_decision: V }, Final(Volatile));
    check(Cluster { own: D, others: &[V], earlier_decision: D }, Final(Durable));
    check(Cluster { own: D, others: &[V, V, D], earlier_decision: V }, Final(Volatile));

    // Members whose settings have not arrived (None) count as supporters of the earlier decision.
    check(Cluster { own: D, others: &[None, None], earlier_decision: V }, Final(Volatile));
    check(Cluster { own: D, others: &[D, None], earlier_decision: V }, Final(Durable));
    check(Cluster { own: D, others: &[D, None, None], earlier_decision: V }, Final(Volatile));

    // Without an earlier decision, nothing is final before there is a clear majority.
    check(Cluster { own: V, others: &[None], earlier_decision: None }, Preliminary(Volatile));
    check(Cluster { own: V, others: &[V, None], earlier_decision: None }, Final(Volatile));
}

#[test]
fn added_node_follows_the_other_members() {
    // An existing cluster may have data in the namespace. A node that joins it therefore follows
    // the other members if most of them have configured the opposite of its own setting.
    for (own, opposite) in [(Volatile, Durable), (Durable, Volatile)] {
        let decides_for = |durability, others: &[Option<ReplicaKind>]| {
            let cluster = Cluster { own: Some(own), others, earlier_decision: None };
            decide(cluster, Newcomer).check(durability, NAMESPACE).is_ok()
        };
        assert!(decides_for(opposite, &[Some(opposite)]));
        assert!(decides_for(opposite, &[Some(own), Some(opposite), Some(opposite)]));

        // Otherwise, its own setting counts like any other.
        assert!(decides_for(own, &[Some(own), Some(opposite)]), "the others disagree");
        assert!(decides_for(own, &[None]), "the setting of the other member is unknown yet");
    }
}

#[test]
fn node_without_a_namespace_follows_the_majority() {
    // The namespace is missing in the configuration of the tested node. A program may still use it
    // there, as durable or as volatile. The node rejects this only if a majority of the members has
    // configured the opposite.
    let rejects_volatile_use = |others: &[Option<ReplicaKind>]| {
        let cluster = Cluster { own: None, others, earlier_decision: None };
        let decisions = decide(cluster, BootstrapMember);
        assert!(decisions.check(Durable, NAMESPACE).is_ok());

        // Other nodes may have very many namespaces, so the node saves only decisions on its own
        // ones.
        assert!(decisions.decisions_to_save().is_empty());
        decisions.check(Volatile, NAMESPACE).is_err()
    };

    // Each other member has configured the namespace as durable (D) or as volatile (V).
    assert!(rejects_volatile_use(&[D]));
    assert!(rejects_volatile_use(&[D, D, V]));
    assert!(!rejects_volatile_use(&[D, V]), "there is no majority");
    assert!(!rejects_volatile_use(&[D, None]), "the missing setting may cause a tie");
}

/// Lets a node decide in a cluster of two. The arguments are the configurations of both.
fn decide_with_peer(
    own_settings: &BTreeMap<Keyspace, ReplicaKind>,
    peer_settings: &BTreeMap<Keyspace, ReplicaKind>,
) -> DurabilityDecisions {
    let peer_settings = published_settings(peer_settings);
    let settings = MemberSettings {
        own_id: OWN_ID,
        own_settings,
        other_settings: BTreeMap::from([(MemberId(2), &peer_settings[..])]),
        unheard_members: 0,
        earlier_decisions: &BTreeSet::new(),
        is_newcomer: false,
    };
    settings.decide_by_majority()
}

#[test]
fn node_does_not_check_namespaces_that_it_does_not_publish() {
    // Two nodes send each other which namespaces they have configured as durable or as volatile,
    // but at most `CRDT_CLAIMS_MAX` settings each. The large node has one namespace more, and has
    // configured all as volatile. The small node has configured the first and the last as durable.
    let names: Vec<_> = (0..=CRDT_CLAIMS_MAX).map(|number| format!("n{number:03}")).collect();
    let (first, last) = (&*names[0], &*names[CRDT_CLAIMS_MAX]);
    let all_volatile: Vec<_> = names.iter().map(|name| (name.as_str(), Volatile)).collect();
    let large_node = configuration(&all_volatile);
    let small_node = configuration(&[(first, Durable), (last, Durable)]);
    assert_eq!(published_settings(&large_node).len(), CRDT_CLAIMS_MAX);

    // Both nodes know that they disagree about the first namespace. A tie makes it durable, so the
    // large node rejects volatile calls there, and reports a conflict.
    let decisions = decide_with_peer(&large_node, &small_node);
    assert!(decisions.check(Volatile, first).is_err());
    let conflicts = decisions.conflicts(&large_node);
    assert_eq!(conflicts.len(), 1);
    assert_eq!(conflicts[0].keyspace.as_str(), first);

    // The large node cannot send its setting for the last namespace. It therefore ignores the
    // setting of the small node as well, and uses its own.
    assert!(decisions.check(Volatile, last).is_ok());

    // The small node does not know that the large one has the last namespace, so it reports only
    // the conflict about the first.
    let decisions = decide_with_peer(&small_node, &large_node);
    assert!(decisions.check(Durable, first).is_ok());
    assert!(decisions.check(Durable, last).is_ok());
    assert_eq!(decisions.conflicts(&small_node).len(), 1);
}
