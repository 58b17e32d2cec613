//! `store.memory`: a [`StateMachine`] in the memory of this process, without a log.
//!
//! A write locks the state machine and applies a command with the current time. Reads share the
//! lock.
//!
//! Reads never remove anything: they skip expired entries. These are removed regularly
//! ([`MemoryOptions::cleanup_interval`]), by the next write of the same key, and by a write that
//! finds the store full.

use std::future::poll_fn;
use std::sync::atomic::{AtomicI64, AtomicIsize, AtomicU64, Ordering};
use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak,
};
use std::task::{Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;

use super::backlog::Backlog;
use super::state_machine::{
    entry_from_put_reply, list_readable, opened_session, rejection_error,
    repeatable_transaction_results, to_entry, to_put_write, to_transaction, unexpected_reply,
    was_deleted,
};
use super::wall_time::WithDeadlines as _;
use super::watch::{ChangeSource, NextChange};
use super::watch_cursor::{WatchCursor, closed_error};
use super::{Backend, Consistency, Info, RawWallClock, Store, SystemClock, Watch, WatchQuery};
use crate::adapters::heap::HeapTrimmer;
use crate::core::kv::{
    Action, Command, CommandResult, FreeSpace, KeyRef, QualifiedKey, SessionId, SessionStamp,
    StateMachine, WatchScanner, Write,
};
use crate::core::policy::Rights;
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::entry::{
    Change, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose,
    Version,
};
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{MEMORY_ENTRIES_DEFAULT, RAFT_LAG_TOLERANCE_MS};
use crate::core::types::value::Value;

/// Options of a [`MemoryStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryOptions {
    /// Maximum number of entries. 0 means [`MEMORY_ENTRIES_DEFAULT`].
    pub max_size: u64,
    /// Time between two removals of expired entries. None means that only writes remove them.
    pub cleanup_interval: Option<Duration>,
}

impl MemoryOptions {
    /// Returns the store's capacity in entries: `max_size`, or the default capacity if `max_size`
    /// is 0.
    pub(crate) fn entries_max(self) -> usize {
        let entries_max = if self.max_size == 0 { MEMORY_ENTRIES_DEFAULT } else { self.max_size };
        usize::try_from(entries_max).unwrap_or(usize::MAX)
    }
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
    /// Weak reference to this store. Each change stream (watch) gets a copy, to read the store's
    /// changes.
    weak_self: Weak<Self>,
    /// Keyspace (key prefix) for all entries of this store. Its name is always "memory".
    keyspace: Keyspace,
    /// Capacity of the store, in entries. Expired entries do not count towards it.
    entries_max: usize,
    clock: Arc<dyn Clock>,
    /// Milliseconds by which `clock` is behind the system time. None for a clock of the caller.
    lag_ms: Option<AtomicI64>,
    machine: RwLock<StateMachine>,
    /// Number of the next command. It names client sessions, and orders them for eviction.
    next_log_index: AtomicU64,
    trimmer: HeapTrimmer,
    watches: WatchScanner,
    /// The watches. Writers move them on, because the store may have no runtime for a task.
    feeds: Mutex<Vec<Weak<Mutex<Feed>>>>,
}

/// Position of a watch in the history, and the changes before it that are still unread.
struct Feed {
    cursor: WatchCursor,
    backlog: Backlog,
}

