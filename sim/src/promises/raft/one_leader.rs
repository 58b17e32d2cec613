//! Each term has at most one leader.
//!
//! Two leaders could acknowledge conflicting writes. Checked when a node becomes leader.

use std::collections::BTreeMap;

use plimsoll::raft::{Node, RaftId};

use super::{Promise, Violation};
use crate::names::MemberName;

pub(crate) const ONE_LEADER: Promise =
    Promise { name: "one leader", sentence: "each term has at most one leader" };

#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// Leader of each term.
    by_term: BTreeMap<u64, RaftId>,
    /// Number of leaders elected before the last disaster recovery. A recovery clears `by_term`.
    count_before_recovery: usize,
}

impl Leaders {
    pub fn check(&mut self, leader: &Node) -> Result<(), Violation> {
        let term = leader.term();
        let id = leader.status().id;
        let first_leader = *self.by_term.entry(term).or_insert(id);
        if first_leader == id {
            return Ok(());
        }
        Err(ONE_LEADER
            .broken(format!(
                "{} and {} both became the leader of term {term}",
                MemberName(first_leader.0),
                MemberName(id.0)
            ))
            .witness(format_args!(
                "{} becomes the leader of term {term}",
                MemberName(first_leader.0)
            ))
            .witness(format_args!("{} becomes the leader of term {term}", MemberName(id.0))))
    }

    pub fn count(&self) -> usize {
        self.count_before_recovery + self.by_term.len()
    }

    pub fn reset_after_recovery(&mut self) {
        self.count_before_recovery += self.by_term.len();
        self.by_term.clear();
    }
}
