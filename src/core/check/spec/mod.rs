//! The sequential specification of a store: the result and the effect of each operation.
//!
//! A [`Spec`] is one ordered map. It favors simple code over speed, and often scans the whole map.
//! Tests compare the engine with it.
//!
//! The rules of a store:
//! 1. An expired entry counts as absent ([`Spec::entry`]).
//! 2. All conditions of a command are checked before it changes anything. If one fails, the command
//!    has no effect ([`Spec::commit`]).
//! 3. Each command that changes something creates one revision ([`Spec::commit`]).
//! 4. A put replaces the value, the version and the deadline of a key ([`Spec::commit`]).
//! 5. A page contains the first matching keys in bytewise order ([`Spec::list`]).
//! 6. A watch receives complete revisions in order, or an error if it starts at a revision that is
//!    too old ([`Spec::changes_after`]).
//!
//! Each operation takes the current time as an argument. Time never goes back: if the argument is
//! earlier than the last write, the time of the last write counts.
//!
//! These rules apply to the state machine of every store. [`Spec::put`], [`Spec::delete`] and
//! [`Spec::transact`] add the limits of a kind of store, which its [`Profile`] describes. Client
//! sessions have a [specification of their own](super::session).
//!
//! ```
//! use plimsoll::check::spec::{FullKey, Profile, Spec};
//! use plimsoll::clock::UnixMillis;
//! use plimsoll::entry::{Condition, Key, PutOptions, Ttl};
//! use plimsoll::keyspace::Keyspace;
//!
//! let name: FullKey = (Keyspace::new("locks")?, Key::new("job-1")?);
//! let create = PutOptions { ttl: Ttl::from_ms(500)?, condition: Condition::Absent };
//! let mut spec = Spec::new(Profile::MACHINE, 1);
//! assert!(spec.put(UnixMillis(0), &name, "me".into(), create).is_ok());
//! assert!(spec.put(UnixMillis(499), &name, "you".into(), create).is_err());
//! assert!(spec.put(UnixMillis(500), &name, "you".into(), create).is_ok());
//! # Ok::<(), plimsoll::error::Error>(())
//! ```

mod store;
mod types;

use std::collections::{BTreeMap, VecDeque};

use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Condition, Entry, Event, EventKind, Key, ListQuery, Operation, OperationResult, Page, Version,
};
use crate::core::types::error::ErrorKind;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{
    HISTORY_BYTES_MAX, HISTORY_REVISIONS_MAX, PAGE_BYTES_MAX, REMOVALS_MAX, limit,
};
use crate::core::types::value::{Encoded, Value};

pub use types::{FullKey, Profile, Rejection, Revision};

/// A simple model of a store. Several stores can share it, if each has a keyspace of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    profile: Profile,
    /// Random number that is part of each version. A restore from a backup changes it.
    epoch: u64,
    /// Number of the newest revision. Each command that changes an entry creates one.
    revision: u64,
    /// Time of the last write.
    time: UnixMillis,
    /// All entries, including expired ones that are not removed yet.
    entries: BTreeMap<FullKey, StoredEntry>,
    /// The newest revisions, oldest first, for watches. The oldest ones are removed when the limits
    /// are exceeded.
    history: VecDeque<Revision>,
    history_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredEntry {
    value: Value,
    version: Version,
    /// Time from which the entry counts as absent. None if it never expires.
    deadline: Option<UnixMillis>,
}

impl StoredEntry {
    fn is_expired(&self, now: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    fn to_entry(&self, key: &Key) -> Entry {
        Entry {
            key: key.clone(),
            value: self.value.clone(),
            version: self.version,
            expires_at: self.deadline,
        }
    }
}

impl Spec {
    /// Creates an empty store.
    #[must_use]
    pub const fn new(profile: Profile, epoch: u64) -> Self {
        Self {
            profile,
            epoch,
            revision: 0,
            time: UnixMillis(0),
            entries: BTreeMap::new(),
            history: VecDeque::new(),
            history_bytes: 0,
        }
    }

    /// Returns the entry of a key, or None if the key is absent or expired.
    #[must_use]
    pub fn entry(&self, now: UnixMillis, full_key: &FullKey) -> Option<Entry> {
        let now = self.time.max(now);
        let (_, key) = full_key;
        let stored = self.entries.get(full_key)?;
        if stored.is_expired(now) {
            return None;
        }
        Some(stored.to_entry(key))
    }

