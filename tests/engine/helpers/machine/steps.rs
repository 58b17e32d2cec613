//! Steps of a test sequence for the state machine. They are plain data, so that they can be
//! generated, shrunk and printed.
//!
//! A step refers to earlier results by their position, such as the third last version or the oldest
//! session, and never by value. It therefore keeps its meaning when the sequence is shrunk.

use std::fmt;

use proptest::prelude::*;
use proptest::sample::select;

use crate::support::writes::{KEYS, PLACES, VALUES, WriteStep, limit, write};

/// Step of a test sequence.
#[derive(Clone, Debug)]
pub enum Step {
    /// Only as the first step: starts with a state machine that is close to its limits, instead of
    /// an empty one.
    Crowded,
    /// Applies a command.
    Command { stamp: i64, call: Option<Call>, action: ActionStep },
    /// Reads a page.
    List { keyspace: usize, prefix: &'static [u8], after: &'static [u8], limit: usize, ahead: u64 },
    /// Reads the changes after a revision. `back` counts back from the newest one.
    Changes { back: u64 },
    /// Replaces the state machine with one that is loaded from its snapshot. A snapshot with a
    /// flipped bit at position `damage` must be rejected.
    Reload { damage: usize },
    /// Replaces the state machine with one that is restored from its snapshot in a new epoch.
    Restore,
    /// Keeps a clone, which must be unchanged at the end.
    Clone,
    /// Applies a different change to each of several clones. All must then differ in snapshot and
    /// digest.
    Fork { key: usize, value: usize },
}

/// Action of a command.
#[derive(Clone, Debug)]
pub enum ActionStep {
    Write { keyspace: usize, write: WriteStep, make_room: bool },
    Transact { keyspace: usize, writes: Vec<WriteStep>, make_room: bool },
    Advance,
    OpenSession,
}

/// Client session and sequence number of a command.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub session: SessionPick,
    pub seq: SeqPick,
    /// Distance of the lowest open number below the next one. None keeps the earlier lowest number.
    pub low: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub enum SessionPick {
    /// Session counted back from the last one opened.
    Newest(usize),
    /// Session counted from the first one opened.
    Oldest(usize),
    /// Session of another epoch, or one that was never opened.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub enum SeqPick {
    /// Next unused number.
    Next,
    /// Number this far below the next one. It was used before or skipped.
    Below(u64),
    /// Number this far above the next one. The numbers between are skipped, or used later.
    Above(u64),
}

/// Names of the keyspaces. One is a prefix of the other.
pub const KEYSPACES: [&str; 2] = ["a", "a.b"];

/// Largest number of steps in a sequence.
pub const STEPS_MAX: usize = 160;

/// Generates sequences of steps. One in [`CROWDED_EVERY`] starts close to the limits, and lets all
/// entries expire once.
pub fn sequences(seed: u64) -> impl Strategy<Value = Vec<Step>> {
    let is_crowded = seed.is_multiple_of(CROWDED_EVERY);
    prop::collection::vec(step(), 1..=STEPS_MAX).prop_map(move |mut steps| {
        if is_crowded {
            let action = ActionStep::Advance;
            steps.insert(steps.len() / 2, Step::Command { stamp: 60, call: None, action });
            steps.insert(0, Step::Crowded);
        }
        steps
    })
}

/// Only few sequences start close to the limits, because large states take long to compare.
const CROWDED_EVERY: u64 = 125;

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        120 => (stamp(), prop::option::weighted(0.4, call()), action())
            .prop_map(|(stamp, call, action)| Step::Command { stamp, call, action }),
        16 => (keyspace(), select(&PLACES), select(&PLACES), limit(), 0..40_u64).prop_map(
            |(keyspace, prefix, after, limit, ahead)| {
                Step::List { keyspace, prefix, after, limit, ahead }
            }
        ),
        6 => (0..10_u64).prop_map(|back| Step::Changes { back }),
        3 => any::<usize>().prop_map(|damage| Step::Reload { damage }),
        1 => Just(Step::Restore),
        1 => Just(Step::Clone),
        1 => (0..KEYS.len(), 0..VALUES).prop_map(|(key, value)| Step::Fork { key, value }),
    ]
}

