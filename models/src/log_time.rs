//! The model `log-time`: an entry lives through sleeps, steps of the wall clocks and elections.
//!
//! The leader runs the engine's `LeaderClock`, and compares the clocks with the engine's code.
//!
//! # Events
//! All clocks start right, behind or ahead. Each one can be set to any of the three. Time passes on
//! all clocks, as in a sleep, or on none, as in a paused virtual machine. The leader learns of the
//! other clocks only at a tick. Any voter can become the leader, with the vote of any other one.
//!
//! The write stands for a put with a TTL and for one with an exact deadline. An update reads the entry
//! right after it, and may write it back in any later state.
//!
//! # Left out
//! - Drift, delayed messages, entries that don't commit, and changes of voters.
//! - More than two downtimes with skewed clocks. Each can make an entry late by the skew again, which
//!   the invariant `punctual` reports.
//! - That a node with a wrong clock avoids leading. The rule does not depend on it.
//!
//! The scenario `sleep` of the simulator runs whole nodes.

use std::fmt;
use std::str::FromStr;

use plimsoll::clock::{Now, UnixMillis};
use plimsoll::limits::RAFT_LAG_TOLERANCE_MS;
use plimsoll::raft::log_time::{LeaderClock, WallClocks};
use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{
    Invariant, ModelGroup, MutantTest, NamedModel, SearchScope, event_between, format_bounds,
    parse_bounds, violation_line,
};
use crate::search::RunMode;
use crate::trace_format::step_line;

const START_MS: u64 = 1_000_000_000;
const CLOCK_BOUND_MS: u64 = 10_000;
const ERRORS_MS: [i64; 3] = [0, -120_000, 120_000];
/// Length of a sleep or pause.
const GAP_MS: u64 = 60_000;
/// Time from the write to a deadline. No run lasts that long.
const LIFE_MS: u64 = 3_600_000;

/// Limits for the events of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Voters beside the first one; at most two take part.
    peers: u8,
    /// Seconds by which each right clock is ahead of the one before.
    skew: u8,
    /// Steps of single clocks.
    steps: u8,
    sleeps: u8,
    pauses: u8,
    elections: u8,
}

const BOUND_NAMES: &str = "peers, skew, steps, sleeps, pauses or elections";

impl Bounds {
    fn field_by_name(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "peers" => &mut self.peers,
            "skew" => &mut self.skew,
            "steps" => &mut self.steps,
            "sleeps" => &mut self.sleeps,
            "pauses" => &mut self.pauses,
            "elections" => &mut self.elections,
            _ => return None,
        })
    }
}

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = NONE;
        parse_bounds(text, BOUND_NAMES, &mut bounds, Self::field_by_name)?;
        Ok(Self { peers: bounds.peers.min(2), ..bounds })
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, BOUND_NAMES, *self, NONE, Self::field_by_name)
    }
}

const NONE: Bounds = Bounds { peers: 0, skew: 0, steps: 0, sleeps: 0, pauses: 0, elections: 0 };
const ALONE: Bounds = Bounds { steps: 3, sleeps: 2, pauses: 1, elections: 2, ..NONE };
const THREE: Bounds = Bounds { peers: 2, steps: 3, sleeps: 1, elections: 1, ..NONE };
const SKEWED: Bounds = Bounds { skew: 4, steps: 0, elections: 5, ..THREE };

const LOG_TIME: &str = "log-time";
const LOG_TIME_ALONE: &str = "log-time-alone";

const LASTING: &str = "lasting";
const PUNCTUAL: &str = "punctual";
const EXACT: &str = "exact";
const KEPT: &str = "kept";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Write,
    /// The leader reads all clocks, or those of a bare majority.
    Tick {
        silent: Option<usize>,
    },
    Step {
        node: usize,
        error_ms: i64,
    },
    Sleep,
    Pause,
    Elect {
        node: usize,
        voter: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// Events that may still happen.
    left: Bounds,
    true_ms: u64,
    monotonic_ms: u64,
    errors_ms: [i64; 3],
    /// The errors at the leader's last readings.
    known_errors_ms: [Option<i64>; 3],
    /// True if a clock has stepped since a leader last read all of them.
    has_unseen_step: bool,
    leader: usize,
    clock: LeaderClock,
    last_timestamp: UnixMillis,
    entry: Option<Entry>,
}

/// An entry of any TTL: the invariants compare its age in log time with its true age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    timestamp: UnixMillis,
    written_ms: u64,
    /// True if all clocks have been right from the write on.
    has_right_clocks: bool,
    /// True if an election has followed a step that no leader has seen.
    has_met_unseen_step: bool,
    /// True if log time was not behind at the write, and no clock has been ahead since.
    is_beyond_all_clocks: bool,
    /// True if the leader has known at the write that all clocks are right, and log time not ahead.
    was_settled: bool,
    /// Lag with which an update has read the entry.
    read_lag_ms: i64,
    /// Life that the write has taken from an exact deadline. None once most clocks were wrong.
    shortened_ms: Option<i64>,
}

