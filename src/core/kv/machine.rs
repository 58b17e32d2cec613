//! [`StateMachine`] and the execution of commands.
//!
//! [`StateMachine::apply`] takes these steps:
//! 1. It advances log time to the command's timestamp.
//! 2. It asks the client's session whether the command is new. A retry gets the cached result, and
//!    other writes with the same number are rejected.
//! 3. It checks all conditions, and rejects the command if one of them fails.
//! 4. It executes the writes. Each change of a key produces an event for watchers.
//! 5. It records the events in the history, as one new revision.

use std::sync::Arc;

use super::command::{
    Action, Command, CommandResult, Execution, Rejection, RejectionReason, SessionId, SessionStamp,
    Write, WriteResult,
};
use super::digest::{Digest, ElementKind};
use super::entries::Entries;
use super::history::{History, KeyEvent, RevisionChange};
use super::key::QualifiedKey;
use super::packed::Packed;
use super::record::Record;
use super::self_check::{Summary, check_command};
use super::session::{Admission, CachedResult, Sessions};
use super::wire::{NEWEST_FORMAT, SHAPES_FORMAT};
use super::writes_hash::WritesHash;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::Writer;
use crate::core::types::entry::{Condition, EventKind, Version};
use crate::core::types::increment::Increment;
use crate::core::types::invariant::{checks_itself, is_under_test};
use crate::core::types::limits::{REMOVALS_MAX, limit, reaches};
use crate::core::types::value::Encoded;

/// Replicated key-value state machine. Cloning takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine {
    pub(super) epoch: u64,
    pub(super) revision: u64,
    pub(super) log_time: UnixMillis,
    pub(super) format: u8,
    /// Log index of the first switch of the format, or None in version 1.
    pub(super) switched_at: Option<u64>,
    pub(super) entries: Entries,
    pub(super) sessions: Sessions,
    pub(super) history: History,
}

/// Result of [`StateMachine::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// Result for the client that sent the command.
    pub reply: CommandResult,
    /// Entries that the command has changed, for delivery to watchers. None if it changed no entry.
    pub change: Option<RevisionChange>,
    /// If the command is a retry, the log index and time of the execution that it repeats.
    ///
    /// A retry is not executed again, and gets the cached result of that execution.
    pub repeats: Option<Execution>,
}

impl StateMachine {
    /// Creates an empty state machine.
    ///
    /// `epoch` must be a random number. It becomes part of each entry's version, so that versions
    /// from two different state machines never match.
    #[must_use]
    pub fn new(epoch: u64) -> Self {
        Self::with_log_time(epoch, UnixMillis::default())
    }

    /// Creates an empty state machine whose clock starts at `log_time`.
    ///
    /// The clock then follows the timestamps of the applied commands. `epoch` must be a random
    /// number, which identifies this state machine.
    #[must_use]
    pub fn with_log_time(epoch: u64, log_time: UnixMillis) -> Self {
        Self {
            epoch,
            revision: 0,
            log_time,
            format: NEWEST_FORMAT,
            switched_at: Some(0),
            entries: Entries::default(),
            sessions: Sessions::default(),
            history: History::default(),
        }
    }

    /// Applies a command from the Raft log. `index` is its log index, and `stamp` is the leader's
    /// timestamp for it.
    ///
    /// A retried command of a client session is not executed again, and gets the original result.
    pub fn apply(&mut self, index: u64, stamp: UnixMillis, command: &Command) -> ApplyResult {
        let before = (is_under_test() && checks_itself()).then(|| self.summary());

        // The clock of a new leader may be slow, but log time never goes back.
        self.log_time = self.log_time.max(stamp);

        let result = match command.session {
            Some(session) => self.execute_once(index, session, &command.action),
            None => self.execute(index, &command.action),
        };
        if let Some(before) = before {
            check_command(before, self.summary(), &result.reply, result.repeats.is_some());
        }
        result
    }

    const fn summary(&self) -> Summary {
        Summary { log_time: self.log_time, revision: self.revision, entries: self.entries.digest() }
    }

    /// Executes a client's action at most once. A retry gets the cached result of the first execution.
    ///
    /// Rejects the action if its session or sequence number is invalid.
    fn execute_once(&mut self, index: u64, session: SessionStamp, action: &Action) -> ApplyResult {
        // Earlier releases removed shapes before the switch, so two copies of a write may differ in them.
        let writes_hash = self.switched_at.map(|switched_at| {
            let compares_shapes = session.session.index > switched_at;
            WritesHash::new(action.writes(), compares_shapes)
        });
        match self.sessions.admit(index, session) {
            Admission::Execute => {
                let applied = self.execute(index, action);

                // Cache the result, in case the client retries the command.
                let execution = Execution { index, log_time: self.log_time };
                let cached = CachedResult { execution, result: applied.reply.clone(), writes_hash };
                self.sessions.cache_result(session, cached);
                applied
            }
            Admission::Duplicate(cached)
                if writes_hash
                    .zip(cached.writes_hash)
                    .is_some_and(|(it, first)| !it.repeats(first)) =>
            {
                ApplyResult::rejected(Rejection::NUMBER_OF_OTHER_WRITES)
            }
            Admission::Duplicate(cached) => ApplyResult::duplicate(cached),
            Admission::Reject(reason) => {
                ApplyResult::rejected(Rejection::for_whole_command(reason))
            }
        }
    }

