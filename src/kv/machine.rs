//! [`StateMachine`]: executes commands, and answers reads on a clone.

use std::sync::Arc;

use equivalent::Comparable;

use super::command::{
    Action, Command, CommandResult, Execution, Rejection, RejectionReason, SessionId, Write,
    WriteResult,
};
use super::digest::Digest;
use super::entries::Entries;
use super::history::{History, KeyEvent, RevisionChange};
use super::key::{KeyRef, QualifiedKey};
use super::page::{KeyPage, PageQuery};
use super::record::Record;
use super::session::{Admission, Executed, Sessions};
use crate::clock::UnixMillis;
use crate::codec::Writer;
use crate::entry::{Condition, EventKind, ListQuery, Version};
use crate::limits::REMOVALS_MAX;

/// Hash seed for the numbers of a state machine, such as its revision. Other data has other seeds.
const NUMBERS_HASH_SEED: u64 = 4;

/// Replicated key-value state machine. Cloning takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine {
    pub(super) epoch: u64,
    pub(super) revision: u64,
    pub(super) log_time: UnixMillis,
    pub(super) entries: Entries,
    pub(super) sessions: Sessions,
    pub(super) history: History,
}

/// Result of [`StateMachine::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// Reply to the client that sent the command.
    pub reply: CommandResult,
    /// Changed entries and their new revision, or None if the command changed no entry.
    pub change: Option<RevisionChange>,
    /// First execution of the command, if the client has sent it again. `reply` is then the reply of
    /// the first execution, and the command is not executed a second time.
    pub repeats: Option<Execution>,
}

/// Page of the keys and records that [`StateMachine::list`] returns.
pub type MachinePage = KeyPage<Arc<Record>>;

/// Answer to the question whether writes fit into a store with a limited number of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreeSpace {
    /// The store has room for the writes.
    Enough,
    /// The store has room for the writes if their command first removes expired entries (see
    /// [`Action::making_room`]).
    AfterRemovals,
    /// The store has no room for the writes, even without the expired entries.
    None,
}

impl StateMachine {
    /// Returns an empty state machine.
    ///
    /// `epoch` must be a random number: it distinguishes versions from those of other state machines.
    #[must_use]
    pub fn new(epoch: u64) -> Self {
        Self::beginning(epoch, UnixMillis::default())
    }

    /// Returns an empty state machine that starts at the given log time.
    ///
    /// Log time is the clock of a state machine: the greatest timestamp of all executed commands.
    #[must_use]
    pub fn beginning(epoch: u64, log_time: UnixMillis) -> Self {
        Self {
            epoch,
            revision: 0,
            log_time,
            entries: Entries::default(),
            sessions: Sessions::default(),
            history: History::default(),
        }
    }

    /// Executes the command at `index` of the log. `stamp` is the leader's clock when it proposed the
    /// command.
    ///
    /// A retried command of a client session is not executed again; it gets the original reply. Each
    /// write takes O(log n).
    pub fn apply(&mut self, index: u64, stamp: UnixMillis, command: &Command) -> ApplyResult {
        // The clock of a new leader may be slow, but log time never goes back.
        self.log_time = self.log_time.max(stamp);
        let Some(session) = command.session else {
            return self.execute(index, &command.action);
        };

        // A client sends a command again if it has received no reply. The session detects this, so
        // that the command is executed only once.
        match self.sessions.admit(index, session) {
            Admission::Execute => {
                let outcome = self.execute(index, &command.action);
                let execution = Execution { index, log_time: self.log_time };
                self.sessions.record(session, Executed { execution, reply: outcome.reply.clone() });
                outcome
            }
            Admission::Repeat(Executed { execution, reply }) => {
                ApplyResult { reply, change: None, repeats: Some(execution) }
            }
            Admission::Refuse(reason) => ApplyResult::rejected(Rejection { reason, index: None }),
        }
    }