impl State {
    fn nodes(&self) -> std::ops::RangeInclusive<usize> {
        0..=usize::from(self.left.peers)
    }

    fn wall(&self, node: usize, error_ms: i64) -> UnixMillis {
        let skew_ms = node as u64 * u64::from(self.left.skew) * 1_000;
        UnixMillis((self.true_ms + skew_ms).saturating_add_signed(error_ms))
    }

    fn now(&self) -> Now {
        let wall = self.wall(self.leader, self.errors_ms[self.leader]);
        Now { monotonic_ms: self.monotonic_ms, wall }
    }

    fn wall_clocks(&self) -> WallClocks {
        let estimate = |node: usize| Some(self.wall(node, self.known_errors_ms[node]?));
        let others: Vec<_> = self.nodes().filter(|it| *it != self.leader).map(estimate).collect();
        WallClocks::of(self.now().wall, &others, CLOCK_BOUND_MS)
    }

    fn read_clocks(&mut self, responds: impl Fn(usize) -> bool) {
        self.known_errors_ms = [0, 1, 2].map(|node| responds(node).then_some(self.errors_ms[node]));
    }

    /// Appends a timestamp, after the lag if `checks_lag` and it has changed.
    fn append(&mut self, checks_lag: bool) {
        let changed = self.clock.changed_lag_ms(&self.wall_clocks(), self.now());
        self.clock.lag_ms = changed.filter(|_| checks_lag).unwrap_or(self.clock.lag_ms);
        self.last_timestamp = self.clock.timestamp(self.now());
    }

    /// Returns the deadline in log time that a put would get now, or None if it would wait.
    fn stored_deadline(
        &self,
        deadline: UnixMillis,
        kept: Option<UnixMillis>,
    ) -> Option<UnixMillis> {
        let logged = self.clock.logged_deadline(deadline, kept, &self.wall_clocks(), self.now())?;
        Some(UnixMillis(logged.0.saturating_sub_signed(self.clock.lag_ms)))
    }

    /// Returns by how many milliseconds an update would move the entry's deadline if it wrote now.
    fn moved_ms(&self, entry: Entry) -> u64 {
        let kept = entry.timestamp.after(LIFE_MS);
        let read = UnixMillis(kept.0.saturating_add_signed(entry.read_lag_ms));
        self.stored_deadline(read, Some(kept)).map_or(0, |stored| stored.0.abs_diff(kept.0))
    }

    /// Returns true if a majority of the clocks is right, also in the leader's last readings.
    fn are_most_clocks_right(&self) -> bool {
        let is_right = |node: &usize| {
            self.errors_ms[*node] == 0 && self.known_errors_ms[*node].is_none_or(|it| it == 0)
        };
        2 * self.nodes().filter(is_right).count() > self.nodes().count()
    }

    fn after(mut self, event: Event) -> Option<Self> {
        let spend = |left: &mut u8| left.checked_sub(1).map(|rest| *left = rest);
        match event {
            Event::Write if self.entry.is_some() => return None,
            Event::Write => {
                self.append(!self.clock.fits_own_clock(self.now()));
                let stored = self.stored_deadline(UnixMillis(self.true_ms + LIFE_MS), None);
                let due = self.last_timestamp.after(LIFE_MS);
                self.entry = Some(Entry {
                    read_lag_ms: self.clock.lag_ms,
                    shortened_ms: stored.map(|it| due.0.cast_signed() - it.0.cast_signed()),
                    timestamp: self.last_timestamp,
                    written_ms: self.true_ms,
                    has_right_clocks: true,
                    has_met_unseen_step: false,
                    is_beyond_all_clocks: self.last_timestamp.0 >= self.true_ms,
                    was_settled: !self.has_unseen_step && self.last_timestamp.0 <= self.true_ms,
                });
            }
            Event::Tick { silent } if silent == Some(self.leader) => return None,
            Event::Tick { silent } => {
                self.read_clocks(|node| Some(node) != silent);
                self.has_unseen_step &= silent.is_some();
                self.append(true);
            }
            Event::Step { node, error_ms } if self.errors_ms[node] == error_ms => return None,
            Event::Step { node, error_ms } => {
                spend(&mut self.left.steps)?;
                self.errors_ms[node] = error_ms;
                self.has_unseen_step = true;
            }
            Event::Sleep => {
                spend(&mut self.left.sleeps)?;
                self.true_ms += GAP_MS;
                self.monotonic_ms += GAP_MS;
            }
            Event::Pause => {
                spend(&mut self.left.pauses)?;
                self.true_ms += GAP_MS;
                let known = self.known_errors_ms.iter_mut().flatten();
                known.chain(&mut self.errors_ms).for_each(|it| *it -= GAP_MS.cast_signed());
            }
            Event::Elect { node, voter } if node == voter && self.left.peers > 0 => return None,
            Event::Elect { node, voter } => {
                spend(&mut self.left.elections)?;
                self.leader = node;
                self.read_clocks(|node| node == voter);
                let (last, lag_ms) = (self.last_timestamp, self.clock.lag_ms);
                self.clock = LeaderClock::start(last, lag_ms, &self.wall_clocks(), self.now());
                self.entry.iter_mut().for_each(|it| it.has_met_unseen_step |= self.has_unseen_step);
            }
        }
        let are_clocks_right = self.nodes().all(|node| self.errors_ms[node] == 0);
        let is_none_ahead = self.nodes().all(|node| self.errors_ms[node] <= 0);
        let are_most_right = self.are_most_clocks_right();
        if let Some(entry) = &mut self.entry {
            entry.shortened_ms = entry.shortened_ms.filter(|_| are_most_right);
            entry.has_right_clocks &= are_clocks_right;
            entry.is_beyond_all_clocks &= is_none_ahead;
        }
        Some(self)
    }

