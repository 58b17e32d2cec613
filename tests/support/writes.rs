//! Generates writes with conditions and versions, for the property tests of the state machine and
//! of stores.
//!
//! A step names a version by its position in the earlier steps, such as the third last version, and
//! never by value. A write therefore keeps its meaning when the sequence is shrunk.

use std::collections::BTreeMap;
use std::fmt;

use plimsoll::check::spec::{FullKey, Spec};
use plimsoll::entry::{Condition, Key, Operation, PutOptions, Ttl, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::value::{Table, Value};
use proptest::prelude::*;
use proptest::sample::select;

/// Write step. Keys and values are numbers, see [`key`] and [`value`].
#[derive(Clone, Debug)]
pub enum WriteStep {
    Put { key: usize, value: usize, ttl_ms: u64, condition: ConditionStep },
    Delete { key: usize, if_version: Option<VersionPick> },
    Check { key: usize, condition: ConditionStep },
}

impl WriteStep {
    pub const fn key(&self) -> usize {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Check { key, .. } => *key,
        }
    }
}

/// Condition of a write.
#[derive(Clone, Copy, Debug)]
pub enum ConditionStep {
    None,
    Absent,
    Version(VersionPick),
}

/// Choice of a version.
#[derive(Clone, Copy, Debug)]
pub enum VersionPick {
    /// Last version of the key, even if its entry has expired.
    Current,
    /// Version of an earlier write, counted back from the newest.
    Given(usize),
    /// Current revision of the key, but in another epoch.
    Foreign,
    /// Revision that does not exist yet, this far ahead.
    Future(u64),
    /// Placeholder that stores without versions use.
    Unversioned,
}

/// Versions of the writes so far. Steps choose from them.
#[derive(Clone, Default)]
pub struct Versions {
    /// All versions, oldest first.
    given: Vec<Version>,
    /// Last version of each key, even if its entry is gone.
    newest: BTreeMap<FullKey, Version>,
}

impl Versions {
    /// Records the version of a write.
    pub fn learn(&mut self, name: FullKey, version: Version) {
        self.given.push(version);
        self.newest.insert(name, version);
    }

    /// Returns the operation for a step in the current state.
    pub fn operation(&self, spec: &Spec, keyspace: &Keyspace, write: &WriteStep) -> Operation {
        let key = key(write.key());
        let name = (keyspace.clone(), key.clone());
        let condition = |condition: ConditionStep| match condition {
            ConditionStep::None => Condition::None,
            ConditionStep::Absent => Condition::Absent,
            ConditionStep::Version(pick) => Condition::Version(self.version(spec, &name, pick)),
        };
        match *write {
            WriteStep::Put { value, ttl_ms, condition: step, .. } => {
                put(key, self::value(value), ttl_ms, condition(step))
            }
            WriteStep::Delete { if_version, .. } => {
                let if_version = if_version.map(|pick| self.version(spec, &name, pick));
                Operation::Delete { key, if_version }
            }
            WriteStep::Check { condition: step, .. } => {
                Operation::Check { key, condition: condition(step) }
            }
        }
    }

    /// Returns the version for a choice in the current state.
    pub fn version(&self, spec: &Spec, name: &FullKey, pick: VersionPick) -> Version {
        let newest = self.newest.get(name).copied();
        let (epoch, revision) = (spec.epoch(), spec.revision());
        let first = Version::Numbered { epoch, revision: 1 };
        match pick {
            VersionPick::Current => newest.unwrap_or(first),
            VersionPick::Given(back) => {
                let place = self.given.len().checked_sub(back + 1);
                place.map_or(first, |place| self.given[place])
            }
            VersionPick::Foreign => match newest.unwrap_or(first) {
                Version::Numbered { epoch, revision } => {
                    Version::Numbered { epoch: epoch ^ 0xff00, revision }
                }
                Version::Unversioned | Version::Stamped { .. } => first,
            },
            VersionPick::Future(ahead) => Version::Numbered { epoch, revision: revision + ahead },
            VersionPick::Unversioned => Version::Unversioned,
        }
    }
}

/// Returns the key with this number, which must be below the length of [`KEYS`].
pub fn key(number: usize) -> Key {
    Key::new(KEYS[number]).unwrap()
}