    /// Executes an action atomically, or rejects it if one of its conditions does not hold.
    fn execute(&mut self, index: u64, action: &Action) -> ApplyResult {
        // Check all conditions before the first write, so a transaction is all or nothing.
        if let Some(rejection) = self.rejection(action, self.log_time) {
            return ApplyResult::rejected(rejection);
        }

        // Some actions first remove expired entries. Each changed key yields an event for watchers.
        let mut events = if action.removes_expired() { self.remove_expired() } else { Vec::new() };
        let expired_count = events.len();

        let result = match action {
            Action::Write { .. } if let Some((key, increment)) = action.increment() => {
                self.execute_increment(key, increment, &mut events)
            }
            Action::Write { write, .. } => {
                CommandResult::Written(self.execute_write(write, &mut events))
            }
            Action::Transact { writes, .. } => {
                let results = writes.iter().map(|write| self.execute_write(write, &mut events));
                CommandResult::Transacted(results.collect())
            }
            // This action only advances the clock, so that entries expire.
            Action::Advance => CommandResult::Advanced(expired_count),
            Action::OpenSession => {
                let id = SessionId { epoch: self.epoch, index };
                self.sessions.open(id);
                CommandResult::SessionOpened(id)
            }
        };
        ApplyResult::new(result, self.record_revision(events))
    }

    /// Tests the preconditions of an action's writes, such as "the key is absent", without
    /// executing them.
    ///
    /// Returns the rejection for the first precondition that fails at time `now`, or None if all
    /// hold.
    #[must_use]
    pub fn rejection(&self, action: &Action, now: UnixMillis) -> Option<Rejection> {
        if let Some((key, increment)) = action.increment() {
            let entry = self.live_entry(key.as_bytes(), now)?;
            let reason = RejectionReason::Exists(entry.version());
            return sum(Some(entry), increment)
                .is_none()
                .then_some(Rejection { reason, index: None });
        }
        let is_transaction = matches!(action, Action::Transact { .. });
        for (position, write) in (1..).zip(action.writes()) {
            if let Err(reason) = self.check_condition(write, now) {
                // Only the client of a transaction needs to know which of its writes failed.
                let index = is_transaction.then_some(position);
                return Some(Rejection { reason, index });
            }
        }
        None
    }

    /// Returns an error if the condition of a write does not hold at `now`.
    fn check_condition(&self, write: &Write, now: UnixMillis) -> Result<(), RejectionReason> {
        // An expired entry counts as absent, even if it has not been removed yet.
        let current_version = || self.live_entry(write.key().as_bytes(), now).map(Packed::version);
        write.condition().check(current_version)
    }

    /// Removes expired entries and returns an event for each of them.
    ///
    /// Removes at most [`REMOVALS_MAX`] entries per call, so that the state machine is never busy
    /// for long.
    fn remove_expired(&mut self) -> Vec<KeyEvent> {
        let expired = self.entries.expired(self.log_time).take(limit!(REMOVALS_MAX));
        let keys: Vec<_> = expired.cloned().collect();
        reaches!(keys.len(), REMOVALS_MAX);
        for key in &keys {
            self.entries.remove(key);
        }
        keys.into_iter().map(|key| KeyEvent::removal(EventKind::Expire, key)).collect()
    }

    /// Executes a write without checking its condition, and adds its changes to `events` for watchers.
    fn execute_write(&mut self, write: &Write, events: &mut Vec<KeyEvent>) -> WriteResult {
        match write {
            // A check only has a condition, which the caller has already verified.
            Write::Check { .. } => WriteResult::Checked,
            Write::Delete { key, .. } => WriteResult::Deleted(self.delete(key, events)),
            Write::Put { key, value, ttl, .. } => {
                // Use the time from the log, so that every replica computes the same deadline.
                let ttl = ttl.map(|ttl| self.counted_from_log_time(ttl));
                let deadline = ttl.map(|ttl| self.log_time.after(ttl.as_ms()));
                let version = self.next_version();

                // Copy the value, because a slice would keep the whole network message in memory.
                let copied_value = value.detached();
                let record = Record::new(key, copied_value, version, deadline);
                self.put(key, Arc::new(record), events);
                WriteResult::Put { version, deadline }
            }
        }
    }

