//! The writes of the clients and their responses, in types that the store and the oracle share.

use std::sync::LazyLock;

use plimsoll::check::spec::FullKey;
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Condition, Key, Operation, PutOptions, Ttl, Version};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{self, Action, Increment, QualifiedKey};
use plimsoll::value::Encoded;

/// All keys. The third one is in another keyspace, which listings of the first must not show.
pub static KEYS: LazyLock<[FullKey; 3]> = LazyLock::new(|| {
    [("main", "a"), ("main", "b"), ("other", "c")].map(|(keyspace, key)| {
        (Keyspace::new(keyspace).expect("a valid name"), Key::new(key).expect("a valid key"))
    })
});

/// A single write, or a transaction if it has several steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub steps: Vec<Step>,
    /// True if the write first removes expired entries, as in a full store.
    pub makes_room: bool,
}

/// The part of a write that concerns one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Step {
    pub kind: StepKind,
    /// Index into [`KEYS`].
    pub key: usize,
    pub condition: Condition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StepKind {
    Put,
    /// A put that expires after one millisecond.
    Lease,
    Delete,
    /// A step of a transaction that only tests its condition.
    Check,
    /// Adds to the integer of the key. It has no condition, and is never part of a transaction.
    Increment {
        by: i64,
        /// True if the sum expires after one millisecond, unless it keeps a deadline.
        has_ttl: bool,
        /// True if a key that is present keeps its deadline, or its lack of one.
        keeps_deadline: bool,
    },
}

impl StepKind {
    pub const fn has_ttl(self) -> bool {
        matches!(self, Self::Lease | Self::Increment { has_ttl: true, .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    Executed(Vec<StepResult>),
    ConditionFailed { kind: ErrorKind, current: Option<Version>, step: Option<usize> },
    SessionExpired,
    SequenceRejected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StepResult {
    Put(Version, Option<UnixMillis>),
    Deleted(bool),
    Checked,
    Incremented { sum: i64, version: Version, deadline: Option<UnixMillis> },
}

impl Write {
    pub fn keyspace(&self) -> &'static Keyspace {
        &KEYS[self.steps[0].key].0
    }

    pub fn is_transaction(&self) -> bool {
        self.steps.len() > 1
    }

    pub fn is_increment(&self) -> bool {
        matches!(self.steps[0].kind, StepKind::Increment { .. })
    }

    /// Returns the write as the specification's increment, or None if it is another kind of write.
    pub fn increment(&self) -> Option<Increment> {
        let StepKind::Increment { by, has_ttl, keeps_deadline } = self.steps[0].kind else {
            return None;
        };
        // Only an action can create the type. Set each field afterwards, so that a mistake in the
        // engine's decoding does not reach the oracle.
        let (_, mut increment) = self.to_action(0).increment().expect("the action is an increment");
        increment.by = by;
        increment.ttl = Ttl::from_ms(has_ttl.into()).expect("a short TTL");
        increment.keeps_deadline = keeps_deadline;
        Some(increment)
    }

    /// Returns the write as an action of the state machine. Each put stores `value`.
    pub fn to_action(&self, value: usize) -> Action {
        let to_write = |operation: Operation| {
            let key = QualifiedKey::new(self.keyspace(), operation.key());
            match operation {
                Operation::Put { value, options: PutOptions { ttl, condition }, .. } => {
                    let value = Encoded::new(&value).expect("a number is a valid value");
                    kv::Write::Put { key, value, ttl, condition }
                }
                Operation::Delete { if_version, .. } => kv::Write::Delete { key, if_version },
                Operation::Check { condition, .. } => kv::Write::Check { key, condition },
            }
        };
        let mut writes: Vec<_> = self.operations(value).into_iter().map(to_write).collect();
        if self.is_transaction() {
            Action::Transact { writes, make_room: self.makes_room }
        } else {
            Action::Write { write: writes.remove(0), make_room: self.makes_room }
        }
    }

    /// Returns the operations of the write. Each put stores `value`.
    pub fn operations(&self, value: usize) -> Vec<Operation> {
        let operation = |&Step { kind, key, condition }| {
            let key = KEYS[key].1.clone();
            let ttl = Ttl::from_ms(StepKind::has_ttl(kind).into()).expect("a short TTL");
            match (kind, condition) {
                (StepKind::Put | StepKind::Lease, _) => {
                    let options = PutOptions { ttl, condition };
                    Operation::Put { key, value: value.into(), options }
                }
                (StepKind::Delete, Condition::Version(version)) => {
                    Operation::Delete { key, if_version: Some(version) }
                }
                (StepKind::Delete, _) => Operation::Delete { key, if_version: None },
                // The engine's commands carry an increment as a put with a reserved condition.
                (StepKind::Increment { by, keeps_deadline, .. }, _) => {
                    let options =
                        PutOptions { ttl, condition: Increment::condition(keeps_deadline) };
                    Operation::Put { key, value: by.into(), options }
                }
                (StepKind::Check, _) => Operation::Check { key, condition },
            }
        };
        self.steps.iter().map(operation).collect()
    }
}

impl Response {
    pub const fn is_session_rejection(&self) -> bool {
        matches!(self, Self::SessionExpired | Self::SequenceRejected)
    }
}