impl Feed {
    /// Moves the next change into the backlog. Returns false if there is none.
    fn read_ahead(&mut self, machine: &StateMachine) -> bool {
        let position = Some(self.cursor.last_scanned_version());
        let change = self.cursor.next(machine).transpose();
        change.map(|change| self.backlog.push(position, change)).is_some()
    }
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
        Self::new(options, epoch, None)
    }

    /// Creates an empty store with a custom clock for expiry, for tests.
    ///
    /// `epoch` becomes part of every entry's version, so use a different number for each store.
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
        Self::new(options, epoch, Some(clock))
    }

    fn new(options: MemoryOptions, epoch: u64, clock: Option<Arc<dyn Clock>>) -> Arc<Self> {
        // The epoch identifies this store. It is part of every entry's version, so that versions
        // from different stores never match.
        let machine = StateMachine::new(epoch);

        // The store keeps a weak reference to itself. When a caller later watches for changes, the
        // watch uses that reference to read the store without keeping it alive.
        let store = Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            keyspace: Keyspace::new("memory").expect("a valid name"),
            entries_max: options.entries_max(),
            lag_ms: clock.is_none().then(AtomicI64::default),
            clock: clock.unwrap_or_else(|| Arc::new(SystemClock::new())),
            machine: RwLock::new(machine),
            next_log_index: AtomicU64::new(1),
            trimmer: HeapTrimmer::default(),
            watches: WatchScanner::default(),
            feeds: Mutex::default(),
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

    /// Returns a copy of the store's state machine. The copy is cheap, because it shares the data.
    ///
    /// # Errors
    /// `INTERNAL` after a panic in the state machine.
    pub fn machine(&self) -> Result<StateMachine> {
        Ok(self.read_lock()?.clone())
    }

    /// Removes a limited number of expired entries, and returns how many. Returns 0 if none has expired.
    pub(crate) fn remove_expired_batch(&self) -> Result<usize> {
        let mut machine = self.write_lock()?;
        let now = self.clock.now();
        let has_expired = machine.next_deadline().is_some_and(|deadline| deadline <= now);
        if !has_expired {
            return Ok(0);
        }

        // Advancing the time of the state machine removes a batch of expired entries.
        match self.apply(&mut machine, now, &Command::new(Action::Advance)) {
            CommandResult::Advanced(removed) => Ok(removed),
            reply => Err(unexpected_reply(&reply)),
        }
    }

    /// Executes a write or a transaction. Fails if a precondition does not hold, or if the store is
    /// full.
    fn execute(&self, action: Action) -> Result<CommandResult> {
        match self.apply_unless_full(Command::new(action))? {
            (action, CommandResult::Refused(rejection)) => {
                Err(rejection_error(&rejection, &action))
            }
            (_, reply) => Ok(reply),
        }
    }

    /// Applies a command and returns its action and reply. Fails if its entries do not fit.
    fn apply_unless_full(&self, mut command: Command) -> Result<(Action, CommandResult)> {
        let mut machine = self.write_lock()?;
        let now = self.clock.now();
        // This store keeps the lag outside its state machine.
        for write in command.action.writes_mut() {
            if let Write::Put { ttl: Some(ttl), .. } = write
                && let Some(deadline) = ttl.deadline()
            {
                let lag_ms = self.lag_ms();
                let converted = UnixMillis(deadline.0.saturating_sub_signed(lag_ms));
                write.set_deadline(machine.kept_deadline(write, lag_ms).unwrap_or(converted));
            }
        }

        match machine.free_space_for(command.action.writes(), self.entries_max, now) {
            FreeSpace::Enough => {}
            // Tell the action to make room by removing expired entries first.
            FreeSpace::AfterRemovals => command.action = command.action.making_room(),
            // A failed precondition or a repeated request needs no room, so try on a cheap copy.
            FreeSpace::None if machine.clone().apply(0, now, &command).change.is_none() => {}
            FreeSpace::None => return Err(Error::full(self.entries_max)),
        }
        let reply = self.apply(&mut machine, now, &command);
        Ok((command.action, reply.in_wall_time(|| self.lag_ms())))
    }

    /// Returns what turns a deadline into a time of day. It changes only when the system time is set.
    fn lag_ms(&self) -> i64 {
        let Some(lag_ms) = &self.lag_ms else { return 0 };
        let measured_ms = RawWallClock.now().0.wrapping_sub(self.clock.now().0).cast_signed();
        if measured_ms.abs_diff(lag_ms.load(Ordering::Relaxed)) > RAFT_LAG_TOLERANCE_MS {
            lag_ms.store(measured_ms, Ordering::Relaxed);
        }
        lag_ms.load(Ordering::Relaxed)
    }

    /// Applies a command to the state machine, and wakes the watches if it changed an entry.
    fn apply(
        &self,
        machine: &mut StateMachine,
        now: UnixMillis,
        command: &Command,
    ) -> CommandResult {
        let log_index = self.next_log_index.fetch_add(1, Ordering::Relaxed);
        let applied = machine.apply(log_index, now, command);
        if self.watches.scan(machine) {
            self.fill_backlogs(machine);
        }
        self.trimmer.observe(machine.data_size().0, || machine.defragment());
        applied.reply
    }

    fn fill_backlogs(&self, machine: &StateMachine) {
        for feed in lock(&self.feeds).iter().filter_map(Weak::upgrade) {
            let mut feed = lock(&feed);
            while feed.backlog.has_room() && feed.read_ahead(machine) {}
        }
    }

    fn read_lock(&self) -> Result<RwLockReadGuard<'_, StateMachine>> {
        self.machine.read().map_err(poisoned_error)
    }

    fn write_lock(&self) -> Result<RwLockWriteGuard<'_, StateMachine>> {
        self.machine.write().map_err(poisoned_error)
    }
}

#[async_trait]
impl Store for MemoryStore {
    fn info(&self) -> Info {
        Info {
            id: String::new(), // `StoreHandle` fills in the id.
            backend: Backend::Memory,
            consistency: Consistency::Local,
            durable: false,
            list: true,
            versioned: true,
            conditional_put: true,
            ttl: true,
            transact: true,
            watch: true,
            synchronous: None, // Only SQLite has this setting.
        }
    }