    /// Executes an increment that [`Self::rejection`] has passed.
    fn execute_increment(
        &mut self,
        key: &QualifiedKey,
        increment: Increment,
        events: &mut Vec<KeyEvent>,
    ) -> CommandResult {
        let counter = self.live_entry(key.as_bytes(), self.log_time);
        let sum = sum(counter, increment).expect("the increment has passed its check");
        let deadline = match counter.filter(|_| increment.keeps_deadline) {
            Some(counter) => counter.deadline(),
            None => {
                increment.ttl.map(|it| self.log_time.after(self.counted_from_log_time(it).as_ms()))
            }
        };
        let (value, version) = (Encoded::of_integer(sum), self.next_version());
        self.put(key, Arc::new(Record::new(key, value, version, deadline)), events);
        CommandResult::incremented(WriteResult::Put { version, deadline }, sum)
    }

    /// Returns the version that all puts of the currently executing command share.
    const fn next_version(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.revision + 1 }
    }

    /// Stores a record under a key, and adds a put event for watchers.
    ///
    /// If the replaced record had expired, an expire event precedes the put event.
    fn put(&mut self, key: &QualifiedKey, record: Arc<Record>, events: &mut Vec<KeyEvent>) {
        let replaced = self.entries.insert(key, Arc::clone(&record));
        if replaced.is_some_and(|replaced| !replaced.is_live(self.log_time)) {
            events.push(KeyEvent::removal(EventKind::Expire, key.clone()));
        }
        events.push(KeyEvent::put(key.clone(), record));
    }

    /// Deletes a key and adds an event for watchers. Returns false if the key is absent.
    fn delete(&mut self, key: &QualifiedKey, events: &mut Vec<KeyEvent>) -> bool {
        if self.live_entry(key.as_bytes(), self.log_time).is_none() {
            return false;
        }
        self.entries.remove(key);
        events.push(KeyEvent::removal(EventKind::Delete, key.clone()));
        true
    }

    /// Returns the entry of a key, or None if the key is absent or has expired at `now`.
    pub(super) fn live_entry(&self, key: &[u8], now: UnixMillis) -> Option<&Packed> {
        self.entries.get_live(key, now.max(self.log_time))
    }

    /// Records the changes of a command as a new revision. Returns None if it changed no entry.
    fn record_revision(&mut self, events: Vec<KeyEvent>) -> Option<RevisionChange> {
        if events.is_empty() {
            return None;
        }
        self.revision += 1;
        let change = RevisionChange { revision: self.revision, events: events.into() };
        self.history.push(change.clone());
        Some(change)
    }

    /// Moves what lies between deleted entries in memory. The state stays the same.
    #[cfg(any(feature = "node", feature = "store"))]
    pub(crate) fn defragment(&mut self) {
        self.history.move_keys();
    }

    /// Returns the earliest time at which an entry expires, or None if no entry has a deadline.
    ///
    /// The time is in the past if an entry has expired but was not removed yet.
    #[must_use]
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        self.entries.next_deadline()
    }

    /// Returns the epoch: a random id of this state machine, which is part of each entry's version.
    ///
    /// Restoring a backup picks a new epoch, so that later writes never reuse a version.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the current revision: the number of commands that have changed an entry.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the version of the last change. A watch after it continues from this state.
    #[cfg(any(feature = "node", feature = "store"))]
    pub(crate) const fn position(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.revision }
    }

    /// Returns the state machine's clock: the greatest timestamp of all applied commands.
    #[must_use]
    pub const fn log_time(&self) -> UnixMillis {
        self.log_time
    }

    /// Returns the number of entries, including expired entries that have not been removed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len() - usize::from(self.recorded_lag_ms().is_some())
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of entries that have an expiry time.
    #[must_use]
    pub fn expiring_len(&self) -> usize {
        self.entries.expiring_len()
    }

    /// Returns an estimate of the memory that the entries take in bytes, and their number.
    #[cfg(any(feature = "raft", feature = "store"))]
    pub(crate) fn data_size(&self) -> (u64, u64) {
        (self.entries.data_bytes, self.entries.len() as u64)
    }

    /// Returns a close estimate of [`StateMachine::snapshot_len`], in constant time.
    #[cfg(feature = "raft")]
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        (self.entries.encoded_len() + self.history.encoded_len() + 64 * self.sessions.len()) as u64
    }

    /// Returns true if a command would let the entries take more memory.
    #[cfg(feature = "raft")]
    pub(crate) fn grows_by(&self, command: &Command) -> bool {
        let mut put_bytes = command.action.put_bytes();
        if let Some((key, increment)) = command.action.increment()
            && let Some(counter) = self.live_entry(key.as_bytes(), self.log_time)
        {
            let Some(sum) = sum(Some(counter), increment).map(Encoded::of_integer) else {
                return false;
            };
            let expires = if increment.keeps_deadline {
                counter.deadline().is_some()
            } else {
                increment.ttl.is_some()
            };
            put_bytes = super::record::data_bytes(key.as_bytes().len(), sum.len(), expires);
        }
        let writes = command.action.writes().iter().filter(|it| !matches!(it, Write::Check { .. }));
        let replaced = writes.filter_map(|it| self.entries.get(it.key())).map(Packed::data_bytes);
        put_bytes > replaced.sum()
            && !command.session.is_some_and(|stamp| self.sessions.has_result(stamp))
    }

    /// Returns the number of client sessions.
    #[must_use]
    pub fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns a hash of the whole state, to compare replicas. Takes constant time.
    #[must_use]
    pub fn digest(&self) -> Digest {
        // Encode the scalar fields as fixed-width integers.
        let mut header = Writer::with_capacity(4 * size_of::<u64>());
        header.fixed(self.epoch);
        header.fixed(self.revision);
        header.fixed(self.log_time.0);
        header.fixed(self.history.compacted_revision());
        if let Some(index) = self.switched_at {
            header.fixed(index);
        }
        if self.format > SHAPES_FORMAT {
            header.byte(self.format);
        }

        let mut digest = Digest::for_element(ElementKind::MachineHeader, header.as_slice());
        digest.add_hash(self.entries.digest());
        digest.add_hash(self.sessions.digest());
        digest.add_hash(self.history.digest());
        digest
    }

    /// Computes the digest from scratch, to check [`StateMachine::digest`]. Takes O(n).
    #[must_use]
    pub fn recomputed_digest(&self) -> Digest {
        // Rebuild the entries, sessions and history from scratch, so that no cached hash is reused.
        let mut entries = Entries::default();
        for entry in self.entries.iter() {
            let (key, record) = (&entry.key(), entry.record());
            let record = Record::new(key, record.value.clone(), record.version, record.deadline);
            entries.insert(key, Arc::new(record));
        }

        let mut sessions = Sessions::default();
        for (id, session) in self.sessions.iter() {
            sessions.insert(*id, session.as_ref().clone());
        }

        let mut history = History::starting_after(self.history.compacted_revision());
        for change in self.history.iter() {
            history.push(change.clone());
        }

        Self { entries, sessions, history, ..*self }.digest()
    }
}