/// Generates the difference between the times of two commands, in milliseconds. It may be negative,
/// because the clocks of leaders differ.
fn stamp() -> impl Strategy<Value = i64> {
    prop_oneof![4 => Just(0), 4 => 1..=12_i64, 2 => -30..=-1_i64, 1 => 13..=60_i64]
}

fn action() -> BoxedStrategy<ActionStep> {
    prop_oneof![
        24 => (keyspace(), write(), make_room())
            .prop_map(|(keyspace, write, make_room)| ActionStep::Write { keyspace, write, make_room }),
        8 => (keyspace(), prop::collection::vec(write(), 0..=4), make_room()).prop_map(
            |(keyspace, writes, make_room)| {
                ActionStep::Transact { keyspace, writes: with_each_key_once(writes), make_room }
            }
        ),
        3 => Just(ActionStep::Advance),
        3 => Just(ActionStep::OpenSession),
    ]
    .boxed()
}

/// Removes repeated keys. The node rejects a transaction with a repeated key before it proposes a
/// command.
fn with_each_key_once(writes: Vec<WriteStep>) -> Vec<WriteStep> {
    let mut kept: Vec<WriteStep> = Vec::new();
    for write in writes {
        if kept.iter().all(|other| other.key() != write.key()) {
            kept.push(write);
        }
    }
    kept
}

fn call() -> BoxedStrategy<Call> {
    let session = prop_oneof![
        6 => (0..3_usize).prop_map(SessionPick::Newest),
        2 => (0..3_usize).prop_map(SessionPick::Oldest),
        1 => Just(SessionPick::Unknown),
    ];
    let seq = prop_oneof![
        5 => Just(SeqPick::Next),
        4 => (1..=4_u64).prop_map(SeqPick::Below),
        1 => select(&[1, 2, 1_022, 1_023, 1_024, 1_025, u64::MAX / 2][..]).prop_map(SeqPick::Above),
    ];
    (session, seq, prop::option::weighted(0.3, 0..=4_u64))
        .prop_map(|(session, seq, low)| Call { session, seq, low })
        .boxed()
}

fn keyspace() -> impl Strategy<Value = usize> {
    prop_oneof![3 => Just(0), 1 => Just(1)]
}

fn make_room() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.1)
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command { stamp, call, action } => {
                write!(f, "stamp {stamp:+}: {action}")?;
                call.map_or(Ok(()), |call| write!(f, " as {call:?}"))
            }
            Self::List { keyspace, prefix, after, limit, ahead } => write!(
                f,
                "list {} prefix \"{}\" after \"{}\" limit {limit}, {ahead} ms ahead",
                KEYSPACES[*keyspace],
                prefix.escape_ascii(),
                after.escape_ascii()
            ),
            Self::Changes { back } => write!(f, "changes after the newest revision but {back}"),
            Self::Fork { key, value } => write!(f, "fork at {:?} with value {value}", KEYS[*key]),
            Self::Reload { .. } => f.write_str("Reload"),
            Self::Crowded | Self::Restore | Self::Clone => write!(f, "{self:?}"),
        }
    }
}

impl fmt::Display for ActionStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let room = |make_room: bool| if make_room { ", making room" } else { "" };
        match self {
            Self::Write { keyspace, write, make_room } => {
                write!(f, "{}: {write}{}", KEYSPACES[*keyspace], room(*make_room))
            }
            Self::Transact { keyspace, writes, make_room } => {
                write!(f, "{}: transact", KEYSPACES[*keyspace])?;
                for write in writes {
                    write!(f, " [{write}]")?;
                }
                f.write_str(room(*make_room))
            }
            Self::Advance => f.write_str("advance"),
            Self::OpenSession => f.write_str("open a session"),
        }
    }
}
