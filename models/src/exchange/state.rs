//! The state of the model: the requester, the server, the answer in transit, and all writes.
//!
//! The writes are chosen in advance, with their keys, kinds and authors, and the model checker tries every
//! choice. A write has an effect once it arrives at a replica, so the checker covers every order of writes and
//! arrivals.

use super::bounds::Bounds;
use super::rule::{self, Answer, KEYS, KeyIndex, Map, Request, Requester, ServerStatus};
use crate::collection::types::{Incarnation, Stamp, WriteSet};

/// One state of the modelled state transfer: both replicas, and the messages between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// All writes that clients make. Each write can arrive at either replica at any time.
    pub history: History,
    /// The requester, which is the replica that copies the other replica's data. Printed traces
    /// call it the asker.
    pub requester: Requester,
    /// The replica that sends its data to the other replica on request.
    pub server: Server,
    /// The server's answer to the latest request for its data, while that answer is in transit.
    pub answer: Option<Answer>,
    /// A delayed answer to a request that the requester has abandoned.
    ///
    /// Only a deliberate bug sets this field, because a correct requester ignores such answers.
    pub stale_answer: Option<Answer>,
    /// All tombstones that any replica has garbage-collected. Only the model checker's invariants
    /// read this set.
    pub tombstones_dropped_anywhere: WriteSet,
    /// True if a replica has finished copying a peer's state, but lacks a write that the peer had
    /// when the copy began.
    pub has_missed_write: bool,
    /// Number of restarts that each replica has left. Starts at the model's limits, and counts
    /// down.
    pub remaining_budget: Bounds,
}

/// The replica that sends its data to another replica on request. It remembers nothing about
/// earlier requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server {
    /// The server's key-value data.
    pub map: Map,
    /// Number of times that the server has lost its data.
    pub incarnation: Incarnation,
    /// Tombstones that the server has garbage-collected, and can therefore no longer send.
    pub dropped_tombstones: WriteSet,
    /// Number of entries that the server has garbage-collected.
    pub drop_count: u8,
}

/// All writes that clients make, each with its key, its kind (put or delete), and the replica that
/// accepts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct History {
    /// The writes grouped by key: `keys[k]` holds all writes to the key `k`.
    pub keys: [WriteSet; KEYS],
    /// All deletes among the clients' writes. Every other write is a put.
    pub deletes: WriteSet,
    /// The writes grouped by author, which is the replica that accepted them from a client. The
    /// model has at most two authors.
    writes_by_author: [WriteSet; 2],
}

impl State {
    /// Creates the initial state with two empty replicas. The writes in `history` reach them in
    /// later events.
    #[must_use]
    pub fn new(history: History, bounds: &Bounds) -> Self {
        // The model has two replicas. The requester asks for a copy of the server's state.
        Self {
            history,
            requester: Requester::empty_cluster_member(),
            server: Server::default(),
            answer: None,
            stale_answer: None,
            tombstones_dropped_anywhere: WriteSet::default(),
            has_missed_write: false,
            remaining_budget: *bounds,
        }
    }

    /// Returns true if the model is configured so that the server keeps each tombstone until the
    /// other replica (the requester) has received it.
    pub(super) fn is_server_configured_to_wait(&self) -> bool {
        // This field is a switch, so it never counts down.
        self.remaining_budget.drops_wait_for_requester != 0
    }
}

impl Server {
    /// Returns the server's answer to a request.
    pub(super) fn answer(self, history: &History, request: Request) -> Answer {
        Answer { server_status: self.status(history), reply: rule::reply(&self.map, request) }
    }

    /// Returns a summary of what this replica has received and garbage-collected.
    ///
    /// The replica attaches the summary to every answer while a peer copies its state.
    #[must_use]
    pub fn status(&self, history: &History) -> ServerStatus {
        ServerStatus {
            incarnation: self.incarnation,
            received_writes: self.map.received_writes,
            maybe_dropped: history.with_older_writes_of_same_authors(self.dropped_tombstones),
            drop_count: self.drop_count,
        }
    }
}

