//! Promises of storage, and the state that the simulator has seen each node sync.

pub(super) mod damage_is_refused;
pub(super) mod durable_before_sent;
pub(super) mod nothing_forgotten;
pub(super) mod nothing_invented;
pub(super) mod storage_opens;

use std::collections::BTreeMap;
use std::fmt;

use plimsoll::storage::{Batch, Recovered, SnapshotMeta, StoredEntry};

use super::{Promise, Violation};
use crate::names::MemberName;

const NO_VOTE: u64 = 0;

/// Durable Raft state of a node, as observed by the simulator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableState {
    pub term: u64,
    /// Candidate that received this term's vote, or 0.
    pub vote: u64,
    pub last_index: u64,
    /// Index of the latest snapshot, or 0.
    pub snapshot_index: u64,
    /// Term of the last entry in the latest snapshot, or 0.
    snapshot_term: u64,
    /// Terms of the log entries, keyed by the index of the first entry of each term.
    terms_by_first_index: BTreeMap<u64, u64>,
}

impl DurableState {
    pub fn from_recovered(recovered: &Recovered) -> Self {
        let snapshot = recovered.snapshot.as_ref().map(|(meta, _)| *meta).unwrap_or_default();
        let mut state = Self {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
            last_index: snapshot.index,
            ..Self::default()
        };
        state.record_snapshot(snapshot);
        state.record_entries(&recovered.entries);
        state
    }

    /// Updates this state with a batch of Raft writes that the node has synced to disk.
    pub fn record_batch(&mut self, batch: &Batch) {
        if let Some(hard_state) = batch.hard_state {
            self.term = hard_state.term;
            self.vote = hard_state.vote;
        }

        // A reset discards the whole log, which then continues after a snapshot.
        if let Some((snapshot_index, _snapshot_term)) = batch.reset {
            self.last_index = snapshot_index;
            self.terms_by_first_index.clear();
        }
        self.record_entries(&batch.entries);
    }

    fn record_entries(&mut self, entries: &[StoredEntry]) {
        // The new entries overwrite the log from their first index on.
        let Some(first) = entries.first() else { return };
        self.terms_by_first_index.retain(|index, _| *index < first.index);
        for entry in entries {
            let starts_new_term = self.term_at(entry.index) != Some(entry.term);
            if starts_new_term {
                self.terms_by_first_index.insert(entry.index, entry.term);
            }
            self.last_index = entry.index;
        }
    }

    /// Returns the term of the last recorded entry at or before `index`.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.terms_by_first_index.range(..=index).next_back().map(|(_, term)| *term)
    }

    pub fn record_snapshot(&mut self, meta: SnapshotMeta) {
        if meta.index < self.snapshot_index {
            return;
        }
        self.snapshot_index = meta.index;
        self.snapshot_term = meta.term;

        // A leader's snapshot replaces a log that contradicts it, even if a crash prevents the reset.
        let is_contradicted = self.term_at(meta.index).is_some_and(|term| term != meta.term);
        if meta.index < self.last_index && is_contradicted {
            self.last_index = meta.index;
            self.terms_by_first_index.clear();
        }
    }

    pub fn without_entries_after(&self, last_index: Option<u64>) -> Self {
        let last_index = last_index.map_or(self.last_index, |index| self.last_index.min(index));
        Self { last_index, ..self.clone() }
    }
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, vote, last_index, snapshot_index, .. } = self;
        write!(f, "term {term}")?;
        if *vote != NO_VOTE {
            write!(f, " with a vote for {}", MemberName(*vote))?;
        }
        write!(f, ", the log up to index {last_index}")?;
        if *snapshot_index > 0 {
            write!(f, " and a snapshot up to {snapshot_index}")?;
        }
        Ok(())
    }
}
