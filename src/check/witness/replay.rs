//! A fast replay of a history in its recorded order.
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
    Comparison, Mismatch, Replayed, StoredEntry, check_page_end, describe, entry_matches,
    has_result_of_each_operation, is_recorded_result, observation_matches,
};
use crate::check::deliveries::CreatedRevision;
use crate::check::history::{
    Call, CallResult, LogPosition, Maintenance, MaintenanceKind, Request, ReturnValue,
    ShortVersion, Step,
};
use crate::check::operations::{Effect, OperationRef, operations_of};
use crate::check::spec::{Rejection, Revision, encoded_bytes};
use crate::clock::UnixMillis;
use crate::entry::{Condition, Entry, Event, EventKind, Key, ListQuery, Version};
use crate::error::ErrorKind;
use crate::keyspace::Keyspace;
use crate::limits::{PAGE_BYTES_MAX, REMOVALS_MAX};

/// The state of a store after the replayed part of a history.
pub(super) struct Replay<'a> {
    /// The current epoch, which a restore from a backup changes. None before the first step.
    epoch: Option<u64>,
    /// Number of the newest revision. Each step that changes an entry creates one revision.
    revision: u64,
    /// Log time of the last step. It decides which entries have expired.
    time: UnixMillis,
    keyspaces: BTreeMap<&'a Keyspace, Entries<'a>>,
    /// Deadlines of all stored entries, earliest first.
    deadlines: BTreeSet<(UnixMillis, &'a Keyspace, &'a Key)>,
    /// Latest start time among the replayed calls.
    latest_call_start: u64,
    /// Changes of the current step, which become its revision.
    step_changes: Vec<Change<'a>>,
    /// All revisions so far, if `records_revisions` is true.
    pub revisions: Vec<CreatedRevision>,
    /// True to keep the revisions, so that the deliveries of watches can be compared with them.
    records_revisions: bool,
}

/// The entries of a keyspace by key, including expired ones that are not removed yet.
type Entries<'a> = BTreeMap<&'a [u8], StoredEntry<'a>>;

/// A change of one key in the replayed store.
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
            value: written.value.clone(),
            version: written.version,
            expires_at: written.deadline,
        });
        Event { kind: self.kind, key: self.key.clone(), entry }
    }
}

impl<'a> Replay<'a> {
    /// Creates a replay that starts with an empty store.
    pub const fn new(records_revisions: bool) -> Self {
        Self {
            epoch: None,
            revision: 0,
            time: UnixMillis(0),
            keyspaces: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            latest_call_start: 0,
            step_changes: Vec::new(),
            revisions: Vec::new(),
            records_revisions,
        }
    }

    /// Repeats a change that the store made without a call.
    pub fn replay_upkeep(&mut self, step: Step, upkeep: &Maintenance) -> Comparison {
        // The store made this change without a call. Its label contains the epoch and the time. A
        // restore from a backup begins a new epoch.
        if upkeep.work == MaintenanceKind::Restore {
            self.epoch = Some(upkeep.label.epoch);
        }
        self.advance_time(upkeep.label)?;

        // The store also removes expired entries without a call.
        if upkeep.work == MaintenanceKind::Advance {
            self.remove_expired(step);
        }
        Ok(())
    }

