//! The writes of the model, and the expected result of merging them: the newest write to each key. The
//! engine's map is compared with this result. Both share no code.
//!
//! The writes are chosen in advance, with their keys and kinds, and the model checker tries every choice. A
//! write has an effect once it arrives at a replica, so the checker covers every order of writes and arrivals.

use std::sync::{Arc, LazyLock};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, Entry, Incarnation, MemberId, Stamp};
use plimsoll::entry::Key;
use plimsoll::hlc::HybridTime;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::{Encoded, Value};

use super::bounds::{Bounds, WRITES_MAX};

/// All writes that clients have made in the cluster, from the oldest to the newest.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History(Arc<[Write]>);

/// A put or a delete on the last-writer-wins map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// Index of the key in [`KEYS`].
    pub key: usize,
    /// Kind of the write: a delete, or a value with or without a deadline.
    pub kind: WriteKind,
    /// This write as an entry of Plimsoll's real last-writer-wins map.
    pub entry: Entry,
}

/// The kind of a write: a delete, a put, or a put that expires.
///
/// If two writes have the same timestamp and author, the greater kind wins:
/// `Delete < Put < ExpiringPut`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WriteKind {
    /// A write that deletes its key, and leaves a tombstone.
    Delete,
    /// A put of a value that never expires.
    Put,
    /// A put of a value that expires. All such values expire at the same fixed time, [`DEADLINE`].
    ExpiringPut,
}

/// A set of writes. Bit `n` stands for the write with index `n` in the [`History`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writes(pub u8);

/// The key and the kind of a write, before the write gets its timestamp and its value.
#[derive(Clone, Copy)]
struct PlannedWrite {
    key: usize,
    kind: WriteKind,
}

impl History {
    /// Returns every sequence of client writes that the model checker must try. `bounds` gives the
    /// number of puts and deletes.
    #[must_use]
    pub fn all(bounds: &Bounds) -> Vec<History> {
        // A history is a sequence of client writes, oldest first. Generate all sequences, and keep
        // those with the requested numbers of puts and deletes.
        let mut sequences = all_write_sequences(*bounds);
        sequences.retain(|sequence| has_specified_puts_and_deletes(sequence, *bounds));

        // The keys are interchangeable, so keep only the sequences that start with the first key.
        sequences.retain(|sequence| sequence.first().is_none_or(|write| write.key == 0));

        // The model can simulate a faulty node that gives the last two writes the same timestamp.
        // Keep only the sequences in which the last write still wins, so that it is the newest.
        if bounds.last_two_writes_share_timestamp() {
            sequences.retain(|sequence| tie_break_favors_final_write(sequence));
        }

        sequences.iter().map(|sequence| History::from_sequence(sequence, *bounds)).collect()
    }

    /// Builds a history from a sequence of writes, by giving each write a timestamp and a value.
    fn from_sequence(sequence: &[PlannedWrite], bounds: Bounds) -> Self {
        let mut writes = Vec::new();
        for (index, &PlannedWrite { key, kind }) in sequence.iter().enumerate() {
            // To simulate a faulty node, the last write can reuse the timestamp of its predecessor.
            let is_last = index + 1 == sequence.len();
            let reuses_stamp = is_last && bounds.last_two_writes_share_timestamp();
            let stamp_index = if reuses_stamp { index - 1 } else { index };
            writes.push(Write { key, kind, entry: build_entry(stamp_index, key, kind) });
        }
        Self(writes.into())
    }

    /// Returns the writes in a set, from the oldest to the newest.
    pub fn writes_in(&self, writes: Writes) -> impl DoubleEndedIterator<Item = &Write> {
        let indexed_writes = self.all_writes().iter().enumerate();
        indexed_writes.filter(move |(index, _)| writes.contains(*index)).map(|(_, write)| write)
    }

    /// Returns the writes to `key` among `candidates`.
    pub(super) fn writes_to_key(&self, key: usize, candidates: Writes) -> Writes {
        // A set of writes holds the index of each write in the history.
        let mut matching_writes = Writes::default();
        for (index, write) in self.all_writes().iter().enumerate() {
            if write.key == key && candidates.contains(index) {
                matching_writes.insert(index);
            }
        }
        matching_writes
    }

    /// Returns the newest write to `key` among `candidates`, if any.
    #[must_use]
    pub fn newest(&self, key: usize, candidates: Writes) -> Option<&Write> {
        self.writes_in(candidates).rfind(|write| write.key == key)
    }

    /// Returns all writes, from the oldest to the newest.
    #[must_use]
    pub fn all_writes(&self) -> &[Write] {
        &self.0
    }
}

impl Write {
    /// Returns true if this write is a put that has not expired at the time `now`.
    #[must_use]
    pub fn is_visible(&self, now: UnixMillis) -> bool {
        match self.kind {
            WriteKind::Delete => false,
            WriteKind::Put => true,
            WriteKind::ExpiringPut => now < DEADLINE,
        }
    }
}

impl Writes {
    /// Returns true if the set contains the write with this index.
    #[must_use]
    pub const fn contains(self, index: usize) -> bool {
        self.0 >> index & 1 == 1
    }

    /// Adds the write with this index to the set.
    pub const fn insert(&mut self, index: usize) {
        self.0 |= 1 << index;
    }

