//! Types of the specification that the engine does not share.

use crate::core::types::entry::{Event, Key, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::keyspace::Keyspace;

/// The features and limits of a kind of store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    /// Whether entries have versions.
    pub versioned: bool,
    /// Whether the store supports conditional writes.
    pub conditional_put: bool,
    /// Whether the store supports transactions.
    pub transact: bool,
    /// Whether the store supports watches.
    pub watch: bool,
    /// Maximum number of entries that have not expired. None means no limit.
    pub size_max: Option<usize>,
}

impl Profile {
    /// The replicated state machine: all features, and any number of entries.
    pub const MACHINE: Self = Self {
        versioned: true,
        conditional_put: true,
        transact: true,
        watch: true,
        size_max: None,
    };
}

/// The reason why an operation failed. A failed operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The error kind.
    pub kind: ErrorKind,
    /// The current version of the key, if the key exists but its state violates the condition.
    pub current: Option<Version>,
    /// Position of the failed operation in its transaction, starting at 1.
    pub index: Option<usize>,
}

impl Rejection {
    pub(crate) const fn new(kind: ErrorKind) -> Self {
        Self { kind, current: None, index: None }
    }

    /// Returns this rejection with the number of the failed operation, counted from 1.
    pub(super) const fn at_operation(self, number: usize) -> Self {
        Self { index: Some(number), ..self }
    }
}

/// The changes that one command made. Revisions are numbered in the order of their commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    /// The revision number.
    pub number: u64,
    /// The events in order, each with its keyspace.
    pub events: Vec<(Keyspace, Event)>,
}

/// The full name of an entry: its keyspace and its key.
pub type FullKey = (Keyspace, Key);
