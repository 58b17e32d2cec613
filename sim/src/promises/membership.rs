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

/// Voting members of a Raft cluster. While voters are being replaced, there is an old set and a new
/// set.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Voters {
    /// Current voters. While voters are being replaced, these are the new voters.
    current: BTreeSet<RaftId>,
    /// Old voters while voters are being replaced; empty at all other times.
    old: BTreeSet<RaftId>,
}

impl Voters {
    fn from_node(node: &Node) -> Self {
        // While the voters are being replaced, the old voters are the outgoing ones.
        let status = node.status();
        Self { current: status.voters, old: status.outgoing }
    }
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

/// Checks that all nodes agree on the voters, and that each change of the voters is safe.
#[derive(Debug, Default)]
pub(crate) struct MembershipChecker {
    /// Most recent set of voters, and the log index at which the simulator first observed that set.
    newest_voters: Option<(u64, Voters)>,
    /// Voters that resulted from each membership change, keyed by the log index of the change.
    voters_after_change: BTreeMap<u64, VotersAfterChange>,
}

/// Voters that resulted from a membership change, if the simulator was able to observe them.
#[derive(Debug)]
enum VotersAfterChange {
    Known(Voters),
    /// The voters after this change were never recorded.
    ///
    /// A node applied this change and the next one in a single step, so the simulator only saw the
    /// final voters.
    Unknown,
}

impl MembershipChecker {
    /// Checks that a node agrees with the other nodes on the voters, and that a change of the
    /// voters is safe.
    ///
    /// Call this after the node has applied membership changes or installed a snapshot. Returns
    /// true if the cluster has just entered a joint configuration, which has both old and new
    /// voters.
    pub fn check_voters_and_detect_joint(
        &mut self,
        node: &Node,
        applied_change_indexes: &[u64],
    ) -> Result<bool, Violation> {
        // The first node to apply a membership change sets the voters that all others must match.
        let voters = Voters::from_node(node);
        let applied_index = node.applied();
        self.record_expected_voters(applied_change_indexes, &voters);
        self.check_same_voters(node.status().id, applied_index, &voters)?;

        // Check each new set of voters once: its quorums must overlap those of the previous set.
        if !self.are_voters_new(applied_index, &voters) {
            return Ok(false);
        }
        self.check_quorum_overlap(applied_index, &voters)?;
        self.newest_voters = Some((applied_index, voters));

        let has_entered_joint_consensus = self.is_joint();
        Ok(has_entered_joint_consensus)
    }

    /// Returns true if `voters` is a new set of voters: it differs from the last known set, and has
    /// a higher log index.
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

    /// Checks that the quorums of a new configuration overlap those of the previous configuration.
    fn check_quorum_overlap(&self, index: u64, voters: &Voters) -> Result<(), Violation> {
        let Some((previous_index, previous_voters)) = &self.newest_voters else {
            return Ok(());
        };

        // Two configurations with disjoint quorums could elect two leaders.
        if quorums_overlap(previous_voters, voters) {
            return Ok(());
        }
        Err(QUORUM_OVERLAP.broken(format!(
            "{previous_voters} at index {previous_index} became {voters} at index {index}"
        )))
    }

    /// Records a node's current voters as the result of the last membership change that it has just
    /// applied.
    fn record_expected_voters(&mut self, change_log_indexes: &[u64], voters_now: &Voters) {
        // A node may apply several membership changes at once, and we only see its voters at the
        // end. For example, if it applies the changes at log indexes 5 and 6, we learn the voters
        // after change 6, but the voters after change 5 remain unknown.
        let Some((last_index, earlier_indexes)) = change_log_indexes.split_last() else { return };

        // If another node has applied a change before, we keep what we recorded then.
        for index in earlier_indexes {
            self.voters_after_change.entry(*index).or_insert(VotersAfterChange::Unknown);
        }
        self.voters_after_change
            .entry(*last_index)
            .or_insert_with(|| VotersAfterChange::Known(voters_now.clone()));
    }

    /// Checks that a node has the same voters as the other nodes had at this log index.
    fn check_same_voters(
        &self,
        node_id: RaftId,
        applied_index: u64,
        voters: &Voters,
    ) -> Result<(), Violation> {
        // A node's voters are set by the last membership change that it has applied. If we don't
        // know which voters that change resulted in, we have nothing to compare with.
        let Some((change_index, VotersAfterChange::Known(expected_voters))) =
            self.last_change_up_to(applied_index)
        else {
            return Ok(());
        };

        // Every node that has applied the change must have ended up with the same voters.
        if voters == expected_voters {
            return Ok(());
        }
        Err(EQUAL_CONFIGURATIONS.broken(format!(
            "at index {applied_index}, {} has {voters}, but another node has {expected_voters} \
             since index {change_index}",
            MemberName(node_id.0)
        )))
    }

