//! Invariants of Raft: one leader per term, matching logs, complete leaders, and one committed
//! entry per index.
//!
//! They come from figure 3 of Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm". The checks observe the nodes from outside: the entries that they write, their terms,
//! roles and commit indexes.
//!
//! An entry counts for log matching only once it is durable on a node. Before that, a leader that
//! is the only voter may lose the entry and its term in a crash, and later write another entry with
//! the same index and term. Entries that a snapshot has replaced are not compared here; `machine`
//! compares the resulting states.

use std::collections::BTreeMap;

use plimsoll::raft::{Node, RaftId, Role};
use plimsoll::storage::{Batch, StoredEntry};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{LastCheck, Promise, Violation};
use crate::names::MemberName;

pub(super) const ONE_LEADER: Promise =
    Promise { name: "one leader", sentence: "each term has at most one leader" };
pub(super) const LOG_MATCHING: Promise = Promise {
    name: "log matching",
    sentence: "two log entries with the same index and term are equal, and so are all entries before \
               them",
};
pub(super) const LEADER_COMPLETENESS: Promise = Promise {
    name: "leader completeness",
    sentence: "an entry that was committed in one term is in the log of every leader of a later term",
};
pub(super) const COMMITTED_ONCE: Promise =
    Promise { name: "committed once", sentence: "all nodes commit the same entry at each index" };
pub(super) const TERM_AND_COMMIT_NEVER_DECREASE: Promise = Promise {
    name: "term grows",
    sentence: "the term and the commit index of a running node never decrease",
};

/// Placeholder for the term of a committed entry, while no node has committed its index.
const NOT_COMMITTED: u64 = 0;

/// Checks Raft's safety properties against the leaders, log entries and commits of all nodes.
#[derive(Debug, Default)]
pub(crate) struct RaftChecker {
    /// Leader of each term.
    leaders: BTreeMap<u64, RaftId>,
    /// Number of leaders that were elected before the cluster was last rebuilt from one surviving node.
    leader_count_before_recovery: usize,
    /// Lower bound for the time at which each log entry was proposed, in microseconds.
    proposal_times_us: BTreeMap<EntryId, u64>,
    /// For each log index, the first entry that became durable on any node.
    first_durable_by_index: Vec<Option<EntryFingerprint>>,
    /// Durable entries that conflict with the first durable entry at their index: they have another term.
    conflicting_entries: BTreeMap<EntryId, EntryFingerprint>,
    /// Term of the committed entry at each index, or [`NOT_COMMITTED`].
    committed_terms: Vec<u64>,
    /// For each term, the last log entry that any node committed while it was in that term.
    last_commit_by_term: BTreeMap<u64, EntryId>,
}

/// Index and term of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EntryId {
    index: u64,
    term: u64,
}

/// Index, term and hash of a log entry, for comparisons between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryFingerprint {
    index: u64,
    term: u64,
    /// Hash of everything in the entry except for its index and term.
    content_hash: u64,
    /// Term of the previous entry in the log.
    previous_term: u64,
}

impl RaftChecker {
    /// Records the log entries that a node is about to write. Returns the index, term and hash of each.
    ///
    /// `proposed_us` is a lower bound for the time at which the entries were proposed.
    pub fn record_entries(
        &mut self,
        node: &Node,
        batch: &Batch,
        proposed_us: u64,
    ) -> Vec<EntryFingerprint> {
        let mut fingerprints = Vec::with_capacity(batch.entries.len());
        let Some(first) = batch.entries.first() else { return fingerprints };

        // The entries follow the node's log, unless the same batch resets the log to a snapshot.
        let mut previous_term = match batch.reset {
            Some((_snapshot_index, snapshot_term)) => snapshot_term,
            None => node.log().term_at(first.index - 1).unwrap_or(0),
        };
        for entry in &batch.entries {
            let content_hash = hash_content(entry);
            let index = entry.index;
            let term = entry.term;
            fingerprints.push(EntryFingerprint { index, term, content_hash, previous_term });
            previous_term = term;

            // Keep the time of the first write, which is the leader's. Followers write later.
            self.proposal_times_us.entry(EntryId { index, term }).or_insert(proposed_us);
        }
        fingerprints
    }

