//! Promises of Raft: leaders, logs and elections.
//!
//! The safety properties come from figure 3 of Ongaro and Ousterhout, "In Search of an
//! Understandable Consensus Algorithm". Entries that a snapshot has replaced are not compared here;
//! `machine` compares the resulting states.

pub(super) mod allowed_steps;
pub(super) mod committed_once;
pub(super) mod elections_have_a_cause;
pub(super) mod leader_completeness;
pub(super) mod log_matching;
pub(super) mod newest_format;
pub(super) mod one_leader;
pub(super) mod term_grows;

use std::collections::BTreeMap;

use plimsoll::raft::Node;
use plimsoll::storage::Batch;

use super::{Promise, Violation};
use log_matching::EntryFingerprint;

/// Checks Raft's safety properties against the leaders, log entries and commits of all nodes.
#[derive(Debug, Default)]
pub(crate) struct RaftChecker {
    leaders: one_leader::Leaders,
    synced_entries: log_matching::SyncedEntries,
    committed_terms: committed_once::CommittedTerms,
    commits: leader_completeness::Commits,
    /// Earliest time at which each log entry could have been proposed, in microseconds.
    proposal_times_us: BTreeMap<EntryId, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EntryId {
    index: u64,
    term: u64,
}

/// Raft state of a node when its invariants were last checked, used to detect what has changed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastCheck {
    pub term: u64,
    /// Latest term in which the node was leader.
    pub led_term: u64,
    pub commit: u64,
    pub applied: u64,
}

impl RaftChecker {
    /// Records when a batch's entries were proposed, and returns their indexes, terms and hashes.
    pub fn record_entries(
        &mut self,
        node: &Node,
        batch: &Batch,
        proposed_us: u64,
    ) -> Vec<EntryFingerprint> {
        // Keep the first recorded time. It comes from the leader, which writes an entry first.
        for entry in &batch.entries {
            let id = EntryId { index: entry.index, term: entry.term };
            self.proposal_times_us.entry(id).or_insert(proposed_us);
        }
        log_matching::fingerprint_entries(node, batch)
    }

    /// Checks Raft's log matching property for entries that a node has synced to disk.
    pub fn check_entries(&mut self, synced_entries: &[EntryFingerprint]) -> Result<(), Violation> {
        self.synced_entries.check(synced_entries)
    }

    pub(super) fn check_newly_committed_entries(
        &mut self,
        node: &Node,
        previous_commit_index: u64,
    ) -> Result<(), Violation> {
        self.committed_terms.check(node, previous_commit_index)?;
        self.commits.record(node);
        Ok(())
    }

    pub(super) fn check_new_leader(&mut self, leader: &Node) -> Result<(), Violation> {
        self.leaders.check(leader)?;
        self.commits.check(leader)
    }

    /// Resets the checker after a disaster recovery, which discards all entries after `last_index`.
    pub fn reset_after_recovery(&mut self, last_index: u64) {
        self.leaders.reset_after_recovery();
        self.synced_entries.reset_after_recovery(last_index);
        self.committed_terms.reset_after_recovery(last_index);
        self.commits = leader_completeness::Commits::default();
        self.proposal_times_us.clear();
    }

    /// Returns the earliest possible proposal time of an entry, or None if no node has written it.
    pub fn proposed_us(&self, index: u64, term: u64) -> Option<u64> {
        self.proposal_times_us.get(&EntryId { index, term }).copied()
    }

    /// Returns the number of leaders that have been elected so far, counting one for each term.
    pub fn leaders_len(&self) -> usize {
        self.leaders.count()
    }

    /// Returns the index and term of the last committed entry, or `(0, 0)`.
    pub fn last_committed(&self) -> (u64, u64) {
        let last = self.commits.last();
        (last.index, last.term)
    }
}
