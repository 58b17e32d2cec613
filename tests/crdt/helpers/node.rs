//! Simulated node: a replica, its clock and its synced data.

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{
    Incarnation, MemberId, MemberList, Options, Replica, SavedState, StartOptions,
};

/// Largest accepted difference between two clocks, in milliseconds.
pub const BOUND_MS: u64 = 4_000;

/// Options of the replicas. Each chunk has only one entry, so that an exchange of two keys needs
/// two chunks.
pub const OPTIONS: Options =
    Options { clock_bound_ms: BOUND_MS, tombstones_max: 1_000, chunk_bytes: 1 };

pub const MEMBERS: usize = 3;

/// State with which a replica restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// The replica keeps its synced state.
    Durable,
    /// The replica has lost its state.
    Empty,
    /// The replica returns to an older snapshot.
    Older,
}

pub struct Node {
    pub number: usize,
    pub replica: Replica,
    pub is_durable: bool,
    /// Number of starts so far.
    start: u64,
    /// Last incarnation of the replica.
    pub incarnation: u64,
    /// Current member list, which is durable.
    pub list: MemberList,
    /// Time by which the clock is ahead, in milliseconds.
    pub skew_ms: u64,
    reserved: UnixMillis,
    /// Synced data: a snapshot and the records after it.
    snapshot: Bytes,
    records: Vec<Bytes>,
    /// Records that the replica has produced and the node has not synced yet.
    unsynced: Vec<(u64, Bytes)>,
    /// Older snapshot, to which the replica may return.
    pub older: Option<Bytes>,
}

pub fn member(number: usize) -> MemberId {
    MemberId(number as u64 + 1)
}

/// Returns the member list of a new cluster.
pub fn first_list() -> MemberList {
    MemberList { epoch: 0, members: (0..MEMBERS).map(member).collect() }
}

fn start(
    number: usize,
    start: u64,
    members: MemberList,
    reserved: UnixMillis,
    is_durable: bool,
) -> StartOptions {
    let member = member(number);
    StartOptions {
        member,
        restart_counter: start,
        members,
        saved_timestamp_limit: reserved,
        is_durable,
        options: OPTIONS,
    }
}

impl Node {
    pub fn new(number: usize, list: MemberList, is_durable: bool, skew_ms: u64) -> Self {
        let begun = start(number, 1, list.clone(), UnixMillis(0), is_durable);
        let replica = Replica::begin(begun, None, Incarnation(0));
        let (_, snapshot) = replica.snapshot();
        Self {
            number,
            replica,
            is_durable,
            start: 1,
            incarnation: 1,
            list,
            skew_ms,
            reserved: UnixMillis(0),
            snapshot,
            records: Vec::new(),
            unsynced: Vec::new(),
            older: None,
        }
    }

    pub fn now(&self, monotonic_ms: u64) -> Now {
        Now { monotonic_ms, wall: UnixMillis(1_000_000 + monotonic_ms + self.skew_ms) }
    }

    /// Extends the persisted bound of the clock if the replica needs this.
    pub fn reserve(&mut self, monotonic_ms: u64) {
        if let Some(until) = self.replica.wanted_reservation(self.now(monotonic_ms)) {
            self.reserved = until;
            self.replica.reserve(until);
        }
    }

    /// Adopts a newer member list.
    pub fn take_list(&mut self, list: &MemberList, monotonic_ms: u64) {
        self.list = list.clone();
        self.replica.set_list(list.clone(), self.now(monotonic_ms));
    }

    /// Returns true if the node's own member list contains the node.
    pub fn is_listed(&self) -> bool {
        self.list.members.contains(&member(self.number))
    }

    /// Takes the next record from the replica, to be synced later.
    pub fn cut(&mut self) {
        self.unsynced.extend(self.replica.poll_record());
    }

    /// Syncs all records taken so far, and returns the number of the last one.
    pub fn sync(&mut self) -> u64 {
        let mut last = 0;
        for (number, record) in self.unsynced.drain(..) {
            self.records.push(record);
            last = number;
        }
        self.replica.handle_durable(last);
        last
    }

    /// Replaces the synced records with a snapshot.
    pub fn compact(&mut self) {
        let (number, snapshot) = self.replica.snapshot();
        let kept = SavedState::decode(&snapshot, BOUND_MS).unwrap();
        assert_eq!(kept.last_record_number(), number);
        self.snapshot = snapshot;
        self.records.clear();
    }

    /// Keeps a snapshot of the current state, to which the replica may return later.
    pub fn keep(&mut self) {
        self.older = Some(self.replica.snapshot().1);
    }

    /// Returns the state that the synced data contains.
    pub fn recovered(&self) -> SavedState {
        let mut kept = SavedState::decode(&self.snapshot, BOUND_MS).unwrap();
        for record in &self.records {
            kept.apply(record.clone()).unwrap();
        }
        kept
    }

    pub fn restart(&mut self, manner: Manner) {
        self.start += 1;
        self.unsynced.clear();
        let list = self.list.clone();
        let begun = start(self.number, self.start, list, self.reserved, self.is_durable);
        let last = Incarnation(self.incarnation);
        self.replica = match manner {
            Manner::Durable => {
                let kept = self.recovered();
                assert_eq!(kept.author().incarnation, last);
                Replica::resume(begun, kept)
            }
            Manner::Empty => Replica::begin(begun, None, last),
            Manner::Older => {
                let kept = self.older.as_ref().map(|it| SavedState::decode(it, BOUND_MS).unwrap());
                Replica::begin(begun, kept, last)
            }
        };
        self.incarnation = self.replica.status().author.incarnation.0;
        if manner != Manner::Durable {
            self.snapshot = self.replica.snapshot().1;
            self.records.clear();
        }
    }
}