    /// Returns the log index and the resulting voters of the last membership change at or before
    /// `log_index`.
    fn last_change_up_to(&self, log_index: u64) -> Option<(&u64, &VotersAfterChange)> {
        self.voters_after_change.range(..=log_index).next_back()
    }

    /// Forgets all recorded sets of voters, after a disaster recovery has rebuilt the cluster.
    pub fn reset_after_recovery(&mut self) {
        self.newest_voters = None;
        self.voters_after_change.clear();
    }

    /// Returns true if a group of members is a quorum of the newest configuration.
    ///
    /// `is_included` returns true for the members of the group.
    pub fn is_quorum(&self, is_included: impl Fn(RaftId) -> bool) -> bool {
        self.newest_voters.as_ref().is_some_and(|(_, voters)| has_quorum(voters, is_included))
    }

    /// Returns true while voters are being replaced. Each decision then needs majorities of both
    /// the old and the new voters.
    pub fn is_joint(&self) -> bool {
        self.newest_voters.as_ref().is_some_and(|(_, voters)| !voters.old.is_empty())
    }

    /// Returns the log index at which the newest set of voters was first observed, or 0 if no
    /// voters are known yet.
    pub fn newest_index(&self) -> u64 {
        self.newest_voters.as_ref().map_or(0, |(index, _)| *index)
    }

    /// Returns the cluster's current voters. While voters are being replaced, this includes both
    /// the old and the new ones.
    pub fn voters(&self) -> impl Iterator<Item = RaftId> {
        let newest = self.newest_voters.iter();
        newest.flat_map(|(_, voters)| voters.current.union(&voters.old)).copied()
    }
}

/// Returns true if every quorum of one configuration shares a member with every quorum of the
/// other.
fn quorums_overlap(one: &Voters, other: &Voters) -> bool {
    let voter_sets = [&one.current, &one.old, &other.current, &other.old];
    let members: BTreeSet<RaftId> = voter_sets.into_iter().flatten().copied().collect();

    // All quorums overlap unless we can split the members into two groups that each hold a quorum.
    // Try every split: bit i of `split` puts member i into the first group.
    let split_count = 1_u64 << members.len();
    for split in 0..split_count {
        let is_in_first_group = |id: RaftId| {
            let position = members.iter().position(|member| *member == id);
            position.is_some_and(|position| (split & (1 << position)) != 0)
        };
        if has_quorum(one, is_in_first_group) && has_quorum(other, |id| !is_in_first_group(id)) {
            return false;
        }
    }
    true
}

/// Returns true if the members selected by `is_included` form a quorum of the voters.
///
/// While voters are being replaced, a quorum needs a majority of the old voters and a majority of
/// the new voters.
fn has_quorum(voters: &Voters, is_included: impl Fn(RaftId) -> bool) -> bool {
    let has_majority = |set: &BTreeSet<RaftId>| {
        set.is_empty() || set.iter().filter(|id| is_included(**id)).count() > set.len() / 2
    };
    !voters.current.is_empty() && has_majority(&voters.current) && has_majority(&voters.old)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u64]) -> BTreeSet<RaftId> {
        numbers.iter().copied().map(RaftId).collect()
    }

    fn voters(numbers: &[u64]) -> Voters {
        Voters { current: ids(numbers), ..Voters::default() }
    }

    #[test]
    fn joint_configuration_overlaps_the_old_and_the_new_one() {
        // The voters 1 and 2 are replaced by 4 and 5. In the joint configuration in between, each
        // decision needs a majority of the old voters and a majority of the new voters.
        let old = voters(&[1, 2, 3]);
        let new = voters(&[3, 4, 5]);
        let joint = Voters { old: ids(&[1, 2, 3]), current: ids(&[3, 4, 5]) };
        assert!(!quorums_overlap(&old, &new));
        assert!(quorums_overlap(&old, &joint));
        assert!(quorums_overlap(&joint, &new));

        // One voter may be added without a joint configuration. With two more, the quorum 3, 4, 5
        // has no member in common with the old quorum 1, 2.
        assert!(quorums_overlap(&old, &voters(&[1, 2, 3, 4])));
        assert!(!quorums_overlap(&old, &voters(&[1, 2, 3, 4, 5])));
    }
}
