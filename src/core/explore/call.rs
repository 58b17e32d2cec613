//! The calls at which an actor stops, and their replies.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::core::kv::{Command, CommandResult, Increment, QualifiedKey, StateMachine, Write};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, ListQuery, Version};
use crate::core::types::error::Result;

/// Number of an actor, from 1.
pub type ActorId = usize;
/// The body of a test. Its calls have no faults.
pub const BODY: ActorId = 0;
pub type StoreId = usize;

pub struct Call {
    pub operation: Operation,
    /// The store, if the operation has one.
    pub store: Option<StoreId>,
    /// Time after which the call stops to wait, in milliseconds. None is no limit.
    pub wait_ms: Option<u64>,
}

/// Locks, and writes with an unknown outcome, have numbers within their run.
pub enum Operation {
    Read(QualifiedKey),
    List(ListQuery),
    Write(Arc<Command>),
    Resolve(usize),
    Watch(Arc<[u8]>),
    /// Waits for a change of a key with this prefix, after this revision.
    Next(Arc<[u8]>, u64),
    /// The holder loses the lock in a pause of `ttl_ms`, and its entry expires after `life_ms`.
    Lock {
        key: QualifiedKey,
        ttl_ms: u64,
        life_ms: u64,
        keep_after_crash: bool,
    },
    Release(usize),
    IsHeld(usize),
    Lost(usize),
    Sleep,
    /// Precedes a look at the clock.
    Now,
    Step(String),
}

pub enum Reply {
    /// The actor may look at the current state of the store.
    Done,
    /// The actor has to look at this state instead, as of this time.
    Stale(Box<StateMachine>, UnixMillis),
    Written(Arc<Command>, CommandResult),
    Locked {
        lock: usize,
        token: u64,
    },
}

pub type Answer = Result<Reply>;

pub fn mix(hash: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), hash)
}

impl Call {
    pub const fn local(operation: Operation) -> Self {
        Self { operation, store: None, wait_ms: None }
    }

    /// Returns true if the answer shows whether a key exists.
    pub(super) fn shows(&self, key: &QualifiedKey) -> bool {
        match &self.operation {
            Operation::Read(read) => read == key,
            Operation::List(query) => {
                let key = key.key().as_bytes();
                key.starts_with(&query.prefix) && key > &query.after[..]
            }
            Operation::Write(command) => {
                matches!(command.action.writes(), [Write::Delete { key: deleted, .. }] if deleted == key)
            }
            _ => false,
        }
    }

    /// Returns a hash of the operation and its key. It stays the same in a loop that polls.
    pub(super) fn name(&self) -> u64 {
        let (kind, key, number): (u64, &[u8], u64) = match &self.operation {
            Operation::Read(key) => (0, key.as_bytes(), 0),
            Operation::List(query) => (1, &query.prefix, xxh3_64_with_seed(&query.after, 0)),
            Operation::Write(it) => {
                (2, it.action.writes().first().map_or(&[], |it| it.key().as_bytes()), 0)
            }
            Operation::Resolve(write) => (3, &[], *write as u64),
            Operation::Watch(prefix) => (4, prefix, 0),
            Operation::Next(prefix, after) => (5, prefix, *after),
            Operation::Lock { key, .. } => (6, key.as_bytes(), 0),
            Operation::Release(lock) => (7, &[], *lock as u64),
            Operation::IsHeld(lock) => (8, &[], *lock as u64),
            Operation::Lost(lock) => (9, &[], *lock as u64),
            Operation::Sleep => (10, &[], 0),
            Operation::Now => (11, &[], 0),
            Operation::Step(label) => (12, label.as_bytes(), 0),
        };
        mix(xxh3_64_with_seed(key, kind | (self.store.unwrap_or(0) as u64) << 8), number)
    }

    /// Returns a hash of what the name leaves out.
    pub(super) fn content(&self) -> u64 {
        let mut hash = self.wait_ms.unwrap_or(0);
        let writes = match &self.operation {
            Operation::Write(command) => command.action.writes(),
            Operation::Lock { life_ms, .. } => return mix(hash, *life_ms),
            _ => &[],
        };
        for write in writes {
            let condition = match write.condition() {
                Condition::Version(Version::Numbered { revision, .. }) => revision.wrapping_add(2),
                other if let Some(keeps) = Increment::keeps_deadline_in(other) => !u64::from(keeps),
                other => u64::from(other == Condition::Absent),
            };
            hash = xxh3_64_with_seed(write.key().as_bytes(), hash ^ condition);
            if let Write::Put { value, ttl, .. } = write {
                hash = xxh3_64_with_seed(value.as_bytes(), hash ^ ttl.map_or(0, |it| it.as_ms()));
            }
        }
        hash
    }
}
