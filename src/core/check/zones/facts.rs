//! Collects the facts that the calls of a history contain about each key.
//!
//! A transaction or a page contains facts about several keys. A call without effect contains none.
//! `key_facts` reports contradictions within one version.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::key_facts::{CallIndex, KeyFacts, ObservedEntry, Put};
use crate::core::check::history::{Call, CallResult, History, Request, ReturnValue, ShortVersion};
use crate::core::check::operations::{Effect, OperationRef, failed_operation_index, operations_of};
use crate::core::check::spec::Rejection;
use crate::core::check::violation::Violation;
use crate::core::types::entry::{Condition, Entry, Key, ListQuery, OperationResult, Page, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::keyspace::Keyspace;

/// The calls of a history, grouped by the keys and versions that they wrote or observed.
pub(super) struct Facts<'a> {
    history: &'a History,
    pub keys: Vec<KeyFacts<'a>>,
    /// True if the history contains a `list` result, or a transaction with several operations.
    pub has_multi_key_calls: bool,
    /// Index into `keys`, by keyspace and key.
    key_indexes: BTreeMap<&'a Keyspace, BTreeMap<&'a [u8], usize>>,
    /// The call that created each version, by epoch and revision.
    writers: BTreeMap<(u64, u64), CallIndex>,
}

impl<'a> Facts<'a> {
    /// Groups the calls of a history by key and version.
    ///
    /// # Errors
    /// A contradiction between calls that observed the same version.
    pub fn collect(history: &'a History) -> Result<Self, Violation> {
        let mut facts = Self {
            history,
            keys: Vec::new(),
            has_multi_key_calls: false,
            key_indexes: BTreeMap::new(),
            writers: BTreeMap::new(),
        };

        // Record what the result of each call reveals about its keys, such as their versions.
        for (index, call) in (0..).zip(&history.calls) {
            if call.request.is_write() {
                facts.record_write(index, call)?;
            } else {
                facts.record_single_key_read(index, call)?;
            }
        }

        // Record `list` calls last. A page proves that the keys missing from it were absent, and
        // only now are those keys known.
        for (index, call) in (0..).zip(&history.calls) {
            if let Request::List(query) = &call.request
                && let CallResult::Ok(ReturnValue::Page(page)) = &call.outcome
            {
                facts.record_page(index, call, query, page)?;
            }
        }

        for key in &mut facts.keys {
            key.infer_writers()?;
        }
        Ok(facts)
    }

