//! A fast replay of a history in log order.
//!
//! The replay follows the same rules as the [specification](crate::check::spec), but borrows keys
//! and values from the history and looks them up in indexes. `results` compares each result with
//! the recorded one. This code is not trusted: tests compare it with the specification, and the
//! [verifier](crate::check::certificate) uses only the specification.
//!
//! **Invariant:** `deadlines` contains exactly the stored entries that have a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::results::{
    Content, ExpectedResult, Mismatch, StoredEntry, check_page_end, describe_key_state,
    entry_matches, has_wrong_result_count, observation_matches, result_matches,
};
use crate::core::check::deliveries::CreatedRevision;
use crate::core::check::history::{
    Call, CallResult, LogPosition, Maintenance, MaintenanceKind, Request, ReturnValue,
    ShortVersion, Step,
};
use crate::core::check::operations::{Effect, OperationRef, failed_operation_index, operations_of};
use crate::core::check::spec::{Rejection, Revision, encoded_bytes};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Entry, Event, EventKind, Key, ListQuery, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::increment::Increment;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{PAGE_BYTES_MAX, REMOVALS_MAX, limit};

/// The checker's copy of the store, on which it executes the recorded calls again.
pub(super) struct Replay<'a> {
    /// The current epoch, which a restore from a backup changes. None before the first call.
    epoch: Option<u64>,
    /// Number of the newest revision. Each command that changes an entry creates one revision.
    revision: u64,
    /// Timestamp of the current log entry. It decides which entries have expired.
    time: UnixMillis,
    keyspaces: BTreeMap<&'a Keyspace, Entries<'a>>,
    /// Deadlines of all stored entries, earliest first.
    deadlines: BTreeSet<(UnixMillis, &'a Keyspace, &'a Key)>,
    /// Latest start time among the replayed calls.
    latest_call_start: u64,
    /// Changes that the current command has made so far.
    pending_changes: Vec<Change<'a>>,
    /// The changes of all commands so far. Empty unless `collects_revisions` is true.
    pub revisions: Vec<CreatedRevision>,
    /// Whether to fill `revisions`, which is needed only to check the results of watches.
    collects_revisions: bool,
}

/// The entries of a keyspace by key, including expired ones that are not removed yet.
type Entries<'a> = BTreeMap<&'a [u8], StoredEntry<'a>>;

/// The effect of executing one operation of a write.
struct Executed<'a> {
    expected: ExpectedResult<'a>,
    /// The entry that the operation replaced or deleted.
    old_entry: Option<StoredEntry<'a>>,
}

/// A put, delete or expiry of one key.
struct Change<'a> {
    kind: EventKind,
    keyspace: &'a Keyspace,
    key: &'a Key,
    /// The written entry, or None if the change removed an entry.
    written: Option<StoredEntry<'a>>,
}

impl<'a> Change<'a> {
    const fn put(keyspace: &'a Keyspace, written: StoredEntry<'a>) -> Self {
        Self { kind: EventKind::Put, keyspace, key: written.key, written: Some(written) }
    }

    const fn removal(kind: EventKind, keyspace: &'a Keyspace, key: &'a Key) -> Self {
        Self { kind, keyspace, key, written: None }
    }

    /// Returns the event that a watch of the key receives.
    fn to_event(&self) -> Event {
        let entry = self.written.map(|written| Entry {
            key: written.key.clone(),
            value: written.value().into_owned(),
            version: written.version,
            expires_at: written.deadline,
        });
        Event { kind: self.kind, key: self.key.clone(), entry }
    }
}

impl<'a> Replay<'a> {
    /// Creates a replay that starts with an empty store.
    pub const fn new(collects_revisions: bool) -> Self {
        Self {
            epoch: None,
            revision: 0,
            time: UnixMillis(0),
            keyspaces: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            latest_call_start: 0,
            pending_changes: Vec::new(),
            revisions: Vec::new(),
            collects_revisions,
        }
    }

