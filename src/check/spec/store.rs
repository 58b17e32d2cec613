//! The limits of the different kinds of stores. A store checks them before it executes a command.

use std::collections::BTreeSet;

use super::types::{FullKey, Rejection};
use super::{Spec, encoded_bytes};
use crate::clock::UnixMillis;
use crate::entry::{Condition, Entry, Operation, OperationResult, PutOptions, Version};
use crate::error::ErrorKind;
use crate::keyspace::Keyspace;
use crate::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::value::Value;

impl Spec {
    /// Writes a value, and returns the new entry.
    ///
    /// # Errors
    /// - `ALREADY_EXISTS`, `NOT_FOUND` or `CONFLICT` if the condition fails
    /// - `UNAVAILABLE` if the store is full
    /// - `INVALID` if the store does not support the condition
    pub fn put(
        &mut self,
        now: UnixMillis,
        name: &FullKey,
        value: Value,
        options: PutOptions,
    ) -> Result<Entry, Rejection> {
        let (keyspace, key) = name.clone();
        match self.write_single(now, &keyspace, Operation::Put { key, value, options })? {
            OperationResult::Put(entry) => Ok(entry),
            other => unreachable!("a put returns an entry, not {other:?}"),
        }
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// # Errors
    /// - `NOT_FOUND` or `CONFLICT` if the key does not have the required version
    /// - `INVALID` if the store does not support the condition
    pub fn delete(
        &mut self,
        now: UnixMillis,
        name: &FullKey,
        if_version: Option<Version>,
    ) -> Result<bool, Rejection> {
        let (keyspace, key) = name.clone();
        match self.write_single(now, &keyspace, Operation::Delete { key, if_version })? {
            OperationResult::Deleted(was_present) => Ok(was_present),
            other => unreachable!("a delete returns whether the key existed, not {other:?}"),
        }
    }

    /// Executes all operations of a transaction, or none.
    ///
    /// # Errors
    /// - `INVALID` if the store has no transactions, a key occurs twice, or a limit is exceeded
    /// - otherwise the error of the first operation that fails
    pub fn transact(
        &mut self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>, Rejection> {
        let invalid = Rejection::new(ErrorKind::Invalid);
        if !self.profile.transact || operations.len() > TRANSACTION_OPERATIONS_MAX {
            return Err(invalid);
        }

        // Each key may occur only once.
        let mut keys = BTreeSet::new();
        for (index, operation) in (1..).zip(operations) {
            let is_new = keys.insert(operation.key());
            if !is_new {
                return Err(invalid.at(index));
            }
        }

        let bytes: usize = operations.iter().map(operation_bytes).sum();
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(invalid);
        }
        self.write(now, keyspace, operations)
    }

    /// Executes an operation that is not part of a transaction.
    fn write_single(
        &mut self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operation: Operation,
    ) -> Result<OperationResult, Rejection> {
        match self.write(now, keyspace, &[operation]) {
            Ok(mut results) => Ok(results.remove(0)),
            Err(refusal) => Err(Rejection { index: None, ..refusal }),
        }
    }

    /// Executes a command if the store supports its conditions and has room for the new entries.
    fn write(
        &mut self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>, Rejection> {
        self.check_support(operations)?;
        self.check_conditions(now, keyspace, operations)?;

        // A full store first removes expired entries, which stay in memory until then.
        let must_remove_expired = self.check_room(now, keyspace, operations)?;
        self.commit(now, keyspace, operations, must_remove_expired)
    }

    /// Rejects conditions that the store does not support, and versions that it cannot have
    /// created.
    fn check_support(&self, operations: &[Operation]) -> Result<(), Rejection> {
        let invalid = Rejection::new(ErrorKind::Invalid);
        for (index, operation) in (1..).zip(operations) {
            // Some kinds of stores support no conditions at all.
            let condition = operation.condition();
            if condition != Condition::None && !self.profile.conditional_put {
                return Err(invalid);
            }

            // This store numbers its versions, so any other version belongs to another store.
            if let Condition::Version(Version::Unversioned | Version::Stamped { .. }) = condition {
                return Err(invalid.at(index));
            }
        }
        Ok(())
    }

    /// Checks that the store has room for all new entries. A delete makes room for another key.
    /// Returns true if the command must first remove expired entries.
    fn check_room(
        &self,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
    ) -> Result<bool, Rejection> {
        // Count the entries that the store would have after the command: those that have not
        // expired (`live`), and all that are in memory (`stored`).
        let (live_before, stored_before) = (self.live(now), self.len());
        let (mut live, mut stored) = (live_before, stored_before);
        for operation in operations {
            let name = (keyspace.clone(), operation.key().clone());
            let is_live = self.entry(now, &name).is_some();
            let is_stored = self.entries.contains_key(&name);
            match operation {
                Operation::Put { .. } => {
                    live += usize::from(!is_live);
                    stored += usize::from(!is_stored);
                }
                Operation::Delete { .. } => {
                    live -= usize::from(is_live);
                    stored -= usize::from(is_live);
                }
                Operation::Check { .. } => {}
            }
        }

        // A command that adds no entry succeeds even if the store is over its limit.
        let size_max = self.profile.size_max.unwrap_or(usize::MAX);
        if live > live_before && live > size_max {
            return Err(Rejection::new(ErrorKind::Unavailable));
        }

        // Expired entries occupy memory until a command removes them.
        let must_remove_expired = stored > stored_before && stored > size_max;
        Ok(must_remove_expired)
    }
}

/// Returns the size of an operation that counts towards the limit of a transaction.
fn operation_bytes(operation: &Operation) -> usize {
    let key_bytes = operation.key().as_str().len();
    match operation {
        Operation::Put { value, .. } => key_bytes + encoded_bytes(value),
        Operation::Delete { .. } | Operation::Check { .. } => key_bytes,
    }
}