    fn can_increment(&self) -> bool {
        true
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let (unpacked, position) = {
            let machine = self.read_lock()?;
            let now = self.clock.now();
            (machine.unpack(KeyRef::new(&self.keyspace, key), now), machine.position())
        };
        let read = Read::new(unpacked.map(|it| to_entry(key.clone(), it)), Some(position));
        Ok(read.in_wall_time(|| self.lag_ms()))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        let machine = self.read_lock()?;
        let now = self.clock.now();
        Ok(machine.unpack(KeyRef::new(&self.keyspace, key), now).is_some())
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let write = to_put_write(&self.keyspace, &key, &value, options)?;
        let reply = self.execute(Action::Write { write, make_room: false })?;
        entry_from_put_reply(key, value, reply)
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let write = Write::Delete { key: QualifiedKey::new(&self.keyspace, key), if_version };
        was_deleted(self.execute(Action::Write { write, make_room: false })?)
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        // The listing uses a snapshot, so that it does not delay writes.
        let (machine, now) = {
            let machine = self.read_lock()?;
            (machine.clone(), self.clock.now())
        };
        let page = list_readable(machine, &self.keyspace, query, now, rights).await?;
        Ok(page.in_wall_time(|| self.lag_ms()))
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        let machine = self.read_lock()?;
        let mut cursor = WatchCursor::new(&machine, &self.keyspace, query, rights)?;
        cursor.subscription = Some(self.watches.0.subscribe(self.keyspace.as_str(), &query.prefix));
        let feed = Arc::new(Mutex::new(Feed { cursor, backlog: Backlog::after(query.after) }));
        let mut feeds = lock(&self.feeds);
        if feeds.len() == feeds.capacity() {
            feeds.retain(|feed| feed.strong_count() > 0);
            let count = feeds.len();
            feeds.reserve(count);
        }
        feeds.push(Arc::downgrade(&feed));
        Ok(Watch::new(MemoryChangeSource { store: self.weak_self.clone(), feed }))
    }

    async fn open_session(&self) -> Result<SessionId> {
        opened_session(self.execute(Action::OpenSession)?)
    }

    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let action = to_transaction(&self.keyspace, operations)?;
        let (action, reply) = self.apply_unless_full(Command { session: stamp, action })?;
        repeatable_transaction_results(&action, reply)
    }

    async fn close(&self) {
        self.watches.close();
    }
}

/// Reads the changes of a [`MemoryStore`] in order, on behalf of one watcher.
struct MemoryChangeSource {
    /// Store that is watched. The reference is weak, so that a watch does not keep an unused store
    /// in memory.
    store: Weak<MemoryStore>,
    feed: Arc<Mutex<Feed>>,
}

impl MemoryChangeSource {
    /// Returns the next change without waiting, or None if the watch has caught up and will be woken.
    fn next_available(&mut self, waker: &Waker) -> Result<Option<Change>> {
        let store = self.store.upgrade().ok_or_else(closed_error)?;
        let machine = store.read_lock()?;
        let mut feed = lock(&self.feed);
        if feed.backlog.take_overflow() {
            feed.read_ahead(&machine);
        }
        let Feed { cursor, backlog } = &mut *feed;
        let next =
            backlog.pop().or_else(|| Some(backlog.deliver(cursor.next(&machine).transpose()?)));
        // No write can come in between, because the state machine is locked.
        if next.is_none()
            && let Poll::Ready(Err(closed)) = cursor.poll_changed(Some(waker))
        {
            return Err(closed);
        }
        Ok(next.transpose()?.map(|change| change.in_wall_time(|| store.lag_ms())))
    }
}

impl ChangeSource for MemoryChangeSource {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(poll_fn(|context| {
            self.next_available(context.waker()).transpose().map_or(Poll::Pending, Poll::Ready)
        }))
    }

    fn position(&self) -> Option<Version> {
        let feed = lock(&self.feed);
        feed.backlog.position(Some(feed.cursor.last_scanned_version()))
    }

    fn share_memory(&mut self, room: Arc<AtomicIsize>) {
        lock(&self.feed).backlog.shared_room = Some(room);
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
            if store.watches.is_closed() {
                return;
            }
            let Ok(removed) = store.remove_expired_batch() else { return };
            if removed == 0 {
                break;
            }
            drop(store); // Don't keep the store alive while we yield.
            tokio::task::yield_now().await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the error for a lock that a panic has poisoned. The state machine may be inconsistent.
fn poisoned_error<T>(_: PoisonError<T>) -> Error {
    Error::internal("the store has stopped after a panic in its state machine")
}
