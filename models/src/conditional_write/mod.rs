//! The model `conditional_write`: clients write to the engine's `kv::StateMachine` over a bad network.
//!
//! # What is modelled
//! Clients number their writes with the engine's `raft::ClientSession`, and may have several in flight.
//! A write puts or deletes a key, or is a transaction on two keys. It can have a time to live, and can
//! require that its key is absent or has a version. That version is any one that a get could have
//! returned earlier, however long ago. In [`IncrementModel`], clients also increment keys.
//!
//! The network loses, delays, reorders and repeats requests, and loses and delays responses. A client
//! without a response retries, or gives up with an unknown outcome. The leader's clock advances and goes
//! back. The store removes expired entries, evicts sessions and is restored from a backup.
//!
//! # What is left out
//! - Raft: one state machine applies the requests in the order of their arrival. A read sees the newest
//!   state, and entries expire by *log time*, the highest timestamp of any command so far.
//!   Opening a session is a single step that always succeeds.
//! - The retry loop of `cluster::ClusterSession`, which does IO. The model's clients take its place.
//! - Size limits, except the number of sessions. `models/README.md` lists the deliberate bugs that exceed them.
//!
//! # Bounds
//! [`Bounds`] limits the writes and faults of a run. All of them at once would be too many states, so each
//! named model in `catalogue.rs` combines a few: up to two clients, three keys and four writes. `--bounds`
//! starts from [`Bounds::BASE`] and tries other combinations.
//!
//! # Properties
//! An *oracle* computes the expected results with `check::spec`, which shares no code with `kv`. It executes
//! each write once, when the first valid request arrives. That moment lies between the call and its
//! response. The clients' history is therefore linearizable if all responses and reads equal those of the oracle.
//!
//! | invariant | holds in every state |
//! |---|---|
//! | `linearizable` | each received response, a get of each key and two pages of a listing match the oracle |
//! | `unique-versions` | readers never see one version from two writes, even across a restore |
//! | `applied-once` | at most one request of a write changes the store |
//! | `sessions` | a client loses its session exactly if it is the least recently used one of a full store, or in a restore |
//! | `revisions` | a watcher sees the same revisions and events as in the oracle |
//! | `snapshots` | a snapshot loads as an equal state machine, and does not load with a damaged byte |
//!
//! `situations.rs` lists the hard cases that the checker must reach for each invariant. With a deliberate
//! bug, the checker tests only the invariant that `catalogue.rs` names for it, because most bugs break
//! several.
//!
//! In a counterexample, `c1` is a client, `w0` is the first write and stores the value 0, and `version 1-2`
//! has epoch 1 and revision 2. Start reading at `events.rs`, then `effects.rs` and `invariants.rs`.

mod bounds;
mod catalogue;
mod effects;
mod events;
mod increment;
mod invariants;
mod oracle;
mod script;
mod situations;
mod state;
mod store;
mod trace;
mod words;
mod write;

use std::borrow::Borrow;

use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel, event_between, violation_line};
use crate::search::RunMode;
use crate::trace_format::step_line;
pub use bounds::Bounds;
use events::Event;
pub use increment::{IncrementBounds, IncrementModel};
use invariants::{APPLIED_ONCE, LINEARIZABLE, REVISIONS, SESSIONS, SNAPSHOTS, UNIQUE_VERSIONS};
use state::State;

/// A model of clients that write to the engine's state machine.
#[derive(Clone, Debug)]
pub struct ConditionalWriteModel {
    bug: Option<EngineBug>,
    /// The invariant that the bug must violate, or None to check all invariants.
    only_invariant: Option<&'static str>,
    bounds: Bounds,
    /// Number of writes that may be increments.
    increments: u8,
    run_mode: RunMode,
}

impl ConditionalWriteModel {
    /// Returns the invariants and situations as properties of this model, or of a model that contains it.
    fn properties_of<M: Model<State = State> + Borrow<Self>>(&self) -> Vec<Property<M>> {
        let mut properties: Vec<Property<M>> = vec![
            Property::always(LINEARIZABLE, |model, state| Self::holds(model, LINEARIZABLE, state)),
            Property::always(UNIQUE_VERSIONS, |model, state| {
                Self::holds(model, UNIQUE_VERSIONS, state)
            }),
            Property::always(APPLIED_ONCE, |model, state| Self::holds(model, APPLIED_ONCE, state)),
            Property::always(SESSIONS, |model, state| Self::holds(model, SESSIONS, state)),
            Property::always(REVISIONS, |model, state| Self::holds(model, REVISIONS, state)),
            Property::always(SNAPSHOTS, |model, state| Self::holds(model, SNAPSHOTS, state)),
        ];
        match self.only_invariant {
            Some(name) => properties.retain(|property| property.name == name),
            None => properties.extend(situations::situations(self.bounds)),
        }
        properties
    }

    fn holds<M: Borrow<Self>>(model: &M, invariant: &str, state: &State) -> bool {
        let model: &Self = model.borrow();
        EngineBug::activate(model.bug);
        model.run_mode.hide_later_violations(invariants::check(invariant, state).is_ok())
    }

    fn events_between(&self, states: &[State]) -> Vec<Event> {
        EngineBug::activate(self.bug);
        states.array_windows().map(|[before, after]| event_between(self, before, after)).collect()
    }
}

impl Model for ConditionalWriteModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        EngineBug::activate(self.bug);
        vec![State::new(self.bounds, self.increments)]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events.extend(events::possible_events(state));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        EngineBug::activate(self.bug);
        state.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.properties_of()
    }
}

impl ModelGroup for ConditionalWriteModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = catalogue::MODELS;
    const INVARIANTS: &'static [Invariant] = invariants::INVARIANTS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = catalogue::MUTANTS;

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        let only_invariant = bug.map(|bug| Self::mutant_test(bug).violates);
        Self { bug, only_invariant, bounds, increments: 0, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        EngineBug::activate(self.bug);
        let mut lines = Vec::new();
        for (step, pair) in (1..).zip(states.windows(2)) {
            let event = event_between(self, &pair[0], &pair[1]);
            lines.push(step_line(step, &trace::describe_event(&event, &pair[1])));
        }
        let violation = states.last().and_then(|last| invariants::check(violated, last).err());
        lines.extend(violation.map(|sentence| step_line(states.len(), &sentence)));
        lines.push(violation_line(Self::INVARIANTS, violated));
        lines
    }

    fn script(&self, states: &[State]) -> Option<String> {
        let (events, last) = (self.events_between(states), states.last()?);
        let mut checked = self.properties().into_iter().map(|property| property.name);
        let violated = checked.find(|name| invariants::check(name, last).is_err())?;
        Some(script::write(states, &events, violated))
    }
}
