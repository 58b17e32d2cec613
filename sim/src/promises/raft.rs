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

use plimsoll::raft::{Node, RaftId};
use plimsoll::storage::{Batch, StoredEntry};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::first_seen::FirstSeenByIndex;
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

/// Checks Raft's safety properties against the leaders, log entries and commits of all nodes.
#[derive(Debug, Default)]
pub(crate) struct RaftChecker {
    /// Leader of each term.
    leaders: BTreeMap<u64, RaftId>,
    /// Number of leaders elected before the last disaster recovery. A recovery clears `leaders`.
    leader_count_before_recovery: usize,
    /// Earliest time at which each log entry could have been proposed, in microseconds.
    proposal_times_us: BTreeMap<EntryId, u64>,
    /// For each log index, the first entry that any node synced to disk. Entries synced later are
    /// compared with it.
    reference_entries: FirstSeenByIndex<EntryFingerprint>,
    /// First synced entry for each further term at a log index.
    ///
    /// Leaders of different terms can write to the same index, but `reference_entries` holds
    /// only one entry for each index.
    reference_entries_of_reused_indexes: BTreeMap<EntryId, EntryFingerprint>,
    /// For each log index, the term of the entry that was committed there first. All nodes must
    /// commit the same entry.
    committed_terms: FirstSeenByIndex<u64>,
    /// Last log entry committed during each term. The entry itself may come from an earlier term.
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
    /// Term of the entry at `index - 1`.
    previous_term: u64,
}

impl RaftChecker {
    /// Records log entries that a node is about to write, and returns a fingerprint (a compact
    /// summary) of each.
    ///
    /// `proposed_us` is the earliest time at which the entries could have been proposed. The checks
    /// for early expiry need this time.
    pub fn record_entries(
        &mut self,
        node: &Node,
        batch: &Batch,
        proposed_us: u64,
    ) -> Vec<EntryFingerprint> {
        // The node is about to write a batch of log entries to disk. Remember when each entry was
        // proposed. We keep the first time, which is the leader's, since followers write it later.
        for entry in &batch.entries {
            let id = EntryId { index: entry.index, term: entry.term };
            self.proposal_times_us.entry(id).or_insert(proposed_us);
        }

        // Return a fingerprint (a compact summary) of each entry. Once the batch is on disk, the
        // caller uses them to check that all nodes have stored the same entries.
        fingerprint_entries(node, batch)
    }

