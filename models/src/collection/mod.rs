//! The model `collection`: when can replicas forget a deleted key?
//!
//! A replica stores a delete as a *tombstone*, which keeps older values from returning. A replica can
//! drop the tombstone after all others know of the delete. This model checks the rules for that with
//! three replicas of one key.
//!
//! | term | meaning |
//! |---|---|
//! | stamp | the rank of a write in the timestamp order of all writes |
//! | incarnation | a counter that increases whenever a member restarts with data loss |
//! | epoch | the version number of the member list |
//! | joined | a member has joined once it has copied the cluster's data; only then does it serve clients |
//! | exchange | one member requests the full state of another one; the answer is a *sync* |
//! | push | a message with a single write |
//! | report | a message that lists the writes that its sender has received; the protocol calls it a *digest* |
//!
//! | module | content |
//! |---|---|
//! | [`rule`] | the rules of the protocol, which the engine implements too |
//! | [`types`] | the state of a member, and sets of writes and members |
//! | [`state`] | the replicas, their writes, and messages in transit |
//! | [`events`] | the events that can happen |
//! | [`effects`] | the effects of the events |
//! | [`properties`] | the invariants |
//! | [`bounds`] | limits for the number of events |
//! | [`mutants`] | deliberate bugs, for which the checker must find a violation |
//! | [`trace`] | printing of counterexamples |
//!
//! The model leaves out several keys, exchanges of many messages (see [`crate::exchange`]), the way in
//! which members agree on their list, and clocks that differ by more than their bound.

pub mod bounds;
pub(crate) mod catalogue;
pub mod effects;
pub mod events;
pub mod mutants;
pub mod properties;
pub mod rule;
pub mod state;
mod symmetry;
pub mod trace;
pub mod types;

use stateright::{Model, Property};

use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel};
use crate::search::RunMode;
use bounds::Bounds;
use events::Event;
use mutants::{Mutant, Rules};
use state::State;

/// A model of a small cluster whose members garbage-collect the tombstones of deleted keys.
///
/// The model checker visits every state that the cluster can reach, and checks the invariants in each of them.
#[derive(Clone, Debug)]
pub struct TombstoneModel {
    /// The rules that the members follow, with at most one deliberate bug.
    pub rules: Rules,
    /// Limits for the number of writes and faults, which keep the state space finite.
    pub bounds: Bounds,
    run_mode: RunMode,
}

impl TombstoneModel {
    /// Creates a model for the model checker.
    #[must_use]
    pub fn new(rules: Rules, bounds: Bounds) -> Self {
        Self { rules, bounds, run_mode: RunMode::new_search() }
    }
}

impl Model for TombstoneModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(&self.bounds)]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        self.rules.add_possible_events(state, events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let next = self.rules.state_after_event(state, event);

        // Skip events that change nothing.
        if next == *state {
            return None;
        }

        match self.run_mode {
            // Symmetry reduction: treat states that differ only in their member ids as one state.
            RunMode::Search(_) => Some(next.canonical()),
            // Keep the member ids stable for a person who explores the states by hand.
            RunMode::Browser => Some(next),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties(&self.bounds)
    }

    fn format_action(&self, event: &Event) -> String {
        trace::describe_event(*event)
    }

    fn format_step(&self, state: &State, event: Event) -> Option<String> {
        self.next_state(state, event).map(|next| trace::describe_state(&next))
    }
}

impl ModelGroup for TombstoneModel {
    type Bounds = Bounds;
    type Mutant = Mutant;

    const MODELS: &'static [NamedModel<Bounds>] = catalogue::MODELS;
    const INVARIANTS: &'static [Invariant] = properties::INVARIANTS;
    const MUTANTS: &'static [MutantTest<Mutant, Bounds>] = mutants::MUTANTS;

    fn for_search(mutant: Option<Mutant>, bounds: Bounds) -> Self {
        Self::new(Rules { mutant }, bounds)
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        trace::describe(self, states, violated)
    }
}
