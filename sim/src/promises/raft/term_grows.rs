//! The term and the commit index of a running node never decrease.
//!
//! A node that went back could vote twice in a term, or replace a committed entry. Checked after
//! every step of a node.

use plimsoll::raft::Node;

use super::{LastCheck, Promise, Violation};
use crate::names::MemberName;

pub(crate) const TERM_AND_COMMIT_NEVER_DECREASE: Promise = Promise {
    name: "term grows",
    sentence: "the term and the commit index of a running node never decrease",
};

pub(crate) fn check(node: &Node, last_check: &LastCheck) -> Result<(), Violation> {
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