    /// Returns by how many milliseconds the entry would expire early. Negative means late.
    fn early_ms(&self, entry: Entry) -> i64 {
        let log_age_ms = self.clock.timestamp(self.now()).0 - entry.timestamp.0;
        log_age_ms.cast_signed() - (self.true_ms - entry.written_ms).cast_signed()
    }
}

/// A model of the leaders' timestamps.
#[derive(Clone, Debug)]
pub struct LogTimeModel {
    bug: Option<EngineBug>,
    bounds: Bounds,
    run_mode: RunMode,
}

impl LogTimeModel {
    /// Checks an invariant, which gets the entry, how early it would expire, and the allowed error.
    fn holds(&self, name: &str, state: &State, check: impl Fn(Entry, i64, i64) -> bool) -> bool {
        let is_checked = self.bug.is_none_or(|bug| Self::mutant_test(bug).violates == name);
        let skew_ms = i64::from(self.bounds.skew * self.bounds.peers) * 1_000;
        let allowed_ms = skew_ms + RAFT_LAG_TOLERANCE_MS.cast_signed();
        let entry = state.entry.filter(|_| is_checked);
        self.run_mode
            .hide_later_violations(entry.is_none_or(|it| check(it, state.early_ms(it), allowed_ms)))
    }
}

impl Model for LogTimeModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let start_with = |error_ms| {
            let wall = UnixMillis(START_MS.saturating_add_signed(error_ms));
            let (clocks, now) = (WallClocks::of(wall, &[], 0), Now { monotonic_ms: 0, wall });
            State {
                left: self.bounds,
                true_ms: START_MS,
                monotonic_ms: 0,
                errors_ms: [error_ms; 3],
                known_errors_ms: [Some(error_ms); 3],
                has_unseen_step: false,
                leader: 0,
                clock: LeaderClock::start(wall, 0, &clocks, now),
                last_timestamp: wall,
                entry: None,
            }
        };
        ERRORS_MS.map(start_with).into()
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events.extend([Event::Write, Event::Tick { silent: None }, Event::Sleep, Event::Pause]);
        for node in state.nodes() {
            events.push(Event::Tick { silent: Some(node) });
            events.extend(ERRORS_MS.map(|error_ms| Event::Step { node, error_ms }));
            events.extend(state.nodes().map(|voter| Event::Elect { node, voter }));
        }
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        EngineBug::activate(self.bug);
        state.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(LASTING, |model: &Self, state| {
                model.holds(LASTING, state, |entry, early_ms, allowed_ms| {
                    let is_protected = entry.has_right_clocks || entry.is_beyond_all_clocks;
                    early_ms <= allowed_ms || (entry.has_met_unseen_step && !is_protected)
                })
            }),
            Property::always(PUNCTUAL, |model: &Self, state| {
                model.holds(PUNCTUAL, state, |entry, early_ms, allowed_ms| {
                    -early_ms <= allowed_ms || !(entry.has_right_clocks && entry.was_settled)
                })
            }),
            Property::always(EXACT, |model: &Self, state| {
                model.holds(EXACT, state, |entry, early_ms, allowed_ms| {
                    entry.shortened_ms.is_none_or(|it| it + early_ms <= allowed_ms)
                })
            }),
            Property::always(KEPT, |model: &Self, state| {
                EngineBug::activate(model.bug);
                model.holds(KEPT, state, |entry, _, _| state.moved_ms(entry) == 0)
            }),
            Property::sometimes(
                "an entry lives under right clocks and a lag",
                |_, state: &State| {
                    state.clock.lag_ms > 0 && state.entry.is_some_and(|it| it.has_right_clocks)
                },
            ),
        ]
    }
}

