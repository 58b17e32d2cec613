//! Collects the facts that the calls of a history contain about each key.
//!
//! A transaction or a page contains facts about several keys. A call without effect contains none.
//! `key_facts` reports contradictions within one version.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::key_facts::{CallIndex, KeyFacts, ObservedEntry, Put};
use crate::check::history::{Call, CallResult, History, Request, ReturnValue, ShortVersion};
use crate::check::operations::{Effect, OperationRef, operations_of};
use crate::check::spec::Rejection;
use crate::check::violation::Violation;
use crate::entry::{Condition, Entry, Key, ListQuery, OperationResult, Page, Version};
use crate::error::ErrorKind;
use crate::keyspace::Keyspace;

/// All that the calls of a history prove about its keys.
pub(super) struct Facts<'a> {
    history: &'a History,
    pub keys: Vec<KeyFacts<'a>>,
    /// True if a call used several keys. Such calls relate the orders of different keys.
    pub has_multi_key_calls: bool,
    /// Position of each key in `keys`.
    positions: BTreeMap<&'a Keyspace, BTreeMap<&'a [u8], usize>>,
    /// The call that created each version, by epoch and revision.
    writers: BTreeMap<(u64, u64), CallIndex>,
}

impl<'a> Facts<'a> {
    /// Collects the facts of all calls.
    ///
    /// # Errors
    /// A contradiction between calls that observed the same version.
    pub fn collect(history: &'a History) -> Result<Self, Violation> {
        let mut facts = Self {
            history,
            keys: Vec::new(),
            has_multi_key_calls: false,
            positions: BTreeMap::new(),
            writers: BTreeMap::new(),
        };

        // The result of each call proves something about its keys, for example which version a key
        // had. The checker then looks for calls that contradict each other.
        for (index, call) in (0..).zip(&history.calls) {
            if call.request.is_command() {
                facts.add_command(index, call)?;
            } else {
                facts.add_read(index, call)?;
            }
        }

        // A page also proves that the keys that it lacks were absent. To know these keys, all other
        // calls must come first.
        for (index, call) in (0..).zip(&history.calls) {
            if let Request::List(query) = &call.request
                && let CallResult::Ok(ReturnValue::Page(page)) = &call.outcome
            {
                facts.add_page(index, call, query, page)?;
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

    /// Returns the facts about a key. Adds the key if it is new.
    fn key_mut(&mut self, keyspace: &'a Keyspace, key: &'a Key) -> &mut KeyFacts<'a> {
        let positions = self.positions.entry(keyspace).or_default();
        let position = *positions.entry(key.as_str().as_bytes()).or_insert_with(|| {
            self.keys.push(KeyFacts::new(self.history, key));
            self.keys.len() - 1
        });
        &mut self.keys[position]
    }

    /// Adds the facts of a `get`, `entry` or `has`.
    fn add_read(&mut self, index: CallIndex, call: &'a Call) -> Result<(), Violation> {
        // The recorded result of a `get` reveals the entry of its key, but that of a `has` only
        // whether there was one. A timeout reveals nothing.
        match (&call.request, &call.outcome) {
            (
                Request::Get(key) | Request::Entry(key),
                CallResult::Ok(ReturnValue::Entry(returned)),
            ) => {
                let entry = returned.as_ref().into();
                self.key_mut(&call.keyspace, key).add_observation(index, entry)?;
            }
            (Request::Get(key) | Request::Entry(key), CallResult::Failed(refusal))
                if refusal.kind == ErrorKind::NotFound =>
            {
                self.key_mut(&call.keyspace, key).found_absent.push(index);
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(true))) => {
                self.key_mut(&call.keyspace, key).found_present.push(index);
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(false))) => {
                self.key_mut(&call.keyspace, key).found_absent.push(index);
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds the facts of a page.
    fn add_page(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        query: &ListQuery,
        page: &'a Page,
    ) -> Result<(), Violation> {
        self.has_multi_key_calls = true;
        let start = query.prefix.as_slice().max(query.after.as_slice());
        let last = page.items.last().map_or(start, key_bytes);

        // The result of a `list` proves that the keys on the page were present, and that all other
        // keys in its range were absent. `positions` contains the keys that other calls have used.
        // These keys and the items of the page are sorted, so one pass compares them.
        let mut items = page.items.iter().peekable();
        let mut items_with_new_keys = Vec::new();
        let positions = self.positions.entry(&call.keyspace).or_default();
        for (key, position) in positions.range::<[u8], _>((Included(start), Unbounded)) {
            let is_on_later_page = page.has_more && *key > last;
            if is_on_later_page || !key.starts_with(&query.prefix) {
                break;
            }
            while let Some(item) = items.next_if(|item| key_bytes(item) < *key) {
                items_with_new_keys.push(item);
            }
            if let Some(item) = items.next_if(|item| key_bytes(item) == *key) {
                self.keys[*position].add_observation(index, item.into())?;
            } else if *key > query.after.as_slice() {
                self.keys[*position].found_absent.push(index);
            }
        }

        // Add the keys that no other call has used.
        items_with_new_keys.extend(items);
        for item in items_with_new_keys {
            self.key_mut(&call.keyspace, &item.key).add_observation(index, item.into())?;
        }
        Ok(())
    }

    /// Adds the facts of a put, delete or transaction.
    fn add_command(&mut self, index: CallIndex, call: &'a Call) -> Result<(), Violation> {
        let is_multi_key_call = operations_of(&call.request).count() > 1;
        self.has_multi_key_calls |= is_multi_key_call;

        // A client does not know the outcome of a write that timed out, for example.
        match &call.outcome {
            CallResult::Unknown => {
                self.add_unconfirmed_writes(index, call);
                Ok(())
            }
            CallResult::Failed(refusal) => self.add_failure(index, call, refusal),
            CallResult::Ok(answer) => self.add_success(index, call, answer),
        }
    }

    /// Adds the operations of a command with an unknown outcome.
    fn add_unconfirmed_writes(&mut self, index: CallIndex, call: &'a Call) {
        // The client does not know whether the store has executed these operations. If it has, they
        // can explain what other calls observed.
        for OperationRef { key, condition, effect } in operations_of(&call.request) {
            let key = self.key_mut(&call.keyspace, key);
            match effect {
                Effect::Put { value, ttl } => {
                    let put = Put { call: index, value, has_ttl: ttl.is_some(), condition };
                    key.unconfirmed_puts.push(put);
                }
                Effect::Delete => key.unconfirmed_deletes.push(index),
                Effect::Check => {}
            }
        }
    }

    /// Adds the facts of a command that failed because the condition of one operation did not hold.
    fn add_failure(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        refusal: &Rejection,
    ) -> Result<(), Violation> {
        // Other errors, such as a timeout, contain no facts.
        if !call.is_observation() {
            return Ok(());
        }

        // The error of a transaction names the failed operation, counted from 1. The store checks
        // the operations in order, so the conditions before the failed one held.
        let failed = refusal.index.unwrap_or(1).saturating_sub(1);
        for operation in operations_of(&call.request).take(failed) {
            self.add_satisfied_condition(index, call, operation);
        }

        // The error also reveals the state of the key whose condition failed: the key was absent,
        // or present, with the version `current` if the error contains it.
        let Some(operation) = operations_of(&call.request).nth(failed) else { return Ok(()) };
        let key = self.key_mut(&call.keyspace, operation.key);
        match refusal.current {
            _ if refusal.kind == ErrorKind::NotFound => key.found_absent.push(index),
            None => key.found_present.push(index),
            Some(current) => {
                let has_required_version = operation.condition == Condition::Version(current);
                if has_required_version && refusal.kind == ErrorKind::Conflict {
                    return Err(unjustified_conflict(call, operation.key, current));
                }
                key.add_version(index, current);
            }
        }
        Ok(())
    }

    /// Adds the state that a key must have had because the condition of an operation held.
    fn add_satisfied_condition(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        operation: OperationRef<'a>,
    ) {
        // The store found the condition satisfied, so the key was in the required state.
        let key = self.key_mut(&call.keyspace, operation.key);
        match operation.condition {
            Condition::None => {}
            Condition::Absent => key.found_absent.push(index),
            Condition::Version(version) => key.add_version(index, version),
        }
    }

    /// Adds the facts of a command that succeeded.
    fn add_success(
        &mut self,
        index: CallIndex,
        call: &'a Call,
        answer: &'a ReturnValue,
    ) -> Result<(), Violation> {
        for (position, operation) in operations_of(&call.request).enumerate() {
            // The store executes a write only if the conditions of all its operations hold. So each
            // key was in the required state before.
            self.add_satisfied_condition(index, call, operation);

            // The answer contains the new entry of each put, and whether each delete found its key.
            let OperationRef { key, condition, effect } = operation;
            match effect {
                Effect::Put { value, ttl } => {
                    // An answer that lacks the entry reveals nothing about the new version.
                    let Some(written) = written_entry(answer, position) else { continue };
                    self.record_new_version(index, call, written.version)?;
                    let put = Put { call: index, value, has_ttl: ttl.is_some(), condition };
                    self.key_mut(&call.keyspace, key).add_put(put, written)?;
                }
                Effect::Delete => {
                    let was_present = was_deleted_key_present(answer, position);
                    let key = self.key_mut(&call.keyspace, key);
                    key.add_delete(index, condition, was_present)?;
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
        let Some(other) = self.writers.insert((epoch, revision), index) else { return Ok(()) };
        if other == index {
            return Ok(());
        }
        let explanation = format!("two calls created the same version {}", ShortVersion(version));
        Err(Violation::new(explanation, [self.call(other), call]))
    }
}

/// Explains that a write failed with a conflict, although the key had the required version.
fn unjustified_conflict(call: &Call, key: &Key, current: Version) -> Violation {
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

/// Returns the entry that a put wrote, or None if the answer lacks it. `position` is the index of
/// the put in its transaction.
fn written_entry(answer: &ReturnValue, position: usize) -> Option<ObservedEntry<'_>> {
    match answer {
        ReturnValue::Entry(written) => Some(written.as_ref().into()),
        ReturnValue::Transacted(results) => match results.get(position) {
            Some(OperationResult::Put(written)) => Some(written.into()),
            _ => None,
        },
        ReturnValue::Present(_) | ReturnValue::Page(_) => None,
    }
}

/// Returns true if a delete found its key present, or None if the answer does not contain this.
/// `position` is the index of the delete in its transaction.
fn was_deleted_key_present(answer: &ReturnValue, position: usize) -> Option<bool> {
    match answer {
        ReturnValue::Present(was_present) => Some(*was_present),
        ReturnValue::Transacted(results) => match results.get(position) {
            Some(OperationResult::Deleted(was_present)) => Some(*was_present),
            _ => None,
        },
        ReturnValue::Entry(_) | ReturnValue::Page(_) => None,
    }
}
