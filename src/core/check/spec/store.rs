//! The limits of the different kinds of stores. A store checks them before it executes a command.

use std::collections::BTreeSet;

use super::types::{FullKey, Rejection};
use super::{Spec, encoded_bytes};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Condition, Entry, Operation, OperationResult, PutOptions, Ttl, Version,
};
use crate::core::types::error::ErrorKind;
use crate::core::types::increment::Increment;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::core::types::value::Value;

#[derive(Clone, Copy)]
struct EntryCounts {
    /// Number of entries that have not expired.
    live: usize,
    /// Number of all entries, including expired ones that are not removed yet.
    in_memory: usize,
}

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
        full_key: &FullKey,
        value: Value,
        options: PutOptions,
    ) -> Result<Entry, Rejection> {
        let (keyspace, key) = full_key.clone();
        match self.write_single(now, &keyspace, Operation::Put { key, value, options })? {
            OperationResult::Put(entry) => Ok(entry),
            other => unreachable!("a put returns an entry, not {other:?}"),
        }
    }

    /// Adds to the integer of a key, and returns the new entry. An absent key counts as 0.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if the value is no integer or would overflow; `UNAVAILABLE` if the store is full.
    #[doc(hidden)]
    pub fn increment(
        &mut self,
        now: UnixMillis,
        full_key: &FullKey,
        Increment { by, mut ttl, keeps_deadline }: Increment,
    ) -> Result<Entry, Rejection> {
        let (now, mut sum) = (self.advance_time(now), by);
        if let Some(Entry { value, version, expires_at, .. }) = self.entry(now, full_key) {
            let rejection =
                Rejection { current: Some(version), ..Rejection::new(ErrorKind::AlreadyExists) };
            sum = value.as_integer().and_then(|count| count.checked_add(by)).ok_or(rejection)?;
            if keeps_deadline {
                ttl = expires_at.map(|deadline| Ttl::until(deadline, now));
            }
        }
        self.put(now, full_key, sum.into(), PutOptions { ttl, condition: Condition::None })
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// # Errors
    /// - `NOT_FOUND` or `CONFLICT` if the key does not have the required version
    /// - `INVALID` if the store does not support the condition
    pub fn delete(
        &mut self,
        now: UnixMillis,
        full_key: &FullKey,
        if_version: Option<Version>,
    ) -> Result<bool, Rejection> {
        let (keyspace, key) = full_key.clone();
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
        let supports_transactions = self.profile.transact;
        if !supports_transactions || operations.len() > TRANSACTION_OPERATIONS_MAX {
            return Err(invalid);
        }

        // Each key may occur only once.
        let mut keys = BTreeSet::new();
        for (number, operation) in (1..).zip(operations) {
            let is_new = keys.insert(operation.key());
            if !is_new {
                return Err(invalid.at_operation(number));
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
            // Only the error of a transaction contains the index of the failed operation.
            Err(rejection) => Err(Rejection { index: None, ..rejection }),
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

        // A command that adds no entry succeeds even if the store is over its limit.
        let size_max = self.profile.size_max.unwrap_or(usize::MAX);
        let before = self.count_entries(now);
        let after = self.count_entries_after(before, now, keyspace, operations);
        if after.live > before.live && after.live > size_max {
            return Err(Rejection::new(ErrorKind::Unavailable));
        }

        // Expired entries still occupy memory. Remove them if the new entries need the space.
        let must_remove_expired = after.in_memory > before.in_memory && after.in_memory > size_max;
        self.commit(now, keyspace, operations, must_remove_expired)
    }

    /// Rejects unsupported conditions, and versions from another kind of store.
    fn check_support(&self, operations: &[Operation]) -> Result<(), Rejection> {
        let invalid = Rejection::new(ErrorKind::Invalid);
        for (number, operation) in (1..).zip(operations) {
            // Some kinds of stores support no conditions at all.
            let condition = operation.condition();
            if condition != Condition::None && !self.profile.conditional_put {
                return Err(invalid);
            }

            // This store numbers its versions, so any other version belongs to another store.
            if let Condition::Version(Version::Unversioned | Version::Stamped { .. }) = condition {
                return Err(invalid.at_operation(number));
            }
        }
        Ok(())
    }

    fn count_entries(&self, now: UnixMillis) -> EntryCounts {
        EntryCounts { live: self.live(now), in_memory: self.len() }
    }

    /// Returns the entry counts that the store would have after executing the operations.
    fn count_entries_after(
        &self,
        before: EntryCounts,
        now: UnixMillis,
        keyspace: &Keyspace,
        operations: &[Operation],
    ) -> EntryCounts {
        let mut counts = before;
        for operation in operations {
            let full_key = (keyspace.clone(), operation.key().clone());
            let is_live = self.entry(now, &full_key).is_some();
            let is_in_memory = self.entries.contains_key(&full_key);
            match operation {
                Operation::Put { .. } => {
                    counts.live += usize::from(!is_live);
                    counts.in_memory += usize::from(!is_in_memory);
                }
                Operation::Delete { .. } if is_live => {
                    counts.live -= 1;
                    counts.in_memory -= 1;
                }
                // Deleting an absent or expired entry changes nothing.
                Operation::Delete { .. } | Operation::Check { .. } => {}
            }
        }
        counts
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
