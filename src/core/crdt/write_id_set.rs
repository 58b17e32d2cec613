//! The exact set of writes that a replica has received, also called its *coverage*.
//!
//! Each author numbers its writes from 1. For each author, the set contains ranges of consecutive counters.
//! Usually there is one range that starts at 1; writes that have not arrived yet leave gaps between ranges.
//!
//! Authors remain in the set forever, also those of removed members. Each start of a volatile replica
//! that makes a write therefore adds at least 12 bytes to the encoded set.
//!
//! Ranges are delta-encoded: the distance from the earliest possible start, then the distance from the first
//! to the last counter. The first range can start at 1, and each further range 2 after the end of the
//! previous one. For example, `0, 2` and `2, 0` encode the counters 1 to 3 and 7.
//!
//! Invariants: each author has at least one range, and ranges neither overlap nor touch. Equal sets therefore
//! have equal bytes. Decoding rejects the counter `u64::MAX`, so adding 1 never overflows.

use std::fmt;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::stamp::{Author, WriteId};
use crate::core::types::codec::{DecodeError, Reader, Writer};

/// Each replica numbers its writes with a counter, which starts at this value.
const FIRST_COUNTER: u64 = 1;

// Minimum encoded sizes in bytes. The decoder rejects a list that cannot fit into the remaining input.
const AUTHOR_ITEM_BYTES_MIN: usize = 12;
const RANGE_BYTES_MIN: usize = 2;

/// Compact set of write ids, stored as ranges of sequence numbers for each writing replica.
///
/// It resembles a version vector, but can also represent gaps. Cloning is O(1).
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct WriteIdSet {
    by_author: OrdMap<Author, CounterSet>,
}

/// Set of sequence numbers, stored as sorted ranges that neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
struct CounterSet {
    ranges: Vec<CounterRange>,
}

/// Inclusive range of sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CounterRange {
    first: u64,
    last: u64,
}

impl WriteIdSet {
    /// Adds a write id. Returns false if the set already contains it.
    pub fn insert(&mut self, write: WriteId) -> bool {
        debug_assert!(write.counter >= FIRST_COUNTER, "writes are numbered from 1");
        if self.contains(write) {
            return false;
        }
        let counters = self.by_author.entry(write.author).or_default();
        counters.insert_range(CounterRange { first: write.counter, last: write.counter });
        true
    }

    /// Adds all write ids of another set.
    pub fn insert_all(&mut self, other: &Self) {
        if self.is_subset(other) {
            // A clone shares memory with the other set, which also makes later comparisons fast.
            self.clone_from(other);
            return;
        }
        for (author, other_counters) in &other.by_author {
            if let Some(own_counters) = self.by_author.get_mut(author) {
                other_counters.ranges.iter().for_each(|range| own_counters.insert_range(*range));
            } else {
                self.by_author.insert(*author, other_counters.clone());
            }
        }
    }

    /// Returns true if the set contains the write id.
    #[must_use]
    pub fn contains(&self, write: WriteId) -> bool {
        let Some(counters) = self.by_author.get(&write.author) else { return false };
        counters.range_containing(write.counter).is_some()
    }

    /// Returns true if `other` contains every write id in this set.
    #[must_use]
    pub fn is_subset(&self, other: &Self) -> bool {
        self.differing_counters_by_author(other).all(|(_, own_counters, other_counters)| {
            other_counters.is_some_and(|other_counters| own_counters.is_subset(other_counters))
        })
    }

