//! Invariants of membership changes: members agree on each configuration, and quorums of
//! consecutive configurations overlap.
//!
//! While voters are replaced, a *joint* configuration needs a majority of the old voters and a
//! majority of the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use plimsoll::raft::{Node, RaftId};

use super::{Promise, Violation};
use crate::names::{MemberName, member_names};

pub(super) const QUORUM_OVERLAP: Promise = Promise {
    name: "quorum overlap",
    sentence: "every quorum of a configuration shares a member with every quorum of the next \
               configuration",
};

pub(super) const EQUAL_CONFIGURATIONS: Promise = Promise {
    name: "equal configurations",
    sentence: "members that have applied the same log index have the same configuration",
};

/// Voters of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Voters {
    /// Current voters. While voters are being replaced, these are the new voters.
    incoming: BTreeSet<RaftId>,
    /// Old voters while voters are being replaced; empty at all other times.
    outgoing: BTreeSet<RaftId>,
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |voters: &BTreeSet<RaftId>| member_names(voters.iter().map(|id| id.0));
        write!(f, "the voters {}", names(&self.incoming))?;
        if self.outgoing.is_empty() {
            return Ok(());
        }
        write!(f, " (joint with the old voters {})", names(&self.outgoing))
    }
}

/// Checks that all nodes agree on the voters, and that each change of the voters is safe.
#[derive(Debug, Default)]
pub(crate) struct MembershipChecker {
    /// Newest configuration, and the log index at which it was first observed.
    newest: Option<(u64, Voters)>,
    /// Voters after the membership change at each log index.
    ///
    /// None if the voters could not be observed, because the node applied a later change in the
    /// same step.
    by_index: BTreeMap<u64, Option<Voters>>,
}

impl MembershipChecker {
    /// Checks the voters of a node that has just applied membership changes or installed a
    /// snapshot.
    ///
    /// Returns true if the cluster has just entered a joint configuration (old and new voters).
    pub fn check(&mut self, node: &Node, change_indexes: &[u64]) -> Result<bool, Violation> {
        let status = node.status();
        let voters = Voters { incoming: status.voters, outgoing: status.outgoing };
        let index = node.applied();
        self.record_changes(change_indexes, &voters);
        self.check_same_voters(status.id, index, &voters)?;

        // A node that has just joined does not know the voters yet.
        if voters.incoming.is_empty() {
            return Ok(false);
        }

        if let Some((newest_index, newest)) = &self.newest {
            // Check each configuration only for the first node that reaches it.
            let is_new = index > *newest_index && voters != *newest;
            if !is_new {
                return Ok(false);
            }
            // Two configurations with disjoint quorums could elect two leaders.
            if !quorums_overlap(newest, &voters) {
                return Err(QUORUM_OVERLAP.broken(format!(
                    "{newest} at index {newest_index} became {voters} at index {index}"
                )));
            }
        }
        self.newest = Some((index, voters));
        let has_become_joint = self.is_joint();
        Ok(has_become_joint)
    }

    /// Records membership changes that a node has applied in one step, and the resulting voters.
    fn record_changes(&mut self, change_indexes: &[u64], resulting_voters: &Voters) {
        let Some((last_index, earlier_indexes)) = change_indexes.split_last() else { return };

        // Only the voters after the last change could be observed.
        for index in earlier_indexes {
            self.by_index.entry(*index).or_insert(None);
        }
        self.by_index.entry(*last_index).or_insert_with(|| Some(resulting_voters.clone()));
    }

    /// Checks that a node has the same voters as the other nodes had at this log index.
    fn check_same_voters(&self, id: RaftId, index: u64, voters: &Voters) -> Result<(), Violation> {
        let last_change = self.by_index.range(..=index).next_back();
        let Some((since, Some(expected))) = last_change else { return Ok(()) };
        if expected == voters {
            return Ok(());
        }
        Err(EQUAL_CONFIGURATIONS.broken(format!(
            "at index {index}, {} has {voters}, but another node has {expected} since index {since}",
            MemberName(id.0)
        )))
    }

