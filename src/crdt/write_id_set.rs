//! Coverage: the exact set of writes that a replica has taken into account.
//!
//! Each author numbers its writes from 1. For each author, the set contains ranges of consecutive numbers.
//! Usually there is one range that starts at 1; writes that have not arrived yet leave gaps between ranges.
//!
//! Authors remain in the set forever, also those of removed members. Each start of a volatile replica
//! that makes a write therefore adds at least 12 bytes to the encoded set.
//!
//! Invariants: each author has at least one range, and ranges neither overlap nor touch. Equal sets therefore
//! have equal bytes. Decoding rejects the number `u64::MAX`, so adding 1 never overflows.

use std::fmt;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::stamp::{Author, WriteId};
use crate::codec::{DecodeError, Reader, Writer};

// Minimum encoded sizes in bytes: of an author with one range of write numbers, and of a range. Before a list
// is decoded, its length is checked: the rest of the input must have room for so many elements.
const AUTHOR_BYTES_MIN: usize = 12;
const RANGE_BYTES_MIN: usize = 2;

/// Set of writes that a replica has received, including those that newer writes replaced.
///
/// Each author numbers its writes, so the set is stored as ranges of numbers for each author. Comparing two
/// sets skips the parts that they share in memory, as clones do.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct WriteIdSet {
    authors: OrdMap<Author, Counters>,
}

/// Numbers of an author's writes, as sorted ranges of consecutive numbers.
///
/// Each range consists of its first and its last number. There is a gap between two ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Counters(Vec<(u64, u64)>);

impl WriteIdSet {
    /// Adds a write. Returns false if the set already contains it.
    pub fn insert(&mut self, write: WriteId) -> bool {
        debug_assert!(write.counter > 0, "writes are numbered from 1");
        if self.covers(write) {
            return false;
        }
        let counters = self.authors.entry(write.author).or_default();
        counters.insert_range((write.counter, write.counter));
        true
    }

    /// Adds all writes of another set.
    pub fn unite(&mut self, other: &Self) {
        if self.is_within(other) {
            // A clone shares memory with the other set, which saves memory and makes comparisons fast.
            self.clone_from(other);
            return;
        }
        // Each set contains the numbers of each author's writes, as ranges.
        for (author, new) in &other.authors {
            match self.authors.get_mut(author) {
                Some(counters) => new.0.iter().for_each(|range| counters.insert_range(*range)),
                None => _ = self.authors.insert(*author, new.clone()),
            }
        }
    }

    /// Returns true if the set contains the write.
    #[must_use]
    pub fn covers(&self, write: WriteId) -> bool {
        self.authors.get(&write.author).is_some_and(|counters| counters.contains(write.counter))
    }

    /// Returns true if the other set contains all writes of this one.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        // `diff` returns the authors whose writes differ. `Add` means that only `other` has the author.
        self.authors.diff(&other.authors).all(|item| match item {
            DiffItem::Add(..) => true,
            DiffItem::Remove(..) => false,
            DiffItem::Update { old: (_, own), new: (_, other) } => own.is_within(other),
        })
    }

    /// Returns the writes of this set that the other one lacks.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        // The sets contain the numbers of each author's writes.
        let mut authors = OrdMap::new();
        // `diff` skips authors with the same writes in both sets.
        for item in self.authors.diff(&other.authors) {
            let (author, missing) = match item {
                // Only the other set has writes of this author.
                DiffItem::Add(..) => continue,
                // Only this set has writes of this author.
                DiffItem::Remove(author, own) => (*author, own.clone()),
                DiffItem::Update { old: (author, own), new: (_, other) } => {
                    (*author, own.without(other))
                }
            };
            if !missing.0.is_empty() {
                authors.insert(author, missing);
            }
        }
        Self { authors }
    }

    /// Returns, for each author, the writes before the first one that this set lacks.
    #[must_use]
    pub fn prefix(&self) -> Self {
        // The prefix of an author's writes ends before the first missing one. The writes are numbered from
        // 1, and stored as sorted ranges of numbers, so the prefix is the first range.
        let mut authors = OrdMap::new();
        for (author, counters) in &self.authors {
            // If this range starts later, the very first write is missing, and the prefix is empty.
            if let Some((1, last)) = counters.0.first() {
                authors.insert(*author, Counters(vec![(1, *last)]));
            }
        }
        Self { authors }
    }

    /// Returns the number of writes, or `u64::MAX` if there are more.
    #[must_use]
    pub fn len(&self) -> u64 {
        let lengths = self.ranges().map(|(_, (first, last))| (last - first).saturating_add(1));
        lengths.fold(0, u64::saturating_add)
    }

    /// Returns true if the set contains no writes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.authors.is_empty()
    }

    /// Returns the number of an author's newest write in the set, or 0 if the set contains none.
    ///
    /// Each author numbers its writes from 1.
    #[must_use]
    pub fn last(&self, author: Author) -> u64 {
        let Some(counters) = self.authors.get(&author) else { return 0 };
        counters.0.last().map_or(0, |(_, last)| *last)
    }

    /// Returns the writes as ranges of consecutive numbers: the author, and the first and last number.
    ///
    /// Each author numbers its writes from 1.
    pub fn ranges(&self) -> impl Iterator<Item = (Author, (u64, u64))> {
        self.authors
            .iter()
            .flat_map(|(author, counters)| counters.0.iter().map(|range| (*author, *range)))
    }

    /// Appends the set to `writer`.
    ///
    /// For each range of consecutive write numbers, it writes how many numbers are missing before the range,
    /// and how many follow its first number. Between two ranges, at least one number is missing, which is
    /// not counted.
    pub fn encode(&self, writer: &mut Writer) {
        // Each author numbers its writes from 1. The set contains these numbers as ranges.
        writer.count(self.authors.len());
        for (author, Counters(ranges)) in &self.authors {
            author.encode(writer);
            writer.count(ranges.len());
            // Least number at which the next range can start.
            let mut least_start = 1;
            for (first, last) in ranges {
                writer.unsigned(first - least_start);
                writer.unsigned(last - first);
                // There is a gap of at least one number before the next range.
                least_start = last.saturating_add(2);
            }
        }
    }

    /// Reads the bytes that [`WriteIdSet::encode`] wrote.
    ///
    /// # Errors
    /// If the bytes are invalid.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut authors = OrdMap::new();
        for _ in 0..reader.count(AUTHOR_BYTES_MIN, "the number of authors")? {
            let author = Author::decode(reader)?;
            // The authors are sorted, so that each set has exactly one encoding.
            if authors.get_max().is_some_and(|(previous, _)| *previous >= author) {
                return Err(reader.expected("authors in order"));
            }
            // Numbers of the author's writes.
            let counters = Counters::decode(reader)?;
            authors.insert(author, counters);
        }
        Ok(Self { authors })
    }
}

