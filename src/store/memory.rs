//! `store.memory`: a [`StateMachine`] in the memory of this process, without a log.
//!
//! A write locks the state machine and applies a command with the current time. Reads share the
//! lock.
//!
//! Reads never remove anything: they skip expired entries. These are removed regularly
//! ([`MemoryOptions::cleanup_interval`]), by the next write of the same key, and by a write that
//! finds the store full.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::state_machine::{
    WatchCursor, closed_error, list_readable, put_entry, rejection_error, to_entry, to_put,
    to_transaction, transaction_results, unexpected_reply, was_deleted,
};
use super::watch::{ChangeSource, NextChange};
use super::{Backend, Consistency, Info, Store, SystemClock, Watch, WatchQuery};
use crate::clock::{Clock, UnixMillis};
use crate::entry::{
    Change, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Version,
};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::kv::{
    Action, Command, CommandResult, FreeSpace, KeyRef, QualifiedKey, StateMachine, Write,
};
use crate::limits::MEMORY_ENTRIES_DEFAULT;
use crate::policy::Rights;
use crate::value::Value;

/// Options of a [`MemoryStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryOptions {
    /// Maximum number of entries. 0 means [`MEMORY_ENTRIES_DEFAULT`].
    pub max_size: u64,
    /// Time between two removals of expired entries. None means that only writes remove them.
    pub cleanup_interval: Option<Duration>,
}

impl Default for MemoryOptions {
    fn default() -> Self {
        Self {
            max_size: MEMORY_ENTRIES_DEFAULT,
            cleanup_interval: Some(Duration::from_secs(5 * 60)),
        }
    }
}

/// Store in the memory of this process. Its data is lost when the process ends.
pub struct MemoryStore {
    /// Reference to the store itself, for its watches.
    weak_self: Weak<Self>,
    /// Keyspace of all entries in the state machine.
    keyspace: Keyspace,
    /// Maximum number of entries that have not expired.
    entries_max: usize,
    clock: Arc<dyn Clock>,
    machine: RwLock<StateMachine>,
    /// Wakes the watches after each change.
    progress: watch::Sender<Progress>,
}

/// State of the store that its watches observe. They wake up when it changes.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// Number of the newest revision. Each command that changes an entry creates one.
    revision: u64,
    is_closed: bool,
}

impl MemoryStore {
    /// Creates an empty store.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime and `cleanup_interval` is set, or if the operating
    /// system has no random numbers.
    #[must_use]
    pub fn open(options: MemoryOptions) -> Arc<Self> {
        let epoch = getrandom::u64().expect("the system has random numbers");
        Self::with_clock(options, epoch, Arc::new(SystemClock::new()))
    }

    /// Creates an empty store that expires its entries by `clock`, for tests. `epoch` becomes part
    /// of every version, so use a different one for each store.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use plimsoll::clock::{ManualClock, UnixMillis};
    /// use plimsoll::entry::Ttl;
    /// use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
    ///
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// let clock = Arc::new(ManualClock::new(UnixMillis(1_000)));
    /// let store = MemoryStore::with_clock(MemoryOptions::default(), 1, clock.clone());
    /// let cache = StoreHandle::new("app:cache", store);
    /// cache.set("greeting", "hello", Ttl::from_seconds(60.0)?).await?;
    /// clock.advance_ms(60_000);
    /// assert_eq!(cache.get("greeting").await?, None);
    /// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Panics
    /// If it is called outside a tokio runtime and `cleanup_interval` is set.
    #[must_use]
    pub fn with_clock(options: MemoryOptions, epoch: u64, clock: Arc<dyn Clock>) -> Arc<Self> {
        let max_size = match options.max_size {
            0 => MEMORY_ENTRIES_DEFAULT,
            max_size => max_size,
        };
        // Each watch gets a weak reference to the store.
        let store = Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            keyspace: Keyspace::new("memory").expect("a valid name"),
            entries_max: usize::try_from(max_size).unwrap_or(usize::MAX),
            clock,
            machine: RwLock::new(StateMachine::new(epoch)),
            progress: watch::Sender::new(Progress::default()),
        });
        if let Some(interval) = options.cleanup_interval {
            tokio::spawn(remove_expired_regularly(Arc::downgrade(&store), interval));
        }
        store
    }

    /// Removes all expired entries and returns their number.
    ///
    /// # Errors
    /// `INTERNAL` after a panic in the state machine.
    pub fn sweep(&self) -> Result<usize> {
        let mut removed = 0;
        loop {
            let batch = self.remove_expired_batch()?;
            if batch == 0 {
                return Ok(removed);
            }
            removed += batch;
        }
    }

    /// Returns a snapshot of the store. It is cheap, because it shares the data with the store.
    ///
    /// # Errors
    /// `INTERNAL` after a panic in the state machine.
    pub fn machine(&self) -> Result<StateMachine> {
        Ok(self.read()?.clone())
    }

    /// Removes some expired entries and returns their number. Returns 0 if no entry has expired.
    fn remove_expired_batch(&self) -> Result<usize> {
        let mut machine = self.write()?;
        let now = self.clock.now();
        let has_expired = machine.next_deadline().is_some_and(|deadline| deadline <= now);
        if !has_expired {
            return Ok(0);
        }
        match self.apply(&mut machine, now, &Command::new(Action::Advance)) {
            CommandResult::Advanced(removed) => Ok(removed),
            reply => Err(unexpected_reply(&reply)),
        }
    }

    /// Applies an action to the state machine. Returns an error if the action is rejected, or if
    /// the store has no room for its entries.
    fn execute(&self, mut action: Action) -> Result<CommandResult> {
        let mut machine = self.write()?;
        let now = self.clock.now();

        // If the store is full, the command first removes expired entries, if there are enough.
        match machine.room_for(action.writes(), self.entries_max, now) {
            FreeSpace::Enough => {}
            FreeSpace::AfterRemovals => action = action.making_room(),
            FreeSpace::None => {
                // If the condition fails too, that is the more useful error.
                return Err(match machine.refusal(&action, now) {
                    Some(refusal) => rejection_error(&refusal, &action),
                    None => self.full_error(),
                });
            }
        }

        let command = Command::new(action);
        match self.apply(&mut machine, now, &command) {
            CommandResult::Refused(refusal) => Err(rejection_error(&refusal, &command.action)),
            reply => Ok(reply),
        }
    }

    fn full_error(&self) -> Error {
        let entries_max = self.entries_max;
        Error::unavailable(format!("the store is full: it holds max_size = {entries_max} entries"))
            .with_detail("reason", "full")
            .with_detail("limit", entries_max)
    }

    /// Applies a command to the state machine, and wakes the watches if it changed an entry.
    fn apply(
        &self,
        machine: &mut StateMachine,
        now: UnixMillis,
        command: &Command,
    ) -> CommandResult {
        // The index of a command matters only to client sessions, which this store does not have.
        let outcome = machine.apply(0, now, command);
        if let Some(change) = outcome.change {
            self.progress.send_modify(|progress| progress.revision = change.revision);
        }
        outcome.reply
    }

    fn read(&self) -> Result<RwLockReadGuard<'_, StateMachine>> {
        self.machine.read().map_err(poisoned)
    }

    fn write(&self) -> Result<RwLockWriteGuard<'_, StateMachine>> {
        self.machine.write().map_err(poisoned)
    }
}

