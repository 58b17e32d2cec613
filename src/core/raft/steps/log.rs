//! Abstract Raft log: the term of each entry.

use std::fmt;

/// Index and term of a log entry. The default is the position before the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// Log index of the entry.
    pub index: u64,
    /// Term in which a leader appended the entry.
    pub term: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

/// Whole log of a node, including the entries that a snapshot has replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AbstractLog {
    /// Last entry of each term, oldest first.
    term_ends: Vec<EntryId>,
}

impl AbstractLog {
    pub fn last(&self) -> EntryId {
        self.term_ends.last().copied().unwrap_or_default()
    }

    /// Returns the entry at an index, or None if the log ends before the index.
    pub fn entry(&self, index: u64) -> Option<EntryId> {
        if index == 0 {
            return Some(EntryId::default());
        }
        let term_end = self.term_ends.get(self.position_of(index))?;
        Some(EntryId { index, term: term_end.term })
    }

    pub fn contains(&self, entry: EntryId) -> bool {
        self.entry(entry.index) == Some(entry)
    }

    /// Returns the last index up to which the two logs are equal.
    pub fn common_length(&self, other: &Self) -> u64 {
        let mut length = 0;
        for (ours, theirs) in self.term_ends.iter().zip(&other.term_ends) {
            if ours.term == theirs.term {
                length = ours.index.min(theirs.index);
            }
            if ours != theirs {
                break;
            }
        }
        length
    }

    pub fn is_prefix_of(&self, other: &Self) -> bool {
        self.common_length(other) == self.last().index
    }

    /// Returns a copy of the log without the entries after an index.
    pub fn prefix(&self, last_index: u64) -> Self {
        let mut prefix = self.clone();
        prefix.truncate(last_index);
        prefix
    }

    /// Appends entries of the term of `last`, until the log ends with `last`.
    pub fn extend_to(&mut self, last: EntryId) {
        self.term_ends.pop_if(|term_end| term_end.term == last.term);
        self.term_ends.push(last);
    }

    /// Writes entries, each of which replaces the entries at and after its index.
    pub fn overwrite(&mut self, entries: &[EntryId]) -> Result<(), &'static str> {
        for entry in entries {
            self.truncate(entry.index.saturating_sub(1));
            let last = self.last();
            if entry.index != last.index + 1 || entry.term < last.term {
                return Err("a log has no gaps, and its terms never decrease");
            }
            self.extend_to(*entry);
        }
        Ok(())
    }

    fn truncate(&mut self, last_index: u64) {
        let Some(last) = self.entry(last_index) else { return };
        self.term_ends.truncate(self.position_of(last_index));
        if last_index > 0 {
            self.term_ends.push(last);
        }
    }

    fn position_of(&self, index: u64) -> usize {
        self.term_ends.partition_point(|term_end| term_end.index < index)
    }
}
