//! The writes of the clients and their responses, in types that the store and the oracle share.

use std::sync::LazyLock;

use plimsoll::check::spec::FullKey;
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Condition, Key, Operation, PutOptions, Ttl, Version};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;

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
}

impl Write {
    pub fn keyspace(&self) -> &'static Keyspace {
        &KEYS[self.steps[0].key].0
    }

    pub fn is_transaction(&self) -> bool {
        self.steps.len() > 1
    }

    /// Returns the operations of the write. Each put stores `value`.
    pub fn operations(&self, value: usize) -> Vec<Operation> {
        let operation = |&Step { kind, key, condition }| {
            let key = KEYS[key].1.clone();
            match (kind, condition) {
                (StepKind::Put | StepKind::Lease, _) => {
                    let ttl = Ttl::from_ms((kind == StepKind::Lease).into()).expect("a short TTL");
                    let options = PutOptions { ttl, condition };
                    Operation::Put { key, value: value.into(), options }
                }
                (StepKind::Delete, Condition::Version(version)) => {
                    Operation::Delete { key, if_version: Some(version) }
                }
                (StepKind::Delete, _) => Operation::Delete { key, if_version: None },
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
