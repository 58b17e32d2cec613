//! Promises of membership changes: members agree on each configuration, and quorums of
//! consecutive configurations overlap.
//!
//! While voters are replaced, a *joint* configuration needs a majority of the old voters and a
//! majority of the new ones.

pub(super) mod equal_configurations;
pub(super) mod quorum_overlap;

use std::collections::BTreeSet;
use std::fmt;

use plimsoll::raft::{Node, RaftId};

use super::{Promise, Violation};
use crate::names::member_names;
use equal_configurations::Configuration;

/// Checks that all nodes agree on the members, and that each change of the voters is safe.
#[derive(Debug, Default)]
pub(crate) struct MembershipChecker {
    /// Most recent set of voters, and the log index at which the simulator first observed that set.
    newest_voters: Option<(u64, Voters)>,
    configurations: equal_configurations::Configurations,
}

/// Voters of a Raft configuration. A joint configuration has two sets of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Voters {
    /// Current voters. While voters are being replaced, these are the new voters.
    current: BTreeSet<RaftId>,
    /// Old voters while voters are being replaced; empty at all other times.
    old: BTreeSet<RaftId>,
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |voters: &BTreeSet<RaftId>| member_names(voters.iter().map(|id| id.0));
        write!(f, "the voters {}", names(&self.current))?;
        if self.old.is_empty() {
            return Ok(());
        }
        write!(f, " (joint with the old voters {})", names(&self.old))
    }
}

impl MembershipChecker {
    /// Checks that a node has the same members as the others, and that a change of voters is safe.
    ///
    /// Returns true if the cluster has just entered joint consensus.
    pub fn check_voters_and_detect_joint(
        &mut self,
        node: &Node,
        applied_change_indexes: &[u64],
    ) -> Result<bool, Violation> {
        let status = node.status();
        let voters = Voters { current: status.voters, old: status.outgoing };
        let configuration = Configuration { voters, learners: status.learners };

        // Nodes that have applied the same index must have the same configuration.
        let applied_index = node.applied();
        self.configurations.record(applied_change_indexes, &configuration);
        self.configurations.check(status.id, applied_index, &configuration)?;

        // If the voters have changed, the old and the new quorums must overlap.
        let voters = configuration.voters;
        if !self.are_voters_new(applied_index, &voters) {
            return Ok(false);
        }
        self.check_quorum_overlap(applied_index, &voters)?;
        self.newest_voters = Some((applied_index, voters));
        Ok(self.is_joint())
    }

    fn are_voters_new(&self, index: u64, voters: &Voters) -> bool {
        // A node that has just joined does not know the voters yet.
        if voters.current.is_empty() {
            return false;
        }
        match &self.newest_voters {
            Some((newest_index, newest_voters)) => index > *newest_index && voters != newest_voters,
            None => true,
        }
    }

    pub fn reset_after_recovery(&mut self) {
        self.newest_voters = None;
        self.configurations = equal_configurations::Configurations::default();
    }

    /// Returns true if the nodes that `is_included` selects form a quorum of the current voters.
    pub fn is_quorum(&self, is_included: impl Fn(RaftId) -> bool) -> bool {
        self.newest_voters.as_ref().is_some_and(|(_, voters)| has_quorum(voters, is_included))
    }

    pub fn is_joint(&self) -> bool {
        self.newest_voters.as_ref().is_some_and(|(_, voters)| !voters.old.is_empty())
    }

    /// Returns the log index at which the current set of voters was first observed, or 0.
    pub fn newest_index(&self) -> u64 {
        self.newest_voters.as_ref().map_or(0, |(index, _)| *index)
    }

    /// Returns the voters; in a joint configuration, both the old and the new ones.
    pub fn voters(&self) -> impl Iterator<Item = RaftId> {
        let newest = self.newest_voters.iter();
        newest.flat_map(|(_, voters)| voters.current.union(&voters.old)).copied()
    }
}

fn has_quorum(voters: &Voters, is_included: impl Fn(RaftId) -> bool) -> bool {
    let has_majority = |set: &BTreeSet<RaftId>| {
        set.is_empty() || set.iter().filter(|id| is_included(**id)).count() > set.len() / 2
    };
    !voters.current.is_empty() && has_majority(&voters.current) && has_majority(&voters.old)
}
