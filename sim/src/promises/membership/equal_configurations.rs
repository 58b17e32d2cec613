//! Members that have applied the same log index have the same voters.
//!
//! Members that disagree on the voters could count different majorities and elect two leaders.
//! Checked after a node has applied membership changes or installed a snapshot.

use std::collections::BTreeMap;

use plimsoll::raft::RaftId;

use super::{Promise, Violation, Voters};
use crate::names::MemberName;

pub(crate) const EQUAL_CONFIGURATIONS: Promise = Promise {
    name: "equal configurations",
    sentence: "members that have applied the same log index have the same configuration",
};

/// Expected voters, as observed on the first node that applied each membership change.
#[derive(Debug, Default)]
pub(super) struct Configurations {
    /// Result of each change, by its log index.
    voters_after_change: BTreeMap<u64, VotersAfterChange>,
}

#[derive(Debug)]
enum VotersAfterChange {
    Known(Voters),
    /// The first node applied this change and the next one in a single step.
    Unknown,
}

impl Configurations {
    /// Records a node's voters as the result of the last change that it has just applied.
    pub fn record(&mut self, change_log_indexes: &[u64], voters_now: &Voters) {
        let Some((last_index, earlier_indexes)) = change_log_indexes.split_last() else { return };

        for index in earlier_indexes {
            self.voters_after_change.entry(*index).or_insert(VotersAfterChange::Unknown);
        }
        self.voters_after_change
            .entry(*last_index)
            .or_insert_with(|| VotersAfterChange::Known(voters_now.clone()));
    }

    pub fn check(
        &self,
        node_id: RaftId,
        applied_index: u64,
        voters: &Voters,
    ) -> Result<(), Violation> {
        let Some((change_index, VotersAfterChange::Known(expected_voters))) =
            self.last_change_up_to(applied_index)
        else {
            return Ok(());
        };
        if voters == expected_voters {
            return Ok(());
        }
        Err(EQUAL_CONFIGURATIONS.broken(format!(
            "at index {applied_index}, {} has {voters}, but another node has {expected_voters} \
             since index {change_index}",
            MemberName(node_id.0)
        )))
    }

    fn last_change_up_to(&self, log_index: u64) -> Option<(&u64, &VotersAfterChange)> {
        self.voters_after_change.range(..=log_index).next_back()
    }
}
