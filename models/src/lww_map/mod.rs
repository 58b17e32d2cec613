//! The model `lww-map`: the engine's last-writer-wins map on a few replicas.
//!
//! The other models have rules of their own. This one calls the engine's `plimsoll::crdt::LwwMap`, and
//! compares it with a plain list of the writes that arrived.
//!
//! | module | content |
//! |---|---|
//! | [`operations`] | the calls of the engine's map |
//! | [`history`] | the writes, and the expected result |
//! | [`state`] | the replicas, and a snapshot |
//! | [`events`] | the events, and their effects |
//! | [`properties`] | the invariants |
//! | [`bounds`] | limits for the number of events |
//! | [`mutants`] | deliberate bugs in the map, for which the checker must find a violation |
//! | [`trace`] | printing of counterexamples |
//!
//! The replicas do not drop tombstones, because the model `collection` checks that.

pub mod bounds;
pub(crate) mod catalogue;
pub mod events;
pub mod history;
pub mod mutants;
pub mod operations;
pub mod properties;
pub mod state;
pub mod trace;

use stateright::{Model, Property};

use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel};
use crate::search::RunMode;
use bounds::Bounds;
use events::Event;
use history::History;
use mutants::{MapImplementation, Mutant};
use state::{ReplicaCache, State};

/// A model of a few replicas, each of which runs Plimsoll's real last-writer-wins map.
#[derive(Clone, Debug)]
pub struct LwwMapModel {
    /// Selects the code of the map: either the correct code, or a version with one deliberate bug.
    pub map_impl: MapImplementation,
    /// The size of this model check: how many replicas there are, and how many puts and deletes
    /// clients make.
    pub bounds: Bounds,
    run_mode: RunMode,
    replica_cache: ReplicaCache,
}

impl Model for LwwMapModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        // Each possible sequence of writes is a separate initial state.
        let histories = History::all(&self.bounds).into_iter();
        let states = histories.map(|history| State::with_empty_maps(history, &self.bounds));
        self.map_impl.with_injected_bug_if_any(|| states.collect())
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events::add_possible_events(state, &self.bounds, events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let mut next =
            self.map_impl.with_injected_bug_if_any(|| events::state_after_event(state, event));
        self.replica_cache.intern(&mut next.replicas);

        // Skip events that change nothing.
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties(&self.bounds)
    }
}

impl ModelGroup for LwwMapModel {
    type Bounds = Bounds;
    type Mutant = Mutant;

    const MODELS: &'static [NamedModel<Bounds>] = catalogue::MODELS;
    const INVARIANTS: &'static [Invariant] = properties::INVARIANTS;
    const MUTANTS: &'static [MutantTest<Mutant, Bounds>] = mutants::MUTANTS;

    fn for_search(mutant: Option<Mutant>, bounds: Bounds) -> Self {
        Self {
            map_impl: MapImplementation { mutant },
            bounds,
            run_mode: RunMode::new_search(),
            replica_cache: ReplicaCache::default(),
        }
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        trace::describe_counterexample(self, states, violated)
    }
}
