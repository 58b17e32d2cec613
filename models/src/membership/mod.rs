//! The model `membership`: a change of the voters on the engine's own Raft nodes.
//!
//! # What is modelled
//! The cluster of the model [`crate::raft`], and one request that changes several members at once.
//! It either replaces the voter n2 by the learner n3, or removes the voters n1 and n2. In both
//! cases, a majority of the old voters need not overlap with a majority of the new ones.
//!
//! Such a change takes two log entries. The first starts the *joint phase*, in which every decision
//! needs both majorities, and the second ends it. Each entry takes effect on a node when the node
//! applies it, not when it appends it. Meanwhile, nodes crash or elect a new leader, depending on the variant.
//!
//! # What is left out
//! Everything that [`crate::raft`] leaves out, the removal of the leader, and the rules by which a
//! leader chooses changes by itself (`src/network/node/membership`). [`crate::progress`] adds new nodes.
//!
//! # Bounds
//! The search starts with an elected leader. `promotions` and `removals` describe the change; the
//! other bounds are those of [`crate::raft`].
//!
//! # Properties
//! All invariants of [`crate::raft`], and two more. The model derives the voters from the committed
//! entries, and it counts the votes and the copies of an entry on the nodes' disks. It does not rely
//! on the nodes' own counts. A disk shows only the latest vote, so a node in a later term counts as a
//! supporter. The invariant "allowed steps" closes this gap: it counts the votes that a candidate receives.
//!
//! | invariant | situation that must occur |
//! |---|---|
//! | both majorities decide | the joint phase ends, also under a later leader; a node restarts in it |
//! | a removed node has no vote | a removed node is notified of its removal |

use stateright::Property;

use crate::cluster::{
    ALLOWED_STEPS, Bounds, Check, Cluster, ClusterModel, Content, RemovalNotice, State, Subject,
    invariants_of, node_names,
};
use crate::engine_bug::EngineBug;
use crate::group::{Invariant, MutantTest, NamedModel, SearchScope};
use crate::raft::Raft;

/// The model `membership` and its variants.
pub type MembershipModel = ClusterModel<Membership>;

/// Changes of the voters.
#[derive(Clone, Debug)]
pub struct Membership;

const BOTH_MAJORITIES: &str = "both majorities decide";
const NO_VOTE: &str = "removed node has no vote";

const CHECKS: [Check; 2] = [
    Check::new(
        BOTH_MAJORITIES,
        "each election and commit has a majority, in a joint phase of both sets of voters",
        decision_without_majority,
    ),
    Check::new(
        NO_VOTE,
        "a removed node counts in no decision, and stops campaigning when notified",
        removed_node_with_influence,
    ),
];

const REPLACEMENT: Bounds = Bounds { promotions: 1, removals: 1, ..Bounds::WITH_LEADER };
const TWO_REMOVALS: Bounds = Bounds { removals: 2, ..Bounds::WITH_LEADER };

const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "membership",
        about: "a learner replaces a voter, and a node crashes",
        standard: SearchScope {
            bounds: Bounds { crashes: 1, ..REPLACEMENT },
            unique_states: 689_878,
        },
        deep: SearchScope {
            bounds: Bounds { timeouts: 2, ..REPLACEMENT },
            unique_states: 11_280_543,
        },
    },
    NamedModel {
        name: "membership-removal",
        about: "two of three voters are removed, while nodes time out",
        standard: SearchScope {
            bounds: Bounds { timeouts: 2, ..TWO_REMOVALS },
            unique_states: 695_999,
        },
        deep: SearchScope {
            bounds: Bounds { timeouts: 1, crashes: 1, ..TWO_REMOVALS },
            unique_states: 1_252_340,
        },
    },
    NamedModel {
        name: "membership-snapshot",
        about: "the same change, while nodes take snapshots and one crashes",
        standard: SearchScope {
            bounds: Bounds { timeouts: 0, ..RESTART_FROM_SNAPSHOT },
            unique_states: 207_812,
        },
        deep: SearchScope {
            bounds: Bounds { puts: 1, timeouts: 0, ..RESTART_FROM_SNAPSHOT },
            unique_states: 8_449_864,
        },
    },
];