    /// Returns the call at an index.
    pub fn call(&self, index: CallIndex) -> &'a Call {
        &self.history.calls[index as usize]
    }

    /// Returns all calls of the history.
    pub fn calls(&self) -> &'a [Call] {
        &self.history.calls
    }

    /// Returns the calls recorded for a key so far. Adds an empty record if the key is new.
    fn facts_for(&mut self, keyspace: &'a Keyspace, key: &'a Key) -> &mut KeyFacts<'a> {
        let key_indexes = self.key_indexes.entry(keyspace).or_default();
        let key_index = *key_indexes.entry(key.as_str().as_bytes()).or_insert_with(|| {
            self.keys.push(KeyFacts::new(self.history, key));
            self.keys.len() - 1
        });
        &mut self.keys[key_index]
    }

    /// Records the entry that a read returned, or whether the read found its key.
    fn record_single_key_read(
        &mut self,
        index: CallIndex,
        call: &'a Call,
    ) -> Result<(), Violation> {
        match (&call.request, &call.outcome) {
            (
                Request::Get(key) | Request::Entry(key),
                CallResult::Ok(ReturnValue::Entry(returned)),
            ) => {
                let entry = returned.as_ref().into();
                self.facts_for(&call.keyspace, key).record_read(index, entry)?;
            }
            (Request::Get(key) | Request::Entry(key), CallResult::Failed(rejection))
                if rejection.kind == ErrorKind::NotFound =>
            {
                self.facts_for(&call.keyspace, key).found_absent.push(index);
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(true))) => {
                self.facts_for(&call.keyspace, key).found_present.push(index);
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(false))) => {
                self.facts_for(&call.keyspace, key).found_absent.push(index);
            }
            // A timeout reveals nothing, and `list` calls are recorded separately.
            _ => {}
        }
        Ok(())
    }

    /// Records that a `list` call found the entries on its page, and found all other keys in the
    /// page's range absent.
    fn record_page(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        query: &ListQuery,
        page: &'a Page,
    ) -> Result<(), Violation> {
        self.has_multi_key_calls = true;
        let cursor = query.after.as_slice();
        let range_start = query.prefix.as_slice().max(cursor);
        let last_returned_key = page.items.last().map_or(range_start, key_bytes);

        // Both the keys known from other calls and the page are sorted, so walk them side by side.
        let known_keys = self.key_indexes.entry(&call.keyspace).or_default();
        let mut items = page.items.iter().peekable();
        let mut items_with_new_keys = Vec::new();
        for (&known_key, &key_index) in
            known_keys.range::<[u8], _>((Included(range_start), Unbounded))
        {
            let is_on_later_page = page.has_more && known_key > last_returned_key;
            if is_on_later_page || !known_key.starts_with(&query.prefix) {
                break;
            }
            while let Some(item) = items.next_if(|item| key_bytes(item) < known_key) {
                items_with_new_keys.push(item);
            }

            let key_facts = &mut self.keys[key_index];
            let is_on_earlier_page = known_key <= cursor;
            match items.next_if(|item| key_bytes(item) == known_key) {
                Some(item) => key_facts.record_read(index, item.into())?,
                None if is_on_earlier_page => {}
                None => key_facts.found_absent.push(index),
            }
        }

        // Add the keys that no other call has used.
        items_with_new_keys.extend(items);
        for item in items_with_new_keys {
            self.facts_for(&call.keyspace, &item.key).record_read(index, item.into())?;
        }
        Ok(())
    }

    /// Records what the result of a put, delete or transaction reveals about its keys.
    fn record_write(&mut self, index: CallIndex, call: &'a Call) -> Result<(), Violation> {
        let is_multi_key_call = operations_of(&call.request).count() > 1;
        self.has_multi_key_calls |= is_multi_key_call;

        match &call.outcome {
            CallResult::Unknown => {
                self.record_write_with_unknown_outcome(index, call);
                Ok(())
            }
            CallResult::Failed(rejection) => self.record_failed_write(index, call, rejection),
            CallResult::Ok(returned) => self.record_successful_write(index, call, returned),
        }
    }

    /// Records the puts and deletes of a call that the store may or may not have executed.
    ///
    /// These operations can explain what other calls observed.
    fn record_write_with_unknown_outcome(&mut self, index: CallIndex, call: &'a Call) {
        for OperationRef { key, condition, effect } in operations_of(&call.request) {
            let key_facts = self.facts_for(&call.keyspace, key);
            match effect {
                Effect::Put { value, ttl } => {
                    // An increment may keep a deadline.
                    let has_ttl = ttl.is_some() || call.request.increment().is_some();
                    let put = Put { call: index, value, has_ttl, condition };
                    key_facts.unknown_outcome_puts.push(put);
                }
                Effect::Delete => key_facts.unknown_outcome_deletes.push(index),
                Effect::Check => {}
            }
        }
    }

    /// Records what the error of a failed write reveals about the state of its keys.
    fn record_failed_write(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        rejection: &Rejection,
    ) -> Result<(), Violation> {
        // An error such as a timeout reveals nothing about the keys.
        if !call.depends_on_state() {
            return Ok(());
        }

        // The store checks conditions in order, so all conditions before the failed one held.
        let failed_index = failed_operation_index(rejection);
        for operation in operations_of(&call.request).take(failed_index) {
            self.record_satisfied_condition(index, call, operation);
        }

        // The error reveals whether the key of the failed operation existed, and maybe its version.
        let Some(operation) = operations_of(&call.request).nth(failed_index) else { return Ok(()) };
        let key_facts = self.facts_for(&call.keyspace, operation.key);
        match rejection.current {
            _ if rejection.kind == ErrorKind::NotFound => key_facts.found_absent.push(index),
            None => key_facts.found_present.push(index),
            Some(current) => {
                let has_required_version = operation.condition == Condition::Version(current);
                if has_required_version && rejection.kind == ErrorKind::Conflict {
                    return Err(unjustified_conflict_violation(call, operation.key, current));
                }
                key_facts.record_version_read(index, current);
            }
        }
        Ok(())
    }

    /// Records that a call found its key in the state that its condition requires.
    fn record_satisfied_condition(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        operation: OperationRef<'a>,
    ) {
        let key_facts = self.facts_for(&call.keyspace, operation.key);
        match operation.condition {
            Condition::None => {}
            Condition::Absent => key_facts.found_absent.push(index),
            Condition::Version(version) => key_facts.record_version_read(index, version),
        }
    }

    /// Records the conditions, new versions and deletions of a successful write.
    fn record_successful_write(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        returned: &'a ReturnValue,
    ) -> Result<(), Violation> {
        for (position, operation) in operations_of(&call.request).enumerate() {
            // The write succeeded, so the condition of each operation held.
            self.record_satisfied_condition(index, call, operation);

            let OperationRef { key, condition, effect } = operation;
            match effect {
                Effect::Put { value, ttl } => {
                    // A result without the written entry reveals nothing about the new version.
                    let Some(written) = written_entry(returned, position) else { continue };
                    self.record_new_version(index, call, written.version)?;
                    // Only a replay can check a sum.
                    let (value, has_ttl) = match call.request.increment() {
                        Some(_) => (written.value, written.deadline.is_some()),
                        None => (value, ttl.is_some()),
                    };
                    let put = Put { call: index, value, has_ttl, condition };
                    self.facts_for(&call.keyspace, key).record_put(put, written)?;
                }
                Effect::Delete => {
                    let was_present = was_deleted_key_present(returned, position);
                    let key_facts = self.facts_for(&call.keyspace, key);
                    key_facts.record_delete(index, condition, was_present)?;
                }
                Effect::Check => {}
            }
        }
        Ok(())
    }

    /// Records the call that created a version. Returns an error if another call created the same
    /// version, even in another keyspace.
    fn record_new_version(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        version: Version,
    ) -> Result<(), Violation> {
        // The store must give each write a new version. Only the puts of one transaction share it.
        let Version::Numbered { epoch, revision } = version else { return Ok(()) };
        let previous_writer = self.writers.insert((epoch, revision), index);
        let other_writer = match previous_writer {
            Some(writer) if writer != index => writer,
            _ => return Ok(()),
        };

        let explanation = format!("two calls created the same version {}", ShortVersion(version));
        Err(Violation::new(explanation, [self.call(other_writer), call]))
    }
}