    /// Executes an action, or rejects it if one of its conditions does not hold. All its changes get one
    /// revision.
    fn execute(&mut self, index: u64, action: &Action) -> ApplyResult {
        // All conditions are checked before the first write, so a transaction changes everything or
        // nothing.
        if let Some(refusal) = self.refusal(action, self.log_time) {
            return ApplyResult::rejected(refusal);
        }

        // Each change adds an event for watchers. `Advance` only removes expired entries.
        let mut events = if action.removes_expired() { self.remove_expired() } else { Vec::new() };
        let reply = match action {
            Action::Write { write, .. } => {
                CommandResult::Written(self.execute_write(write, &mut events))
            }
            Action::Transact { writes, .. } => {
                let written = writes.iter().map(|write| self.execute_write(write, &mut events));
                CommandResult::Transacted(written.collect())
            }
            Action::Advance => CommandResult::Advanced(events.len()),
            Action::OpenSession => {
                let id = SessionId { epoch: self.epoch, index };
                self.sessions.open(id);
                CommandResult::SessionOpened(id)
            }
        };
        ApplyResult::new(reply, self.commit(events))
    }

    /// Returns the rejection that an action would get at `now`, or None if its conditions hold.
    #[must_use]
    pub fn refusal(&self, action: &Action, now: UnixMillis) -> Option<Rejection> {
        let is_transaction = matches!(action, Action::Transact { .. });
        for (number, write) in (1..).zip(action.writes()) {
            if let Err(reason) = self.check_condition(write, now) {
                // Only the client of a transaction needs to know which of its writes failed.
                let index = is_transaction.then_some(number);
                return Some(Rejection { reason, index });
            }
        }
        None
    }

    /// Returns an error if the condition of a write does not hold at `now`.
    fn check_condition(&self, write: &Write, now: UnixMillis) -> Result<(), RejectionReason> {
        // An expired entry counts as absent, even if it has not been removed yet.
        let current_version = || self.live_record(write.key(), now).map(|record| record.version);
        match write.condition() {
            Condition::None => Ok(()),
            Condition::Absent => match current_version() {
                None => Ok(()),
                Some(version) => Err(RejectionReason::Exists(version)),
            },
            Condition::Version(wanted) => match current_version() {
                None => Err(RejectionReason::Absent),
                Some(version) if version == wanted => Ok(()),
                Some(version) => Err(RejectionReason::OtherVersion(version)),
            },
        }
    }

    /// Removes expired entries and returns an event for each of them.
    ///
    /// One command removes at most [`REMOVALS_MAX`] entries, so it does not delay others for long.
    fn remove_expired(&mut self) -> Vec<KeyEvent> {
        let expired = self.entries.expired(self.log_time).take(REMOVALS_MAX);
        let keys: Vec<_> = expired.cloned().collect();
        for key in &keys {
            self.entries.remove(key);
        }
        keys.into_iter().map(|key| KeyEvent::removal(EventKind::Expire, key)).collect()
    }

    /// Executes a write whose condition holds, and adds an event for each change.
    fn execute_write(&mut self, write: &Write, events: &mut Vec<KeyEvent>) -> WriteResult {
        match write {
            Write::Check { .. } => WriteResult::Checked,
            Write::Delete { key, .. } => WriteResult::Deleted(self.delete(key, events)),
            Write::Put { key, value, ttl, .. } => {
                // Log time is the same on all replicas, so they all compute the same deadline.
                let deadline = ttl.map(|ttl| self.log_time.after(ttl.as_ms()));
                // `commit` will create this revision after all writes of the command.
                let version = Version::Numbered { epoch: self.epoch, revision: self.revision + 1 };
                // The copy of the value does not keep the rest of the received message in memory.
                let record = Record::new(key, value.detached(), version, deadline);
                self.put(key, Arc::new(record), events);
                WriteResult::Put { version, deadline }
            }
        }
    }

