//! The model `lock`: two clients compete for a lock.
//!
//! Each client runs the engine's `lock::Holder`, and the store is the engine's state machine.
//!
//! # Events
//! Time passes in ticks, and the lock's TTL is three of them. A request and its answer each take any
//! time, which also covers a partition and a client that pauses. A write times out, and takes effect
//! before or after that. A client may fail to resolve it. The store's clock jumps ahead by the clock
//! bound, as after an election. A watch reports a change at any time or never, and a client releases
//! the lock at any time. A client dies with a write in flight, and the other one learns of both.
//!
//! # Left out
//! - Clocks that run at different rates, and elections that end with `clock unresolved`.
//! - Writes of other programs to the key, and the limit for the wait.
//!
//! The scenario `locks` of the simulator has drifting clocks and limits for the wait.

mod state;

use std::fmt;
use std::str::FromStr;

use plimsoll::entry::{Condition, Version};
use plimsoll::lock::{Answer, End, Phase, Proof, Request};
use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{
    Invariant, ModelGroup, MutantTest, NamedModel, SearchScope, event_between, format_bounds,
    parse_bounds, violation_line,
};
use crate::search::RunMode;
use crate::trace_format::step_line;
use state::{Client, TTL};
pub use state::{Event, State};

/// Limits for the events of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Ticks of the clock.
    ticks: u8,
    /// Requests of each client.
    calls: u8,
    /// Jumps of the store's clock; at most one happens.
    jumps: u8,
    /// Calls that fail or time out.
    faults: u8,
    /// Writes that can't be resolved.
    forgotten: u8,
    /// Reports of the watches.
    hints: u8,
    /// Releases of the lock.
    releases: u8,
    /// Deaths of the first client; at most one happens.
    deaths: u8,
}

const BOUND_NAMES: &str = "ticks, calls, jumps, faults, forgotten, hints, releases or deaths";

impl Bounds {
    fn field_by_name(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "ticks" => &mut self.ticks,
            "calls" => &mut self.calls,
            "jumps" => &mut self.jumps,
            "faults" => &mut self.faults,
            "forgotten" => &mut self.forgotten,
            "hints" => &mut self.hints,
            "releases" => &mut self.releases,
            "deaths" => &mut self.deaths,
            _ => return None,
        })
    }
}

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = NONE;
        parse_bounds(text, BOUND_NAMES, &mut bounds, Self::field_by_name)?;
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, BOUND_NAMES, *self, NONE, Self::field_by_name)
    }
}

const NONE: Bounds = Bounds {
    ticks: 0,
    calls: 0,
    jumps: 0,
    faults: 0,
    forgotten: 0,
    hints: 0,
    releases: 0,
    deaths: 0,
};
const EXPIRY: Bounds = Bounds { ticks: 4, calls: 3, jumps: 1, faults: 1, ..NONE };
const RELEASE: Bounds =
    Bounds { ticks: 1, calls: 5, faults: 1, forgotten: 1, hints: 1, releases: 1, ..NONE };
const DEATH: Bounds = Bounds { deaths: 1, ..RELEASE };

const LOCK: &str = "lock";
const LOCK_RELEASE: &str = "lock-release";
const LOCK_DEATH: &str = "lock-death";

const EXCLUSIVE: &str = "exclusive";
const FENCED: &str = "fenced";
const TIDY: &str = "tidy";
const SETTLED: &str = "settled";

/// A model of two clients that run Plimsoll's real lock.
#[derive(Clone, Debug)]
pub struct LockModel {
    bug: Option<EngineBug>,
    bounds: Bounds,
    /// The only invariant that the search checks, or None to check all.
    only_invariant: Option<&'static str>,
    run_mode: RunMode,
}

impl LockModel {
    fn holds(&self, is_true: impl FnOnce() -> bool) -> bool {
        EngineBug::activate(self.bug);
        self.run_mode.hide_later_violations(is_true())
    }
}

type Check = fn(&LockModel, &State) -> bool;

