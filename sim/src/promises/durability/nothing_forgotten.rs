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
            return synced.check_terms_are_unchanged(node, recovered, required_index);
        }
        let promised = match snapshot_survived {
            true => "has synced or starts".to_owned(),
            false => format!("has saved a snapshot up to index {}", synced.snapshot_index),
        };
        Err(NOTHING_FORGOTTEN
            .broken(format!(
                "{} had synced {synced}; after the crash its disk has {after_crash}",
                NodeName(node)
            ))
            .witness(format_args!("{} {promised}", NodeName(node)))
            .witness(format_args!("{} loses power or is killed", NodeName(node))))
    }

    /// Checks that the snapshot and the log entries have the same terms after a crash as before.
    ///
    /// A log of the right length may still contain old entries that a synced write had replaced.
    fn check_terms_are_unchanged(
        &self,
        node: u8,
        recovered: &Recovered,
        required_index: u64,
    ) -> Result<(), Violation> {
        if let Some((snapshot, _)) = &recovered.snapshot
            && snapshot.index == self.snapshot_index
        {
            check_term(node, snapshot.index, self.snapshot_term, snapshot.term)?;
        }
        for entry in recovered.entries.iter().take_while(|entry| entry.index <= required_index) {
            if let Some(synced_term) = self.term_at(entry.index) {
                check_term(node, entry.index, synced_term, entry.term)?;
            }
        }
        Ok(())
    }
}

fn check_term(node: u8, index: u64, synced_term: u64, disk_term: u64) -> Result<(), Violation> {
    if disk_term == synced_term {
        return Ok(());
    }
    Err(NOTHING_FORGOTTEN
        .broken(format!(
            "{} had synced index {index} with term {synced_term}; after the crash its disk has \
         term {disk_term} there",
            NodeName(node)
        ))
        .witness(format_args!("{} loses power or is killed", NodeName(node))))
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
        // Sync entries with the terms 1, 1, 2, and then overwrite them to get the terms 1, 3, 3.
        let mut synced = DurableState::default();
        synced.record_batch(&Batch { entries: entries(1, &[1, 1, 2]), ..Batch::default() });
        synced.record_batch(&Batch { entries: entries(2, &[3, 3]), ..Batch::default() });
        let may_recover = |terms: &[u64], overwritten_after_index| {
            let recovered = Recovered { entries: entries(1, terms), ..Recovered::default() };
            synced.check_recovered(0, &recovered, overwritten_after_index).is_ok()
        };

        assert!(may_recover(&[1, 3, 3], None));
        assert!(!may_recover(&[1, 1, 2], None));
        assert!(!may_recover(&[1, 1, 3], None));

        // If an unsynced batch was overwriting index 3, only the last term may differ.
        assert!(may_recover(&[1, 3, 4], Some(2)));
        assert!(!may_recover(&[1, 1, 4], Some(2)));
    }
}