    /// Sets the record of a key, and adds an event for watchers.
    ///
    /// If the key has an expired record, watchers first get an event that it has expired.
    fn put(&mut self, key: &QualifiedKey, record: Arc<Record>, events: &mut Vec<KeyEvent>) {
        let replaced = self.entries.insert(key, Arc::clone(&record));
        if replaced.is_some_and(|replaced| !replaced.is_live(self.log_time)) {
            events.push(KeyEvent::removal(EventKind::Expire, key.clone()));
        }
        events.push(KeyEvent::put(key.clone(), record));
    }

    /// Deletes a key and adds an event for watchers. Returns false if the key is absent.
    fn delete(&mut self, key: &QualifiedKey, events: &mut Vec<KeyEvent>) -> bool {
        if self.live_record(key, self.log_time).is_none() {
            return false;
        }
        self.entries.remove(key);
        events.push(KeyEvent::removal(EventKind::Delete, key.clone()));
        true
    }

    /// Returns the record of a key, or None if the key is absent or has expired at `now`.
    fn live_record<K: Comparable<QualifiedKey>>(
        &self,
        key: &K,
        now: UnixMillis,
    ) -> Option<&Arc<Record>> {
        let now = now.max(self.log_time);
        self.entries.get(key).filter(|record| record.is_live(now))
    }

    /// Records the changes of a command as a new revision. Returns None if it changed no entry.
    fn commit(&mut self, events: Vec<KeyEvent>) -> Option<RevisionChange> {
        if events.is_empty() {
            return None;
        }
        self.revision += 1;
        let change = RevisionChange { revision: self.revision, events: events.into() };
        self.history.push(change.clone());
        Some(change)
    }
}

/// Methods for reads. `now` is the reader's clock, which decides whether an entry has expired.
///
/// If that clock is slow, the greatest timestamp of all executed commands counts instead.
impl StateMachine {
    /// Returns the record of a key, or None if the key is absent or has expired.
    #[must_use]
    pub fn get(&self, key: KeyRef<'_>, now: UnixMillis) -> Option<&Arc<Record>> {
        self.live_record(&key, now)
    }

    /// Returns one page of the entries of a keyspace, in key order.
    #[must_use]
    pub fn list(&self, keyspace: &str, query: &ListQuery, now: UnixMillis) -> MachinePage {
        self.list_where(keyspace, query, now, |_| true)
    }

    /// Returns one page of the entries whose key passes the filter `is_visible`.
    ///
    /// Other entries don't count towards the length of the page, so the result does not reveal them.
    #[must_use]
    pub fn list_where(
        &self,
        keyspace: &str,
        query: &ListQuery,
        now: UnixMillis,
        is_visible: impl Fn(&str) -> bool,
    ) -> MachinePage {
        // Commands use the log time, the latest timestamp of any command, to decide whether an
        // entry has expired. Such an entry must not reappear for a reader whose clock is slow.
        let now = now.max(self.log_time);
        let query = PageQuery { keyspace, query };

        // Expired entries may still be in the map. They get None as their data, and `fill` skips
        // them.
        let entries = self.entries.range(query.start()).map(|(key, record)| {
            let data = if record.is_live(now) { Some((key, record)) } else { None };
            (key.as_str(), data)
        });

        // `fill` collects the entries whose key passes `is_visible`, until the page is full. The
        // closure converts an entry to an item of the page, and also returns the size of its value,
        // because the size of a page in bytes is limited.
        query.fill(entries, is_visible, |(key, record)| {
            let value_bytes = record.value.len();
            (key.clone(), Arc::clone(record), value_bytes)
        })
    }

    /// Returns whether the writes fit into a store of at most `entries_max` entries.
    #[must_use]
    pub fn room_for(&self, writes: &[Write], entries_max: usize, now: UnixMillis) -> FreeSpace {
        let now = now.max(self.log_time);

        // An expired entry occupies space until it is removed. Overwriting it needs no further
        // space, and deleting it has no effect, because it counts as absent.
        let mut added = 0;
        let mut removed = 0;
        for write in writes {
            let record = self.entries.get(write.key());
            match write {
                Write::Put { .. } if record.is_none() => added += 1,
                Write::Delete { .. } if record.is_some_and(|record| record.is_live(now)) => {
                    removed += 1;
                }
                Write::Put { .. } | Write::Delete { .. } | Write::Check { .. } => {}
            }
        }
        if added == 0 {
            return FreeSpace::Enough;
        }

        let entries_after = (self.entries.len() + added).saturating_sub(removed);
        let excess = entries_after.saturating_sub(entries_max);
        if excess == 0 {
            FreeSpace::Enough
        } else if self.can_remove_expired(excess, writes, now) {
            FreeSpace::AfterRemovals
        } else {
            FreeSpace::None
        }
    }

