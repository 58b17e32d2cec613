//! State that a node has synced survives every crash.
//!
//! A node that forgets could vote twice or lose an acknowledged write. Checked whenever the
//! simulator opens the disk of a crashed node, and after a disaster recovery.

use plimsoll::storage::Recovered;

use super::{DurableState, NO_VOTE, Promise, Violation};
use crate::names::NodeName;

pub(crate) const NOTHING_FORGOTTEN: Promise = Promise {
    name: "nothing forgotten",
    sentence: "terms, votes, log entries and snapshots that a node has synced survive every crash",
};

impl DurableState {
    pub fn check_recovered(
        &self,
        node: u8,
        recovered: &Recovered,
        overwritten_after_index: Option<u64>,
    ) -> Result<(), Violation> {
        let synced = self;
        let after_crash = Self::from_recovered(recovered);

        let term_survived = after_crash.term >= synced.term;
        let snapshot_survived = after_crash.snapshot_index >= synced.snapshot_index;

        // A vote counts only in its term, so the node may forget the vote in a later term.
        let vote_survived = synced.vote == NO_VOTE
            || after_crash.vote == synced.vote
            || after_crash.term > synced.term;

        // All synced entries must survive, except those that the node was overwriting.
        let required_index = match overwritten_after_index {
            Some(last_intact_index) => synced.last_index.min(last_intact_index),
            None => synced.last_index,
        };
        let entries_survived = after_crash.last_index >= required_index;

        // The log continues from the snapshot, so it can never end before the snapshot's index.
        let log_reaches_snapshot = after_crash.last_index >= synced.snapshot_index;

        let log_survived = entries_survived && log_reaches_snapshot;
        if term_survived && vote_survived && snapshot_survived && log_survived {
            return Ok(());
        }
        Err(NOTHING_FORGOTTEN.broken(format!(
            "{} had synced {synced}; after the crash its disk has {after_crash}",
            NodeName(node)
        )))
    }
}

/// Creates the error for a disaster recovery that starts in a lower term than was synced.
pub(crate) fn term_was_forgotten(durable: u64, recovered: u64) -> Violation {
    NOTHING_FORGOTTEN.broken(format!(
        "the survivor had synced term {durable}, but the recovered cluster starts in term {recovered}"
    ))
}
