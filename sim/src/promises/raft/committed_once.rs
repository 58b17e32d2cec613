//! All nodes commit the same entry at each index.
//!
//! Otherwise, a write could take effect on some nodes only. Checked when the commit index of a node
//! changes. By log matching, it is enough to compare the terms of the entries.

use plimsoll::raft::Node;

use super::{Promise, Violation};
use crate::names::MemberName;
use crate::promises::first_seen::FirstSeenByIndex;

pub(crate) const COMMITTED_ONCE: Promise =
    Promise { name: "committed once", sentence: "all nodes commit the same entry at each index" };

/// Term of the entry that was committed first at each index.
#[derive(Debug, Default)]
pub(super) struct CommittedTerms {
    terms: FirstSeenByIndex<u64>,
}

impl CommittedTerms {
    pub fn check(&mut self, node: &Node, previous_commit_index: u64) -> Result<(), Violation> {
        for index in previous_commit_index + 1..=node.commit() {
            // Skip entries that a snapshot has replaced.
            let Some(term) = node.term_at(index) else { continue };
            let expected_term = self.terms.get_or_insert(index, term);
            if term != expected_term {
                return Err(COMMITTED_ONCE.broken(format!(
                    "at index {index}, {} has committed the entry of term {term}, and another node \
                     that of term {expected_term}",
                    MemberName(node.status().id.0)
                )).witness(format_args!("applies index {index} of term {expected_term}")).witness(format_args!("becomes the leader of term {term}")));
            }
        }
        Ok(())
    }

    pub fn reset_after_recovery(&mut self, last_index: u64) {
        self.terms.forget_after(last_index);
    }
}