    /// Returns whether the removal of expired entries makes room for `count` new entries.
    fn can_remove_expired(&self, count: usize, writes: &[Write], now: UnixMillis) -> bool {
        // An expired entry frees no space if one of the writes sets its key again.
        let is_put = |key: &QualifiedKey| {
            writes.iter().any(|write| matches!(write, Write::Put { .. }) && write.key() == key)
        };
        let expired = self.entries.expired(now).take(REMOVALS_MAX);
        let freed = expired.filter(|key| !is_put(key));
        freed.take(count).count() == count
    }

    /// Returns the changes after a revision, oldest first.
    ///
    /// Returns None if some of them are no longer in memory. A watcher then has to read all entries.
    pub fn changes_after(
        &self,
        revision: u64,
    ) -> Option<impl ExactSizeIterator<Item = &RevisionChange>> {
        self.history.after_revision(revision)
    }

    /// Returns the earliest time at which an entry expires, or None if no entry has a deadline.
    ///
    /// The time is in the past if an entry has expired but was not removed yet.
    #[must_use]
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        self.entries.next_deadline()
    }

    /// Returns the random number that is part of all versions of this state machine.
    ///
    /// It distinguishes them from versions before a restore.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the number of commands that have changed an entry.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the greatest timestamp of all applied commands.
    #[must_use]
    pub const fn log_time(&self) -> UnixMillis {
        self.log_time
    }

    /// Returns the number of entries, including expired entries that have not been removed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of entries with a deadline.
    #[must_use]
    pub fn expiring_len(&self) -> usize {
        self.entries.expiring_len()
    }

    /// Returns the number of client sessions.
    #[must_use]
    pub fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the digest of the whole state. Each part updates its digest with every change, so this
    /// takes constant time.
    #[must_use]
    pub fn digest(&self) -> Digest {
        // The entries, the sessions and the history update their digests with every change. Only
        // these four numbers are hashed here.
        let mut writer = Writer::with_capacity(40);
        writer.fixed(self.epoch);
        writer.fixed(self.revision);
        writer.fixed(self.log_time.0);
        writer.fixed(self.history.compacted());

        Digest::of(NUMBERS_HASH_SEED, writer.as_slice())
            .plus(self.entries.digest())
            .plus(self.sessions.digest())
            .plus(self.history.digest())
    }

    /// Computes the digest from scratch, to check [`StateMachine::digest`]. Takes O(n).
    #[must_use]
    pub fn recomputed_digest(&self) -> Digest {
        // Each change updates the digest. To find mistakes, compute all hashes again for a copy.
        let mut entries = Entries::default();
        for (key, record) in self.entries.iter() {
            let record = Record::new(key, record.value.clone(), record.version, record.deadline);
            entries.insert(key, Arc::new(record));
        }

        let mut sessions = Sessions::default();
        for (id, session) in self.sessions.iter() {
            sessions.insert(*id, session.as_ref().clone());
        }

        let mut history = History::after(self.history.compacted());
        for change in self.history.iter() {
            history.push(change.clone());
        }

        Self { entries, sessions, history, ..*self }.digest()
    }
}

impl ApplyResult {
    const fn new(reply: CommandResult, change: Option<RevisionChange>) -> Self {
        Self { reply, change, repeats: None }
    }

    const fn rejected(refusal: Rejection) -> Self {
        Self::new(CommandResult::Refused(refusal), None)
    }
}