impl Model for LockModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.bounds)]
    }

    fn actions(&self, _: &State, events: &mut Vec<Event>) {
        use Event::{Deliver, Execute, ExecuteStray, Fail, Forget, Hint, Release, Start, TimeOut};
        events.extend([Event::Tick, Event::Jump, Event::Die, Event::Settle]);
        for event in [Start, Execute, ExecuteStray, Deliver, TimeOut, Fail, Forget, Hint, Release] {
            events.extend([event(0), event(1)]);
        }
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        EngineBug::activate(self.bug);
        state.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let invariants: [(_, Check); _] = [
            (EXCLUSIVE, |model, state| {
                model.holds(|| state.token(0).and(state.token(1)).is_none())
            }),
            (FENCED, |model, state| model.holds(|| !state.has_wrong_token)),
            (SETTLED, |model, state| {
                model.holds(|| {
                    state.proof != Proof::Ended || state.token(1).is_none() || state.now >= TTL
                })
            }),
            (TIDY, |model, state| {
                let is_cleaned_up = |it: Client| {
                    !it.has_forgotten_write && it.holder.is_some_and(|it| it.is_cleaned_up())
                };
                model.holds(|| {
                    !state.owner().is_some_and(|owner| is_cleaned_up(state.clients[owner]))
                })
            }),
        ];

        // The first field is true if the bounds ask for the situation.
        let Bounds { ticks, forgotten, releases, deaths, .. } = self.bounds;
        let situations: [(_, _, Check); _] = [
            (ticks > 3, "a client gets the lock after it has expired for the other", |_, state| {
                is_taken_over(state, End::Expired)
            }),
            (releases > 0, "a client gets the lock after the other's release", |_, state| {
                is_taken_over(state, End::Released)
            }),
            (deaths > 0, "a client gets the lock of a dead one at once", |model, state| {
                let is_unreleased = state.left.releases == model.bounds.releases;
                is_unreleased
                    && state.now == 0
                    && state.clients[0].token.and(state.token(1)).is_some()
            }),
            (forgotten > 0, "a client gets the lock through a forgotten write", |_, state| {
                state.clients[0].has_forgotten_write && state.token(0) > Some(1)
            }),
        ];

        let is_checked = |name| self.only_invariant.is_none_or(|only| only == name);
        let invariants = invariants.into_iter().filter(|(name, _)| is_checked(*name));
        let situations = situations.into_iter().filter(|(is_required, ..)| *is_required);
        invariants
            .map(|(name, check)| Property::always(name, check))
            .chain(situations.map(|(_, name, check)| Property::sometimes(name, check)))
            .collect()
    }
}

/// Returns true if the second client has the lock, after that of the first one has ended.
fn is_taken_over(state: &State, end: End) -> bool {
    let Client { holder, token, .. } = state.clients[0];
    let has_ended = holder.is_some_and(|holder| holder.phase(state.now) == Phase::Ended(end));
    token.is_some() && has_ended && state.token(1).is_some()
}

