//! Backend that keeps namespaces in memory. Their data is lost when the [`Memory`] is dropped.
//!
//! Each namespace is an ordered map. A separate index orders the records of all namespaces by
//! expiration. Each write first removes up to [`REMOVALS_MAX`] expired records, so that they do not
//! take up memory for long.
//!
//! Invariants:
//! 1. `expirations` contains exactly the records with an expiration.
//! 2. There are no empty namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::backend::{Backend, BackendFuture, Batch, Range, Record, Row, is_present, ready};
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::REMOVALS_MAX;

/// Backend that keeps namespaces in memory.
#[derive(Debug, Default)]
pub struct Memory(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Records by namespace and key.
    namespaces: BTreeMap<Bytes, BTreeMap<Bytes, Record>>,
    /// Expiration, namespace and key of each record that can expire, earliest first.
    expirations: BTreeSet<(i64, Bytes, Bytes)>,
}

impl Memory {
    /// Returns a backend without entries.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of records, including expired ones that are not removed yet.
    #[must_use]
    pub fn records(&self) -> usize {
        self.state().namespaces.values().map(BTreeMap::len).sum()
    }

    /// Returns the sorted names of the namespaces that have an entry at the time `now`.
    #[must_use]
    pub fn namespace_names(&self, now: UnixMillis) -> Vec<Bytes> {
        let state = self.state();
        let in_use = state.namespaces.iter().filter(|(_, records)| {
            records.values().any(|record| is_present(record.expiration, now))
        });
        in_use.map(|(name, _)| name.clone()).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // After a panic of another thread, the lock is poisoned. The data is still consistent,
        // because no code that holds the lock can panic in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Backend for Memory {
    fn read<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        _: UnixMillis,
    ) -> BackendFuture<'a, Option<Record>> {
        let state = self.state();
        let record = state.namespaces.get(namespace).and_then(|records| records.get(key));
        ready(Ok(record.cloned()))
    }

    fn write<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        record: Record,
        now: UnixMillis,
    ) -> BackendFuture<'a, ()> {
        let mut state = self.state();
        // Remove the old record first, so that its expiration leaves the index too.
        state.remove(namespace, key);
        state.remove_expired(now);
        state.insert(Bytes::copy_from_slice(namespace), Bytes::copy_from_slice(key), record);
        ready(Ok(()))
    }

    fn remove<'a>(&'a self, namespace: &'a [u8], key: &'a [u8]) -> BackendFuture<'a, ()> {
        self.state().remove(namespace, key);
        ready(Ok(()))
    }

    fn scan<'a>(
        &'a self,
        namespace: &'a [u8],
        range: &'a Range,
        now: UnixMillis,
    ) -> BackendFuture<'a, Batch> {
        let state = self.state();
        let Some(records) = state.namespaces.get(namespace) else {
            return ready(Ok(Batch::default()));
        };

        // Continue after the last key of the previous batch, or else start at the prefix.
        let start = match &range.after {
            Some(after) if *after >= range.prefix => Bound::Excluded(&after[..]),
            _ => Bound::Included(&range.prefix[..]),
        };

        let mut rows: Vec<Row> = Vec::new();
        for (name, record) in records.range::<[u8], _>((start, Bound::Unbounded)) {
            if !name.starts_with(&range.prefix) {
                break;
            }
            if !is_present(record.expiration, now) {
                continue;
            }
            if rows.len() == range.rows_max {
                // This record belongs to the next batch.
                let more_after = rows.last().map(|last| last.name.clone());
                return ready(Ok(Batch { rows, more_after }));
            }
            rows.push(to_row(name, record));
        }
        ready(Ok(Batch { rows, more_after: None }))
    }
}

impl State {
    fn insert(&mut self, namespace: Bytes, key: Bytes, record: Record) {
        if let Some(expiration) = record.expiration {
            self.expirations.insert((expiration, namespace.clone(), key.clone()));
        }
        self.namespaces.entry(namespace).or_default().insert(key, record);
    }

    fn remove(&mut self, namespace: &[u8], key: &[u8]) {
        let Some(records) = self.namespaces.get_mut(namespace) else {
            return;
        };
        let removed = records.remove_entry(key);
        if records.is_empty() {
            self.namespaces.remove(namespace);
        }

        if let Some((key, Record { expiration: Some(expiration), .. })) = removed {
            self.expirations.remove(&(expiration, Bytes::copy_from_slice(namespace), key));
        }
    }

    /// Removes the expired records with the earliest expirations, at most [`REMOVALS_MAX`].
    fn remove_expired(&mut self, now: UnixMillis) {
        for _ in 0..REMOVALS_MAX {
            let Some((expiration, namespace, key)) = self.expirations.first().cloned() else {
                return;
            };
            let has_expired = !is_present(Some(expiration), now);
            if !has_expired {
                return;
            }
            self.remove(&namespace, &key);
        }
    }
}

fn to_row(name: &Bytes, record: &Record) -> Row {
    Row { name: name.clone(), metadata: record.metadata.clone(), expiration: record.expiration }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMESPACE: &[u8] = b"n";
    const NEVER_EXPIRES: Option<i64> = None;

    // `Memory` does its work before it returns a future, so the helpers need not await it.
    fn put(memory: &Memory, key: &'static str, expiration: Option<i64>, now: UnixMillis) {
        let record = Record { value: Bytes::new(), metadata: None, expiration };
        drop(memory.write(NAMESPACE, key.as_bytes(), record, now));
    }

    fn remove(memory: &Memory, key: &'static str) {
        drop(memory.remove(NAMESPACE, key.as_bytes()));
    }

    #[test]
    fn next_write_removes_expired_entries() {
        let at_second = |second: u64| UnixMillis(1_000 * second);
        let expires_at_second = Some;
        let memory = Memory::new();
        for key in ["a", "b", "c"] {
            put(&memory, key, expires_at_second(10), at_second(0));
        }
        put(&memory, "a", NEVER_EXPIRES, at_second(0));
        put(&memory, "c", expires_at_second(20), at_second(0));
        assert_eq!(memory.records(), 3);

        put(&memory, "d", NEVER_EXPIRES, at_second(10));
        assert_eq!(memory.records(), 3, "b has expired; a, c and d are left");
        remove(&memory, "c");
        assert_eq!(memory.records(), 2, "a and d are left");
        assert!(memory.state().expirations.is_empty());
    }
}