impl ModelGroup for LogTimeModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = &[
        NamedModel {
            name: LOG_TIME,
            about: "an entry lives while the clocks of three voters step, and the leader changes",
            standard: SearchScope { bounds: THREE, unique_states: 690_715 },
            deep: SearchScope {
                bounds: Bounds { elections: 2, ..THREE },
                unique_states: 1_563_950,
            },
        },
        NamedModel {
            name: LOG_TIME_ALONE,
            about: "the same on one node, which also pauses",
            standard: SearchScope { bounds: ALONE, unique_states: 490_376 },
            deep: SearchScope { bounds: Bounds { steps: 5, ..ALONE }, unique_states: 1_798_644 },
        },
        NamedModel {
            name: "log-time-skew",
            about: "many elections among three voters whose clocks differ within the bound",
            standard: SearchScope { bounds: SKEWED, unique_states: 9_729 },
            deep: SearchScope { bounds: Bounds { sleeps: 2, ..SKEWED }, unique_states: 34_047 },
        },
    ];

    const INVARIANTS: &'static [Invariant] = &[
        Invariant {
            name: LASTING,
            meaning: "an entry lasts its TTL, unless clocks pass log time in a step that no leader sees",
        },
        Invariant {
            name: PUNCTUAL,
            meaning: "once the clocks are right, sleep and downtime count towards a new entry's TTL",
        },
        Invariant {
            name: EXACT,
            meaning: "a minority of wrong clocks never makes an exact deadline early",
        },
        Invariant {
            name: KEPT,
            meaning: "an update keeps the deadline in log time, whatever the clocks do",
        },
    ];

    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = &[
        EngineBug("lag-is-never-recorded").violates(LASTING, LOG_TIME_ALONE, ALONE, 3),
        EngineBug("lag-follows-only-the-majority").violates(LASTING, LOG_TIME, THREE, 5),
        EngineBug("negative-lag-counts-at-an-election").violates(LASTING, LOG_TIME_ALONE, ALONE, 4),
        EngineBug("lag-is-never-lowered").violates(PUNCTUAL, LOG_TIME_ALONE, ALONE, 7),
        EngineBug("downtime-does-not-count").violates(PUNCTUAL, LOG_TIME_ALONE, ALONE, 3),
        EngineBug("exact-deadline-trusts-the-lag").violates(EXACT, LOG_TIME, THREE, 2),
        EngineBug("deadline-follows-the-own-clock").violates(EXACT, LOG_TIME, THREE, 3),
        EngineBug("kept-deadline-is-a-time-of-day").violates(KEPT, LOG_TIME, THREE, 3),
        EngineBug("kept-deadline-ignores-a-negative-lag").violates(KEPT, LOG_TIME_ALONE, ALONE, 2),
    ];

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        Self { bug, bounds, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        let start = format!("all clocks start with an error of {} ms", states[0].errors_ms[0]);
        let mut lines = vec![step_line(0, &start)];
        for (number, [before, after]) in (1..).zip(states.array_windows()) {
            let mut text = match event_between(self, before, after) {
                Event::Write => "the leader writes the entry".to_owned(),
                Event::Tick { silent: None } => "the leader reads all clocks".to_owned(),
                Event::Tick { silent: Some(node) } => {
                    format!("the leader reads all clocks but that of n{node}")
                }
                Event::Step { node, error_ms } => {
                    format!("the clock of n{node} is set to an error of {error_ms} ms")
                }
                Event::Sleep => format!("all nodes sleep or are down for {GAP_MS} ms"),
                Event::Pause => format!("all clocks stop for {GAP_MS} ms"),
                Event::Elect { node, voter } => format!("n{node} is elected by n{voter}"),
            };
            if after.clock.lag_ms != before.clock.lag_ms {
                text += &format!("; the lag is {} ms", after.clock.lag_ms);
            }
            if let Some(early_ms) = after.entry.map(|it| after.early_ms(it)).filter(|it| *it != 0) {
                text += &format!("; the entry's life is off by {} ms", -early_ms);
            }
            match (violated, after.entry) {
                (EXACT, Some(Entry { shortened_ms: Some(ms @ 1..), .. })) => {
                    text += &format!("; an exact deadline is stored {ms} ms early");
                }
                (KEPT, Some(entry)) if after.moved_ms(entry) > 0 => {
                    text +=
                        &format!("; an update moves the deadline by {} ms", after.moved_ms(entry));
                }
                _ => {}
            }
            lines.push(step_line(number, &text));
        }
        lines.push(violation_line(Self::INVARIANTS, violated));
        lines
    }
}
