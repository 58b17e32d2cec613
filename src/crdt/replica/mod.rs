//! One replica: starts, accepts writes and answers reads.
//!
//! `send.rs` creates the messages to other replicas, `receive.rs` handles their messages, `save.rs`
//! returns the data that the caller must save, and `status.rs` reports the state.
//!
//! The introduction of [`crate::crdt`] lists the duties of the caller.

mod receive;
mod save;
mod send;
mod status;

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

pub use status::Status;

use super::entry::Entry;
use super::exchange::Exchange;
use super::journal::{Journal, SavedState};
use super::lww::{LwwMap, MergeResult};
use super::message::Envelope;
use super::rule::{MemberList, State};
use super::stamp::{Author, Incarnation, MemberId, Stamp, WriteId};
use super::write_id_set::WriteIdSet;
use crate::clock::{Now, UnixMillis};
use crate::entry::Ttl;
use crate::hlc::{ClockRejection, HybridClock, PeerClocks};
use crate::kv::{KeyRef, QualifiedKey};
use crate::limits::{CRDT_CHUNK_BYTES, CRDT_CLOCK_BOUND_MS_DEFAULT, CRDT_TOMBSTONES_DEFAULT};
use crate::value::Encoded;

/// Settings of a replica. All members must use the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// Maximum difference between the clocks of two members, in milliseconds.
    pub clock_bound_ms: u64,
    /// Number of deleted and expired keys in memory above which the replica rejects
    /// writes and deletes of new keys.
    pub tombstones_max: usize,
    /// Maximum size of the entries in one message. A larger entry gets a message of its own.
    pub chunk_bytes: usize,
}

/// Parameters for starting a replica.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// Id of the member that starts.
    pub member: MemberId,
    /// Number of this start, greater than those of all earlier starts of the member.
    pub number: u64,
    /// Newest member list that this member has received.
    pub members: MemberList,
    /// Limit for the times of this member's earlier writes, or 0 for the first start.
    ///
    /// New writes get later times, so none is used twice. The limit is the last one that was passed to
    /// [`Replica::reserve`].
    pub reserved: UnixMillis,
    /// True if the replica shows and sends only writes that are on disk.
    ///
    /// The caller then saves the records from [`Replica::poll_record`].
    pub is_durable: bool,
    /// Settings of the replica.
    pub options: Options,
}

/// Result of a successful put or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteResult {
    /// Unique time of the write. It is also the version of the entry.
    pub stamp: Stamp,
    /// Identifier of the write: its author and number.
    pub dot: WriteId,
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// True if the key had a value before, as far as this replica knows.
    pub was_shown: bool,
    /// Number of the log record with this write, or None if the replica exists only in memory.
    ///
    /// The caller acknowledges the write once the record is on disk.
    pub record: Option<u64>,
}

/// Reason for the rejection of a call. The call has changed nothing and may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRejection {
    /// This member was removed from the cluster. It can never return.
    Removed,
    /// This replica started without its data, and has not received it from another member yet.
    NotJoined,
    /// The same member was started again elsewhere, with this greater start number.
    Superseded(Incarnation),
    /// This replica has no valid time for the write: a clock is wrong, or the times that the caller has
    /// allowed with [`Replica::reserve`] are used up.
    Clock(ClockRejection),
    /// The replica has reached its limit of deleted and expired keys in memory, and the written key is new.
    Tombstones,
}

/// Result of handling a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageResult {
    /// Message that the caller must send in response.
    pub reply: Option<Envelope>,
    /// True if the sender has writes that this replica lacks. [`Replica::start_exchange`] requests them.
    pub is_behind: bool,
    /// Set of writes that the sender has received, if the message reported it.
    pub told: Option<WriteIdSet>,
}

/// One node's copy of the replicated map. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    options: Options,
    /// Number of this start. Each start of a member has a greater number.
    start_number: u64,
    /// Newest state. A durable replica may not have saved all of it yet.
    state: State,
    /// Number of this replica's last own write. It counts from 1 again after the replica has lost data.
    counter: u64,
    /// Clock from which this replica takes the times of its writes.
    clock: HybridClock,
    /// Estimates of the other members' clocks, to detect a wrong local clock.
    peer_clocks: PeerClocks,
    /// Changes to save on disk, or None if the replica is volatile, that is, only in memory.
    journal: Option<Journal>,
    /// New writes to send to other members, by key. Only the newest write of a key is sent with its value.
    push_queue: OrdMap<QualifiedKey, Vec<WriteId>>,
    /// Transfer of missing data from another replica, while it is in progress.
    exchange: Option<Exchange>,
    /// Number of transfers of missing data that this replica has begun since the start.
    exchange_count: u64,
    /// Writes rejected because their time is too far in the future, and the time at
    /// which to request them again.
    future_writes: OrdMap<WriteId, UnixMillis>,
    /// Last deleted or expired entry that [`Replica::collect`] has examined.
    last_examined: Option<Entry>,
    /// Number of a newer start of the same member, if another replica has reported one.
    superseded_by: Option<Incarnation>,
    /// Number of times that this replica rejected a write whose time was too far in the future.
    future_rejections: u64,
    /// Number of times that another replica had the same writes, but different values.
    divergences: u64,
}