    /// Returns the write ids that are in this set, but not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        // A write id is an author (the writing replica) and a counter (1, 2, 3, ...), so we
        // subtract author by author. If an author has the same counters in both sets, nothing would
        // remain, so we only visit the authors whose counters differ.
        let mut by_author = OrdMap::new();
        for (author, own_counters, other_counters) in self.differing_counters_by_author(other) {
            let remaining = match other_counters {
                Some(other_counters) => own_counters.difference(other_counters),
                None => own_counters.clone(),
            };
            if !remaining.ranges.is_empty() {
                by_author.insert(author, remaining);
            }
        }
        Self { by_author }
    }

    /// Returns the ids that this set and `other` have in common.
    pub(super) fn intersection(&self, other: &Self) -> Self {
        // Usually one set contains the other, and a clone allocates nothing.
        if other.is_subset(self) {
            return other.clone();
        }
        let only_in_self = self.difference(other);
        self.difference(&only_in_self)
    }

    /// Returns the ids of one author.
    #[cfg(feature = "gossip")]
    pub(crate) fn of_author(&self, author: Author) -> Self {
        let counters = self.by_author.get(&author).cloned();
        Self { by_author: counters.map(|it| OrdMap::unit(author, it)).unwrap_or_default() }
    }

    /// Returns true if both sets have a write id in common.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.difference(other) != *self
    }

    /// Lists the authors (writing replicas) in this set whose writes differ in `other`.
    ///
    /// Each item is `(author, our counters, their counters)`. Two similar sets compare quickly,
    /// because the parts that they share through cloning are skipped.
    fn differing_counters_by_author<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (Author, &'a CounterSet, Option<&'a CounterSet>)> {
        // For each author (a writing replica), yield its write numbers in our set and in `other`,
        // if they differ. `diff` lists the edits that turn our map into the other map.
        self.by_author.diff(&other.by_author).filter_map(|edit| match edit {
            DiffItem::Update { old: (author, ours), new: (_, theirs) } => {
                Some((*author, ours, Some(theirs)))
            }
            DiffItem::Remove(author, ours) => Some((*author, ours, None)),
            // Skip the authors that only `other` has.
            DiffItem::Add(..) => None,
        })
    }

    /// Returns a copy of this set in which each replica's writes end before their first gap.
    ///
    /// For example, if the set has a replica's writes 1, 2, 3 and 5, the copy has 1, 2 and 3.
    #[must_use]
    pub fn prefix(&self) -> Self {
        let mut by_author = OrdMap::new();
        for (author, counters) in &self.by_author {
            // The gapless prefix is the range that contains the author's very first write.
            if let Some(range) = counters.range_containing(FIRST_COUNTER) {
                by_author.insert(*author, CounterSet { ranges: vec![range] });
            }
        }
        Self { by_author }
    }

    /// Returns the number of write ids in the set, saturating at `u64::MAX`.
    #[must_use]
    pub fn len(&self) -> u64 {
        let lengths = self.ranges().map(|(_, (first, last))| (last - first).saturating_add(1));
        lengths.fold(0, u64::saturating_add)
    }

    /// Returns true if the set contains no write ids.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_author.is_empty()
    }

    /// Returns the highest sequence number among the writes of `author` in the set, or 0 without writes.
    #[must_use]
    pub fn last(&self, author: Author) -> u64 {
        let Some(counters) = self.by_author.get(&author) else { return 0 };
        counters.ranges.last().map_or(0, |range| range.last)
    }

    /// Returns the set as inclusive ranges of sequence numbers, in the form `(author, (first, last))`.
    pub fn ranges(&self) -> impl Iterator<Item = (Author, (u64, u64))> {
        self.by_author.iter().flat_map(|(author, counters)| {
            counters.ranges.iter().map(|range| (*author, (range.first, range.last)))
        })
    }

    /// Appends the set to `writer`. Consecutive write ids are encoded compactly, as one range.
    pub fn encode(&self, writer: &mut Writer) {
        writer.count(self.by_author.len());
        for (author, counters) in &self.by_author {
            author.encode(writer);
            counters.encode(writer);
        }
    }

    /// Reads the bytes that [`WriteIdSet::encode`] wrote.
    ///
    /// # Errors
    /// If the bytes are invalid.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // Write ids are grouped by author (the writing replica). Each author is followed by the
        // sequence numbers of its writes.
        let author_count = reader.count(AUTHOR_ITEM_BYTES_MIN, "the number of authors")?;

        let mut by_author = OrdMap::new();
        for _ in 0..author_count {
            let author = Author::decode(reader)?;
            // Require sorted authors, so that each set has exactly one encoding.
            if by_author.get_max().is_some_and(|(previous, _)| *previous >= author) {
                return Err(reader.expected("authors in order"));
            }
            by_author.insert(author, CounterSet::decode(reader)?);
        }
        Ok(Self { by_author })
    }
}

impl CounterSet {
    fn is_subset(&self, other: &Self) -> bool {
        self.ranges.iter().all(|range| {
            let enclosing = other.range_containing(range.first);
            enclosing.is_some_and(|enclosing| range.last <= enclosing.last)
        })
    }

