//! The model `progress`: the engine's own Raft nodes serve again once the faults end, and new nodes
//! can join them.
//!
//! # What is modelled
//! The cluster of the model [`crate::raft`]. One node can have a higher election priority. In the
//! variants `join` and `join-write`, the cluster starts smaller: the leader adds nodes with an empty
//! disk, sends them a snapshot, and promotes them.
//!
//! # Properties
//! All invariants of [`crate::membership`], which include those of [`crate::raft`], and *progress*.
//! For that invariant, the model ends the faults in every state that the search reaches, and lets
//! time pass. Within ten election timeouts:
//! - a node is the leader;
//! - each put and read that waits at a healthy node succeeds;
//! - each healthy member follows the leader, and has applied its whole log.
//!
//! The faults end for all nodes. Unless nodes join, they also end for each pair of nodes, while the
//! third stays down.
//!
//! # What is left out
//! - Until the faults end, everything that [`crate::raft`] leaves out.
//! - Other orders of events after the faults end. The model tries one, in which the nodes tick in
//!   turn and messages take no time, so two candidates never split a vote. The timers of a node are
//!   those of the first run that reached its state.
//! - Wrong clocks, removals of members, links that lose only some messages, and keys that expire.
//! - The results of reads, which [`crate::read_index`] checks.
//! - The rules by which a leader chooses to add or promote a node (`src/network/node/membership`).

mod bounds;
mod variants;

use std::borrow::Borrow;
use std::sync::Arc;

use stateright::{Model, Property};

use crate::cluster::{Cluster, Event, Healing, Stall, State, node_names};
use crate::engine_bug::EngineBug;
use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel};
use crate::membership::MembershipModel;
use crate::trace_format::step_line;
pub use bounds::Bounds;

const PROGRESS: &str = "progress";

/// The model `progress` and its variants.
#[derive(Clone, Debug)]
pub struct ProgressModel {
    /// The search, with the invariants of safety.
    cluster: MembershipModel,
    healing: Arc<Healing>,
    bounds: Bounds,
}

impl ProgressModel {
    fn makes_progress(&self, state: &State) -> bool {
        let stall = self.healing.find_stall(&state.cluster);
        self.cluster.run_mode().hide_later_violations(stall.is_none())
    }

    fn stall_at_the_end(&self, states: &[State]) -> Option<Stall> {
        self.healing.find_stall(&states.last()?.cluster)
    }

    /// Returns the hard cases that the bounds allow.
    fn situations(&self) -> Vec<Property<Self>> {
        let Bounds { leader, timeouts, puts, forwards, reads, crashes, .. } = self.bounds;
        let Bounds { priorities, joins, promotions, .. } = self.bounds;
        let mut situations = Vec::new();
        let mut require = |is_possible: bool, name, condition: fn(&Self, &State) -> bool| {
            situations.extend(is_possible.then(|| Property::sometimes(name, condition)));
        };
        require(leader == 0 || timeouts + crashes > 0, "no node is the leader", |_, state| {
            !state.cluster.members.iter().any(|member| member.is_leader())
        });

        let has_followers = joins < 2;
        let asks_followers = reads > 0 || (puts > 0 && forwards > 0);
        require(has_followers && asks_followers, "a request waits at a follower", |_, state| {
            let mut followers = state.cluster.members.iter().filter(|member| !member.is_leader());
            followers.any(|follower| follower.status.waiting > 0)
        });

        // A voter needs a timeout or a restart before it votes against its leader.
        let has_second_leader = joins == 0 && leader > 0 && timeouts > 0 && timeouts + crashes > 1;
        require(
            priorities > 0 && puts > 0 && has_second_leader,
            "the log of the preferred node is outdated, but not shorter",
            |_, state| has_outdated_favorite(&state.cluster),
        );

        require(joins > 0, "all new nodes install a snapshot", |_, state| {
            state.cluster.members.iter().all(|member| member.status.applied > 0)
        });
        require(promotions > 0, "a new node learns that it is a voter", |model, state| {
            let founder_count = model.bounds.setup().founder_count();
            let mut new_nodes = state.cluster.members.iter().skip(founder_count.into());
            new_nodes.any(|member| member.status.voters.contains(&member.status.id))
        });
        situations
    }
}

/// Returns true if n0, which has the highest priority, has an older log than a node whose log is no
/// longer. That node never votes for n0, and has too few entries to outrank it.
fn has_outdated_favorite(cluster: &Cluster) -> bool {
    let Some(own) = cluster.members[0].log.last() else { return false };
    let mut last_entries = cluster.members.iter().filter_map(|member| member.log.last());
    last_entries.any(|other| other.term > own.term && other.index <= own.index)
}

impl Borrow<MembershipModel> for ProgressModel {
    fn borrow(&self) -> &MembershipModel {
        &self.cluster
    }
}

impl Model for ProgressModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        self.cluster.init_states()
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        self.cluster.actions(state, events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        self.cluster.next_state(state, event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = self.cluster.invariants();
        properties.push(Property::always(PROGRESS, Self::makes_progress));
        properties.extend(self.situations());
        properties
    }
}

impl ModelGroup for ProgressModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = variants::MODELS;
    const INVARIANTS: &'static [Invariant] = &[Invariant {
        name: PROGRESS,
        meaning: "once the faults end, a leader is elected, requests succeed and members catch up",
    }];
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = variants::MUTANTS;

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        let only_invariant = bug.map(|bug| Self::mutant_test(bug).violates);
        let cluster = MembershipModel::new(bounds.setup(), bug, only_invariant);
        Self { healing: Arc::new(cluster.healing()), cluster, bounds }
    }

    fn for_browser(&self) -> Self {
        Self { cluster: self.cluster.for_browser(), ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        if violated != PROGRESS {
            return self.cluster.describe(states, violated);
        }
        let stall = self.stall_at_the_end(states).expect("the last state violates the invariant");
        let mut lines = self.cluster.numbered_lines(states);
        let healing = format!("the faults end for {}", node_names(&stall.healthy));
        lines.push(step_line(lines.len(), &healing));
        lines.push(format!("      violates {violated:?}: {}", stall.problem));
        lines
    }

    fn changes(&self, states: &[State]) -> Vec<Vec<(String, String, String)>> {
        self.cluster.changes(states)
    }

    fn script(&self, states: &[State]) -> Option<String> {
        let mut script = self.cluster.script(states)?;
        if let Some(stall) = self.stall_at_the_end(states) {
            let names: Vec<_> = stall.healthy.iter().map(|node| format!("n{node}")).collect();
            script += &format!("faults end for {}\n", names.join(", "));
        }
        Some(script)
    }
}