impl Replica {
    /// Starts a replica that has no data, or may have lost some of it.
    ///
    /// The replica accepts reads and writes only after it has fetched the data of another member.
    /// Its start number becomes its *incarnation*. The greater number shows other members that this one
    /// may no longer have the writes that it had reported.
    ///
    /// `saved` is the saved state, if there is any. With it, less data must be transferred. It is used only
    /// if it belongs to `last_incarnation`, which is the one directly before the new one.
    ///
    /// # Panics
    /// If `saved` belongs to another member.
    #[must_use]
    pub fn begin(
        start: StartOptions,
        saved: Option<SavedState>,
        last_incarnation: Incarnation,
    ) -> Self {
        assert_same_member(&start, saved.as_ref());
        // This member may have lost data, so it begins a new *incarnation*. Its number is the number of this
        // start, and becomes a part of the ids of all new writes. The member can therefore count its writes
        // from 1 again, even if it has forgotten earlier ones.
        let author = Author { member: start.member, incarnation: Incarnation(start.number) };

        // Data from the previous incarnation need not be transferred again. Older data may contain values
        // that were deleted long ago. The other members have forgotten these deletes, so the values would
        // come back.
        let saved = saved.filter(|saved| saved.author().incarnation == last_incarnation);
        let time = saved.as_ref().map(|saved| saved.time).unwrap_or_default();
        let old_state = saved.map(|saved| saved.state);

        let list = Arc::new(start.members.clone());
        let state = State::new_incarnation(author, list, start.options.clock_bound_ms, old_state);
        Self::with_state(&start, SavedState { state, counter: 0, time, record: 0 })
    }

    /// Starts a replica that still has all of its data. It continues as if it had not stopped.
    ///
    /// `saved` must contain every write that the replica had sent or acknowledged.
    ///
    /// # Panics
    /// If `saved` belongs to another member.
    #[must_use]
    pub fn resume(start: StartOptions, mut saved: SavedState) -> Self {
        assert_same_member(&start, Some(&saved));
        saved.state.set_list(Arc::new(start.members.clone()));
        Self::with_state(&start, saved)
    }

    /// Creates a replica that starts with the given state.
    fn with_state(start: &StartOptions, mut saved: SavedState) -> Self {
        // New writes need later times than all earlier ones of this member. Those were below the limit
        // `reserved`, which was saved on disk before they were made.
        let mut clock = HybridClock::new(start.options.clock_bound_ms, start.reserved);
        clock.resume(saved.time);
        saved.time = clock.latest();

        Self {
            options: start.options,
            start_number: start.number,
            // Only a durable replica saves records.
            journal: start.is_durable.then(|| Journal::new(saved.clone())),
            state: saved.state,
            counter: saved.counter,
            clock,
            // All other fields describe the contact with other members, which begins anew.
            peer_clocks: PeerClocks::default(),
            push_queue: OrdMap::new(),
            exchange: None,
            exchange_count: 0,
            future_writes: OrdMap::new(),
            last_examined: None,
            superseded_by: None,
            future_rejections: 0,
            divergences: 0,
        }
    }

    /// Replaces the list of members by a newer one, which the caller must have saved on disk.
    ///
    /// A call with the current list has no effect.
    ///
    /// # Panics
    /// If the list differs from the current one without having a greater number (`epoch`).
    pub fn set_list(&mut self, list: MemberList, now: Now) {
        let old_list = Arc::clone(&self.state.member_list);
        if *old_list == list {
            return;
        }
        // `epoch` is the number of a member list.
        assert!(old_list.epoch < list.epoch, "a new member list has a greater epoch");

        self.advance(now);
        // This replica compares its clock only with those of members.
        for removed in old_list.members.difference(&list.members) {
            self.peer_clocks.forget(removed.0);
        }

        let list = Arc::new(list);
        self.state.set_list(Arc::clone(&list));
        // The journal contains the state on disk, which a durable replica shows and sends.
        if let Some(journal) = &mut self.journal {
            journal.set_list(&list);
        }

        // Other members ignore requests with the number of the old list, so a transfer cannot continue.
        self.exchange = None;
        // New writes wait in this queue to be sent to other members. If there are no others, the queue is useless.
        let has_receivers = self.state.is_member() && !self.state.is_only_member();
        if !has_receivers {
            self.push_queue = OrdMap::new();
        }
    }

