//! A cluster of the engine's own Raft nodes, on which the models [`crate::raft`],
//! [`crate::read_index`], [`crate::membership`] and [`crate::progress`] check their invariants.
//!
//! | module | content |
//! |---|---|
//! | `host`, `input` | a *host*, which is one running `plimsoll::raft::Node` with a disk, and its inputs |
//! | `entry` | log entries, and the voters that result from them |
//! | `member` | a *member*, which records one state of a host, and the steps between such states |
//! | `state` | the members and the network |
//! | `events` | the events that can happen in a state |
//! | `history` | the elections, commits and responses so far |
//! | `abstraction` | checks each step against the rules of Raft in `plimsoll::raft::steps` |
//! | `healing` | what happens after a state if no further fault occurs |
//! | `bounds` | limits for the number of events |
//! | `trace`, `script` | a counterexample for a reader, and for `cargo sim --replay` |
//!
//! A model checker must copy its states, but a node cannot be copied. The model therefore remembers
//! the inputs that led to each state of a node, and rebuilds the node from them. A node has far
//! fewer states than the cluster, so the model runs each step of a node only once, and looks up its
//! result afterwards.

mod abstraction;
mod bounds;
mod entry;
mod events;
mod healing;
mod history;
mod host;
mod input;
mod member;
mod script;
mod state;
#[cfg(test)]
mod tests;
mod trace;

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;

use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel, event_between};
use crate::search::RunMode;
pub use bounds::Bounds;
pub(crate) use bounds::{Setup, VOTERS};
pub(crate) use entry::{Content, node_names};
pub use events::Event;
pub(crate) use healing::{Healing, Stall};
pub(crate) use host::{CORRECT_TIME, RemovalNotice};
use member::StepCache;
pub use state::{Cluster, State};

/// The part of Raft that a model checks.
pub trait Subject: Clone + Send + Sync + 'static {
    /// The variants of the model, which differ in their bounds.
    const MODELS: &'static [NamedModel<Bounds>];
    /// The deliberate bugs that the model must find.
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>];
    /// The invariants that this subject adds to those of [`crate::raft`].
    const INVARIANTS: &'static [Invariant];

    /// Returns the check of each invariant.
    fn checks() -> Vec<Check>;

    /// Returns the hard cases, such as a second leader, that the search must reach within the bounds.
    fn situations(bounds: &Bounds) -> Vec<Property<ClusterModel<Self>>>;
}

/// An invariant, and the function that checks it.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    invariant: Invariant,
    find_violation: FindViolation,
}

/// Describes how a cluster violates an invariant. Returns None if the invariant holds.
type FindViolation = fn(&Cluster) -> Option<String>;

impl Check {
    pub(crate) const fn new(
        name: &'static str,
        meaning: &'static str,
        find_violation: FindViolation,
    ) -> Self {
        Self { invariant: Invariant { name, meaning }, find_violation }
    }
}

/// Returns the invariants of a list of checks.
pub(crate) const fn invariants_of<const N: usize>(checks: [Check; N]) -> [Invariant; N] {
    let mut invariants = [checks[0].invariant; N];
    let mut position = 0;
    while position < N {
        invariants[position] = checks[position].invariant;
        position += 1;
    }
    invariants
}

/// A model of a Raft cluster that checks the invariants of the subject `S`.
#[derive(Clone, Debug)]
pub struct ClusterModel<S> {
    checks: Vec<Check>,
    steps: Arc<StepCache>,
    run_mode: RunMode,
    subject: PhantomData<S>,
}

/// Name of the invariant that checks each step against `plimsoll::raft::steps`.
pub(crate) const ALLOWED_STEPS: &str = "allowed steps";

/// Largest number of invariants of a subject.
const CHECKS_MAX: usize = 12;

