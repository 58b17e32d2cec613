//! Sorts entries by key, for the ordered sets of the map.

use std::borrow::Borrow;
use std::cmp::Ordering;

use super::entry::Entry;

/// Wrapper that orders entries by key only, so that a sorted set can look them up by key.
#[derive(Clone, Debug)]
pub(super) struct EntryByKey(pub Entry);

impl EntryByKey {
    pub fn to_tombstone(&self) -> Entry {
        self.0.to_tombstone()
    }
}

impl Borrow<[u8]> for EntryByKey {
    fn borrow(&self) -> &[u8] {
        self.0.key_bytes()
    }
}

impl Ord for EntryByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key_bytes().cmp(other.0.key_bytes())
    }
}

impl PartialOrd for EntryByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for EntryByKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for EntryByKey {}