    /// Returns true if this set contains all writes of the other one.
    #[must_use]
    pub const fn contains_all(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    /// Returns true if this set contains all writes of the other one, and at least one more.
    pub(super) fn is_strict_superset_of(self, other: Self) -> bool {
        self.contains_all(other) && self != other
    }

    pub(super) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns a set with the writes of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Returns all sequences of `bounds.writes()` writes, with every combination of keys and kinds.
fn all_write_sequences(bounds: Bounds) -> Vec<Vec<PlannedWrite>> {
    // Start with the empty sequence. Each round extends every sequence by one write in all possible ways.
    let mut sequences = vec![Vec::new()];
    for _ in 0..bounds.writes() {
        let mut longer_sequences = Vec::new();
        for sequence in &sequences {
            for kind in [WriteKind::Delete, WriteKind::Put, WriteKind::ExpiringPut] {
                for key in 0..usize::from(bounds.keys) {
                    let mut longer = sequence.clone();
                    longer.push(PlannedWrite { key, kind });
                    longer_sequences.push(longer);
                }
            }
        }
        sequences = longer_sequences;
    }
    sequences
}

/// Returns true if a sequence of writes has exactly the numbers of puts, expiring puts and deletes
/// that `bounds` specifies.
fn has_specified_puts_and_deletes(sequence: &[PlannedWrite], bounds: Bounds) -> bool {
    let count = |kind| sequence.iter().filter(|write| write.kind == kind).count();
    count(WriteKind::Put) == usize::from(bounds.puts)
        && count(WriteKind::ExpiringPut) == usize::from(bounds.expiring_puts)
        && count(WriteKind::Delete) == usize::from(bounds.deletes)
}

/// Returns true if the last two writes go to the same key, and the last one would win if their
/// timestamps were equal. The greater [`WriteKind`] wins such a tie.
fn tie_break_favors_final_write(sequence: &[PlannedWrite]) -> bool {
    let [.., previous, last] = sequence else { return false };
    previous.key == last.key && previous.kind < last.kind
}

/// Builds the map entry for a write. Its timestamp and author come from row `stamp_index` of the
/// fixed table [`STAMP_PARTS`].
fn build_entry(stamp_index: usize, key_index: usize, kind: WriteKind) -> Entry {
    // The model's writes take their timestamps and sequence numbers from a fixed table.
    let stamp = STAMP_PARTS[stamp_index].to_stamp();
    let sequence_number = STAMP_PARTS[stamp_index].sequence_number;
    let key = &KEYS[key_index];

    // Use `stamp_index` as the value, so that puts with different timestamps differ in value.
    let value = Encoded::new(&Value::from(stamp_index as i64)).expect("a number is a valid value");
    match kind {
        WriteKind::Delete => Entry::delete(key, stamp, sequence_number),
        WriteKind::Put => Entry::put(key, stamp, sequence_number, &value, None),
        WriteKind::ExpiringPut => Entry::put(key, stamp, sequence_number, &value, Some(DEADLINE)),
    }
}

/// The parts of a write's timestamp: a logical clock value, and the cluster member that made the
/// write.
#[derive(Clone, Copy)]
struct StampParts {
    logical_time: u32,
    member: u64,
    incarnation: u64,
    /// Counts the writes of one member, from 1. The count starts over each time the member loses
    /// its data.
    sequence_number: u64,
}

impl StampParts {
    fn to_stamp(self) -> Stamp {
        // Writes are ordered by time, and then by author. A member's incarnation grows whenever the
        // member loses its data.
        let time = HybridTime { wall: WRITE_TIME, logical: self.logical_time };
        let author =
            Author { member: MemberId(self.member), incarnation: Incarnation(self.incarnation) };
        Stamp { time, author }
    }
}

/// Fixed timestamps for the writes that the model checker tries, oldest first.
///
/// The middle three rows have the same time and differ in their author, which tests how the map
/// breaks ties.
const STAMP_PARTS: [StampParts; WRITES_MAX as usize] = [
    StampParts { logical_time: 0, member: 2, incarnation: 1, sequence_number: 1 },
    StampParts { logical_time: 1, member: 1, incarnation: 1, sequence_number: 1 },
    StampParts { logical_time: 1, member: 1, incarnation: 2, sequence_number: 1 },
    StampParts { logical_time: 1, member: 2, incarnation: 1, sequence_number: 2 },
    StampParts { logical_time: 2, member: 1, incarnation: 1, sequence_number: 2 },
];

/// Wall-clock time of every write in the model. The writes are ordered by their logical times and
/// authors instead.
const WRITE_TIME: UnixMillis = UnixMillis(1);

/// The two keys, `a` and `b`, to which the modelled clients write.
pub static KEYS: LazyLock<[QualifiedKey; 2]> = LazyLock::new(|| {
    let keyspace = Keyspace::new("model").expect("a valid name");
    ["a", "b"].map(|key| QualifiedKey::new(&keyspace, &Key::new(key).expect("a valid key")))
});

/// Expiry time of every expiring put. The model uses one fixed deadline, so that there are few
/// states to check.
pub const DEADLINE: UnixMillis = UnixMillis(10);
