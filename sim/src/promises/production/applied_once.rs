//! All nodes apply the same command at a log index, with the same outcome.
//!
//! Otherwise, their state machines would diverge. Checked whenever a node applies a command.

use std::collections::BTreeMap;

use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};
use crate::names::NodeName;

const APPLIED_ONCE: Promise = Promise {
    name: "applied once",
    sentence: "all nodes apply the same command at a log index, with the same outcome",
};

/// Command at each Raft log index, as reported by the first node that applied it.
#[derive(Default)]
pub(crate) struct AppliedCommands {
    by_index: BTreeMap<u64, AppliedCommand>,
}

impl AppliedCommands {
    pub fn contains(&self, index: u64) -> bool {
        self.by_index.contains_key(&index)
    }

    pub fn record_and_check(
        &mut self,
        node: u8,
        applied: &AppliedCommand,
    ) -> Result<(), Violation> {
        let AppliedCommand { index, term, .. } = *applied;

        // The first node to apply an index sets the expectation for all other nodes.
        let first = self.by_index.entry(index).or_insert_with(|| applied.clone());
        if first == applied {
            return Ok(());
        }
        Err(APPLIED_ONCE.broken(format!(
            "at index {index}, the first node applied {:?} of term {} at {:?} with the outcome {:?}, \
             and {} applied {:?} of term {term} at {:?} with the outcome {:?}",
            first.command.action,
            first.term,
first.log_time,
            first.outcome.reply,
            NodeName(node),
            applied.command.action,
applied.log_time,
            applied.outcome.reply
        )))
    }
}