/// Returns the violation for a conflict error on a key that had the required version.
fn unjustified_conflict_violation(call: &Call, key: &Key, current: Version) -> Violation {
    let explanation = format!(
        "call {} failed with a conflict, although {key:?} had the required version {}",
        call.id,
        ShortVersion(current),
    );
    Violation::new(explanation, [call])
}

fn key_bytes(entry: &Entry) -> &[u8] {
    entry.key.as_str().as_bytes()
}

/// Extracts the entry that a put wrote from the return value of its call.
///
/// `position` is the index of the put in its transaction.
fn written_entry(returned: &ReturnValue, position: usize) -> Option<ObservedEntry<'_>> {
    match returned {
        ReturnValue::Entry(written) => Some(written.as_ref().into()),
        ReturnValue::Transacted(results) => match results.get(position) {
            Some(OperationResult::Put(written)) => Some(written.into()),
            _ => None,
        },
        ReturnValue::Present(_) | ReturnValue::Page(_) => None,
    }
}

/// Extracts from the return value of a call whether a delete found its key.
///
/// `position` is the index of the delete in its transaction.
fn was_deleted_key_present(returned: &ReturnValue, position: usize) -> Option<bool> {
    match returned {
        ReturnValue::Present(was_present) => Some(*was_present),
        ReturnValue::Transacted(results) => match results.get(position) {
            Some(OperationResult::Deleted(was_present)) => Some(*was_present),
            _ => None,
        },
        ReturnValue::Entry(_) | ReturnValue::Page(_) => None,
    }
}