    /// Writes a value, which expires after `ttl` if that is given.
    ///
    /// # Errors
    /// If the replica rejects the write.
    pub fn put(
        &mut self,
        key: &QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        self.write(key, Some(&value), ttl, now)
    }

    /// Deletes a key, even if this replica has no value for it: another replica may have one.
    ///
    /// # Errors
    /// If the replica rejects the delete.
    pub fn delete(
        &mut self,
        key: &QualifiedKey,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        self.write(key, None, None, now)
    }

    /// Gives a new write its time and number, and merges it into the map. Without a value, it is a delete.
    fn write(
        &mut self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        self.check_serving()?;
        self.advance(now);
        // A deleted key uses memory until all members know of the delete. If there are too many of them,
        // this replica rejects writes of new keys.
        let is_full = self.state.map.tombstones_len() >= self.options.tombstones_max;
        if is_full && self.state.map.entry(key).is_none() {
            return Err(ReplicaRejection::Tombstones);
        }

        // Of all writes to a key, the one with the latest time wins. The clock therefore returns a time
        // after all writes that this replica has received. It returns an error if the local clock differs
        // too much from the clocks of the other members.
        let median_of_others = self.peer_clocks.median(now);
        let time = self.clock.now(now.wall, median_of_others).map_err(ReplicaRejection::Clock)?;
        let stamp = Stamp { time, author: self.state.author() };

        let was_shown = self.state.map.get(key, now.wall).is_some();
        self.counter += 1;
        // Values expire by the time of the map, so the deadline is counted from that time.
        let wall = self.state.map.now();
        let deadline = ttl.map(|ttl| wall.after(ttl.as_ms()));
        let entry = match value {
            Some(value) => Entry::put(key, stamp, self.counter, value, deadline),
            None => Entry::delete(key, stamp, self.counter),
        };
        let merged = self.state.merge_entry(&entry);
        assert_eq!(merged, MergeResult::Changed, "a new stamp is greater than all merged stamps");

        // The write must now reach the other members.
        let id = entry.write_id();
        self.queue_push(key, [id]);
        // A durable replica also saves the write in its log, with the record of this number.
        let record = self.journal.as_ref().map(Journal::next_number);
        Ok(WriteResult { stamp, dot: id, deadline, was_shown, record })
    }

    /// Returns the entry of a key, or None if the key has no value at the time `wall`.
    ///
    /// A durable replica returns only entries that are on disk, so a crash cannot take them back.
    ///
    /// # Errors
    /// If the replica does not accept reads; see [`Replica::shows`].
    pub fn get(
        &self,
        key: &QualifiedKey,
        wall: UnixMillis,
    ) -> Result<Option<&Entry>, ReplicaRejection> {
        self.shows()?;
        Ok(self.visible_state().map.get(key, self.latest(wall)))
    }

    /// Returns the entries that have a value at the time `wall`, sorted by key, beginning at `start`.
    ///
    /// # Errors
    /// If the replica does not accept reads; see [`Replica::shows`].
    pub fn range(
        &self,
        start: Bound<KeyRef<'_>>,
        wall: UnixMillis,
    ) -> Result<impl Iterator<Item = &Entry>, ReplicaRejection> {
        self.shows()?;
        Ok(self.visible_state().map.range(start, self.latest(wall)))
    }

    /// Checks whether the replica accepts reads.
    ///
    /// A durable replica does so once it has fetched missing data from another member and saved it.
    /// Until then, its state may contain values that other members have deleted.
    ///
    /// # Errors
    /// If the replica does not accept reads.
    pub fn shows(&self) -> Result<(), ReplicaRejection> {
        self.check_serving()?;
        if self.visible_state().has_joined { Ok(()) } else { Err(ReplicaRejection::NotJoined) }
    }

    /// Advances the time of the replica, so that values expire.
    pub fn handle_tick(&mut self, now: Now) {
        self.advance(now);
        self.retain_future_writes(|_, until| until > now.wall);
    }