impl<S: Subject> ClusterModel<S> {
    /// Creates a model that checks all invariants of the subject, or only the named one.
    ///
    /// A bug often violates several invariants. Its test names one, to show that this invariant
    /// finds the bug without the help of the others.
    pub(crate) fn new(setup: Setup, bug: Option<EngineBug>, only_invariant: Option<&str>) -> Self {
        let mut checks = S::checks();
        if let Some(name) = only_invariant {
            checks.retain(|check| check.invariant.name == name);
        }
        let has_abstraction = checks.iter().any(|check| check.invariant.name == ALLOWED_STEPS);
        let steps = Arc::new(StepCache::new(setup, bug, has_abstraction));
        Self { checks, steps, run_mode: RunMode::new_search(), subject: PhantomData }
    }

    /// Returns the invariants as properties of this model, or of a model that contains it.
    pub(crate) fn invariants<M>(&self) -> Vec<Property<M>>
    where
        M: Model<State = State> + Borrow<Self>,
    {
        // A stateright property is a function pointer, which cannot capture its position in `checks`.
        let conditions: [fn(&M, &State) -> bool; CHECKS_MAX] = [
            Self::holds::<M, 0>,
            Self::holds::<M, 1>,
            Self::holds::<M, 2>,
            Self::holds::<M, 3>,
            Self::holds::<M, 4>,
            Self::holds::<M, 5>,
            Self::holds::<M, 6>,
            Self::holds::<M, 7>,
            Self::holds::<M, 8>,
            Self::holds::<M, 9>,
            Self::holds::<M, 10>,
            Self::holds::<M, 11>,
        ];
        let checks = self.checks.iter().enumerate();
        checks
            .map(|(position, check)| Property::always(check.invariant.name, conditions[position]))
            .collect()
    }

    fn holds<M: Borrow<Self>, const POSITION: usize>(model: &M, state: &State) -> bool {
        let model: &Self = model.borrow();
        let Check { find_violation, .. } = model.checks[POSITION];
        model.run_mode.hide_later_violations(find_violation(&state.cluster).is_none())
    }

    pub(crate) const fn run_mode(&self) -> &RunMode {
        &self.run_mode
    }

    /// Returns the check of progress for the states of this model.
    pub(crate) fn healing(&self) -> Healing {
        Healing::new(Arc::clone(&self.steps))
    }

    /// Returns the lines of a counterexample, without the violated invariant.
    pub(crate) fn numbered_lines(&self, states: &[State]) -> Vec<String> {
        trace::numbered_lines(&self.steps.setup, &self.events_between(states))
    }

    fn events_between(&self, states: &[State]) -> Vec<Event> {
        states.windows(2).map(|pair| event_between(self, &pair[0], &pair[1])).collect()
    }
}

impl<S: Subject> Model for ClusterModel<S> {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![events::start(&self.steps).0]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events::add_possible_events(&self.steps, state, events);
    }

    fn next_state(&self, _state: &State, event: Event) -> Option<State> {
        Some(event.next_state())
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = self.invariants();
        properties.extend(S::situations(&self.steps.setup.bounds));
        properties
    }
}

impl<S: Subject> ModelGroup for ClusterModel<S> {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = S::MODELS;
    const INVARIANTS: &'static [Invariant] = S::INVARIANTS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = S::MUTANTS;

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        Self::new(bounds.into(), bug, bug.map(|bug| Self::mutant_test(bug).violates))
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        let last = &states.last().expect("a counterexample has a state").cluster;
        let check = self.checks.iter().find(|check| check.invariant.name == violated);
        let details = check.and_then(|check| (check.find_violation)(last));
        let mut lines = self.numbered_lines(states);
        lines.push(format!("      violates {violated:?}: {}", details.unwrap_or_default()));
        lines
    }

    fn changes(&self, states: &[State]) -> Vec<Vec<(String, String, String)>> {
        trace::changes(&self.steps.setup.bounds, &states[0].cluster, &self.events_between(states))
    }

    fn script(&self, states: &[State]) -> Option<String> {
        let (_, mut events) = events::start(&self.steps);
        events.extend(self.events_between(states));
        Some(script::write(&self.steps.setup, &events))
    }
}