impl Counters {
    fn contains(&self, counter: u64) -> bool {
        self.range_with(counter).is_some()
    }

    fn is_within(&self, other: &Self) -> bool {
        self.0.iter().all(|(first, last)| {
            let range = other.range_with(*first);
            range.is_some_and(|(_, other_last)| *last <= other_last)
        })
    }

    /// Returns the range of consecutive write numbers that contains the given one, or None if it is missing.
    fn range_with(&self, counter: u64) -> Option<(u64, u64)> {
        let index = self.0.partition_point(|(_, last)| *last < counter);
        self.0.get(index).copied().filter(|(first, _)| *first <= counter)
    }

    /// Adds a range of numbers, and joins it with all ranges that it overlaps or touches.
    fn insert_range(&mut self, (first, last): (u64, u64)) {
        // The numbers of an author's writes are stored as sorted ranges, with gaps between them. Find those
        // that end at `first - 1` or later, and start at `last + 1` or earlier.
        let start = self.0.partition_point(|(_, old_last)| old_last.saturating_add(1) < first);
        let end = self.0.partition_point(|(old_first, _)| *old_first <= last.saturating_add(1));

        let mut joined = (first, last);
        for (old_first, old_last) in &self.0[start..end] {
            joined = (joined.0.min(*old_first), joined.1.max(*old_last));
        }
        self.0.splice(start..end, [joined]);
    }

    /// Returns the numbers that the other set lacks.
    fn without(&self, other: &Self) -> Self {
        // Both sets consist of sorted ranges of write numbers. Examine one range of this set after the other.
        let mut missing = Vec::new();
        for (first, last) in &self.0 {
            let start = other.0.partition_point(|(_, other_last)| other_last < first);
            let overlapping = other.0[start..].iter().take_while(|range| range.0 <= *last);

            // The numbers before each overlapping range of the other set are missing there.
            let mut next = *first;
            for (other_first, other_last) in overlapping {
                if next < *other_first {
                    missing.push((next, other_first - 1));
                }
                next = other_last.saturating_add(1).max(next);
            }
            if next <= *last {
                missing.push((next, *last));
            }
        }
        Self(missing)
    }

    /// Reads the numbers of an author's writes, which [`WriteIdSet::encode`] wrote as ranges.
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // An author numbers its writes from 1. The set of numbers is encoded as ranges: for each one, how
        // many numbers are missing before it, and how many follow its first number. At least one number is
        // missing between two ranges, so that one is not counted. For example, 0, 2 and 2, 0 stand for the
        // numbers 1 to 3 and 7.
        let mut ranges = Vec::new();
        // Least number at which the next range can start.
        let mut least_start = 1_u64;
        for _ in 0..reader.count(RANGE_BYTES_MIN, "the number of runs")? {
            let missing_before = reader.unsigned("a gap")?;
            let following = reader.unsigned("a run")?;
            let first = least_start.saturating_add(missing_before);
            let last = first.saturating_add(following);
            // Valid numbers are smaller than `u64::MAX`, which `saturating_add` returns for larger sums.
            if last == u64::MAX {
                return Err(reader.expected("a run of counters"));
            }
            ranges.push((first, last));
            least_start = last.saturating_add(2);
        }
        if ranges.is_empty() {
            return Err(reader.expected("at least one run of writes"));
        }
        Ok(Self(ranges))
    }
}

impl FromIterator<WriteId> for WriteIdSet {
    fn from_iter<I: IntoIterator<Item = WriteId>>(writes: I) -> Self {
        let mut coverage = Self::default();
        for write in writes {
            coverage.insert(write);
        }
        coverage
    }
}

impl fmt::Debug for WriteIdSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.authors.iter().map(|(author, counters)| (author, &counters.0)))
            .finish()
    }
}