    /// Replays a restore from a backup, or the removal of expired entries.
    pub fn replay_maintenance(
        &mut self,
        step: Step,
        maintenance: &Maintenance,
    ) -> Result<(), Mismatch> {
        let Maintenance { log_position, work } = *maintenance;

        // A restore from a backup begins a new epoch.
        if work == MaintenanceKind::Restore {
            self.epoch = Some(log_position.epoch);
        }
        self.advance_to(log_position)?;

        // When the store advances its clock, it removes the entries that have expired.
        if work == MaintenanceKind::Advance {
            self.remove_expired(step);
        }
        Ok(())
    }

    /// Executes a recorded call again, and compares the two results.
    pub fn replay_call(&mut self, step: Step, call: &'a Call) -> Result<(), Mismatch> {
        let log_position = call.log_position.expect("only calls with a log position are replayed");
        self.advance_to(log_position)?;
        self.latest_call_start = self.latest_call_start.max(call.called_at);

        match &call.request {
            Request::Get(key) | Request::Entry(key) => self.check_get(call, key),
            Request::Has(key) => self.check_has(call, key),
            Request::List(query) => self.check_list(call, query),
            Request::Put(_) if let Some((key, increment)) = call.request.increment() => {
                self.replay_increment(step, call, key, increment)
            }
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                self.replay_write(step, call)
            }
        }
    }

    /// Advances the clock to a log position. Fails if time goes back or the epoch differs.
    fn advance_to(&mut self, position: LogPosition) -> Result<(), Mismatch> {
        // The first log position determines the epoch in which the history starts.
        let epoch = *self.epoch.get_or_insert(position.epoch);
        if position.epoch != epoch {
            return Err(Mismatch::new(format!(
                "the label at {position} has the epoch {:x}, but the epoch was {epoch:x}",
                position.epoch
            )));
        }

        if position.log_time < self.time {
            return Err(Mismatch::new(format!(
                "log time went back from {} to {}",
                self.time.0, position.log_time.0
            )));
        }
        self.time = position.log_time;
        Ok(())
    }

    /// Removes up to [`REMOVALS_MAX`] expired entries, earliest deadline first.
    fn remove_expired(&mut self, step: Step) {
        while let Some(&(deadline, keyspace, key)) = self.deadlines.first()
            && deadline <= self.time
            && self.pending_changes.len() < limit!(REMOVALS_MAX)
        {
            self.deadlines.pop_first();
            self.entries_mut(keyspace).remove(key.as_str().as_bytes());
            self.pending_changes.push(Change::removal(EventKind::Expire, keyspace, key));
        }
        self.add_revision(step);
    }

    /// Checks that a read of one key returned the stored entry, or `NOT_FOUND` for an absent key.
    fn check_get(&self, call: &Call, key: &Key) -> Result<(), Mismatch> {
        let stored = self.live_entry(&call.keyspace, key);
        let is_correct = match (&call.outcome, stored) {
            (CallResult::Ok(ReturnValue::Entry(returned)), Some(stored)) => {
                observation_matches(returned, stored)
            }
            (CallResult::Failed(rejection), None) => {
                **rejection == Rejection::new(ErrorKind::NotFound)
            }
            _ => false,
        };
        if is_correct {
            return Ok(());
        }

        let returned_version = match &call.outcome {
            CallResult::Ok(ReturnValue::Entry(returned)) => Some(returned.version),
            _ => None,
        };
        Err(self.key_state_mismatch(call, key, stored, returned_version))
    }

    fn check_has(&self, call: &Call, key: &Key) -> Result<(), Mismatch> {
        let stored = self.live_entry(&call.keyspace, key);
        if call.outcome == CallResult::Ok(ReturnValue::Present(stored.is_some())) {
            return Ok(());
        }
        Err(self.key_state_mismatch(call, key, stored, None))
    }

    /// Checks that a `list` returned exactly the stored entries that its query selects.
    fn check_list(&self, call: &Call, query: &ListQuery) -> Result<(), Mismatch> {
        let CallResult::Ok(ReturnValue::Page(page)) = &call.outcome else {
            return Err(Mismatch::new(format!("call {} is a list without a page", call.id)));
        };

        // Compare the returned items with the stored entries, until the page is full.
        let mut items = page.items.iter();

        let mut page_bytes = 0;
        let mut has_more = false;
        for (item_count, stored) in self.matching_entries(&call.keyspace, query).enumerate() {
            if item_count == query.items_max() || page_bytes >= PAGE_BYTES_MAX {
                has_more = true;
                break;
            }
            let item = items.next();
            let is_correct = item.is_some_and(|item| entry_matches(item, stored));
            if !is_correct {
                // The explanation contains the returned version of this key, if the page has it.
                let same_key = item.filter(|item| item.key == *stored.key);
                let returned_version = same_key.map(|item| item.version);
                return Err(self.key_state_mismatch(
                    call,
                    stored.key,
                    Some(stored),
                    returned_version,
                ));
            }

            page_bytes += stored.key.as_str().len() + encoded_bytes(&stored.value());
        }

        // The returned page must end after the same key.
        if let Some(extra) = items.next() {
            return Err(self.extra_item_mismatch(call, extra));
        }
        check_page_end(call, page, has_more)
    }

    /// Returns the mismatch for a `list` result that contains an entry too many.
    fn extra_item_mismatch(&self, call: &Call, extra: &Entry) -> Mismatch {
        let stored = self.live_entry(&call.keyspace, &extra.key);
        let expected = if stored.is_some() { "not part of this page" } else { "absent" };
        self.mismatch(call, &extra.key, expected, stored, Some(extra.version))
    }

    /// Returns all entries that a `list` selects, in the order of their keys.
    fn matching_entries(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
    ) -> impl Iterator<Item = StoredEntry<'a>> {
        // Continue after the cursor of the previous page, but never start before the prefix.
        let ListQuery { prefix, after: cursor, .. } = query;
        let start = if !cursor.is_empty() && cursor >= prefix {
            Bound::Excluded(cursor.as_slice())
        } else {
            Bound::Included(prefix.as_slice())
        };

        let entries = self.keyspaces.get(keyspace).into_iter();
        entries
            .flat_map(move |entries| entries.range::<[u8], _>((start, Bound::Unbounded)))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(_, stored)| *stored)
            .filter(|stored| stored.is_live(self.time))
    }

    /// Executes a recorded put, delete or transaction again, and compares the two results.
    fn replay_write(&mut self, step: Step, call: &'a Call) -> Result<(), Mismatch> {
        // If a condition fails, the write must have failed too. Otherwise it must have succeeded.
        if let Some((key, expected)) = self.first_failed_condition(call) {
            return self.check_failure(call, key, &expected);
        }
        if let CallResult::Failed(rejection) = &call.outcome {
            return Err(self.unexpected_failure_mismatch(call, rejection));
        }
        self.execute(step, call)
    }

    fn replay_increment(
        &mut self,
        written_by: Step,
        call: &'a Call,
        key: &'a Key,
        increment: Increment,
    ) -> Result<(), Mismatch> {
        let counter = self.live_entry(&call.keyspace, key);
        let count = counter.map_or(Some(0), |counter| counter.value().as_integer());
        let Some(content) = count.and_then(|it| it.checked_add(increment.by)).map(Content::Sum)
        else {
            let (kind, current) = (ErrorKind::AlreadyExists, counter.map(|it| it.version));
            return self.check_failure(call, key, &Rejection { kind, current, index: None });
        };
        let deadline = match counter {
            Some(counter) if increment.keeps_deadline => counter.deadline,
            _ => increment.ttl.map(|it| self.time.after(it.ms_from(self.time))),
        };
        let sum = StoredEntry { key, content, version: self.next_version(), deadline, written_by };
        if !result_matches(call, 0, ExpectedResult::Put(sum)) {
            return Err(self.key_state_mismatch(call, key, counter, call.created_version()));
        }
        self.put(&call.keyspace, sum);
        self.add_revision(written_by);
        Ok(())
    }

    const fn next_version(&self) -> Version {
        Version::Numbered { epoch: self.current_epoch(), revision: self.revision + 1 }
    }

    /// Finds the first condition of a write that fails. Returns its key and the error that the
    /// store must return, or None if all conditions hold.
    fn first_failed_condition(&self, call: &'a Call) -> Option<(&'a Key, Rejection)> {
        for (number, operation) in (1..).zip(operations_of(&call.request)) {
            if operation.condition == Condition::None {
                continue;
            }
            let stored = self.live_entry(&call.keyspace, operation.key);
            let current = stored.map(|stored| stored.version);
            let Some(kind) = operation.condition_error(current) else { continue };

            // Only the error of a transaction contains the number of the failed operation.
            let is_transaction = matches!(call.request, Request::Transact(_));
            let index = if is_transaction { Some(number) } else { None };
            return Some((operation.key, Rejection { kind, current, index }));
        }
        None
    }

    /// Checks that a write with a failing condition on `key` returned the expected error.
    fn check_failure(&self, call: &Call, key: &Key, expected: &Rejection) -> Result<(), Mismatch> {
        let returned_version = match &call.outcome {
            // The client received no result, so there is nothing to compare.
            CallResult::Unknown => return Ok(()),
            CallResult::Failed(rejection) if **rejection == *expected => return Ok(()),
            CallResult::Failed(rejection) => rejection.current,
            CallResult::Ok(_) => call.created_version(),
        };
        let stored = self.live_entry(&call.keyspace, key);
        Err(self.key_state_mismatch(call, key, stored, returned_version))
    }

    /// Returns the mismatch for a write that failed although all its conditions hold.
    fn unexpected_failure_mismatch(&self, call: &Call, rejection: &Rejection) -> Mismatch {
        let failed_index = failed_operation_index(rejection);
        let Some(operation) = operations_of(&call.request).nth(failed_index) else {
            let id = call.id;
            return Mismatch::new(format!(
                "call {id} names a failed operation that it does not have"
            ));
        };
        let stored = self.live_entry(&call.keyspace, operation.key);
        self.key_state_mismatch(call, operation.key, stored, rejection.current)
    }

    /// Executes a write whose conditions hold, and checks the recorded result of each operation.
    fn execute(&mut self, step: Step, call: &'a Call) -> Result<(), Mismatch> {
        if has_wrong_result_count(call) {
            let id = call.id;
            return Err(Mismatch::new(format!("call {id} lacks the result of an operation")));
        }

        // All entries of one write get the same version.
        let version = self.next_version();
        for (index, operation) in operations_of(&call.request).enumerate() {
            let Executed { expected, old_entry } =
                self.execute_operation(step, &call.keyspace, operation, version);
            if result_matches(call, index, expected) {
                continue;
            }

            // Report the entry that a put wrote, or the entry that another operation found.
            let expected_state = match expected {
                ExpectedResult::Put(written) => describe_key_state(Some(written)),
                ExpectedResult::Deleted(_) | ExpectedResult::Checked => {
                    describe_key_state(old_entry)
                }
            };
            let returned_version = call.created_version();
            return Err(self.mismatch(
                call,
                operation.key,
                &expected_state,
                old_entry,
                returned_version,
            ));
        }
        self.add_revision(step);
        Ok(())
    }

    fn execute_operation(
        &mut self,
        step: Step,
        keyspace: &'a Keyspace,
        operation: OperationRef<'a>,
        version: Version,
    ) -> Executed<'a> {
        let key = operation.key;
        match operation.effect {
            Effect::Check => Executed { expected: ExpectedResult::Checked, old_entry: None },
            Effect::Delete => {
                let old_entry = self.delete(keyspace, key);
                Executed { expected: ExpectedResult::Deleted(old_entry.is_some()), old_entry }
            }
            Effect::Put { value, ttl } => {
                let deadline = ttl.map(|ttl| self.time.after(ttl.ms_from(self.time)));
                let content = Content::Written(value);
                let entry = StoredEntry { key, content, version, deadline, written_by: step };
                let old_entry = self.put(keyspace, entry);
                Executed { expected: ExpectedResult::Put(entry), old_entry }
            }
        }
    }

    /// Deletes an entry and returns it, or returns None if the key is absent or expired.
    fn delete(&mut self, keyspace: &'a Keyspace, key: &'a Key) -> Option<StoredEntry<'a>> {
        let old_entry = self.live_entry(keyspace, key)?;
        self.entries_mut(keyspace).remove(key.as_str().as_bytes());
        self.remove_deadline(keyspace, old_entry);
        self.pending_changes.push(Change::removal(EventKind::Delete, keyspace, key));
        Some(old_entry)
    }

    /// Stores an entry, and returns the replaced entry, even if that has expired.
    fn put(&mut self, keyspace: &'a Keyspace, entry: StoredEntry<'a>) -> Option<StoredEntry<'a>> {
        let key = entry.key;
        let old_entry = self.entries_mut(keyspace).insert(key.as_str().as_bytes(), entry);
        if let Some(old_entry) = old_entry {
            self.remove_deadline(keyspace, old_entry);
            // Watches see the expiry of the old entry before the new entry.
            if !old_entry.is_live(self.time) {
                self.pending_changes.push(Change::removal(EventKind::Expire, keyspace, key));
            }
        }

        if let Some(deadline) = entry.deadline {
            self.deadlines.insert((deadline, keyspace, key));
        }
        self.pending_changes.push(Change::put(keyspace, entry));
        old_entry
    }

    /// Removes the deadline of an entry that was deleted or replaced.
    fn remove_deadline(&mut self, keyspace: &'a Keyspace, removed: StoredEntry<'a>) {
        if let Some(deadline) = removed.deadline {
            self.deadlines.remove(&(deadline, keyspace, removed.key));
        }
    }

    /// Numbers the pending changes as the next revision. Does nothing if there are no changes.
    fn add_revision(&mut self, step: Step) {
        if self.pending_changes.is_empty() {
            return;
        }
        self.revision += 1;

        // Keep the revision, to compare it later with the events that watches delivered.
        if self.collects_revisions {
            let mut events = Vec::with_capacity(self.pending_changes.len());
            for change in &self.pending_changes {
                events.push((change.keyspace.clone(), change.to_event()));
            }
            self.revisions.push(CreatedRevision {
                epoch: self.current_epoch(),
                revision: Revision { number: self.revision, events },
                step,
                earliest_creation: self.latest_call_start,
            });
        }
        self.pending_changes.clear();
    }

    const fn current_epoch(&self) -> u64 {
        self.epoch.expect("the first log position has set the epoch")
    }

    fn entries_mut(&mut self, keyspace: &'a Keyspace) -> &mut Entries<'a> {
        self.keyspaces.entry(keyspace).or_default()
    }

    /// Returns the entry of a key, or None if the key is absent or expired.
    fn live_entry(&self, keyspace: &Keyspace, key: &Key) -> Option<StoredEntry<'a>> {
        let stored = *self.keyspaces.get(keyspace)?.get(key.as_str().as_bytes())?;
        if stored.is_live(self.time) { Some(stored) } else { None }
    }

    /// Returns the mismatch for a result that contradicts the stored state of a key.
    fn key_state_mismatch(
        &self,
        call: &Call,
        key: &Key,
        stored: Option<StoredEntry<'_>>,
        returned_version: Option<Version>,
    ) -> Mismatch {
        self.mismatch(call, key, &describe_key_state(stored), stored, returned_version)
    }

    /// Returns the mismatch for a wrong result. `expected` is the key's state, such as `absent`.
    fn mismatch(
        &self,
        call: &Call,
        key: &Key,
        expected: &str,
        stored: Option<StoredEntry<'_>>,
        returned_version: Option<Version>,
    ) -> Mismatch {
        // Report the returned version only if it differs from the stored version.
        let stored_version = stored.map(|stored| stored.version);
        let returned_version = returned_version.filter(|version| stored_version != Some(*version));

        let mut explanation = format!(
            "call {} of client {} has a wrong result: at log time {}, {key:?} was {expected}",
            call.id, call.client, self.time.0
        );
        if let Some(version) = returned_version {
            explanation += &format!(", but the call returned {}", ShortVersion(version));
        }

        let is_newer_than_replay = match returned_version {
            Some(Version::Numbered { epoch, revision }) => {
                Some(epoch) == self.epoch && revision > self.revision
            }
            Some(Version::Unversioned | Version::Stamped { .. }) | None => false,
        };
        let expected_writer = stored.map(|stored| stored.written_by);
        Mismatch { explanation, expected_writer, returned_version, is_newer_than_replay }
    }
}
