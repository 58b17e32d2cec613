//! A real replica with what its caller keeps: a clock, a disk and the number of its starts.

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{
    Author, Body, Envelope, Incarnation, MemberId, MemberList, Options, Replica, SavedState,
    StartOptions,
};
use plimsoll::limits::CLOCK_REPORT_MS_MAX;

/// Largest difference between two clocks. No replica of a walk rejects a time.
pub const CLOCK_BOUND_MS: u64 = 100_000;

/// Time on all wall clocks when a walk begins.
pub const START: UnixMillis = UnixMillis(1_000_000);

#[derive(Clone)]
pub struct Node {
    pub replica: Replica,
    /// The replica's identity in each of its incarnations, by the model's number of the incarnation.
    pub identities: Vec<Author>,
    pub now: Now,
    start: StartOptions,
    /// The snapshot and the later records of a durable replica.
    disk: Vec<Bytes>,
}

impl Node {
    pub fn new(member: usize, members: MemberList, is_durable: bool) -> Self {
        // As in the model `exchange`, a chunk has one entry.
        let options =
            Options { clock_bound_ms: CLOCK_BOUND_MS, chunk_bytes: 1, ..Options::default() };
        let (member, reserved) = (id(member), UnixMillis(0));
        let start = StartOptions {
            member,
            restart_counter: 1,
            members,
            saved_timestamp_limit: reserved,
            is_durable,
            options,
        };
        let replica = Replica::begin(start.clone(), None, Incarnation(0));
        let now = Now { monotonic_ms: 0, wall: START };
        let mut node = Self { replica, identities: Vec::new(), now, start, disk: Vec::new() };
        node.finish_start();
        node
    }

    /// Restarts the replica with all of its data.
    pub fn resume(&mut self) {
        let saved = self.saved_state();
        self.replica = Replica::resume(self.next_start(), saved);
        self.finish_start();
    }

    /// Restarts the replica after a data loss.
    pub fn begin(&mut self, saved: Option<SavedState>) {
        let previous = self.replica.author().incarnation;
        self.replica = Replica::begin(self.next_start(), saved, previous);
        self.finish_start();
    }

    fn next_start(&mut self) -> StartOptions {
        self.start.restart_counter += 1;
        self.start.saved_timestamp_limit = self.replica.timestamp_upper_bound();
        self.start.clone()
    }

    fn finish_start(&mut self) {
        if self.identities.last() != Some(&self.replica.author()) {
            self.identities.push(self.replica.author());
        }
        self.disk = vec![self.replica.snapshot().1];
        self.replica.reserve(START.after(10 * CLOCK_BOUND_MS));
        self.set_clock(self.now.wall);
    }

    /// Returns what a restart would read, decoded from its bytes.
    pub fn saved_state(&self) -> SavedState {
        if !self.start.is_durable {
            return SavedState::decode(&self.replica.snapshot().1, CLOCK_BOUND_MS).unwrap();
        }
        let mut saved = SavedState::decode(&self.disk[0], CLOCK_BOUND_MS).unwrap();
        self.disk[1..].iter().for_each(|record| saved.apply(record.clone()).unwrap());
        saved
    }

    /// Changes the replica, and makes the change durable: the models have no unsaved state.
    pub fn change<T>(&mut self, change: impl FnOnce(&mut Replica, Now) -> T) -> T {
        let result = change(&mut self.replica, self.now);
        if let Some((number, record)) = self.replica.poll_record() {
            self.disk.push(record);
            self.replica.handle_durable(number);
        }
        result
    }

    /// Sets the wall clock. The replica forgets its peers' clocks, so that it trusts its own.
    pub fn set_clock(&mut self, wall: UnixMillis) {
        self.now = Now { monotonic_ms: self.now.monotonic_ms + CLOCK_REPORT_MS_MAX + 1, wall };
        self.change(Replica::handle_tick);
    }

    pub fn set_list(&mut self, members: MemberList) {
        self.start.members = members.clone();
        self.change(|replica, now| replica.set_list(members, now));
    }

    /// Delivers a message, and returns the reply.
    pub fn receive(&mut self, message: Envelope) -> Option<Envelope> {
        // A durable server responds only after it has saved the requester's incarnation.
        let is_request = self.start.is_durable && matches!(message.body, Body::Ask(_));
        let repeated = is_request.then(|| message.clone());
        let mut handle = |message| self.change(|replica, now| replica.handle(message, now).reply);
        handle(message).or_else(|| handle(repeated?))
    }
}

pub const fn id(member: usize) -> MemberId {
    MemberId(member as u64 + 1)
}

/// Delivers a message to `receiver`, and then all replies in both directions.
pub fn converse(sender: &mut Node, receiver: &mut Node, message: Option<Envelope>) {
    if let Some(message) = message {
        let reply = receiver.receive(message);
        converse(receiver, sender, reply);
    }
}

/// Lets `requester` fetch all that it lacks from `server`.
pub fn exchange(requester: &mut Node, server: &mut Node) {
    let request = requester.replica.start_exchange(server.start.member, requester.now);
    converse(requester, server, Some(request));
}
