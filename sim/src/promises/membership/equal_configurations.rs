//! Members that have applied the same log index have the same voters and learners.
//!
//! Members that disagree on the voters could count different majorities and elect two leaders.
//! Checked after a node has applied membership changes or installed a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use plimsoll::raft::RaftId;

use super::{Promise, Violation, Voters};
use crate::names::{MemberName, member_names};

pub(crate) const EQUAL_CONFIGURATIONS: Promise = Promise {
    name: "equal configurations",
    sentence: "members that have applied the same log index have the same configuration",
};

/// Members of a cluster, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Configuration {
    pub voters: Voters,
    pub learners: BTreeSet<RaftId>,
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.voters)?;
        if self.learners.is_empty() {
            return Ok(());
        }
        write!(f, " and the learners {}", member_names(self.learners.iter().map(|id| id.0)))
    }
}

/// Expected configurations, as observed on the first node that applied each membership change.
#[derive(Debug, Default)]
pub(super) struct Configurations {
    /// Configuration after each membership change, by the log index of the change.
    after_change: BTreeMap<u64, AfterChange>,
}

#[derive(Debug)]
enum AfterChange {
    Known(Configuration),
    /// The configuration was never observed, because a node applied several changes at once.
    Unknown,
}

impl Configurations {
    /// Records a node's configuration after it has applied the membership changes at these indexes.
    pub fn record(&mut self, change_log_indexes: &[u64], configuration: &Configuration) {
        let Some((last_index, earlier_indexes)) = change_log_indexes.split_last() else { return };

        // The node applied the changes at once, so we see only the result of the last one.
        for index in earlier_indexes {
            self.after_change.entry(*index).or_insert(AfterChange::Unknown);
        }
        self.after_change
            .entry(*last_index)
            .or_insert_with(|| AfterChange::Known(configuration.clone()));
    }

    pub fn check(
        &self,
        node_id: RaftId,
        applied_index: u64,
        configuration: &Configuration,
    ) -> Result<(), Violation> {
        // Compare with the configuration that the first node had after the same membership change.
        let Some((change_index, AfterChange::Known(expected))) =
            self.last_change_up_to(applied_index)
        else {
            return Ok(());
        };
        if configuration == expected {
            return Ok(());
        }
        Err(EQUAL_CONFIGURATIONS.broken(format!(
            "at index {applied_index}, {} has {configuration}, but another node has {expected} \
             since index {change_index}",
            MemberName(node_id.0)
        )))
    }

    fn last_change_up_to(&self, log_index: u64) -> Option<(&u64, &AfterChange)> {
        self.after_change.range(..=log_index).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_learner_is_a_violation() {
        let without_learner = Configuration::default();
        let with_learner =
            Configuration { learners: [RaftId(2)].into(), ..Configuration::default() };
        let mut configurations = Configurations::default();
        configurations.record(&[5], &with_learner);

        assert!(configurations.check(RaftId(1), 5, &with_learner).is_ok());
        assert!(configurations.check(RaftId(1), 5, &without_learner).is_err());
    }
}