#[cfg(feature = "explore")]
impl StateMachine {
    /// Returns the entry of a key, even if it has expired.
    pub(crate) fn stored(&self, key: &QualifiedKey) -> Option<Arc<Record>> {
        self.entries.get(key).map(Packed::record)
    }

    pub(crate) fn deadlines(&self) -> impl Iterator<Item = UnixMillis> {
        self.entries.expired(UnixMillis(u64::MAX)).filter_map(|key| self.stored(key)?.deadline)
    }

    /// Replaces an entry without a revision, to imitate a stale replica or the renewals of a lock.
    pub(crate) fn imitate(&mut self, key: &QualifiedKey, record: Option<&Record>) {
        let Some(it) = record else { return self.entries.remove(key) };
        self.entries
            .insert(key, Arc::new(Record::new(key, it.value.clone(), it.version, it.deadline)));
    }
}

/// Returns the value of a counter after an increment, or None if it is no integer or would overflow.
fn sum(counter: Option<&Packed>, increment: Increment) -> Option<i64> {
    counter.map_or(Some(0), |it| it.unpack().value.as_integer())?.checked_add(increment.by)
}

impl Condition {
    /// Checks the condition against the version of the key's entry, which is None for an absent key.
    pub(crate) fn check(
        self,
        current_version: impl FnOnce() -> Option<Version>,
    ) -> Result<(), RejectionReason> {
        match self {
            Self::None => Ok(()),
            Self::Absent => match current_version() {
                None => Ok(()),
                Some(version) => Err(RejectionReason::Exists(version)),
            },
            Self::Version(required) => match current_version() {
                None => Err(RejectionReason::Absent),
                Some(version) if version == required => Ok(()),
                Some(version) => Err(RejectionReason::OtherVersion(version)),
            },
        }
    }
}

impl ApplyResult {
    const fn new(reply: CommandResult, change: Option<RevisionChange>) -> Self {
        Self { reply, change, repeats: None }
    }

    fn duplicate(cached: CachedResult) -> Self {
        Self { reply: cached.result, change: None, repeats: Some(cached.execution) }
    }

    const fn rejected(rejection: Rejection) -> Self {
        Self::new(CommandResult::Refused(rejection), None)
    }
}
