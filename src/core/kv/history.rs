//! The most recent changes, for watchers.
//!
//! Invariant: the history contains consecutive revisions and ends with the newest. A watcher that knows
//! one of them can read every later change once and in order. When the history exceeds its limits, the
//! oldest revisions are dropped; a watcher that still needs them gets an error.

use std::sync::Arc;

use imbl::Vector;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::digest::{Digest, ElementKind};
use super::key::QualifiedKey;
use super::record::{Record, byte_string_len, encoded_len};
use crate::core::types::codec::varint_len;
use crate::core::types::entry::{Entry, Event, EventKind};
use crate::core::types::invariant::{Invariant, assert_invariant, is_under_test};
#[cfg(any(feature = "node", feature = "store"))]
use crate::core::types::limits::limit;
use crate::core::types::limits::{HISTORY_BYTES_MAX, HISTORY_REVISIONS_MAX, exceeds};

pub(super) const HISTORY_HAS_NO_GAP: Invariant = Invariant {
    name: "the revisions in the history are consecutive",
    reason: "a watch finds its next change by its position",
};

/// Changes that one command made to the entries. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionChange {
    /// Revision of the state machine after the command.
    pub revision: u64,
    /// Changes of keys, in the order of the command's writes.
    pub events: Arc<[KeyEvent]>,
}

/// Change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// Kind of the change.
    pub kind: EventKind,
    /// Changed key.
    pub key: QualifiedKey,
    /// New value and version of the key, or None if the key was deleted or has expired.
    pub record: Option<Arc<Record>>,
}

impl KeyEvent {
    pub(super) const fn removal(kind: EventKind, key: QualifiedKey) -> Self {
        Self { kind, key, record: None }
    }

    pub(super) const fn put(key: QualifiedKey, record: Arc<Record>) -> Self {
        Self { kind: EventKind::Put, key, record: Some(record) }
    }

    /// Returns the event in the form that watchers receive.
    #[must_use]
    pub fn to_event(&self) -> Event {
        let key = self.key.to_key();
        let entry = self.record.as_ref().map(|record| Entry {
            key: key.clone(),
            value: record.value.decode(),
            version: record.version,
            expires_at: record.deadline,
        });
        Event { kind: self.kind, key, entry }
    }

    /// Returns a hash of the event's kind, key and record.
    fn hash_with_seed(&self, seed: u64) -> u64 {
        // Mix the kind into the seed, so that a delete and an expiry of a key hash differently.
        let kind_in_first_byte = u64::from_be_bytes([self.kind as u8, 0, 0, 0, 0, 0, 0, 0]);
        let key_hash = xxh3_64_with_seed(self.key.as_bytes(), seed ^ kind_in_first_byte);

        // Only a put has a record. We use the record's cached hash instead of rereading its value.
        let Some(record) = &self.record else { return key_hash };
        let Digest(record_hash) = record.hash();
        xxh3_64_with_seed(&record_hash.to_be_bytes(), key_hash)
    }

    /// Returns the size of the key and the value, in bytes.
    fn size_bytes(&self) -> usize {
        let value_bytes = self.record.as_ref().map_or(0, |record| record.value.len());
        self.key.as_bytes().len() + value_bytes
    }
}

impl RevisionChange {
    fn size_bytes(&self) -> usize {
        self.events.iter().map(KeyEvent::size_bytes).sum()
    }

    /// Returns a hash of the revision and its events. It depends on the order of the events.
    fn hash(&self) -> Digest {
        // Chain the hashes: each one is the seed of the next, so the order of the events matters.
        let mut chained_hash = self.revision;
        for event in self.events.iter() {
            chained_hash = event.hash_with_seed(chained_hash);
        }

        // The chained hash has 64 bits, but a digest has 128, so we hash it once more to widen it.
        Digest::for_element(ElementKind::RevisionChange, &chained_hash.to_be_bytes())
    }
}

/// Changes that have happened since a watch has last moved its position.
#[cfg(any(feature = "node", feature = "store"))]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Distance {
    revisions: usize,
    bytes: usize,
}

#[cfg(any(feature = "node", feature = "store"))]
impl Distance {
    pub fn add(&mut self, change: &RevisionChange) {
        self.revisions += 1;
        self.bytes += change.size_bytes();
    }

    /// Returns true if the watch should move on, well before the history drops its position.
    pub fn is_far(self) -> bool {
        self.revisions >= limit!(HISTORY_REVISIONS_MAX).div_ceil(8)
            || self.bytes >= limit!(HISTORY_BYTES_MAX).div_ceil(8)
    }
}

/// Element of the change history: the changes of one command, with their cached size and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredChange {
    change: RevisionChange,
    size_bytes: usize,
    hash: Digest,
}