    /// Returns one page of the entries that a query selects in a keyspace.
    #[must_use]
    pub fn list(&self, now: UnixMillis, keyspace: &Keyspace, query: &ListQuery) -> Page {
        let mut page = Page::default();
        let mut page_bytes = 0;
        // The map is sorted, so the keys come in bytewise order.
        for full_key in self.entries.keys() {
            let (entry_keyspace, key) = full_key;
            let key_bytes = key.as_str().as_bytes();
            let is_match = entry_keyspace == keyspace
                && key_bytes.starts_with(&query.prefix)
                && key_bytes > query.after.as_slice();
            if !is_match {
                continue;
            }
            // Skip expired entries.
            let Some(entry) = self.entry(now, full_key) else { continue };

            let is_page_full =
                page.items.len() == query.items_max() || page_bytes >= PAGE_BYTES_MAX;
            if is_page_full {
                page.has_more = true;
                break;
            }

            page_bytes += key_bytes.len() + encoded_bytes(&entry.value);
            page.cursor = key.to_string();
            page.items.push(entry);
        }
        page
    }

    /// Executes a command: all operations if all conditions hold, otherwise none.
    ///
    /// If `remove_expired` is true, the command first removes expired entries, as a full store
    /// must. All changes of the command together form one revision.
    ///
    /// # Errors
    /// The error of the first operation whose condition fails, with the position of the operation.
    pub fn commit(
        &mut self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
        remove_expired: bool,
    ) -> Result<Vec<OperationResult>, Rejection> {
        // Time never goes back, so `now` is at least the time of the last write.
        let now = self.advance_time(now);

        // Check all conditions before the first change, so that a failed command changes nothing.
        self.check_conditions(now, keyspace, operations)?;

        // All entries that the command writes get the same version.
        let mut events = if remove_expired { self.expire_entries(now) } else { Vec::new() };
        let version = self.next_version();
        let mut results = Vec::new();
        for operation in operations {
            let full_key = (keyspace.clone(), operation.key().clone());
            results.push(self.execute(now, full_key, operation, version, &mut events));
        }
        self.add_revision(events);
        Ok(results)
    }

    /// Checks the conditions of all operations. Returns the error of the first one that fails.
    fn check_conditions(
        &self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
    ) -> Result<(), Rejection> {
        for (number, operation) in (1..).zip(operations) {
            let full_key = (keyspace.clone(), operation.key().clone());
            let current = self.entry(now, &full_key).map(|entry| entry.version);
            if let Err(rejection) = check_condition(operation.condition(), current) {
                return Err(rejection.at_operation(number));
            }
        }
        Ok(())
    }

    /// Executes one operation of a command, and adds its changes to the events of the command.
    fn execute(
        &mut self,
        now: UnixMillis,
        full_key: FullKey,
        operation: &Operation,
        version: Version,
        events: &mut Vec<(Keyspace, Event)>,
    ) -> OperationResult {
        match operation {
            Operation::Check { .. } => OperationResult::Checked,
            Operation::Delete { .. } => {
                let was_present = self.entry(now, &full_key).is_some();
                if was_present {
                    self.entries.remove(&full_key);
                    events.push(removal_event(EventKind::Delete, full_key));
                }
                OperationResult::Deleted(was_present)
            }
            Operation::Put { value, options, .. } => {
                let deadline = options.ttl.map(|ttl| now.after(ttl.ms_from(now)));
                let stored = StoredEntry { value: value.clone(), version, deadline };
                let entry = stored.to_entry(operation.key());

                // If the replaced entry had expired, watches see its expiry before the new entry.
                let replaced = self.entries.insert(full_key.clone(), stored);
                if replaced.is_some_and(|replaced| replaced.is_expired(now)) {
                    events.push(removal_event(EventKind::Expire, full_key.clone()));
                }
                let (keyspace, key) = full_key;
                let put = Event { kind: EventKind::Put, key, entry: Some(entry.clone()) };
                events.push((keyspace, put));
                OperationResult::Put(entry)
            }
        }
    }

    /// Removes up to [`REMOVALS_MAX`] expired entries, and returns their number.
    ///
    /// The removals together form one revision.
    pub fn remove_expired(&mut self, now: UnixMillis) -> usize {
        let now = self.advance_time(now);
        let events = self.expire_entries(now);
        let removed = events.len();
        self.add_revision(events);
        removed
    }

    /// Removes the expired entries with the earliest deadlines, at most [`REMOVALS_MAX`]. Returns
    /// an event for each removed entry.
    fn expire_entries(&mut self, now: UnixMillis) -> Vec<(Keyspace, Event)> {
        let mut expired: Vec<(Option<UnixMillis>, FullKey)> = Vec::new();
        for (full_key, stored) in &self.entries {
            if stored.is_expired(now) {
                expired.push((stored.deadline, full_key.clone()));
            }
        }

        // A limit keeps a command short, even if many entries expire at the same time.
        expired.sort();
        expired.truncate(limit!(REMOVALS_MAX));

        let mut events = Vec::new();
        for (_, full_key) in expired {
            self.entries.remove(&full_key);
            events.push(removal_event(EventKind::Expire, full_key));
        }
        events
    }