    fn range_containing(&self, counter: u64) -> Option<CounterRange> {
        let index = self.ranges.partition_point(|range| range.last < counter);
        self.ranges.get(index).copied().filter(|range| range.first <= counter)
    }

    /// Adds a range, and merges it with all ranges that it overlaps or touches.
    fn insert_range(&mut self, new: CounterRange) {
        // Find the existing ranges that overlap or touch the new range.
        let start = self.ranges.partition_point(|old| old.last.saturating_add(1) < new.first);
        let end = self.ranges.partition_point(|old| old.first <= new.last.saturating_add(1));

        // Replace those ranges by one merged range.
        let mut merged = new;
        for old in &self.ranges[start..end] {
            merged.first = merged.first.min(old.first);
            merged.last = merged.last.max(old.last);
        }
        self.ranges.splice(start..end, [merged]);
    }

    /// Returns the sequence numbers that are in this set, but not in `excluded`.
    fn difference(&self, excluded: &Self) -> Self {
        let mut remaining = Vec::new();
        for range in &self.ranges {
            // Each excluded range that overlaps this range cuts a hole into it.
            let first_hole = excluded.ranges.partition_point(|hole| hole.last < range.first);
            let holes =
                excluded.ranges[first_hole..].iter().take_while(|hole| hole.first <= range.last);

            // Keep the piece before each hole, and the piece after the last hole.
            let mut piece_start = range.first;
            for hole in holes {
                if piece_start < hole.first {
                    remaining.push(CounterRange { first: piece_start, last: hole.first - 1 });
                }
                piece_start = piece_start.max(hole.last.saturating_add(1));
            }
            if piece_start <= range.last {
                remaining.push(CounterRange { first: piece_start, last: range.last });
            }
        }
        Self { ranges: remaining }
    }

    fn encode(&self, writer: &mut Writer) {
        writer.count(self.ranges.len());
        // Delta-encode each range: its start relative to the earliest possible start, then its span.
        let mut earliest_start = FIRST_COUNTER;
        for range in &self.ranges {
            writer.unsigned(range.first - earliest_start);
            writer.unsigned(range.last - range.first);
            earliest_start = range.earliest_start_of_next_range();
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // Decode a set of counters, stored as sorted ranges such as 1..=3 and 7..=9.
        let range_count = reader.count(RANGE_BYTES_MIN, "the number of ranges")?;

        // The ranges are delta-encoded: each is relative to the end of the previous one.
        let mut ranges = Vec::new();
        let mut earliest_start = FIRST_COUNTER;
        for _ in 0..range_count {
            let range = CounterRange::decode(reader, earliest_start)?;
            ranges.push(range);
            earliest_start = range.earliest_start_of_next_range();
        }
        if ranges.is_empty() {
            return Err(reader.expected("at least one range of writes"));
        }
        Ok(Self { ranges })
    }
}

impl CounterRange {
    fn decode(reader: &mut Reader, earliest_start: u64) -> Result<Self, DecodeError> {
        // A range of write counters is stored as two small distances. The first is measured from
        // `earliest_start`, the lowest counter that may follow the previous range. For example,
        // with an earliest start of 5, the distances 2 and 3 give the range 7..=10.
        let distance_to_first = reader.unsigned("the start of a range")?;
        let distance_to_last = reader.unsigned("the span of a range")?;
        let first = earliest_start.saturating_add(distance_to_first);
        let last = first.saturating_add(distance_to_last);

        // An overflow saturates at `u64::MAX`, which is never a valid counter.
        if last == u64::MAX {
            return Err(reader.expected("a range of valid counters"));
        }
        Ok(Self { first, last })
    }

    const fn earliest_start_of_next_range(self) -> u64 {
        // Ranges never touch, so at least one counter lies between them.
        self.last.saturating_add(2)
    }
}

impl FromIterator<WriteId> for WriteIdSet {
    fn from_iter<I: IntoIterator<Item = WriteId>>(writes: I) -> Self {
        let mut set = Self::default();
        for write in writes {
            set.insert(write);
        }
        set
    }
}

impl fmt::Debug for WriteIdSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges_by_author =
            self.by_author.iter().map(|(author, counters)| (author, &counters.ranges));
        f.debug_map().entries(ranges_by_author).finish()
    }
}

impl fmt::Debug for CounterRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.first, self.last).fmt(f)
    }
}
