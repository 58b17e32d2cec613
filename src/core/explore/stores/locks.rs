//! Locks without renewals.
//!
//! Each renewal would be a call, and would multiply the runs. So the entry of a lock has no deadline
//! while its holder runs. It gets one when the holder crashes, ends, or pauses for too long.

use std::sync::Arc;

use super::{Doubt, Stores};
use crate::core::explore::call::{ActorId, Answer, LockId, LockRequest, Reply, StoreId};
use crate::core::kv::{Action, Command, CommandResult, QualifiedKey, Write, WriteResult};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Ttl, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::value::Encoded;

/// A lock that an actor has acquired.
pub struct Lock {
    pub store: StoreId,
    pub key: QualifiedKey,
    pub holder: ActorId,
    /// Time from the last renewal until the entry expires, in milliseconds.
    pub life_ms: u64,
    /// Length of a pause in which the holder loses the lock, in milliseconds.
    pub ttl_ms: u64,
    /// True if a waiter with a proof of the holder's crash may take the lock before it expires.
    passes_on: bool,
    /// Version of its entry.
    version: Version,
    /// Its end, once that is not a matter of its entry.
    end: Option<LockEnd>,
}

/// Reason why a lock is no longer held.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LockEnd {
    Released,
    /// Somebody has removed or overwritten its entry.
    Removed,
    /// Its holder has not renewed it in time.
    Expired,
}

impl LockEnd {
    /// Returns the detail `reason` of the error.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Removed => "removed",
            Self::Expired => "expired",
        }
    }
}

impl Stores {
    /// Acquires a lock, or fails if its key has an entry that is not abandoned.
    pub(super) fn lock(
        &mut self,
        holder: ActorId,
        store: StoreId,
        request: &LockRequest,
    ) -> Answer {
        let LockRequest { ref key, ttl_ms, life_ms, keep_after_crash } = *request;
        let lock = self.locks.len();
        let condition = match self.lock_at(store, key) {
            Some(old) if self.is_abandoned(store, key) => Condition::Version(old.version),
            _ => Condition::Absent,
        };
        let value = Encoded::new(&format!("lock-{lock}").into())?;
        let ttl = Ttl::from_ms(life_ms)?;
        let put = Write::Put { key: key.clone(), value, ttl, condition };
        let result = self.apply_write(holder, store, put);
        let CommandResult::Written(WriteResult::Put { version, .. }) = result else {
            return Err(self.taken_error(store, key));
        };

        // A watch sees the deadline of this write. The entry then stays, as if the holder renewed it.
        self.set_deadline(store, key, None);
        let passes_on = !keep_after_crash && self.models[store].lone_folder.is_some();
        let key = key.clone();
        self.locks.push(Lock {
            store,
            key,
            holder,
            life_ms,
            ttl_ms,
            passes_on,
            version,
            end: None,
        });
        Ok(Reply::Locked { lock, token: self.machines[store].revision() })
    }

    /// Returns the error of a lock whose key has an entry.
    fn taken_error(&self, store: StoreId, key: &QualifiedKey) -> Error {
        let meets_data = self.lock_at(store, key).is_none();
        let error = if meets_data {
            let problem = "its key holds data that is not a lock; give the lock a key of its own";
            Error::already_exists(problem).with_detail("reason", "not_a_lock")
        } else {
            Error::already_exists("someone else holds it")
        };
        let error = error.context(format_args!("the lock {:?} is not acquired", key.key()));
        error.with_outcome(Outcome::None)
    }

    /// Releases a lock. Fails if its holder has lost it before.
    pub fn release(&mut self, lock: LockId) -> Result<(), Error> {
        let end = self.end_of_lock(lock).unwrap_or(LockEnd::Released);
        self.locks[lock].end = Some(end);

        // The version protects the entry of the next holder.
        let Lock { holder, store, ref key, version, .. } = self.locks[lock];
        let delete = Write::Delete { key: key.clone(), if_version: Some(version) };
        self.apply_write(holder, store, delete);
        match end {
            LockEnd::Released => Ok(()),
            LockEnd::Removed | LockEnd::Expired => Err(end_error(&self.locks[lock].key, end)),
        }
    }