    /// Models a restore from a backup, which begins a new epoch.
    ///
    /// Entries keep their versions. Watches cannot continue from a revision of the old epoch.
    pub fn restore(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.history.clear();
        self.history_bytes = 0;
    }

    /// Advances the time of the store to `now`, unless the store has a later time already. Returns
    /// the resulting time.
    pub fn advance_time(&mut self, now: UnixMillis) -> UnixMillis {
        self.time = self.time.max(now);
        self.time
    }

    /// Numbers the events of a command as the next revision. Does nothing if there are no events.
    fn add_revision(&mut self, events: Vec<(Keyspace, Event)>) {
        if events.is_empty() {
            return;
        }
        self.revision += 1;
        let revision = Revision { number: self.revision, events };
        self.history_bytes += revision_bytes(&revision);
        self.history.push_back(revision);

        // Only the newest revisions stay in memory, for watches that continue after one of them.
        while self.history.len() > limit!(HISTORY_REVISIONS_MAX)
            || self.history_bytes > limit!(HISTORY_BYTES_MAX)
        {
            let oldest = self.history.pop_front().expect("a history above its limit is not empty");
            self.history_bytes -= revision_bytes(&oldest);
        }
    }

    /// Returns the changes that a watch receives if it resumes after `version`.
    ///
    /// # Errors
    /// `INVALID` if the store no longer has all of these revisions, or if the version does not
    /// belong to the current epoch.
    pub fn changes_after(&self, version: Version) -> Result<Vec<Revision>, Rejection> {
        let invalid = Rejection::new(ErrorKind::Invalid);
        let Version::Numbered { epoch, revision } = version else { return Err(invalid) };
        if epoch != self.epoch || revision > self.revision {
            return Err(invalid);
        }

        // The history contains only the newest revisions.
        let count = (self.revision - revision) as usize;
        if count > self.history.len() {
            return Err(invalid);
        }
        let first = self.history.len() - count;
        Ok(self.history.iter().skip(first).cloned().collect())
    }

    /// Returns the number of entries that have not expired.
    #[must_use]
    pub fn live(&self, now: UnixMillis) -> usize {
        self.entries.keys().filter(|full_key| self.entry(now, full_key).is_some()).count()
    }

    /// Returns the number of entries in memory, including expired ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if there are no entries in memory.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the deadlines of all entries in memory, earliest first.
    #[must_use]
    pub fn deadlines(&self) -> Vec<UnixMillis> {
        let mut deadlines: Vec<_> =
            self.entries.values().filter_map(|stored| stored.deadline).collect();
        deadlines.sort();
        deadlines
    }

    /// Returns the features and limits of the store.
    #[must_use]
    pub const fn profile(&self) -> Profile {
        self.profile
    }

    /// Returns the number of the newest revision.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the time of the last write.
    #[must_use]
    pub const fn time(&self) -> UnixMillis {
        self.time
    }

    /// Returns the epoch: the part of each version that changes with a restore from a backup.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the version for the entries that the next command writes.
    fn next_version(&self) -> Version {
        if !self.profile.versioned {
            return Version::Unversioned;
        }
        Version::Numbered { epoch: self.epoch, revision: self.revision + 1 }
    }
}

/// Checks a condition. `current` is the version of the key, or None if the key is absent.
fn check_condition(condition: Condition, current: Option<Version>) -> Result<(), Rejection> {
    let kind = match (condition, current) {
        (Condition::None, _) | (Condition::Absent, None) => return Ok(()),
        (Condition::Version(required), Some(version)) if required == version => return Ok(()),
        (Condition::Absent, Some(_)) => ErrorKind::AlreadyExists,
        (Condition::Version(_), None) => ErrorKind::NotFound,
        (Condition::Version(_), Some(_)) => ErrorKind::Conflict,
    };
    Err(Rejection { current, ..Rejection::new(kind) })
}

/// Returns the event for an entry that was deleted or has expired.
fn removal_event(kind: EventKind, (keyspace, key): FullKey) -> (Keyspace, Event) {
    (keyspace, Event { kind, key, entry: None })
}

/// Returns the size of a revision that counts towards [`HISTORY_BYTES_MAX`].
fn revision_bytes(revision: &Revision) -> usize {
    let mut bytes = 0;
    for (keyspace, event) in &revision.events {
        // The engine stores the keyspace, a separator and the key.
        bytes += keyspace.as_str().len() + 1 + event.key.as_str().len();
        bytes += event.entry.as_ref().map_or(0, |entry| encoded_bytes(&entry.value));
    }
    bytes
}

/// Returns the encoded size of a value in bytes. Size limits count these bytes.
pub(super) fn encoded_bytes(value: &Value) -> usize {
    Encoded::new(value).expect("values are validated when they enter the engine").len()
}