    /// Checks Raft's log matching property: entries with the same index and term are equal on all
    /// nodes, and so are all entries before them.
    pub fn check_entries(&mut self, synced_entries: &[EntryFingerprint]) -> Result<(), Violation> {
        for entry in synced_entries {
            // Compare the entry with the first one that any node synced with this index and term.
            let reference = self.get_or_insert_reference_entry(*entry);
            let has_same_content = entry.content_hash == reference.content_hash;

            // The previous entry gets this same check, so comparing its term is enough.
            let has_same_previous_entry = entry.previous_term == reference.previous_term;
            if has_same_content && has_same_previous_entry {
                continue;
            }

            let difference = if has_same_content {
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

    /// Returns the reference entry for an index and term, which all nodes must match.
    ///
    /// If there is no reference entry yet, `entry` becomes the reference.
    fn get_or_insert_reference_entry(&mut self, entry: EntryFingerprint) -> EntryFingerprint {
        // The first entry with a given index and term is the reference that later copies must
        // match.
        let EntryFingerprint { index, term, .. } = entry;
        let first_at_index = self.reference_entries.get_or_insert(index, entry);
        if first_at_index.term == term {
            return first_at_index;
        }

        // Leaders of different terms have used this index, so look it up by index and term.
        *self.reference_entries_of_reused_indexes.entry(EntryId { index, term }).or_insert(entry)
    }

    /// Returns the earliest time at which a log entry could have been proposed, in microseconds.
    ///
    /// Returns None for an unknown entry. Entries become known when a node first writes them to its
    /// log.
    pub fn proposed_us(&self, index: u64, term: u64) -> Option<u64> {
        self.proposal_times_us.get(&EntryId { index, term }).copied()
    }

    /// Resets the Raft safety checks after a disaster recovery has rebuilt the cluster from one
    /// surviving node.
    ///
    /// That node's log ends at `last_index`.
    pub fn reset_after_recovery(&mut self, last_index: u64) {
        // The cluster was rebuilt from one node's log, which ends at `last_index`. Later entries
        // are lost, even committed ones, so the new cluster may write different entries there.
        self.reference_entries.forget_after(last_index);
        self.committed_terms.forget_after(last_index);

        // Forget everything else about the old cluster, except for the number of its leaders.
        self.leader_count_before_recovery += self.leaders.len();
        self.leaders.clear();
        self.reference_entries_of_reused_indexes.clear();
        self.proposal_times_us.clear();
        self.last_commit_by_term.clear();
    }

    /// Checks that a node's newly committed entries have the same terms as on other nodes.
    pub fn check_newly_committed_entries(
        &mut self,
        node: &Node,
        previous_commit_index: u64,
    ) -> Result<(), Violation> {
        // All nodes must commit the same entry at each index. It is enough to compare the entries'
        // terms, since another check ensures that entries with the same index and term are equal.
        for index in previous_commit_index + 1..=node.commit() {
            // Skip entries that a snapshot has replaced.
            let Some(term) = node.term_at(index) else { continue };

            // The first node to commit an index sets the term that all later nodes must match.
            let expected_term = self.committed_terms.get_or_insert(index, term);
            if term != expected_term {
                return Err(COMMITTED_ONCE.broken(format!(
                    "at index {index}, {} has committed the entry of term {term}, and another node \
                     that of term {expected_term}",
                    MemberName(node.status().id.0)
                )));
            }
        }

        // Remember how far the log is committed, since future leaders must have these entries.
        self.record_commit(node);
        Ok(())
    }

    /// Tracks the highest committed entry in the cluster, so that we can check that later leaders
    /// have it.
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

    /// Records a new leader, and checks that no other node has led the same term.
    pub fn check_only_leader(&mut self, leader: &Node) -> Result<(), Violation> {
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

    /// Checks Raft's leader completeness property.
    pub fn check_leader_has_committed_entries(&self, leader: &Node) -> Result<(), Violation> {
        // A new leader must have all entries that were committed in earlier terms. We only need to
        // look for the last of them: in Raft, two logs that share an entry also share all entries
        // before it.
        let Some(committed) = self.last_committed_before_term(leader.term()) else { return Ok(()) };

        // The entry may still be in the leader's log, or already be compacted into its snapshot.
        // A snapshot doesn't keep the term of each entry, so there we can only check the index.
        let is_in_log = leader.term_at(committed.index) == Some(committed.term);
        let is_in_snapshot = committed.index < leader.log().first_index();
        if is_in_log || is_in_snapshot {
            return Ok(());
        }
        Err(LEADER_COMPLETENESS.broken(format!(
            "{} became the leader of term {}, but lacks the committed entry with index {} and term \
             {}; its log ends at {}",
            MemberName(leader.status().id.0),
            leader.term(),
            committed.index,
            committed.term,
            leader.log().last_index()
        )))
    }

    /// Returns the last entry that any node has committed in a term before `term`.
    fn last_committed_before_term(&self, term: u64) -> Option<EntryId> {
        let mut earlier_terms = self.last_commit_by_term.range(..term);
        let (_latest_term, last_committed) = earlier_terms.next_back()?;
        Some(*last_committed)
    }

    /// Returns the number of leaders that have been elected so far, counting one for each term.
    pub fn leaders_len(&self) -> usize {
        self.leader_count_before_recovery + self.leaders.len()
    }

    /// Returns the index and term of the last committed log entry, or `(0, 0)` if nothing is
    /// committed.
    pub fn last_committed(&self) -> (u64, u64) {
        let last = self.last_commit_by_term.values().next_back().copied().unwrap_or_default();
        (last.index, last.term)
    }
}

/// Checks that a running node's term and commit index have not decreased since the last check.
pub(super) fn check_term_and_commit_index_never_decrease(
    node: &Node,
    last_check: &LastCheck,
) -> Result<(), Violation> {
    let term = node.term();
    let commit_index = node.commit();
    if term >= last_check.term && commit_index >= last_check.commit {
        return Ok(());
    }
    Err(TERM_AND_COMMIT_NEVER_DECREASE.broken(format!(
        "{} went from term {} and commit index {} back to term {term} and commit index \
         {commit_index}",
        MemberName(node.status().id.0),
        last_check.term,
        last_check.commit
    )))
}

/// Returns a fingerprint of each log entry in a batch that a node is about to write.
fn fingerprint_entries(node: &Node, batch: &Batch) -> Vec<EntryFingerprint> {
    let Some(first_entry) = batch.entries.first() else { return Vec::new() };

    // A fingerprint summarizes an entry, and includes the term of the entry before it.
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
    // A batch may reset the log, replacing all old entries with a snapshot. The batch's entries
    // then come right after that snapshot.
    if let Some((_snapshot_index, snapshot_term)) = batch.reset {
        return snapshot_term;
    }

    // Otherwise, they follow an entry in the node's log. Term 0 stands for a missing entry.
    node.log().term_at(first_index - 1).unwrap_or(0)
}

/// Hashes everything in a log entry except for its index and term.
fn hash_content(entry: &StoredEntry) -> u64 {
    // Chain the hashes: each part serves as the seed for hashing the next part.
    let kind_and_context_hash = xxh3_64_with_seed(&entry.context, u64::from(entry.kind));
    xxh3_64_with_seed(&entry.data, kind_and_context_hash)
}