    /// Removes deleted and expired keys from memory once all members know that they are gone.
    ///
    /// Examines up to `examined_max` of these keys; the next call continues after them.
    pub fn collect(&mut self, examined_max: usize, now: Now) {
        self.advance(now);
        let last_examined = self.last_examined.as_ref();
        self.last_examined = self.state.drop_tombstones(last_examined, examined_max);
    }

    /// Returns the map. For a durable replica, it contains only writes that are on disk.
    #[must_use]
    pub fn map(&self) -> &LwwMap {
        &self.visible_state().map
    }

    /// Returns the set of all received writes, including those that newer writes replaced.
    ///
    /// For a durable replica, it contains only writes that are on disk.
    #[must_use]
    pub fn coverage(&self) -> &WriteIdSet {
        &self.visible_state().received_writes
    }

    /// Returns the writes that all members have received, as far as this replica knows.
    ///
    /// If such a write is a delete, the replica may drop it from memory. Tests compare the result with the
    /// writes that all members have really received.
    #[must_use]
    pub fn known_to_all(&self) -> WriteIdSet {
        self.state.known_to_all()
    }

    /// Returns the id of this member and its incarnation, which changes when the member loses data.
    #[must_use]
    pub fn author(&self) -> Author {
        self.state.author()
    }

    /// Returns true if a member has lost data since it had this incarnation, a number that then increases.
    ///
    /// Its reports from before the loss no longer count.
    #[must_use]
    pub fn has_ended(&self, author: Author) -> bool {
        author.incarnation < self.state.incarnation_of(author.member)
    }

    /// Returns the number of the current member list. Each newer list has a greater one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.state.member_list.epoch
    }

    /// Returns true if the replica has received the data of the other members, so that it
    /// accepts reads and writes.
    #[must_use]
    pub const fn has_joined(&self) -> bool {
        self.state.has_joined
    }

    /// Advances the time of the map, so that values expire.
    ///
    /// If the clocks of other members are known, the time exceeds their median by at most the clock bound.
    fn advance(&mut self, now: Now) {
        if now.wall <= self.state.map.now() {
            return;
        }
        // Expired values cannot come back, so a local clock that is ahead must not expire them too early. The
        // time is therefore limited to the median of the other members' clocks, plus the maximum difference
        // between two correct clocks.
        let mut wall = now.wall;
        if let Some(median) = self.peer_clocks.median(now) {
            wall = wall.min(median.after(self.clock.bound_ms()));
        }
        self.state.map.advance(wall);
    }

    /// Returns the time for a read: `wall`, but never earlier than the time of the map.
    fn latest(&self, wall: UnixMillis) -> UnixMillis {
        wall.max(self.state.map.now())
    }

    /// Checks whether the replica accepts writes. [`Replica::shows`] does the same for reads.
    fn check_serving(&self) -> Result<(), ReplicaRejection> {
        if !self.state.is_member() {
            return Err(ReplicaRejection::Removed);
        }
        if let Some(incarnation) = self.superseded_by {
            return Err(ReplicaRejection::Superseded(incarnation));
        }
        if self.state.has_joined { Ok(()) } else { Err(ReplicaRejection::NotJoined) }
    }

    /// Forgets rejected writes whose times were too far in the future, so that they are requested again.
    ///
    /// `is_kept` selects the writes to remember. It receives the identifier of a write, and the time from
    /// which this replica accepts it.
    fn retain_future_writes(&mut self, is_kept: impl Fn(WriteId, UnixMillis) -> bool) {
        let writes = self.future_writes.iter().map(|(id, until)| (*id, *until));
        self.future_writes = writes.filter(|(id, until)| is_kept(*id, *until)).collect();
    }

    /// Returns the state that this replica may show and send.
    ///
    /// For a durable replica, that is the state on disk.
    fn visible_state(&self) -> &State {
        self.journal.as_ref().map_or(&self.state, |journal| &journal.durable.state)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clock_bound_ms: CRDT_CLOCK_BOUND_MS_DEFAULT,
            tombstones_max: CRDT_TOMBSTONES_DEFAULT,
            chunk_bytes: CRDT_CHUNK_BYTES,
        }
    }
}

/// Panics if the saved state belongs to another member: the replica would write under the id of that one.
fn assert_same_member(start: &StartOptions, saved: Option<&SavedState>) {
    if let Some(saved) = saved {
        assert_eq!(saved.author().member, start.member, "the saved state belongs to this member");
    }
}