    /// Checks Raft's log matching property: entries with the same index and term are equal on all
    /// nodes.
    ///
    /// Each entry is compared together with the term of its predecessor. By induction, the logs are
    /// then equal up to that entry.
    pub fn check_entries(&mut self, synced_entries: &[EntryFingerprint]) -> Result<(), Violation> {
        for entry in synced_entries {
            let recorded = self.find_or_record(*entry);
            if recorded == *entry {
                continue;
            }

            // The entries differ either in their contents or in their predecessors' terms.
            let difference = if recorded.content_hash == entry.content_hash {
                "follow different entries"
            } else {
                "have different contents"
            };
            let EntryFingerprint { index, term, .. } = entry;
            return Err(LOG_MATCHING.broken(format!(
                "two log entries with index {index} and term {term} {difference}"
            )));
        }
        Ok(())
    }

    /// Returns the recorded entry with the same index and term, or else records and returns
    /// `entry`.
    fn find_or_record(&mut self, entry: EntryFingerprint) -> EntryFingerprint {
        let EntryFingerprint { index, term, .. } = entry;
        let first_at_index =
            get_or_extend(&mut self.first_durable_by_index, index).get_or_insert(entry);
        if first_at_index.term == term {
            return *first_at_index;
        }
        *self.conflicting_entries.entry(EntryId { index, term }).or_insert(entry)
    }

    /// Returns a lower bound for the time at which a log entry was proposed, in microseconds.
    ///
    /// Returns None if no node has written the entry.
    pub fn proposed_us(&self, index: u64, term: u64) -> Option<u64> {
        self.proposal_times_us.get(&EntryId { index, term }).copied()
    }

    /// Resets the checker after the cluster was recovered from one node, whose log ends at
    /// `last_index`.
    pub fn reset_after_recovery(&mut self, last_index: u64) {
        // Keep what is known about the surviving node's log, from index 0 up to `last_index`.
        let surviving_len = usize::try_from(last_index).expect("the log fits in memory") + 1;
        self.first_durable_by_index.truncate(surviving_len);
        self.committed_terms.truncate(surviving_len);

        // Forget everything else about the old cluster, except for the number of its leaders.
        self.leader_count_before_recovery += self.leaders.len();
        self.leaders.clear();
        self.conflicting_entries.clear();
        self.proposal_times_us.clear();
        self.last_commit_by_term.clear();
    }