impl History {
    /// Returns every history of client writes that the model checker must try.
    ///
    /// `bounds` gives the number of puts and deletes. The histories differ in the order of these
    /// writes, in their keys, and in the replicas that accept them.
    #[must_use]
    pub fn all(bounds: &Bounds) -> Vec<Self> {
        // A history says which writes are deletes, and gives each write a key and an author (the
        // replica that accepts it). We build one history for each combination.
        let all_writes = numbered_writes(bounds.puts + bounds.deletes);
        let mut histories = Vec::new();
        for deletes in subsets_of_size(all_writes, bounds.deletes) {
            for keys in ways_to_assign_keys(all_writes) {
                for writes_by_author in ways_to_assign_authors(all_writes, bounds.authors) {
                    histories.push(Self { keys, deletes, writes_by_author });
                }
            }
        }
        histories
    }

    /// Returns all writes, from the oldest to the newest.
    pub fn writes(&self) -> impl Iterator<Item = Stamp> + use<> {
        let [first_key_writes, second_key_writes] = self.keys;
        first_key_writes.union(second_key_writes).iter()
    }

    pub(super) fn writes_to_key(&self, key: KeyIndex) -> WriteSet {
        self.keys[key]
    }

    /// Returns the index of the key that a write changes.
    #[must_use]
    pub fn key_of(&self, write: Stamp) -> usize {
        self.keys.iter().position(|writes| writes.contains(write)).expect("every write has a key")
    }

    /// Returns the newest write to `key` among `candidates`, if any.
    #[must_use]
    pub fn newest(&self, key: usize, candidates: WriteSet) -> Option<Stamp> {
        let writes_to_key = self.keys[key];
        writes_to_key.intersection(candidates).newest()
    }

    /// Returns `write` and all older writes to the same key.
    #[must_use]
    pub fn write_and_overwritten_writes(&self, write: Stamp) -> WriteSet {
        let writes_to_key = self.keys[self.key_of(write)];
        writes_to_key.intersection(WriteSet::up_to(write))
    }

    /// Returns the writes that `write` overwrites. These are all older writes to the same key.
    pub(super) fn writes_overwritten_by(&self, write: Stamp) -> WriteSet {
        self.write_and_overwritten_writes(write).difference(WriteSet::single(write))
    }

    /// Returns `writes` plus, for each of them, all older writes by the same author.
    fn with_older_writes_of_same_authors(&self, writes: WriteSet) -> WriteSet {
        let mut extended = WriteSet::default();
        for author_writes in self.writes_by_author {
            // Include this author's writes up to the newest one in the given set.
            if let Some(newest) = author_writes.intersection(writes).newest() {
                extended = extended.union(author_writes.intersection(WriteSet::up_to(newest)));
            }
        }
        extended
    }
}

/// Returns a set of `count` writes, whose ids are 1 to `count`.
fn numbered_writes(count: u8) -> WriteSet {
    // The model identifies a write by its rank in timestamp order, starting at 1.
    let mut writes = WriteSet::default();
    for rank in 1..=count {
        writes.insert(Stamp(rank));
    }
    writes
}

/// Returns every way to assign each write to a key. The model has exactly two keys.
fn ways_to_assign_keys(all_writes: WriteSet) -> impl Iterator<Item = [WriteSet; KEYS]> {
    // The second key gets any subset of the writes, and the first key gets the rest.
    subsets(all_writes).map(move |second_key_writes| {
        let first_key_writes = all_writes.difference(second_key_writes);
        [first_key_writes, second_key_writes]
    })
}

/// Returns every way to divide the writes among one or two authors. An author is a replica that
/// accepts writes from clients.
fn ways_to_assign_authors(
    all_writes: WriteSet,
    author_count: u8,
) -> impl Iterator<Item = [WriteSet; 2]> {
    // The two authors are interchangeable, so the first author always gets the oldest write.
    let all_but_oldest = all_writes.difference(WriteSet::single(Stamp(1)));
    let available_to_second_author =
        if author_count == 1 { WriteSet::default() } else { all_but_oldest };

    // The second author gets any subset of these writes, and the first author gets the rest.
    subsets(available_to_second_author).map(move |second_author_writes| {
        let first_author_writes = all_writes.difference(second_author_writes);
        [first_author_writes, second_author_writes]
    })
}

fn subsets_of_size(writes: WriteSet, size: u8) -> impl Iterator<Item = WriteSet> {
    subsets(writes).filter(move |subset| subset.iter().count() == usize::from(size))
}

/// Returns every subset of the given writes, including the empty set.
fn subsets(writes: WriteSet) -> impl Iterator<Item = WriteSet> {
    // A set is a bit mask, and the mask of a subset is never greater than the mask of the whole set.
    let WriteSet(mask) = writes;
    (0..=mask).map(WriteSet).filter(move |candidate| candidate.is_subset_of(writes))
}
