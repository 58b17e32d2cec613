//! The state of the model: the requester, the server, the answer in transit, and all writes.
//!
//! The writes are chosen in advance, with their keys, kinds and authors, and the model checker tries every
//! choice. A write has an effect once it arrives at a replica, so the checker covers every order of writes and
//! arrivals.

use super::bounds::Bounds;
use super::rule::{Answer, KEYS, KeyIndex, Map, Request, Requester, ServerStatus};
use super::weakened_rules::Rules;
use crate::collection::types::{Incarnation, Stamp, WriteSet};

/// The state of the two replicas, and of the messages between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// All writes that clients have made in the cluster. Each can arrive at either replica at any time.
    pub history: History,
    /// The replica that asks the server for a copy of its state.
    pub asker: Requester,
    /// The replica that serves a copy of its state.
    pub server: Server,
    /// The server's answer that is currently in transit, if any.
    pub answer: Option<Answer>,
    /// A stale answer that is still in transit. Only a requester with a deliberate bug accepts it.
    pub stale_answer: Option<Answer>,
    /// Tombstones that either replica has garbage-collected. Recorded only to check the model's invariants.
    pub tombstones_dropped_anywhere: WriteSet,
    /// True if a finished state transfer has skipped a write that the server had when the transfer began.
    pub has_missed_write: bool,
    /// Number of events of each kind that can still happen.
    pub remaining_budget: Bounds,
}

/// The replica that serves a copy of its state. It keeps no state about individual requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server {
    /// The server's key-value data.
    pub map: Map,
    /// Number of times that the server has lost its data.
    pub incarnation: Incarnation,
    /// Tombstones that the server has dropped, and can therefore no longer send.
    pub dropped_tombstones: WriteSet,
    /// Number of entries that the server has garbage-collected.
    pub drop_count: u8,
}

/// All writes that clients have made in the cluster, grouped by key, by kind and by author.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct History {
    /// For each key, the set of writes to that key.
    pub keys: [WriteSet; KEYS],
    /// The writes that are deletes.
    pub deletes: WriteSet,
    /// For each of two replicas, the set of writes that it accepted from clients.
    writes_by_author: [WriteSet; 2],
}

impl State {
    /// Creates the initial state: two empty replicas, at which no write of `history` has arrived yet.
    #[must_use]
    pub fn new(history: History, bounds: &Bounds) -> Self {
        // This is the state from which the model checker starts. It has two empty replicas, and the
        // clients' writes in `history` have not reached either of them yet.
        Self {
            history,
            // One replica will ask for a copy of the state, and the other will serve it.
            asker: Requester::empty_cluster_member(),
            server: Server::default(),
            // The network holds neither an answer to the latest request, nor a stale answer to an
            // earlier one.
            answer: None,
            stale_answer: None,
            // The invariants check these two records of the past. So far, no replica has dropped a
            // tombstone, and no copy of the server's state has missed a write.
            tombstones_dropped_anywhere: WriteSet::default(),
            has_missed_write: false,
            // The bounds limit how many restarts may happen. We count down from them.
            remaining_budget: *bounds,
        }
    }

    /// Returns the replica that requests a copy of the server's state.
    pub(super) fn requester(&self) -> &Requester {
        &self.asker
    }

    pub(super) fn requester_mut(&mut self) -> &mut Requester {
        &mut self.asker
    }

    /// Returns true if the server keeps each tombstone until the copying replica has received it.
    ///
    /// The server waits only for a replica that has joined the cluster.
    pub(super) fn drops_only_tombstones_known_to_requester(&self) -> bool {
        self.remaining_budget.drops_wait_for_requester != 0
    }
}

impl Server {
    /// Returns the server's answer to a request.
    pub(super) fn answer(self, rules: Rules, history: &History, request: Request) -> Answer {
        Answer { server_status: self.status(history), reply: rules.reply(&self.map, request) }
    }

    /// Returns the status that the server attaches to every answer during a state transfer.
    #[must_use]
    pub fn status(&self, history: &History) -> ServerStatus {
        ServerStatus {
            incarnation: self.incarnation,
            coverage: self.map.received_writes(),
            maybe_dropped: history.with_older_writes_of_same_authors(self.dropped_tombstones),
            drop_count: self.drop_count,
        }
    }
}

impl History {
    /// Returns every history of writes that the bounds allow, with any kinds, keys and authors.
    #[must_use]
    pub fn all(bounds: &Bounds) -> Vec<Self> {
        // A history describes the writes that clients make. Each write is a put or a delete, goes
        // to one of two keys, and has one of two authors (the replicas that accept writes).
        let all_writes = set_of_writes(bounds.puts + bounds.deletes);

        // Build one history for each combination of these three choices. We store each choice as
        // sets of writes. With three writes, for example, the deletes may be {3}, and the writes to
        // the two keys may be {1, 3} and {2}.
        let mut histories = Vec::new();
        for deletes in subsets_of_size(all_writes, bounds.deletes) {
            for writes_by_key in ways_to_assign_keys(all_writes) {
                for writes_by_author in ways_to_assign_authors(all_writes, *bounds) {
                    histories.push(Self { keys: writes_by_key, deletes, writes_by_author });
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

    /// Returns the given write and all older writes to the same key.
    #[must_use]
    pub fn write_and_overwritten_writes(&self, write: Stamp) -> WriteSet {
        let writes_to_key = self.keys[self.key_of(write)];
        writes_to_key.intersection(WriteSet::up_to(write))
    }

    /// Returns the older writes to the same key, which the given write overwrites.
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

/// Returns a set of `count` writes.
fn set_of_writes(count: u8) -> WriteSet {
    // The model identifies a write by its rank in timestamp order, starting at 1.
    let mut writes = WriteSet::default();
    for rank in 1..=count {
        writes.insert(Stamp(rank));
    }
    writes
}

/// Returns every way to divide the writes between the two keys.
fn ways_to_assign_keys(all_writes: WriteSet) -> impl Iterator<Item = [WriteSet; KEYS]> {
    // The model has two keys. The second key can get any subset, and the first key gets the rest.
    subsets(all_writes).map(move |second_key_writes| {
        let first_key_writes = all_writes.difference(second_key_writes);
        [first_key_writes, second_key_writes]
    })
}

/// Returns every way to divide the writes between the authors that the bounds allow.
fn ways_to_assign_authors(
    all_writes: WriteSet,
    bounds: Bounds,
) -> impl Iterator<Item = [WriteSet; 2]> {
    // The model has at most two authors (replicas that accept writes from clients). We choose the
    // writes of the second author, and the first author makes the rest.
    let candidates = possible_writes_of_second_author(all_writes, bounds);
    subsets(candidates).map(move |second_author_writes| {
        let first_author_writes = all_writes.difference(second_author_writes);
        [first_author_writes, second_author_writes]
    })
}

/// Returns the writes that the second of two authors could have made.
fn possible_writes_of_second_author(all_writes: WriteSet, bounds: Bounds) -> WriteSet {
    if bounds.authors == 1 {
        return WriteSet::default();
    }
    // The two authors are interchangeable, so the oldest write always belongs to the first author.
    let oldest_write = Stamp(1);
    all_writes.difference(WriteSet::single(oldest_write))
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
