//! The calls at which an actor stops, and their replies.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::core::kv::{Action, Command, CommandResult, QualifiedKey, StateMachine, Write};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, ListQuery, Ttl, Version};
use crate::core::types::error::Result;

/// Number of an actor, from 1.
pub type ActorId = usize;
/// The body of a test. Its calls have no faults.
pub const BODY: ActorId = 0;
/// Number of a store, in the order in which the test has opened them.
pub type StoreId = usize;
/// Number of a lock within its run.
pub type LockId = usize;
/// Number of a write with an unknown outcome within its run.
pub type DoubtId = usize;

/// Something for which an actor waits.
pub struct Call {
    pub operation: Operation,
    /// The store, if the operation has one.
    pub store: Option<StoreId>,
    /// Time after which the call stops to wait, in milliseconds. None is no limit.
    pub wait_ms: Option<u64>,
}

/// What a call asks for.
pub enum Operation {
    Read(QualifiedKey),
    List(ListQuery),
    Write(Arc<Command>),
    /// Asks for the result of a write with an unknown outcome.
    Resolve(DoubtId),
    /// Opens a watch of the keys with this prefix.
    Watch(Arc<[u8]>),
    /// Waits for a change of a key with the prefix, after a revision.
    Next {
        prefix: Arc<[u8]>,
        after: u64,
    },
    Lock(LockRequest),
    Release(LockId),
    IsHeld(LockId),
    /// Waits for the end of a lock.
    Lost(LockId),
    /// Waits until the time of the call is over.
    Sleep,
    /// Precedes a look at the clock.
    Now,
    /// Precedes an action outside the stores, which has this label.
    Step(String),
}

/// The arguments of a call that acquires a lock.
pub struct LockRequest {
    pub key: QualifiedKey,
    /// Length of a pause in which the holder loses the lock, in milliseconds.
    pub ttl_ms: u64,
    /// Time from the last renewal until the entry expires, in milliseconds.
    pub life_ms: u64,
    /// True if the lock stays until it expires, even if a waiter can prove the holder's crash.
    pub keep_after_crash: bool,
}

/// The answer to a call that has not failed.
pub enum Reply {
    /// The actor may look at the current state of the store.
    Done,
    /// The actor has to look at this state instead, as of this time.
    Stale(Box<StateMachine>, UnixMillis),
    Written(Arc<Command>, CommandResult),
    Locked {
        lock: LockId,
        token: u64,
    },
}

pub type Answer = Result<Reply>;

/// Adds a number to a hash.
pub fn mix(hash: u64, number: u64) -> u64 {
    mix_bytes(hash, &number.to_le_bytes())
}

/// Adds bytes to a hash.
pub fn mix_bytes(hash: u64, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, hash)
}

impl Call {
    /// Returns a call without a store or a time limit.
    pub const fn local(operation: Operation) -> Self {
        Self { operation, store: None, wait_ms: None }
    }

    pub(super) const fn reads_clock(&self) -> bool {
        matches!(self.operation, Operation::Now)
    }

    /// Returns true if the answer shows whether a key exists.
    pub(super) fn shows(&self, key: &QualifiedKey) -> bool {
        match &self.operation {
            Operation::Read(read) => read == key,
            Operation::List(query) => {
                let key = key.key().as_bytes();
                key.starts_with(&query.prefix) && key > &query.after[..]
            }
            // A delete returns whether its key has existed.
            Operation::Write(command) => match command.action.writes() {
                [Write::Delete { key: deleted, .. }] => deleted == key,
                _ => false,
            },
            _ => false,
        }
    }

    /// Returns a hash of the operation and its key. It stays the same in a loop that polls.
    pub(super) fn name(&self) -> u64 {
        let store = self.store.unwrap_or(0) as u64;
        let named = |verb: &str| mix_bytes(store, verb.as_bytes());
        match &self.operation {
            Operation::Read(key) => mix_bytes(named("read"), key.as_bytes()),
            Operation::List(query) => {
                mix_bytes(mix_bytes(named("list"), &query.prefix), &query.after)
            }
            Operation::Write(command) => {
                let first_key = command.action.keys().next();
                mix_bytes(named("write"), first_key.map_or(&[], QualifiedKey::as_bytes))
            }
            Operation::Resolve(doubt) => mix(named("resolve"), *doubt as u64),
            Operation::Watch(prefix) => mix_bytes(named("watch"), prefix),
            Operation::Next { prefix, after } => mix(mix_bytes(named("next"), prefix), *after),
            Operation::Lock(request) => mix_bytes(named("lock"), request.key.as_bytes()),
            Operation::Release(lock) => mix(named("release"), *lock as u64),
            Operation::IsHeld(lock) => mix(named("is held"), *lock as u64),
            Operation::Lost(lock) => mix(named("lost"), *lock as u64),
            Operation::Sleep => named("sleep"),
            Operation::Now => named("now"),
            Operation::Step(label) => mix_bytes(named("step"), label.as_bytes()),
        }
    }

    /// Returns a hash of what the name leaves out. A run that repeats another one has the same.
    pub(super) fn content(&self) -> u64 {
        let hash = self.wait_ms.unwrap_or(0);
        match &self.operation {
            Operation::Lock(request) => mix(hash, request.life_ms),
            Operation::Write(command) => mix_action(hash, &command.action),
            _ => hash,
        }
    }
}

fn mix_action(mut hash: u64, action: &Action) -> u64 {
    let ttl_ms = |ttl: Option<Ttl>| ttl.map_or(0, Ttl::as_ms);
    if let Action::Increment { increment, .. } = action {
        hash = mix(hash, increment.by.cast_unsigned());
        hash = mix(hash, ttl_ms(increment.ttl));
        return mix(hash, increment.keeps_deadline.into());
    }
    for write in action.writes() {
        let condition = match write.condition() {
            Condition::Version(Version::Numbered { revision, .. }) => revision.wrapping_add(2),
            other => u64::from(other == Condition::Absent),
        };
        hash = mix_bytes(hash ^ condition, write.key().as_bytes());
        if let Write::Put { value, ttl, .. } = write {
            hash = mix_bytes(hash ^ ttl_ms(*ttl), value.as_bytes());
        }
    }
    hash
}
