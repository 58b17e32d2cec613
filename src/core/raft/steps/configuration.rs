//! Abstract configuration: the voters and learners, their majorities and their changes.

use std::collections::BTreeSet;

use crate::core::raft::RaftId;

/// Voters and learners of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// Voters. In a joint configuration, these are the new voters.
    pub voters: BTreeSet<RaftId>,
    /// Old voters of a joint configuration; otherwise empty.
    pub outgoing: BTreeSet<RaftId>,
    /// Learners, including outgoing voters that become learners when the joint configuration ends.
    pub learners: BTreeSet<RaftId>,
}

/// Change of one member, as a log entry describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// The node becomes or stays a voter.
    Voter(RaftId),
    /// The node becomes or stays a learner.
    Learner(RaftId),
    /// The node leaves the cluster.
    Remove(RaftId),
}

impl Configuration {
    pub(super) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns true if a majority of the voters agrees, and also a majority of any outgoing voters.
    pub(super) fn has_quorum(&self, agrees: impl Fn(RaftId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<RaftId>| {
            2 * voters.iter().filter(|voter| agrees(**voter)).count() > voters.len()
        };
        has_majority(&self.voters) && (self.outgoing.is_empty() || has_majority(&self.outgoing))
    }

    /// Returns the configuration after a log entry with the given changes.
    ///
    /// An entry with several changes starts a joint configuration, and an entry with none ends it.
    pub(super) fn after(&self, changes: &[Change]) -> Result<Self, &'static str> {
        let is_joint = !self.outgoing.is_empty();
        if is_joint != changes.is_empty() {
            return Err("a joint configuration ends once, and before the next change");
        }
        let outgoing = if changes.len() > 1 { self.voters.clone() } else { BTreeSet::new() };
        let mut next = Self { outgoing, ..self.clone() };
        for change in changes {
            let (Change::Voter(id) | Change::Learner(id) | Change::Remove(id)) = *change;
            next.voters.remove(&id);
            next.learners.remove(&id);
            match change {
                Change::Voter(_) => next.voters.extend([id]),
                Change::Learner(_) => next.learners.extend([id]),
                Change::Remove(_) => {}
            }
        }
        if next.voters.is_empty() {
            return Err("a membership change leaves a voter");
        }
        Ok(next)
    }
}