#[async_trait]
impl Store for MemoryStore {
    fn info(&self) -> Info {
        Info {
            id: String::new(),
            backend: Backend::Memory,
            consistency: Consistency::Local,
            durable: false,
            list: true,
            versioned: true,
            conditional_put: true,
            ttl: true,
            transact: true,
            watch: true,
            synchronous: None,
        }
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        let record = {
            let machine = self.read()?;
            let now = self.clock.now();
            machine.get(KeyRef::new(&self.keyspace, key), now).cloned()
        };
        Ok(record.map(|record| to_entry(key.clone(), &record)))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        let machine = self.read()?;
        let now = self.clock.now();
        Ok(machine.get(KeyRef::new(&self.keyspace, key), now).is_some())
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let write = to_put(&self.keyspace, &key, &value, options)?;
        put_entry(key, value, self.execute(Action::Write { write, make_room: false })?)
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let write = Write::Delete { key: QualifiedKey::new(&self.keyspace, key), if_version };
        was_deleted(self.execute(Action::Write { write, make_room: false })?)
    }

    async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        // The listing uses a snapshot, so that it does not delay writes.
        let (machine, now) = {
            let machine = self.read()?;
            (machine.clone(), self.clock.now())
        };
        list_readable(machine, &self.keyspace, query, now, rights).await
    }

    async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        let action = to_transaction(&self.keyspace, operations)?;
        let reply = self.execute(action.clone())?;
        transaction_results(action.writes(), reply)
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        let progress = self.progress.subscribe();
        let machine = self.read()?;
        let cursor = WatchCursor::new(&machine, &self.keyspace, query, rights)?;
        Ok(Watch::new(MemoryChanges { store: self.weak_self.clone(), progress, cursor }))
    }

    async fn close(&self) {
        self.progress.send_modify(|progress| progress.is_closed = true);
    }
}

/// The changes that a watch of a [`MemoryStore`] returns.
struct MemoryChanges {
    /// Store that is watched. The reference is weak, so that a watch does not keep an unused store
    /// in memory.
    store: Weak<MemoryStore>,
    progress: watch::Receiver<Progress>,
    cursor: WatchCursor,
}

impl MemoryChanges {
    /// Returns the next change, or None if there is none yet.
    fn next_available(&mut self) -> Result<Option<Change>> {
        let store = self.store.upgrade().ok_or_else(closed_error)?;
        let machine = store.read()?;
        self.cursor.next(&machine)
    }
}

impl ChangeSource for MemoryChanges {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                // Mark the progress as seen before looking for a change. A change that happens in
                // between then ends the wait below.
                let is_closed = self.progress.borrow_and_update().is_closed;
                if let Some(change) = self.next_available()? {
                    return Ok(change);
                }

                if is_closed || self.progress.changed().await.is_err() {
                    return Err(closed_error());
                }
            }
        })
    }
}

/// Removes expired entries at each interval, until the store is closed or dropped.
async fn remove_expired_regularly(store: Weak<MemoryStore>, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // The first tick is immediate.
    ticks.tick().await;
    loop {
        ticks.tick().await;

        // Remove the entries in batches, so that writes can run in between.
        loop {
            let Some(store) = store.upgrade() else { return };
            if store.progress.borrow().is_closed {
                return;
            }
            let Ok(removed) = store.remove_expired_batch() else { return };
            if removed == 0 {
                break;
            }
            drop(store);
            tokio::task::yield_now().await;
        }
    }
}

/// Returns the error for a lock whose holder panicked, so that the state can be inconsistent.
fn poisoned<T>(_: PoisonError<T>) -> Error {
    Error::internal("the store has stopped after a panic in its state machine")
}