    /// Ends the locks that can't outlast a pause of their holder. Their entries get a deadline.
    pub fn pause_holder(&mut self, holder: ActorId, pause_ms: u64) {
        for number in self.locks_held_by(holder) {
            let lock = &self.locks[number];
            if pause_ms >= lock.ttl_ms {
                let deadline = self.now().after(lock.life_ms);
                let key = lock.key.clone();
                self.set_deadline(lock.store, &key, Some(deadline));
                self.locks[number].end = Some(LockEnd::Expired);
            }
        }
    }

    /// Returns the locks that an actor still holds.
    pub fn locks_held_by(&self, holder: ActorId) -> Vec<LockId> {
        let is_held =
            |lock: &LockId| self.locks[*lock].holder == holder && self.end_of_lock(*lock).is_none();
        (0..self.locks.len()).filter(is_held).collect()
    }

    /// Returns the reason why a lock is no longer held, or None if it is.
    pub fn end_of_lock(&self, lock: LockId) -> Option<LockEnd> {
        let lock = &self.locks[lock];
        if lock.end.is_some() {
            return lock.end;
        }
        let entry = self.machines[lock.store].stored(&lock.key);
        let has_entry = entry.is_some_and(|entry| entry.version == lock.version);
        (!has_entry).then_some(LockEnd::Removed)
    }

    /// Returns the error that tells the end of a lock, or None while it is held.
    pub fn lock_error(&self, lock: LockId) -> Option<Error> {
        Some(end_error(&self.locks[lock].key, self.end_of_lock(lock)?))
    }

    /// Returns the deadline that a renewal would give an entry, if it is that of a lock that is held.
    pub fn renewed_deadline(&self, store: StoreId, version: Version) -> Option<UnixMillis> {
        let is_held =
            |lock: &&Lock| lock.store == store && lock.version == version && lock.end.is_none();
        let lock = self.locks.iter().find(is_held)?;
        Some(self.now().after(lock.life_ms))
    }

    /// Returns true if an actor has left the entry of a lock that a proof of its crash would free.
    pub fn has_lock_that_passes_on(&self, holder: ActorId) -> bool {
        let mut entries = self.locks.iter().filter_map(|lock| self.lock_at(lock.store, &lock.key));
        entries.any(|lock| lock.holder == holder && lock.passes_on)
    }

    /// Returns true if a waiter may overwrite the entry of a lock, because its holder has crashed.
    pub(super) fn is_abandoned(&self, store: StoreId, key: &QualifiedKey) -> bool {
        let Some(lock) = self.lock_at(store, key) else { return false };
        // The node first finishes the holder's writes to the Raft stores of its folder.
        let is_unfinished = |doubt: &Doubt| {
            let is_in_folder =
                self.models[doubt.store].lone_folder == self.models[store].lone_folder;
            doubt.actor == lock.holder && doubt.is_delayed && is_in_folder
        };
        lock.passes_on
            && self.ended_holders.contains(&lock.holder)
            && !self.doubts.iter().any(is_unfinished)
    }

    /// Returns the lock whose entry a key has.
    fn lock_at(&self, store: StoreId, key: &QualifiedKey) -> Option<&Lock> {
        let version = self.machines[store].stored(key)?.version;
        let mut locks = self.locks.iter();
        locks.find(|lock| lock.store == store && lock.key == *key && lock.version == version)
    }

    /// Changes the deadline of a held lock's entry, without a revision.
    fn set_deadline(&mut self, store: StoreId, key: &QualifiedKey, deadline: Option<UnixMillis>) {
        let machine = &mut self.machines[store];
        let mut record = Arc::unwrap_or_clone(machine.stored(key).expect("the lock is held"));
        record.deadline = deadline;
        machine.imitate(key, Some(&record));
    }

    fn apply_write(&mut self, actor: ActorId, store: StoreId, write: Write) -> CommandResult {
        self.apply(actor, store, &Command::new(Action::Write { write, make_room: false }))
    }
}

fn end_error(key: &QualifiedKey, end: LockEnd) -> Error {
    let key = key.key();
    let lost = |problem| Error::conflict(format!("the lock {key:?} is lost: {problem}"));
    let error = match end {
        LockEnd::Released => {
            Error::new(ErrorKind::Canceled, format!("the lock {key:?} is released"))
        }
        LockEnd::Removed => lost("its entry was removed or overwritten"),
        LockEnd::Expired => lost("no renewal was confirmed within its ttl"),
    };
    error.with_detail("reason", end.as_str()).with_retryable(false)
}
