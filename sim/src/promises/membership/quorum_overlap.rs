//! Every quorum of a configuration shares a member with every quorum of the next one.
//!
//! Disjoint quorums could elect two leaders and commit conflicting writes. Checked once for each
//! new set of voters.

use std::collections::BTreeSet;

use plimsoll::raft::RaftId;

use super::{MembershipChecker, Promise, Violation, Voters, has_quorum};

pub(crate) const QUORUM_OVERLAP: Promise = Promise {
    name: "quorum overlap",
    sentence: "every quorum of a configuration shares a member with every quorum of the next \
               configuration",
};

impl MembershipChecker {
    pub(super) fn check_quorum_overlap(
        &self,
        index: u64,
        voters: &Voters,
    ) -> Result<(), Violation> {
        let Some((previous_index, previous_voters)) = &self.newest_voters else {
            return Ok(());
        };
        if quorums_overlap(previous_voters, voters) {
            return Ok(());
        }
        Err(QUORUM_OVERLAP.broken(format!(
            "{previous_voters} at index {previous_index} became {voters} at index {index}"
        )))
    }
}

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
