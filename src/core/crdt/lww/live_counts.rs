//! Counts the live values of each keyspace, because a search for one would have to skip all tombstones.

use std::sync::Arc;

use imbl::OrdMap;

use crate::core::crdt::entry::Entry;

/// Number of live values in each keyspace that has any.
#[derive(Clone, Debug, Default)]
pub(super) struct LiveCounts(OrdMap<Arc<[u8]>, usize>);

impl LiveCounts {
    pub fn add(&mut self, entry: &Entry) {
        let keyspace = keyspace_of(entry);
        match self.0.get_mut(keyspace) {
            Some(count) => *count += 1,
            None => _ = self.0.insert(keyspace.into(), 1),
        }
    }

    pub fn remove(&mut self, entry: &Entry) {
        let keyspace = keyspace_of(entry);
        let count = self.0.get_mut(keyspace).expect("each live value is counted");
        *count -= 1;
        if *count == 0 {
            self.0.remove(keyspace);
        }
    }

    pub fn get(&self, keyspace: &str) -> usize {
        self.0.get(keyspace.as_bytes()).copied().unwrap_or(0)
    }

    pub fn keyspaces(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|keyspace| str::from_utf8(keyspace).expect("keys are valid UTF-8"))
    }
}

/// Returns the bytes before the NUL that ends the keyspace in a stored key.
pub(super) fn keyspace_of(entry: &Entry) -> &[u8] {
    entry.key_bytes().split(|byte| *byte == 0).next().unwrap_or_default()
}
