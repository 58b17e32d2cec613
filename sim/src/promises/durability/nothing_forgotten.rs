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
            return synced.check_terms(node, recovered, required_index);
        }
        Err(NOTHING_FORGOTTEN.broken(format!(
            "{} had synced {synced}; after the crash its disk has {after_crash}",
            NodeName(node)
        )))
    }

    /// Checks the terms of the recovered snapshot, and of the entries up to `required_index`.
    ///
    /// A log of the right length may still contain old entries that a synced write had replaced.
    fn check_terms(
        &self,
        node: u8,
        recovered: &Recovered,
        required_index: u64,
    ) -> Result<(), Violation> {
        let check = |index: u64, synced_term: Option<u64>, term: u64| match synced_term {
            Some(synced_term) if synced_term != term => Err(NOTHING_FORGOTTEN.broken(format!(
                "{} had synced index {index} with term {synced_term}; after the crash its disk has \
                 term {term} there",
                NodeName(node)
            ))),
            _ => Ok(()),
        };
        if let Some((snapshot, _)) = &recovered.snapshot
            && snapshot.index == self.snapshot_index
        {
            check(snapshot.index, Some(self.snapshot_term), snapshot.term)?;
        }
        let mut entries =
            recovered.entries.iter().take_while(|entry| entry.index <= required_index);
        entries.try_for_each(|entry| check(entry.index, self.term_at(entry.index), entry.term))
    }
}

/// Creates the error for a disaster recovery that starts in a lower term than was synced.
pub(crate) fn term_was_forgotten(durable: u64, recovered: u64) -> Violation {
    NOTHING_FORGOTTEN.broken(format!(
        "the survivor had synced term {durable}, but the recovered cluster starts in term {recovered}"
    ))
}

#[cfg(test)]
mod tests {
    use plimsoll::storage::{Batch, StoredEntry};

    use super::*;

    fn entries(first_index: u64, terms: &[u64]) -> Vec<StoredEntry> {
        let entry = |(index, term): (u64, &u64)| StoredEntry {
            index,
            term: *term,
            ..StoredEntry::default()
        };
        (first_index..).zip(terms).map(entry).collect()
    }

    #[test]
    fn replaced_entry_must_not_return() {
        let mut synced = DurableState::default();
        synced.record_batch(&Batch { entries: entries(1, &[1, 1, 2]), ..Batch::default() });
        synced.record_batch(&Batch { entries: entries(2, &[3, 3]), ..Batch::default() });
        let accepts = |terms: &[u64], overwritten_after_index| {
            let recovered = Recovered { entries: entries(1, terms), ..Recovered::default() };
            synced.check_recovered(0, &recovered, overwritten_after_index).is_ok()
        };

        assert!(accepts(&[1, 3, 3], None));
        assert!(!accepts(&[1, 1, 2], None));
        assert!(!accepts(&[1, 1, 3], None));

        // An unsynced batch was replacing the last entry.
        assert!(accepts(&[1, 3, 4], Some(2)));
        assert!(!accepts(&[1, 1, 4], Some(2)));
    }
}
