//! Promises of storage, and the state that the simulator has seen each node sync.

pub(super) mod damage_is_refused;
pub(super) mod durable_before_sent;
pub(super) mod nothing_forgotten;
pub(super) mod storage_opens;

use std::fmt;

use plimsoll::storage::{Batch, Recovered, SnapshotMeta};

use super::{Promise, Violation};
use crate::names::MemberName;

const NO_VOTE: u64 = 0;

/// Durable Raft state of a node, as observed by the simulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableState {
    pub term: u64,
    /// Candidate that received this term's vote, or 0.
    pub vote: u64,
    pub last_index: u64,
    /// Index of the latest snapshot, or 0.
    pub snapshot_index: u64,
}

impl DurableState {
    pub fn from_recovered(recovered: &Recovered) -> Self {
        let snapshot_index = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        Self {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
            last_index: recovered.entries.last().map_or(snapshot_index, |entry| entry.index),
            snapshot_index,
        }
    }

    /// Updates this state with a batch of Raft writes that the node has synced to disk.
    pub fn record_batch(&mut self, batch: &Batch) {
        if let Some(hard_state) = batch.hard_state {
            self.term = hard_state.term;
            self.vote = hard_state.vote;
        }

        if let Some((snapshot_index, _snapshot_term)) = batch.reset {
            self.last_index = snapshot_index;
        }

        // New entries replace all later ones, so the log can become shorter.
        if let Some(last_entry) = batch.entries.last() {
            self.last_index = last_entry.index;
        }
    }

    pub fn record_snapshot(&mut self, meta: SnapshotMeta) {
        self.snapshot_index = self.snapshot_index.max(meta.index);
    }

    pub fn without_entries_after(self, last_index: Option<u64>) -> Self {
        let last_index = last_index.map_or(self.last_index, |index| self.last_index.min(index));
        Self { last_index, ..self }
    }
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, vote, last_index, snapshot_index } = self;
        write!(f, "term {term}")?;
        if *vote != NO_VOTE {
            write!(f, " with a vote for {}", MemberName(*vote))?;
        }
        write!(f, ", the log up to index {last_index}")?;
        if *snapshot_index > 0 {
            write!(f, " and a snapshot up to {snapshot_index}")
        } else {
            Ok(())
        }
    }
}