    /// Forgets all configurations, after the cluster was recovered from one node with new members.
    pub fn reset_after_recovery(&mut self) {
        self.newest = None;
        self.by_index.clear();
    }

    /// Returns true if a group of members is a quorum of the newest configuration.
    ///
    /// `is_included` returns true for the members of the group.
    pub fn is_quorum(&self, is_included: impl Fn(RaftId) -> bool) -> bool {
        self.newest.as_ref().is_some_and(|(_, voters)| has_quorum(voters, is_included))
    }

    /// Returns true if the newest configuration is joint: it still needs a majority of the old
    /// voters too.
    pub fn is_joint(&self) -> bool {
        self.newest.as_ref().is_some_and(|(_, voters)| !voters.outgoing.is_empty())
    }

    /// Returns the log index at which the newest configuration was first observed, or 0 before the
    /// first one.
    pub fn newest_index(&self) -> u64 {
        self.newest.as_ref().map_or(0, |(index, _)| *index)
    }

    /// Returns the voters of the newest configuration; old and new voters if it is joint.
    pub fn voters(&self) -> impl Iterator<Item = RaftId> {
        let newest = self.newest.iter();
        newest.flat_map(|(_, voters)| voters.incoming.union(&voters.outgoing)).copied()
    }
}

/// Returns true if every quorum of one configuration shares a member with every quorum of the
/// other.
fn quorums_overlap(one: &Voters, other: &Voters) -> bool {
    let voter_sets = [&one.incoming, &one.outgoing, &other.incoming, &other.outgoing];
    let members: BTreeSet<RaftId> = voter_sets.into_iter().flatten().copied().collect();

    // Try every split of the members into two groups, looking for two disjoint quorums.
    // Each bit of `group` stands for one member.
    for group in 0..1_u64 << members.len() {
        let is_in_group = |id: RaftId| {
            let position = members.iter().position(|member| *member == id);
            position.is_some_and(|position| group >> position & 1 == 1)
        };
        if has_quorum(one, is_in_group) && has_quorum(other, |id| !is_in_group(id)) {
            return false;
        }
    }
    true
}

/// Returns true if a group of members, given by `is_included`, is a quorum of the voters.
///
/// A joint configuration needs a majority of its new voters and a majority of its old ones.
fn has_quorum(voters: &Voters, is_included: impl Fn(RaftId) -> bool) -> bool {
    let has_majority = |set: &BTreeSet<RaftId>| {
        set.is_empty() || set.iter().filter(|id| is_included(**id)).count() > set.len() / 2
    };
    !voters.incoming.is_empty() && has_majority(&voters.incoming) && has_majority(&voters.outgoing)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(incoming: &[u64], outgoing: &[u64]) -> Voters {
        let set = |ids: &[u64]| ids.iter().copied().map(RaftId).collect();
        Voters { incoming: set(incoming), outgoing: set(outgoing) }
    }

    #[test]
    fn joint_configuration_overlaps_the_old_and_the_new_one() {
        // The voters 1 and 2 are replaced by 4 and 5. In the joint configuration in between, each
        // decision needs a majority of the old voters and one of the new voters.
        let (old, new) = (voters(&[1, 2, 3], &[]), voters(&[3, 4, 5], &[]));
        let joint = voters(&[3, 4, 5], &[1, 2, 3]);
        assert!(!quorums_overlap(&old, &new));
        assert!(quorums_overlap(&old, &joint));
        assert!(quorums_overlap(&joint, &new));

        // One voter may be added without a joint configuration. With two more, the quorum 3, 4, 5
        // has no member in common with the old quorum 1, 2.
        assert!(quorums_overlap(&old, &voters(&[1, 2, 3, 4], &[])));
        assert!(!quorums_overlap(&old, &voters(&[1, 2, 3, 4, 5], &[])));
    }
}