    /// Repeats a call, and compares its result with the recorded one.
    pub fn replay_call(&mut self, step: Step, call: &'a Call) -> Comparison {
        // The replay repeats the recorded calls in the order of the store's log. The label of a
        // call is its position in the log, with the time by which entries expire.
        let label = call.label.expect("the order contains only calls with a label");
        self.advance_time(label)?;
        self.latest_call_start = self.latest_call_start.max(call.called_at);

        match &call.request {
            Request::Get(key) | Request::Entry(key) => self.check_get(call, key),
            Request::Has(key) => self.check_has(call, key),
            Request::List(query) => self.check_list(call, query),
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                self.replay_command(step, call)
            }
        }
    }

    /// Advances the log time of the store. Returns an error if the time goes back, or if the label
    /// has another epoch than the store.
    fn advance_time(&mut self, label: LogPosition) -> Comparison {
        // The label is the position of the next step in the log, with its epoch and time. The first
        // step determines the epoch in which the history starts.
        let epoch = *self.epoch.get_or_insert(label.epoch);
        if label.epoch != epoch {
            return Err(Mismatch::new(format!(
                "the label at {label} has the epoch {:x}, but the epoch was {epoch:x}",
                label.epoch
            )));
        }

        if label.log_time < self.time {
            let (from, to) = (self.time.0, label.log_time.0);
            return Err(Mismatch::new(format!("log time went back from {from} to {to}")));
        }
        self.time = label.log_time;
        Ok(())
    }

    /// Removes expired entries as one revision, at most [`REMOVALS_MAX`].
    fn remove_expired(&mut self, step: Step) {
        // Like the store, remove the entries with the earliest deadlines first, up to a limit.
        while let Some(&(deadline, keyspace, key)) = self.deadlines.first()
            && deadline <= self.time
            && self.step_changes.len() < REMOVALS_MAX
        {
            self.deadlines.pop_first();
            self.entries_mut(keyspace).remove(key.as_str().as_bytes());
            self.step_changes.push(Change::removal(EventKind::Expire, keyspace, key));
        }
        // Watches deliver all these changes as one revision.
        self.add_revision(step);
    }

    /// Checks that a `get` or `entry` returned the stored entry, or `NOT_FOUND` if there is none.
    fn check_get(&self, call: &Call, key: &Key) -> Comparison {
        // The replayed store contains the entry that the call must return.
        let stored = self.live_entry(&call.keyspace, key);
        let is_correct = match (&call.outcome, stored) {
            (CallResult::Ok(ReturnValue::Entry(returned)), Some(stored)) => {
                observation_matches(returned, stored)
            }
            (CallResult::Failed(refusal), None) => {
                **refusal == Rejection { kind: ErrorKind::NotFound, current: None, index: None }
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
        Err(self.wrong_result(call, key, stored, returned_version))
    }

    fn check_has(&self, call: &Call, key: &Key) -> Comparison {
        let stored = self.live_entry(&call.keyspace, key);
        if call.outcome == CallResult::Ok(ReturnValue::Present(stored.is_some())) {
            return Ok(());
        }
        Err(self.wrong_result(call, key, stored, None))
    }

    /// Checks that a `list` returned the page that the replayed store contains.
    fn check_list(&self, call: &Call, query: &ListQuery) -> Comparison {
        let CallResult::Ok(ReturnValue::Page(page)) = &call.outcome else {
            return Err(Mismatch::new(format!("call {} is a list without a page", call.id)));
        };

        // Compare the returned items with the stored entries, until the page is full.
        let mut items = page.items.iter();
        let (mut count, mut page_bytes) = (0, 0);
        let mut has_more = false;
        for stored in self.matching_entries(&call.keyspace, query) {
            if count == query.items_max() || page_bytes >= PAGE_BYTES_MAX {
                has_more = true;
                break;
            }
            let item = items.next();
            let is_correct = item.is_some_and(|item| entry_matches(item, stored));
            if !is_correct {
                // The explanation contains the returned version of this key, if the page has it.
                let same_key = item.filter(|item| item.key == *stored.key);
                let returned_version = same_key.map(|item| item.version);
                return Err(self.wrong_result(call, stored.key, Some(stored), returned_version));
            }
            count += 1;
            page_bytes += stored.key.as_str().len() + encoded_bytes(stored.value);
        }

        // The returned page must end after the same key.
        if let Some(extra) = items.next() {
            return Err(self.extra_item(call, extra));
        }
        check_page_end(call, page, has_more)
    }

    /// Explains an item of a returned page that the replayed page does not contain.
    fn extra_item(&self, call: &Call, extra: &Entry) -> Mismatch {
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
        // The first page starts at the prefix, and each other page after the last key before it.
        let ListQuery { prefix, after, .. } = query;
        let start = if after >= prefix && !after.is_empty() {
            Bound::Excluded(after.as_slice())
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

    /// Repeats a put, delete or transaction, and compares its result with the recorded one.
    fn replay_command(&mut self, step: Step, call: &'a Call) -> Comparison {
        // The recorded command changed nothing if one of its conditions failed.
        if let Some((key, expected)) = self.failed_condition(call) {
            return self.check_failure(call, key, &expected);
        }
        if let CallResult::Failed(refusal) = &call.outcome {
            return Err(self.unexpected_failure(call, refusal));
        }
        self.execute(step, call)
    }

    /// Returns the first key of a command whose condition fails, with the error that the store must
    /// return. Returns None if all conditions hold.
    fn failed_condition(&self, call: &'a Call) -> Option<(&'a Key, Rejection)> {
        // The store must return the error of the first condition that fails.
        for (position, operation) in (1..).zip(operations_of(&call.request)) {
            if operation.condition == Condition::None {
                continue;
            }
            let stored = self.live_entry(&call.keyspace, operation.key);
            let current = stored.map(|stored| stored.version);
            let Some(kind) = operation.condition_error(current) else { continue };

            // Only the error of a transaction names the position of the failed operation.
            let is_transaction = matches!(call.request, Request::Transact(_));
            let index = if is_transaction { Some(position) } else { None };
            return Some((operation.key, Rejection { kind, current, index }));
        }
        None
    }

    /// Checks that a command returned the expected error, or has an unknown outcome.
    fn check_failure(&self, call: &Call, key: &Key, expected: &Rejection) -> Comparison {
        // The condition for `key` fails, so the store must have returned the expected error.
        let returned_version = match &call.outcome {
            CallResult::Unknown => return Ok(()),
            CallResult::Failed(refusal) if **refusal == *expected => return Ok(()),
            CallResult::Failed(refusal) => refusal.current,
            CallResult::Ok(_) => call.version_made(),
        };
        let stored = self.live_entry(&call.keyspace, key);
        Err(self.wrong_result(call, key, stored, returned_version))
    }

    /// Explains a command that failed although all its conditions hold.
    fn unexpected_failure(&self, call: &Call, refusal: &Rejection) -> Mismatch {
        // In the replayed store, all conditions of the command hold. Explain the failure with the
        // operation that the error names, counted from 1, or with the only one.
        let position = refusal.index.unwrap_or(1).saturating_sub(1);
        let Some(operation) = operations_of(&call.request).nth(position) else {
            let id = call.id;
            return Mismatch::new(format!(
                "call {id} names a failed operation that it does not have"
            ));
        };
        let stored = self.live_entry(&call.keyspace, operation.key);
        self.wrong_result(call, operation.key, stored, refusal.current)
    }

    /// Executes a command whose conditions hold, and compares the results of its operations.
    fn execute(&mut self, step: Step, call: &'a Call) -> Comparison {
        // Execute the recorded command again, and compare the result of each operation.
        if !has_result_of_each_operation(call) {
            let id = call.id;
            return Err(Mismatch::new(format!("call {id} lacks the result of an operation")));
        }

        // All entries that a command writes get the same version.
        let epoch = self.epoch.expect("the label of the call has set the epoch");
        let version = Version::Numbered { epoch, revision: self.revision + 1 };
        for (position, operation) in operations_of(&call.request).enumerate() {
            let (replayed, previous) = self.execute_operation(step, call, operation, version);
            if is_recorded_result(call, position, replayed) {
                continue;
            }
            // Describe the entry that a put wrote, or that another operation found.
            let expected = match replayed {
                Replayed::Put(written) => describe(Some(written)),
                Replayed::Deleted(_) | Replayed::Checked => describe(previous),
            };
            let returned_version = call.version_made();
            return Err(self.mismatch(call, operation.key, &expected, previous, returned_version));
        }
        self.add_revision(step);
        Ok(())
    }

    /// Executes one operation of a command. Returns its result and the previous entry of the key.
    fn execute_operation(
        &mut self,
        step: Step,
        call: &'a Call,
        operation: OperationRef<'a>,
        version: Version,
    ) -> (Replayed<'a>, Option<StoredEntry<'a>>) {
        // Repeat the recorded change in the replayed store. An entry keeps the step that wrote it.
        let (keyspace, key, now) = (&call.keyspace, operation.key, self.time);
        match operation.effect {
            Effect::Check => (Replayed::Checked, None),
            Effect::Delete => {
                // An expired entry counts as absent, so a delete does not remove it.
                let previous = self.live_entry(keyspace, key);
                if previous.is_some() {
                    self.entries_mut(keyspace).remove(key.as_str().as_bytes());
                    self.remove_deadline(keyspace, previous);
                    self.step_changes.push(Change::removal(EventKind::Delete, keyspace, key));
                }
                (Replayed::Deleted(previous.is_some()), previous)
            }
            Effect::Put { value, ttl } => {
                let deadline = ttl.map(|ttl| now.after(ttl.as_ms()));
                let written = StoredEntry { key, value, version, deadline, written_by: step };
                let previous = self.entries_mut(keyspace).insert(key.as_str().as_bytes(), written);
                self.remove_deadline(keyspace, previous);
                if let Some(deadline) = deadline {
                    self.deadlines.insert((deadline, keyspace, key));
                }

                // If the previous entry has expired, watches see its expiry before the new entry.
                if previous.is_some_and(|previous| !previous.is_live(now)) {
                    self.step_changes.push(Change::removal(EventKind::Expire, keyspace, key));
                }
                self.step_changes.push(Change::put(keyspace, written));
                (Replayed::Put(written), previous)
            }
        }
    }

    /// Removes the deadline of an entry that was deleted or replaced.
    fn remove_deadline(&mut self, keyspace: &'a Keyspace, removed: Option<StoredEntry<'a>>) {
        if let Some(StoredEntry { key, deadline: Some(deadline), .. }) = removed {
            self.deadlines.remove(&(deadline, keyspace, key));
        }
    }

    /// Creates a revision from the changes of a step. A step without changes creates none.
    fn add_revision(&mut self, step: Step) {
        if self.step_changes.is_empty() {
            return;
        }
        self.revision += 1;

        // A revision contains all changes of one step, such as a call. The checker compares the
        // revisions with those that watches delivered.
        if self.records_revisions {
            let mut events = Vec::with_capacity(self.step_changes.len());
            for change in &self.step_changes {
                events.push((change.keyspace.clone(), change.to_event()));
            }
            self.revisions.push(CreatedRevision {
                epoch: self.epoch.expect("a label has set the epoch"),
                revision: Revision { number: self.revision, events },
                step,
                created_after: self.latest_call_start,
            });
        }
        self.step_changes.clear();
    }

    fn entries_mut(&mut self, keyspace: &'a Keyspace) -> &mut Entries<'a> {
        self.keyspaces.entry(keyspace).or_default()
    }

    /// Returns the entry of a key, or None if the key is absent or expired.
    fn live_entry(&self, keyspace: &Keyspace, key: &Key) -> Option<StoredEntry<'a>> {
        let stored = *self.keyspaces.get(keyspace)?.get(key.as_str().as_bytes())?;
        if stored.is_live(self.time) { Some(stored) } else { None }
    }

    /// Explains a result that contradicts the entry of a key, which is None if the key is absent.
    fn wrong_result(
        &self,
        call: &Call,
        key: &Key,
        stored: Option<StoredEntry<'_>>,
        returned_version: Option<Version>,
    ) -> Mismatch {
        self.mismatch(call, key, &describe(stored), stored, returned_version)
    }

    /// Explains a wrong result. `expected` describes the state of the key, for example `absent`.
    fn mismatch(
        &self,
        call: &Call,
        key: &Key,
        expected: &str,
        stored: Option<StoredEntry<'_>>,
        returned_version: Option<Version>,
    ) -> Mismatch {
        // Only name a wrong version. If the version is right, the value or deadline is wrong.
        let stored_version = stored.map(|stored| stored.version);
        let returned_version = returned_version.filter(|version| stored_version != Some(*version));

        let mut explanation = format!(
            "call {} of client {} has a wrong result: at log time {}, {key:?} was {expected}",
            call.id, call.client, self.time.0
        );
        if let Some(version) = returned_version {
            explanation += &format!(", but the call returned {}", ShortVersion(version));
        }

        // The replay has not created this version yet if its revision is higher.
        let is_future_version = match returned_version {
            Some(Version::Numbered { epoch, revision }) => {
                Some(epoch) == self.epoch && revision > self.revision
            }
            Some(Version::Unversioned | Version::Stamped { .. }) | None => false,
        };
        let expected_writer = stored.map(|stored| stored.written_by);
        Mismatch { explanation, expected_writer, returned_version, is_future_version }
    }
}