const REMOVAL: Bounds = Bounds { removals: 1, ..Bounds::WITH_LEADER };
const RESTART_FROM_SNAPSHOT: Bounds =
    Bounds { snapshots: 1, crashes: 1, timeouts: 1, ..TWO_REMOVALS };

#[rustfmt::skip]
const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("joint-phase-is-left-early").violates(BOTH_MAJORITIES, "membership", Bounds { puts: 1, ..TWO_REMOVALS }, 4),
    EngineBug("configuration-missing-in-the-snapshot").violates(BOTH_MAJORITIES, "membership", RESTART_FROM_SNAPSHOT, 6),
    EngineBug("removed-voter-keeps-its-vote").violates(NO_VOTE, "membership", Bounds { puts: 1, ..REMOVAL }, 6),
    EngineBug("removed-node-votes").violates(NO_VOTE, "membership", Bounds { timeouts: 2, ..REMOVAL }, 7),
    EngineBug("membership-change-sent-before-it-is-durable").violates(ALLOWED_STEPS, "membership", REMOVAL, 3),
];

impl Subject for Membership {
    const MODELS: &'static [NamedModel<Bounds>] = MODELS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = MUTANTS;
    const INVARIANTS: &'static [Invariant] = &invariants_of(CHECKS);

    fn checks() -> Vec<Check> {
        [Raft::checks(), CHECKS.to_vec()].concat()
    }

    fn situations(bounds: &Bounds) -> Vec<Property<MembershipModel>> {
        let is_joint = bounds.promotions + bounds.removals >= 2;
        let all = [
            (is_joint, Property::sometimes("the joint phase ends", has_joint_phase_ended)),
            (
                is_joint && bounds.crashes > 0,
                Property::sometimes("a node restarts in the joint phase", has_joint_restart),
            ),
            (
                is_joint && bounds.timeouts + bounds.crashes >= 2,
                Property::sometimes("a later leader ends the joint phase", has_later_leader_ended),
            ),
            (
                bounds.timeouts > 0,
                Property::sometimes("a removed node is notified", has_removal_notice),
            ),
        ];
        all.into_iter().filter_map(|(is_possible, it)| is_possible.then_some(it)).collect()
    }
}

fn decision_without_majority(cluster: &Cluster) -> Option<String> {
    let decision = cluster.history.decision_without_quorum.as_ref()?;
    let supporters = node_names(&decision.supporters);
    Some(format!(
        "{} with {supporters}, but the voters are {}",
        decision.description, decision.voters
    ))
}

fn removed_node_with_influence(cluster: &Cluster) -> Option<String> {
    if let Some(decision) = &cluster.history.decision_without_quorum
        && let Some(node) = decision.supporters.iter().find(|it| !decision.voters.contains(**it))
    {
        return Some(format!(
            "{} with the help of n{node}, which is not a voter",
            decision.description
        ));
    }
    let member =
        cluster.members.iter().find(|member| member.removal_notice == RemovalNotice::Ignored)?;
    Some(format!("n{} campaigns, although it was notified of its removal", member.index))
}

fn has_joint_phase_ended(_: &MembershipModel, state: &State) -> bool {
    let mut committed = state.cluster.history.committed.iter();
    committed.any(|commit| commit.entry.content == Content::EndOfJointPhase)
}

fn has_joint_restart(_: &MembershipModel, state: &State) -> bool {
    let mut members = state.cluster.members.iter();
    members.any(|member| {
        member.has_restarted && member.status.leader.is_none() && !member.status.outgoing.is_empty()
    })
}

fn has_later_leader_ended(_: &MembershipModel, state: &State) -> bool {
    let committed = &state.cluster.history.committed;
    let start = committed.iter().find(|commit| commit.voters.is_joint());
    let end = committed.iter().find(|commit| commit.entry.content == Content::EndOfJointPhase);
    start.zip(end).is_some_and(|(start, end)| start.term < end.term)
}

fn has_removal_notice(_: &MembershipModel, state: &State) -> bool {
    state.cluster.members.iter().any(|member| member.removal_notice != RemovalNotice::None)
}