/// Builds a put. A `ttl_ms` of 0 means no expiry.
pub fn put(key: Key, value: Value, ttl_ms: u64, condition: Condition) -> Operation {
    let ttl = Ttl::from_ms(ttl_ms).unwrap();
    Operation::Put { key, value, options: PutOptions { ttl, condition } }
}

/// Returns the value with this number. The numbers below [`VALUES`] give values of different kinds.
pub fn value(number: usize) -> Value {
    let table = |pairs: [(i32, Value); 2]| Value::from(pairs.into_iter().collect::<Table>());
    match number {
        0 => Value::from(false),
        1 => Value::from("text"),
        2 => table([(1, Value::from(1.0)), (3, Value::from(1))]),
        3 => Value::from(1),
        4 => Value::from(1.0),
        5 => Value::from(-0.0),
        6 => Value::from(f64::NAN),
        7 => Value::from(vec![0xff, 0, b'"']),
        8 => Value::table(),
        9 => table([(1, Value::table()), (2, Value::from(f64::INFINITY))]),
        LARGE => Value::from(vec![b'x'; 1_000_000]),
        _ => Value::from(number),
    }
}

/// Number of different kinds of values that [`value`] returns.
pub const VALUES: usize = 10;

/// Number of a value that has nearly the largest allowed size.
pub const LARGE: usize = 1_000_000;

/// Keys that the steps use in each keyspace.
pub const KEYS: [&str; 6] = ["a", "ab", "b", "b/é", "\u{1}", "c"];

/// Prefixes and cursors: keys, beginnings of keys, half a character, and texts between keys.
pub const PLACES: [&[u8]; 8] = [b"", b"a", b"b", b"b/\xc3", b"ab", b"aa", b"\x01", b"zz"];

/// Generates a write.
pub fn write() -> BoxedStrategy<WriteStep> {
    prop_oneof![
        6 => (0..KEYS.len(), 0..VALUES, ttl_ms(), condition())
            .prop_map(|(key, value, ttl_ms, condition)| WriteStep::Put { key, value, ttl_ms, condition }),
        2 => (0..KEYS.len(), prop::option::weighted(0.4, version()))
            .prop_map(|(key, if_version)| WriteStep::Delete { key, if_version }),
        1 => (0..KEYS.len(), condition()).prop_map(|(key, condition)| WriteStep::Check { key, condition }),
    ]
    .boxed()
}

fn condition() -> BoxedStrategy<ConditionStep> {
    prop_oneof![
        3 => Just(ConditionStep::None),
        1 => Just(ConditionStep::Absent),
        2 => version().prop_map(ConditionStep::Version),
    ]
    .boxed()
}

/// Generates a choice of a version.
pub fn version() -> impl Strategy<Value = VersionPick> {
    prop_oneof![
        6 => Just(VersionPick::Current),
        3 => (0..6_usize).prop_map(VersionPick::Given),
        1 => Just(VersionPick::Foreign),
        1 => (1..4_u64).prop_map(VersionPick::Future),
        1 => Just(VersionPick::Unversioned),
    ]
}

/// Generates a time to live in milliseconds; 0 means none.
pub fn ttl_ms() -> impl Strategy<Value = u64> {
    select(&[0, 0, 1, 10, 20, 50, 200][..])
}

/// Generates the limit of a page; 0 means the default.
pub fn limit() -> impl Strategy<Value = usize> {
    select(&[1, 1, 2, 3, 0, 5][..])
}

impl fmt::Display for WriteStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.verb(), KEYS[self.key()])?;
        match self {
            Self::Put { value, ttl_ms, condition, .. } => {
                write!(f, " value {value} ttl {ttl_ms} ms if {condition:?}")
            }
            Self::Delete { if_version: Some(version), .. } => write!(f, " if {version:?}"),
            Self::Delete { if_version: None, .. } => Ok(()),
            Self::Check { condition, .. } => write!(f, " {condition:?}"),
        }
    }
}

impl WriteStep {
    const fn verb(&self) -> &'static str {
        match self {
            Self::Put { .. } => "put",
            Self::Delete { .. } => "delete",
            Self::Check { .. } => "check",
        }
    }
}
