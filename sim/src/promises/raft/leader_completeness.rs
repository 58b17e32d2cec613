//! A new leader has every entry that was committed in an earlier term.
//!
//! A leader without such an entry would overwrite an acknowledged write. Checked when a node
//! becomes leader.

use std::collections::BTreeMap;

use plimsoll::raft::Node;

use super::{EntryId, Promise, Violation};
use crate::names::MemberName;

pub(crate) const LEADER_COMPLETENESS: Promise = Promise {
    name: "leader completeness",
    sentence: "an entry that was committed in one term is in the log of every leader of a later term",
};

/// Tracks the last committed log entry of each term, across all nodes.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// Last log entry committed during each term. The entry itself may come from an earlier term.
    last_commit_by_term: BTreeMap<u64, EntryId>,
}

impl Commits {
    /// Records the commit index of a node, if it is the highest so far.
    pub fn record(&mut self, node: &Node) {
        let index = node.commit();
        if index > self.last().index
            && let Some(entry_term) = node.term_at(index)
        {
            self.last_commit_by_term.insert(node.term(), EntryId { index, term: entry_term });
        }
    }

    pub fn check(&self, leader: &Node) -> Result<(), Violation> {
        // By log matching, a leader that has the last committed entry has all earlier ones.
        let Some(committed) = self.last_committed_before_term(leader.term()) else { return Ok(()) };

        // A snapshot keeps no terms, so only the index of a compacted entry is checked.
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
        )).witness(format_args!("applies index {} of term {}", committed.index, committed.term)).witness(format_args!("becomes the leader of term {}", leader.term())))
    }

    fn last_committed_before_term(&self, term: u64) -> Option<EntryId> {
        let mut earlier_terms = self.last_commit_by_term.range(..term);
        let (_latest_term, last_committed) = earlier_terms.next_back()?;
        Some(*last_committed)
    }

    /// Returns the last committed entry, or index and term 0 if nothing is committed.
    pub fn last(&self) -> EntryId {
        self.last_commit_by_term.values().next_back().copied().unwrap_or_default()
    }
}
