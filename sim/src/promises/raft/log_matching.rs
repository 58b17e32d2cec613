//! Logs that share an entry are equal up to that entry.
//!
//! Otherwise, nodes would apply different commands and return different values. Checked when a node
//! has synced entries. Before that, a leader that is the only voter may lose an entry and its term
//! in a crash, and later write another entry with the same index and term.

use std::collections::BTreeMap;

use plimsoll::raft::Node;
use plimsoll::storage::{Batch, StoredEntry};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{EntryId, Promise, Violation};
use crate::promises::first_seen::FirstSeenByIndex;

pub(crate) const LOG_MATCHING: Promise = Promise {
    name: "log matching",
    sentence: "two log entries with the same index and term are equal, and so are all entries before \
               them",
};

/// Index, term and hash of a log entry, for comparisons between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryFingerprint {
    index: u64,
    term: u64,
    /// Hash of everything in the entry except for its index and term.
    content_hash: u64,
    /// Term of the entry at `index - 1`.
    previous_term: u64,
}

/// First entry that any node synced with each index and term. Later copies must match it.
#[derive(Debug, Default)]
pub(super) struct SyncedEntries {
    by_index: FirstSeenByIndex<EntryFingerprint>,
    /// Entries whose index was already used by an entry of another term.
    at_reused_indexes: BTreeMap<EntryId, EntryFingerprint>,
}

impl SyncedEntries {
    pub fn check(&mut self, synced_entries: &[EntryFingerprint]) -> Result<(), Violation> {
        for entry in synced_entries {
            // Compare with the first entry that any node synced with this index and term.
            let first_copy = self.get_or_insert(*entry);
            let has_same_content = entry.content_hash == first_copy.content_hash;

            // The previous entry gets this same check, so comparing its term is enough.
            let has_same_previous_entry = entry.previous_term == first_copy.previous_term;
            if has_same_content && has_same_previous_entry {
                continue;
            }

            let difference = if has_same_content {
                "follow different entries"
            } else {
                "have different contents"
            };
            let EntryFingerprint { index, term, .. } = entry;
            return Err(LOG_MATCHING
                .broken(format!("two log entries with index {index} and term {term} {difference}"))
                .witness(format_args!("becomes the leader of term {term}")));
        }
        Ok(())
    }

    fn get_or_insert(&mut self, entry: EntryFingerprint) -> EntryFingerprint {
        let EntryFingerprint { index, term, .. } = entry;
        let first_at_index = self.by_index.get_or_insert(index, entry);
        if first_at_index.term == term {
            return first_at_index;
        }
        *self.at_reused_indexes.entry(EntryId { index, term }).or_insert(entry)
    }

    pub fn reset_after_recovery(&mut self, last_index: u64) {
        self.by_index.forget_after(last_index);
        self.at_reused_indexes.clear();
    }
}

pub(super) fn fingerprint_entries(node: &Node, batch: &Batch) -> Vec<EntryFingerprint> {
    let Some(first_entry) = batch.entries.first() else { return Vec::new() };

    let mut previous_term = term_before_batch(node, batch, first_entry.index);
    let mut fingerprints = Vec::with_capacity(batch.entries.len());
    for entry in &batch.entries {
        let StoredEntry { index, term, .. } = *entry;
        let content_hash = hash_content(entry);
        fingerprints.push(EntryFingerprint { index, term, content_hash, previous_term });
        previous_term = term;
    }
    fingerprints
}

fn term_before_batch(node: &Node, batch: &Batch, first_index: u64) -> u64 {
    // A batch that resets the log continues from a snapshot.
    if let Some((_snapshot_index, snapshot_term)) = batch.reset {
        return snapshot_term;
    }

    // Term 0 stands for a missing entry.
    node.log().term_at(first_index - 1).unwrap_or(0)
}

fn hash_content(entry: &StoredEntry) -> u64 {
    let kind_and_context_hash = xxh3_64_with_seed(&entry.context, u64::from(entry.kind));
    xxh3_64_with_seed(&entry.data, kind_and_context_hash)
}
