//! The model `exchange`: one replica, the *requester*, copies the full state of another one, the *server*, in
//! many messages. The protocol and the printed traces call the requester the *asker*.
//!
//! This transfer is called an *exchange*. In the model `collection`, an exchange is a single event. In the
//! engine, it takes some time, during which both replicas change. This model checks that the result is the
//! same.
//!
//! | module | content |
//! |---|---|
//! | [`rule`] | the rules of the protocol, which the engine implements too |
//! | [`state`] | both replicas, their writes, and the message in transit |
//! | [`events`] | the events, and their effects |
//! | [`properties`] | the invariants |
//! | [`bounds`] | limits for the number of events |
//! | [`mutants`] | deliberate bugs, for which the checker must find a violation |
//! | [`trace`] | printing of counterexamples |
//!
//! There are no other replicas. Instead, any write can arrive at both replicas at any time and in any
//! order, and the server can drop any tombstone. Real replicas can do less, so the exchange does not depend
//! on their rules. The model uses one result of `collection`: a replica that drops a tombstone has received
//! all older writes to the key.

pub mod bounds;
pub(crate) mod catalogue;
pub mod events;
pub mod mutants;
pub mod properties;
pub mod rule;
pub mod state;
pub mod trace;

use stateright::{Model, Property};

use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel};
use crate::search::RunMode;
use bounds::Bounds;
use events::Event;
use mutants::{Mutant, Rules};
use state::{History, State};

/// A model of a state transfer: one replica copies the state of another, while both keep receiving
/// writes.
#[derive(Clone, Debug)]
pub struct ExchangeModel {
    /// The rules that both replicas follow, with at most one deliberate bug.
    pub rules: Rules,
    /// Limits for the number of writes and faults, which keep the state space finite.
    pub bounds: Bounds,
    run_mode: RunMode,
}

impl Model for ExchangeModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        // Each possible sequence of writes is a separate initial state.
        let histories = History::all(&self.bounds).into_iter();
        histories.map(|history| State::new(history, &self.bounds)).collect()
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        self.rules.with_injected_bug_if_any(|| events::add_possible_events(state, events));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        // Skip events that change nothing.
        let next = self.rules.with_injected_bug_if_any(|| events::state_after_event(state, event));
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties()
    }
}

impl ModelGroup for ExchangeModel {
    type Bounds = Bounds;
    type Mutant = Mutant;

    const MODELS: &'static [NamedModel<Bounds>] = catalogue::MODELS;
    const INVARIANTS: &'static [Invariant] = properties::INVARIANTS;
    const MUTANTS: &'static [MutantTest<Mutant, Bounds>] = mutants::MUTANTS;

    fn for_search(mutant: Option<Mutant>, bounds: Bounds) -> Self {
        Self { rules: Rules { mutant }, bounds, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        trace::describe_counterexample(self, states, violated)
    }
}