    /// Checks that the term and the commit index of a running node have not decreased.
    pub fn check_term_and_commit_grow(
        &self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<(), Violation> {
        let term = node.term();
        let commit = node.commit();
        if term < last_check.term || commit < last_check.commit {
            return Err(TERM_AND_COMMIT_NEVER_DECREASE.broken(format!(
                "{} went from term {} and commit index {} back to term {term} and commit index {commit}",
                MemberName(node.status().id.0),
                last_check.term,
                last_check.commit
            )));
        }

        // `check_commit` updates the commit index, after it has checked the new entries.
        last_check.term = term;
        Ok(())
    }

    /// Checks that a node's newly committed entries have the same terms as on other nodes.
    pub fn check_commit(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<(), Violation> {
        let commit_index = node.commit();
        if commit_index == last_check.commit {
            return Ok(());
        }

        // Compare only the terms. Another check ensures that entries with the same index and term
        // are equal.
        for index in last_check.commit + 1..=commit_index {
            // Skip entries that a snapshot has replaced.
            let Some(term) = node.term_at(index) else { continue };
            let committed_term = get_or_extend(&mut self.committed_terms, index);
            if *committed_term != NOT_COMMITTED && *committed_term != term {
                return Err(COMMITTED_ONCE.broken(format!(
                    "at index {index}, {} has committed the entry of term {term}, and another node that of \
                     term {committed_term}",
                    MemberName(node.status().id.0)
                )));
            }
            *committed_term = term;
        }
        last_check.commit = commit_index;
        self.record_commit(node);
        Ok(())
    }

    /// Records the node's last committed entry, if no other node has committed that far.
    fn record_commit(&mut self, node: &Node) {
        let index = node.commit();
        let (greatest_committed_index, _) = self.last_committed();
        if index > greatest_committed_index
            && let Some(entry_term) = node.term_at(index)
        {
            // The entry may be from an earlier term than the term in which the node commits it.
            self.last_commit_by_term.insert(node.term(), EntryId { index, term: entry_term });
        }
    }

    /// Checks a node if it has just become leader, and returns true in that case.
    pub fn check_new_leader(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<bool, Violation> {
        let is_new_leader = node.role() == Role::Leader && last_check.led_term != node.term();
        if is_new_leader {
            last_check.led_term = node.term();
            self.check_only_leader(node)?;
            self.check_leader_completeness(node)?;
        }
        Ok(is_new_leader)
    }

    /// Records a new leader, and checks that no other node has led the same term.
    fn check_only_leader(&mut self, leader: &Node) -> Result<(), Violation> {
        let term = leader.term();
        let id = leader.status().id;
        let first_leader = *self.leaders.entry(term).or_insert(id);
        if first_leader == id {
            return Ok(());
        }
        Err(ONE_LEADER.broken(format!(
            "{} and {} both became the leader of term {term}",
            MemberName(first_leader.0),
            MemberName(id.0)
        )))
    }

    /// Checks that a new leader has all entries that were committed in earlier terms.
    fn check_leader_completeness(&self, leader: &Node) -> Result<(), Violation> {
        // By log matching, a leader that has the last committed entry also has all earlier entries.
        let mut earlier_commits = self.last_commit_by_term.range(..leader.term());
        let Some((_, committed)) = earlier_commits.next_back() else { return Ok(()) };

        let is_in_log = leader.term_at(committed.index) == Some(committed.term);
        let is_in_snapshot = committed.index < leader.log().first_index();
        if is_in_log || is_in_snapshot {
            return Ok(());
        }
        Err(LEADER_COMPLETENESS.broken(format!(
            "{} became the leader of term {}, but lacks the committed entry with index {} and term {}; \
             its log ends at {}",
            MemberName(leader.status().id.0),
            leader.term(),
            committed.index,
            committed.term,
            leader.log().last_index()
        )))
    }

    /// Returns the number of terms that had a leader.
    pub fn leaders_len(&self) -> usize {
        self.leader_count_before_recovery + self.leaders.len()
    }

    /// Returns the greatest committed index and the term of its entry, or zeros if nothing is
    /// committed.
    pub fn last_committed(&self) -> (u64, u64) {
        let last = self.last_commit_by_term.values().next_back().copied().unwrap_or_default();
        (last.index, last.term)
    }
}

/// Hashes everything in a log entry except for its index and term.
fn hash_content(entry: &StoredEntry) -> u64 {
    // Chain the hashes: each part serves as the seed for hashing the next part.
    let kind_and_context_hash = xxh3_64_with_seed(&entry.context, u64::from(entry.kind));
    xxh3_64_with_seed(&entry.data, kind_and_context_hash)
}

/// Returns the element at `index`. Extends the vector with default values if it is too short.
pub(super) fn get_or_extend<T: Clone + Default>(elements: &mut Vec<T>, index: u64) -> &mut T {
    let index = usize::try_from(index).expect("the log fits in memory");
    if elements.len() <= index {
        elements.resize((index + 1).next_power_of_two().max(1_024), T::default());
    }
    &mut elements[index]
}
