//! The model `increment`: the model `conditional_write`, whose clients also increment keys.
//!
//! An increment adds 1, the largest integer or the smallest one. It can have a time to live, and can
//! keep the deadline of its key. The invariants are those of `conditional_write`.
//!
//! The model leaves out values that are no integers, and increments that make room in a full store.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

use plimsoll::error::ErrorKind;
use stateright::{Model, Property};

use super::ConditionalWriteModel;
use super::bounds::{self, Bounds};
use super::events::Event;
use super::invariants::{self, LINEARIZABLE};
use super::situations::has_applied_call;
use super::state::{Call, State};
use super::write::{Response, StepKind, StepResult};
use crate::engine_bug::EngineBug;
use crate::group::{
    Invariant, ModelGroup, MutantTest, NamedModel, SearchScope, format_bounds, parse_bounds,
};
use crate::search::RunMode;

/// The size of the model `increment`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncrementBounds {
    /// Number of the writes that may be increments. One with a time to live also counts as a lease.
    increments: u8,
    others: Bounds,
}

impl IncrementBounds {
    const BASE: Self = Self { increments: 0, others: Bounds::BASE };

    fn names() -> String {
        format!("increments, {}", bounds::NAMES)
    }

    fn field(&mut self, name: &str) -> Option<&mut u8> {
        match name {
            "increments" => Some(&mut self.increments),
            _ => self.others.field(name),
        }
    }
}

impl FromStr for IncrementBounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::BASE;
        parse_bounds(text, &Self::names(), &mut bounds, Self::field)?;
        bounds.others.validate()?;
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for IncrementBounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, &Self::names(), *self, Self::BASE, Self::field)
    }
}

const EXPIRY: IncrementBounds = IncrementBounds {
    increments: 3,
    others: Bounds { leases: 2, deletes: 1, ticks: 2, removals: 1, ..Bounds::BASE },
};
const RETRIES: IncrementBounds = IncrementBounds {
    increments: 2,
    others: Bounds {
        clients: 2,
        writes: 2,
        delays: 2,
        retries: 1,
        duplicates: 1,
        snapshots: 1,
        ..Bounds::BASE
    },
};

const MODELS: &[NamedModel<IncrementBounds>] = &[
    NamedModel {
        name: "increment",
        about: "a counter overflows, expires, and is replaced or deleted",
        standard: SearchScope { bounds: EXPIRY, unique_states: 155_442 },
        deep: SearchScope {
            bounds: IncrementBounds { others: Bounds { writes: 4, ..EXPIRY.others }, ..EXPIRY },
            unique_states: 1_431_034,
        },
    },
    NamedModel {
        name: "increment-retries",
        about: "two clients increment one key, while messages are late, lost or repeated",
        standard: SearchScope { bounds: RETRIES, unique_states: 57_912 },
        deep: SearchScope {
            bounds: IncrementBounds {
                others: Bounds { leases: 1, abandons: 1, ..RETRIES.others },
                ..RETRIES
            },
            unique_states: 365_275,
        },
    },
];

const MUTANTS: &[MutantTest<EngineBug, IncrementBounds>] = &[
    EngineBug("counter-wraps-around").violates(LINEARIZABLE, "increment", EXPIRY, 2),
    EngineBug("increment-renews-the-deadline").violates(LINEARIZABLE, "increment", EXPIRY, 2),
];

/// A model of clients that increment keys of the engine's state machine.
#[derive(Clone, Debug)]
pub struct IncrementModel(ConditionalWriteModel);

impl IncrementModel {
    /// Returns the hard cases of increments that the bounds allow.
    fn situations(&self) -> Vec<Property<Self>> {
        let ConditionalWriteModel { increments, bounds, .. } = self.0;
        let mut situations = Vec::new();
        let mut require = |is_possible: bool, name, condition: fn(&Self, &State) -> bool| {
            situations.extend(is_possible.then(|| Property::sometimes(name, condition)));
        };
        require(increments > 1, "an increment would overflow", |_, state| {
            state.calls.iter().any(|call| has_overflowed(call))
        });
        require(
            increments > 0 && bounds.leases > 0,
            "an increment inherits a deadline",
            |_, state| has_applied_call(state, has_inherited_deadline),
        );
        require(increments > 0 && bounds.retries > 0, "an increment arrives twice", |_, state| {
            has_applied_call(state, |call| call.write.is_increment() && call.deliveries.len() > 1)
        });
        situations
    }
}

fn has_overflowed(call: &Call) -> bool {
    let mut responses = call.deliveries.iter().map(|delivery| &delivery.response);
    call.write.is_increment()
        && responses.any(|response| {
            matches!(response, Response::ConditionFailed { kind: ErrorKind::AlreadyExists, .. })
        })
}

/// Returns true if the sum of an increment without a time to live has a deadline.
fn has_inherited_deadline(call: &Call) -> bool {
    let Response::Executed(results) = &call.deliveries[0].response else { return false };
    matches!(call.write.steps[0].kind, StepKind::Increment { has_ttl: false, .. })
        && matches!(results[..], [StepResult::Incremented { deadline: Some(_), .. }])
}

impl Borrow<ConditionalWriteModel> for IncrementModel {
    fn borrow(&self) -> &ConditionalWriteModel {
        &self.0
    }
}

impl Model for IncrementModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        self.0.init_states()
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        self.0.actions(state, events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        self.0.next_state(state, event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = self.0.properties_of();
        properties.extend(self.situations());
        properties
    }
}

impl ModelGroup for IncrementModel {
    type Bounds = IncrementBounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<IncrementBounds>] = MODELS;
    const INVARIANTS: &'static [Invariant] = invariants::INVARIANTS;
    const MUTANTS: &'static [MutantTest<EngineBug, IncrementBounds>] = MUTANTS;

    fn for_search(bug: Option<EngineBug>, bounds: IncrementBounds) -> Self {
        Self(ConditionalWriteModel {
            bug,
            only_invariant: bug.map(|bug| Self::mutant_test(bug).violates),
            bounds: bounds.others,
            increments: bounds.increments,
            run_mode: RunMode::new_search(),
        })
    }

    fn for_browser(&self) -> Self {
        Self(self.0.for_browser())
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        self.0.describe(states, violated)
    }

    fn script(&self, states: &[State]) -> Option<String> {
        self.0.script(states)
    }
}
