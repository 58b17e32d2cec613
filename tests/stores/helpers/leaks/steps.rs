//! Generates the steps of the leak test: writes of the host, and calls of the restricted actor.

use std::fmt;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use crate::support::policies::{Setup, setup};

/// Keys of the test. None is a part of another one or of an error message.
pub const KEYS: &[&str] = &[
    "secret:dora-1",
    "secret:eve-2",
    "team/fay",
    "team/gus-4",
    "user:ada-5",
    "user:bob-6",
    "user:cyn-secret",
    "user:ida-\u{e9}8",
    "zed-9",
];

/// Resource patterns for the policies. The store is `app:store`.
const RESOURCES: &[&str] = &["*", "app:*", "app:store", "app:other"];

/// Step of the leak test.
#[derive(Clone, Debug)]
pub enum Step {
    /// First step: sets the policies and the actor.
    Begin(Box<Setup>),
    /// The host writes keys, in one transaction if the store supports transactions.
    HostPut { keys: Vec<usize>, ttl_ms: u64 },
    /// The host deletes a key.
    HostDelete { key: usize },
    /// Time passes, in milliseconds.
    Pass(u64),
    /// The restricted actor makes a call.
    Call(Call),
}

/// A call of the restricted actor.
#[derive(Clone, Debug)]
pub enum Call {
    Get(usize),
    Entry(usize),
    Has(usize),
    Set { key: usize, ttl_ms: u64 },
    Put { key: usize, condition: Pick },
    Delete { key: usize, condition: Pick },
    List { prefix: &'static [u8], after: After, limit: usize },
    Transact(Vec<Part>),
    Watch { prefix: &'static [u8], after: Option<VersionPick> },
    Next(usize),
    Info,
}

/// Operation within a transaction.
#[derive(Clone, Debug)]
pub enum Part {
    Put(usize, Pick),
    Delete(usize, Pick),
    Check(usize, Pick),
}

/// Condition of a write.
#[derive(Clone, Copy, Debug)]
pub enum Pick {
    None,
    Absent,
    Version(VersionPick),
}

/// Choice of a version.
#[derive(Clone, Copy, Debug)]
pub enum VersionPick {
    /// Version that the actor has received, counted back from the newest.
    Told(usize),
    /// Guessed revision. The actor knows the epoch from any version that it has received.
    Forged(u64),
}

/// Start of a page.
#[derive(Clone, Copy, Debug)]
pub enum After {
    Start,
    /// After the cursor of the last page.
    Cursor,
    /// After a key, which may be absent or forbidden.
    Key(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl Call {
    /// Returns the keys that the call names.
    pub fn named(&self) -> Vec<&'static str> {
        let keys = match self {
            Self::Get(key) | Self::Entry(key) | Self::Has(key) => vec![*key],
            Self::Set { key, .. } | Self::Put { key, .. } | Self::Delete { key, .. } => vec![*key],
            Self::List { after: After::Key(key), .. } => vec![*key],
            Self::Transact(parts) => parts.iter().map(Part::key).collect(),
            Self::List { .. } | Self::Watch { .. } | Self::Next(_) | Self::Info => Vec::new(),
        };
        keys.into_iter().map(|key| KEYS[key]).collect()
    }
}

impl Part {
    pub const fn key(&self) -> usize {
        match self {
            Self::Put(key, _) | Self::Delete(key, _) | Self::Check(key, _) => *key,
        }
    }
}

/// Generates sequences that start with policies and an actor.
pub fn sequences() -> impl Strategy<Value = Vec<Step>> {
    let begin = setup(KEYS, RESOURCES).prop_map(|setup| Step::Begin(Box::new(setup)));
    (begin, vec(step(), 1..120)).prop_map(|(begin, mut steps)| {
        steps.insert(0, begin);
        steps
    })
}

fn step() -> impl Strategy<Value = Step> {
    let all: Vec<_> = (0..KEYS.len()).collect();
    let ttl = || prop_oneof![3 => Just(0), 1 => 1..50_u64];
    prop_oneof![
        5 => (subsequence(all, 1..4), ttl()).prop_map(|(keys, ttl_ms)| Step::HostPut { keys, ttl_ms }),
        1 => key().prop_map(|key| Step::HostDelete { key }),
        1 => (1..40_u64).prop_map(Step::Pass),
        18 => call().prop_map(Step::Call),
    ]
}

fn call() -> impl Strategy<Value = Call> {
    let ttl = || prop_oneof![3 => Just(0), 1 => 1..50_u64];
    let part = prop_oneof![
        (key(), pick()).prop_map(|(key, pick)| Part::Put(key, pick)),
        (key(), pick()).prop_map(|(key, pick)| Part::Delete(key, pick)),
        (key(), pick()).prop_map(|(key, pick)| Part::Check(key, pick)),
    ];
    let after = prop_oneof![Just(After::Start), Just(After::Cursor), key().prop_map(After::Key),];
    prop_oneof![
        2 => key().prop_map(Call::Get),
        1 => key().prop_map(Call::Entry),
        1 => key().prop_map(Call::Has),
        2 => (key(), ttl()).prop_map(|(key, ttl_ms)| Call::Set { key, ttl_ms }),
        3 => (key(), pick()).prop_map(|(key, condition)| Call::Put { key, condition }),
        2 => (key(), pick()).prop_map(|(key, condition)| Call::Delete { key, condition }),
        4 => (prefix(), after, 0..4_usize)
            .prop_map(|(prefix, after, limit)| Call::List { prefix, after, limit }),
        2 => vec(part, 0..4).prop_map(Call::Transact),
        1 => (prefix(), prop::option::of(version()))
            .prop_map(|(prefix, after)| Call::Watch { prefix, after }),
        4 => (0..WATCHES_MAX).prop_map(Call::Next),
        1 => Just(Call::Info),
    ]
}

fn key() -> impl Strategy<Value = usize> {
    0..KEYS.len()
}

fn prefix() -> impl Strategy<Value = &'static [u8]> {
    select(vec![&b""[..], b"", b"", b"user:", b"secret", b"team/", b"user:ida-\xc3", b"x"])
}

fn pick() -> impl Strategy<Value = Pick> {
    prop_oneof![
        2 => Just(Pick::None),
        1 => Just(Pick::Absent),
        2 => version().prop_map(Pick::Version),
    ]
}

fn version() -> impl Strategy<Value = VersionPick> {
    prop_oneof![
        2 => (0..4_usize).prop_map(VersionPick::Told),
        1 => (0..60_u64).prop_map(VersionPick::Forged),
    ]
}

/// Largest number of open watches of the actor. One more replaces the oldest.
pub const WATCHES_MAX: usize = 3;