/// Most recent changes of the state machine, for watchers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// Key changes of the most recent commands, oldest first. Each element is one revision.
    changes: Vector<StoredChange>,
    /// Newest revision that was dropped from the history. The history starts right after it.
    compacted_revision: u64,
    /// Total size of all keys and values that this history holds, in bytes.
    size_bytes: usize,
    /// Total size of all changes in a snapshot, in bytes.
    encoded_bytes: usize,
    /// Checksum of this history: the sum of the hashes of all its changes.
    digest: Digest,
}

impl History {
    /// Returns an empty history whose first change will have the revision `revision + 1`.
    pub fn starting_after(revision: u64) -> Self {
        Self { compacted_revision: revision, ..Self::default() }
    }

    /// Appends the changes of the next revision. Drops the oldest revisions if the history is too large.
    pub fn push(&mut self, change: RevisionChange) {
        if is_under_test() {
            assert_invariant!(
                HISTORY_HAS_NO_GAP,
                change.revision == self.newest_revision() + 1,
                "revision {} follows {}",
                change.revision,
                self.newest_revision()
            );
        }
        let stored = StoredChange { size_bytes: change.size_bytes(), hash: change.hash(), change };
        self.size_bytes += stored.size_bytes;
        self.encoded_bytes += encoded_events_len(&stored.change.events);
        self.digest.add_hash(stored.hash);
        self.changes.push_back(stored);

        while self.exceeds_limits() {
            self.remove_oldest();
        }
    }

    fn exceeds_limits(&self) -> bool {
        exceeds!(self.changes.len(), HISTORY_REVISIONS_MAX)
            || exceeds!(self.size_bytes, HISTORY_BYTES_MAX)
    }

    fn remove_oldest(&mut self) {
        let oldest = self.changes.pop_front().expect("the history is not empty");
        self.size_bytes -= oldest.size_bytes;
        self.encoded_bytes -= encoded_events_len(&oldest.change.events);
        self.digest.remove_hash(oldest.hash);
        self.compacted_revision = oldest.change.revision;
    }

    /// Moves the keys to new memory, and changes nothing else.
    ///
    /// The keys of removals lie between the freed values, where each keeps a page from the system.
    /// All of them are freed before the first is allocated again, or they would return to those gaps.
    #[cfg(any(feature = "node", feature = "store"))]
    pub fn move_keys(&mut self) {
        let (mut keys, mut events, mut changes) = (String::new(), Vec::new(), Vec::new());
        for StoredChange { change, size_bytes, hash } in std::mem::take(&mut self.changes) {
            for KeyEvent { kind, key, record } in change.events.iter() {
                let start = keys.len();
                keys.push_str(key.as_str());
                events.push((*kind, start..keys.len(), record.clone()));
            }
            changes.push((change.revision, change.events.len(), size_bytes, hash));
        }
        let mut events = events.into_iter().map(|(kind, place, record)| KeyEvent {
            kind,
            key: QualifiedKey::from_checked(&keys[place]),
            record,
        });
        for (revision, count, size_bytes, hash) in changes {
            let change = RevisionChange { revision, events: events.by_ref().take(count).collect() };
            self.changes.push_back(StoredChange { change, size_bytes, hash });
        }
    }

    /// Returns the changes after `revision`, or None if the history no longer goes back that far.
    pub fn changes_after(
        &self,
        revision: u64,
    ) -> Option<impl ExactSizeIterator<Item = &RevisionChange>> {
        if revision < self.compacted_revision {
            return None;
        }
        let changes_to_skip = usize::try_from(revision - self.compacted_revision).ok()?;
        // `skip` would visit every change before the first one.
        Some((changes_to_skip..self.changes.len()).map(|place| &self.changes[place].change))
    }

    /// Returns all changes in the history, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &RevisionChange> {
        self.changes.iter().map(|stored| &stored.change)
    }

    /// Returns the newest revision that was dropped from the history. The history starts right after it.
    pub const fn compacted_revision(&self) -> u64 {
        self.compacted_revision
    }

    /// Returns the total size of all changes in a snapshot, in bytes.
    pub const fn encoded_len(&self) -> usize {
        self.encoded_bytes
    }

    /// Returns a checksum of the stored changes, which is used to compare replicas.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    fn newest_revision(&self) -> u64 {
        self.changes.back().map_or(self.compacted_revision, |stored| stored.change.revision)
    }
}

/// Returns the number of bytes that `wire::encode_events` writes.
fn encoded_events_len(events: &[KeyEvent]) -> usize {
    const KIND_BYTES: usize = 1;
    let event_len = |event: &KeyEvent| match &event.record {
        Some(record) => KIND_BYTES + encoded_len(&event.key, record),
        None => KIND_BYTES + byte_string_len(event.key.as_bytes().len()),
    };
    varint_len(events.len() as u64) + events.iter().map(event_len).sum::<usize>()
}