impl ModelGroup for LockModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = &[
        NamedModel {
            name: LOCK,
            about: "two clients take and renew a lock, while time passes and the store's clock jumps",
            standard: SearchScope { bounds: EXPIRY, unique_states: 257_411 },
            deep: SearchScope { bounds: Bounds { calls: 4, ..EXPIRY }, unique_states: 400_320 },
        },
        NamedModel {
            name: LOCK_RELEASE,
            about: "the same in less time; a client releases the lock, and a write can't be resolved",
            standard: SearchScope { bounds: RELEASE, unique_states: 65_478 },
            deep: SearchScope { bounds: Bounds { ticks: 2, ..RELEASE }, unique_states: 703_487 },
        },
        NamedModel {
            name: LOCK_DEATH,
            about: "the same; a client dies, and the other one can prove that",
            standard: SearchScope { bounds: DEATH, unique_states: 143_037 },
            deep: SearchScope { bounds: Bounds { ticks: 2, ..DEATH }, unique_states: 1_373_599 },
        },
    ];

    const INVARIANTS: &'static [Invariant] = &[
        Invariant { name: EXCLUSIVE, meaning: "the lock never counts as held for two clients" },
        Invariant {
            name: FENCED,
            meaning: "a client has one token without a break, and a later client a greater one",
        },
        Invariant {
            name: TIDY,
            meaning: "a client that has resolved its writes and cleaned up has no entry",
        },
        Invariant {
            name: SETTLED,
            meaning: "before its expiry, the lock of a dead client passes on only after that client's last write",
        },
    ];

    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = &[
        EngineBug("lock-counts-from-the-answer").violates(EXCLUSIVE, LOCK, EXPIRY, 10),
        EngineBug("lock-entry-has-no-margin").violates(EXCLUSIVE, LOCK, EXPIRY, 9),
        EngineBug("unknown-renewal-counts-as-confirmed").violates(EXCLUSIVE, LOCK, EXPIRY, 11),
        EngineBug("renewal-has-no-condition").violates(EXCLUSIVE, LOCK, EXPIRY, 12),
        EngineBug("lock-adopts-any-entry").violates(EXCLUSIVE, LOCK_RELEASE, RELEASE, 11),
        EngineBug("renewal-changes-the-token").violates(FENCED, LOCK, EXPIRY, 6),
        EngineBug("late-renewal-revives-a-lost-lock").violates(FENCED, LOCK, EXPIRY, 8),
        EngineBug("unknown-lock-write-counts-as-failed").violates(TIDY, LOCK_RELEASE, RELEASE, 4),
        EngineBug("release-ignores-a-write-in-flight").violates(TIDY, LOCK_RELEASE, RELEASE, 3),
        EngineBug("waiter-adopts-the-entry-of-a-dead-holder")
            .violates(SETTLED, LOCK_DEATH, DEATH, 11),
        EngineBug("lock-is-inherited-without-proof").violates(EXCLUSIVE, LOCK_DEATH, DEATH, 10),
        EngineBug("lock-is-inherited-before-the-last-write")
            .violates(SETTLED, LOCK_DEATH, DEATH, 11),
    ];

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        let only_invariant = bug.map(|bug| Self::mutant_test(bug).violates);
        Self { bug, bounds, only_invariant, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { only_invariant: None, run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for (number, [before, after]) in (1..).zip(states.array_windows()) {
            let mut text = describe_event(event_between(self, before, after), after);
            for index in 0..2 {
                match (before.token(index), after.token(index)) {
                    (old, new) if old == new => {}
                    (_, Some(token)) => {
                        text += &format!("; c{index} has the lock with token {token}")
                    }
                    (_, None) => text += &format!("; c{index} no longer has the lock"),
                }
                let client = after.clients[index];
                if let Some(request) =
                    client.awaited.filter(|_| client.calls > before.clients[index].calls)
                {
                    text += &format!("; c{index} sends {}", describe_request(request));
                }
            }
            lines.push(step_line(number, &text));
        }
        lines.push(violation_line(Self::INVARIANTS, violated));
        lines
    }
}

fn describe_event(event: Event, after: &State) -> String {
    match event {
        Event::Tick => format!("the time is {}", after.now),
        Event::Jump => format!("the store's clock jumps {} ahead", after.store_lead),
        Event::Start(index) => format!("c{index} starts"),
        Event::Execute(index) => {
            let result = match after.clients[index].pending_answer() {
                Some(Answer::Written(Version::Numbered { revision, .. })) => {
                    format!("version {revision}")
                }
                Some(Answer::Present { .. }) => "present".to_owned(),
                Some(answer) => format!("{answer:?}").to_lowercase(),
                None => unreachable!("the store has answered"),
            };
            format!("the store executes the request of c{index}: {result}")
        }
        Event::ExecuteStray(index) => format!("the store executes an old write of c{index}"),
        Event::Deliver(index) => format!("c{index} receives the answer"),
        Event::TimeOut(index) => format!("the write of c{index} times out"),
        Event::Fail(index) => format!("the request of c{index} fails"),
        Event::Forget(index) => format!("c{index} can't resolve its write"),
        Event::Hint(index) => format!("the watch of c{index} reports a change"),
        Event::Release(index) => format!("c{index} releases"),
        Event::Die => "c0 dies".to_owned(),
        Event::Settle => "the store executes the last write of c0".to_owned(),
    }
}

const fn describe_request(request: Request) -> &'static str {
    match request {
        Request::Put(Condition::Absent) => "a put if absent",
        Request::Put(_) => "a put on its known version",
        Request::Delete(_) => "a delete",
        Request::Resolve => "its write again",
        Request::Read => "a read",
    }
}
