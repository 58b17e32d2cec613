//! One replica: starts, accepts writes and serves reads.
//!
//! `send.rs` creates the messages to other replicas, `receive.rs` handles their messages, `save.rs`
//! returns the data that the caller must save, and `status.rs` reports the state.
//!
//! The introduction of [`crate::crdt`] lists the duties of the caller.

mod receive;
mod save;
mod send;
mod status;
mod types;

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

pub use status::Status;
pub use types::{MessageResult, Options, ReplicaRejection, StartOptions, WriteResult};

use super::entry::Entry;
use super::exchange::Exchange;
use super::journal::Journal;
use super::lww::{LwwMap, MergeResult};
use super::rule::{MemberList, ReplicaState};
use super::saved_state::SavedState;
use super::stamp::{Author, Incarnation, MemberId, Stamp, WriteId};
use super::write_id_set::WriteIdSet;
use crate::core::kv::{KeyRef, QualifiedKey};
use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::entry::Ttl;
use crate::core::types::hlc::{HybridClock, HybridTime, PeerClocks};
use crate::core::types::limits::{CRDT_TOMBSTONES_DEFAULT, crossed};
use crate::core::types::value::Encoded;

/// One node's copy of the replicated map. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    options: Options,
    /// Counter that increases each time the member restarts.
    restart_counter: u64,
    /// Current entries and bookkeeping of this replica, including changes that are not on disk yet.
    state: ReplicaState,
    /// Number of writes that this replica has made. It restarts at 0 if the replica loses its data.
    write_counter: u64,
    /// Clock that timestamps this replica's writes.
    clock: HybridClock,
    /// Estimates of the other members' clocks, to detect a wrong local clock.
    peer_clocks: PeerClocks,
    /// For each time that the wall clock was set back: the newest timestamp and the expiry clock until then.
    steps_back: Vec<(HybridTime, UnixMillis)>,
    /// Journal that tracks which changes are on disk, or None for an in-memory replica.
    journal: Option<Journal>,
    /// Ids of the new writes that wait to be pushed to other members, by key.
    push_queue: OrdMap<QualifiedKey, Vec<WriteId>>,
    /// Progress of copying missing entries from another replica, or None if no copy is running.
    exchange: Option<Exchange>,
    exchanges_started: u64,
    postponed_writes: PostponedWrites,
    /// Last tombstone that garbage collection has examined. The next scan resumes after it.
    tombstone_cursor: Option<Entry>,
    /// Set once this replica learns that a newer process has taken over its member id.
    ///
    /// To replace that process, the member must restart with a restart counter above this value.
    superseded_by: Option<Incarnation>,
    /// Number of times that this replica rejected a timestamp as too far in the future.
    future_timestamp_count: u64,
    /// Number of times that this replica found that its values differed from a peer's values,
    /// although both had received the same writes. More than 0 indicates a bug.
    divergence_count: u64,
    /// True if the node is about to stop, so that other members must not rely on its reports.
    is_leaving: bool,
}

/// Writes that a replica has rejected for now, because their timestamps are too far in the future.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct PostponedWrites {
    /// Time at which each postponed write may be fetched from a peer again.
    ///
    /// By then, the local clock is close enough to the write's timestamp.
    retry_times: OrdMap<WriteId, UnixMillis>,
}

impl Replica {
    /// Starts a replica that has no data, or may have lost some of it.
    ///
    /// The replica serves clients only after it has copied the data of another member. It gets a new
    /// incarnation number, so that other members forget which writes it had before.
    ///
    /// `saved` is the state on disk, if there is any, and reduces the data to copy. The replica uses it only
    /// if it was saved under `previous_incarnation`.
    ///
    /// # Panics
    /// If `saved` belongs to another member.
    #[must_use]
    pub fn begin(
        start_options: StartOptions,
        saved: Option<SavedState>,
        previous_incarnation: Incarnation,
    ) -> Self {
        // Start a member that is new or may have lost data. Each such start gets a new incarnation
        // number, so that its writes never reuse an old id.
        assert_same_member(&start_options, saved.as_ref());
        let identity =
            Author { member: start_options.member, incarnation: start_options.new_incarnation() };

        // Reuse the data on disk only if the previous incarnation saved it. Older data may contain
        // values whose deletion the cluster no longer remembers.
        let saved = saved.filter(|saved| saved.author().incarnation == previous_incarnation);
        let clock_time = saved.as_ref().map(|saved| saved.clock_time).unwrap_or_default();
        let reusable_data = saved.map(|saved| saved.state);

        let members = Arc::new(start_options.members.clone());
        let clock_bound_ms = start_options.options.clock_bound_ms;
        let state = ReplicaState::new_incarnation(identity, members, clock_bound_ms, reusable_data);
        let initial = SavedState { state, write_counter: 0, clock_time, last_record_number: 0 };
        Self::from_saved_state(&start_options, initial)
    }

    /// Restarts a replica that still has all of its data. It continues as if it had not stopped.
    ///
    /// `saved` must contain every write that the replica had sent or acknowledged.
    ///
    /// # Panics
    /// If `saved` belongs to another member.
    #[must_use]
    pub fn resume(start: StartOptions, mut saved: SavedState) -> Self {
        assert_same_member(&start, Some(&saved));
        saved.state.set_member_list(Arc::new(start.members.clone()));
        Self::from_saved_state(&start, saved)
    }

    fn from_saved_state(start: &StartOptions, saved: SavedState) -> Self {
        // New writes must get later timestamps than all writes before the restart. So start the
        // clock at the upper limit for our own earlier writes.
        let mut clock = HybridClock::new(start.options.clock_bound_ms, start.saved_timestamp_limit);
        // Then move it past the writes that we had received from other replicas.
        clock.resume(saved.clock_time);

        let journal = start.is_durable.then(|| Journal::new(saved.clone()));

        Self {
            options: start.options,
            restart_counter: start.restart_counter,
            journal,
            state: saved.state,
            write_counter: saved.write_counter,
            clock,
            peer_clocks: PeerClocks::default(),
            steps_back: Vec::new(),
            push_queue: OrdMap::new(),
            exchange: None,
            exchanges_started: 0,
            postponed_writes: PostponedWrites::default(),
            tombstone_cursor: None,
            superseded_by: None,
            future_timestamp_count: 0,
            divergence_count: 0,
            is_leaving: false,
        }
    }

    /// Switches to a newer member list, which the caller must have saved on disk.
    ///
    /// A call with the current list has no effect.
    ///
    /// # Panics
    /// If the list has changed, but its version (`epoch`) has not increased.
    pub fn set_list(&mut self, list: MemberList, now: Now) {
        let old_list = Arc::clone(&self.state.member_list);
        if *old_list == list {
            return;
        }
        assert!(old_list.epoch < list.epoch, "a new member list has a greater epoch");

        // Expiry checks our clock against the members' clocks, so run it before we forget any.
        self.expire_values(now);
        for &MemberId(removed_id) in old_list.members.difference(&list.members) {
            self.peer_clocks.forget(removed_id);
        }

        let list = Arc::new(list);
        self.state.set_member_list(Arc::clone(&list));
        if let Some(journal) = &mut self.journal {
            journal.set_member_list(&list);
        }

        // Abort any running data exchange with a peer, because it began under the old list.
        self.exchange = None;

        // Without peers, we need not push our queued writes.
        let has_peers = self.state.is_member() && !self.state.is_only_member();
        if !has_peers {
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
        self.put_or_delete(key, Some(&value), ttl, now)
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
        self.put_or_delete(key, None, None, now)
    }

    /// Writes a value to a key, or deletes the key if no value is given.
    fn put_or_delete(
        &mut self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        self.check_writable()?;
        self.expire_values(now);
        self.check_tombstone_limit(key)?;

        let had_value = self.state.map.get(key, now.wall).is_some_and(|it| !self.had_expired(it));
        let entry = self.create_entry(key, value, ttl, now)?;

        // Apply the write locally. It has the latest timestamp so far, so it must win the merge.
        let merged = self.state.merge_entry(&entry);
        assert_eq!(merged, MergeResult::Changed, "a new stamp is greater than all merged stamps");

        // Queue the write to be pushed to the other members.
        self.add_to_push_queue(key, [entry.write_id()]);

        // A durable replica saves the write in its journal's next log record. We return that
        // record's number, so that the caller can wait for it to reach the disk.
        let log_record_number = self.journal.as_ref().map(Journal::next_record_number);
        Ok(WriteResult::new(&entry, had_value, log_record_number))
    }

    /// Creates the entry for a new put, or for a new delete if no value is given.
    fn create_entry(
        &mut self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        ttl: Option<Ttl>,
        now: Now,
    ) -> Result<Entry, ReplicaRejection> {
        // The timestamp decides which write of a key wins. The counter numbers our own writes
        // (1, 2, 3, ...), so that other replicas can notice a gap.
        let timestamp = self.next_stamp(now)?;
        self.write_counter += 1;
        if self.state.map.expiry_clock() == UnixMillis(0) {
            // The replica knows no other clock, and has just trusted its own for the timestamp.
            self.state.map.advance(now.wall);
        }

        let deadline = ttl.map(|ttl| self.deadline_after(ttl));
        Ok(match value {
            Some(value) => Entry::put(key, timestamp, self.write_counter, value, deadline),
            None => Entry::delete(key, timestamp, self.write_counter),
        })
    }

    /// Rejects a write to a new key if the replica has too many tombstones.
    fn check_tombstone_limit(&self, key: &QualifiedKey) -> Result<(), ReplicaRejection> {
        let is_at_limit = self.state.map.tombstones_len() >= self.options.tombstones_max;
        if crossed!(CRDT_TOMBSTONES_DEFAULT, is_at_limit) && self.state.map.entry(key).is_none() {
            return Err(ReplicaRejection::Tombstones);
        }
        Ok(())
    }

    /// Returns a timestamp that is later than every write which this replica has seen.
    ///
    /// Fails if the local clock is too far ahead of the other members' clocks.
    fn next_stamp(&mut self, now: Now) -> Result<Stamp, ReplicaRejection> {
        let now = self.time_for_stamps(now);
        let peers_median = self.peer_clocks.median(now);
        let time = self.clock.now(now.wall, peers_median).map_err(ReplicaRejection::Clock)?;
        Ok(Stamp { time, author: self.state.author() })
    }

    /// Returns the clock reading from which new timestamps are made.
    ///
    /// If the clock of a sole member is set back, it goes on from its last timestamp, which no peer can reject.
    fn time_for_stamps(&self, now: Now) -> Now {
        if !self.state.is_only_member() {
            return now;
        }
        let readings = self.steps_back.iter().map(|&(_, expired_until)| expired_until);
        let highest_reading = readings.fold(self.state.map.expiry_clock(), Ord::max);
        let last_used = UnixMillis(self.clock.first_unused_time().0 - 1);
        Now { wall: now.wall.max(last_used.min(highest_reading)), ..now }
    }

    /// Returns the time at which a value expires if it is written now with this TTL.
    fn deadline_after(&self, ttl: Ttl) -> UnixMillis {
        let ttl = ttl.deadline().map_or(ttl, |it| Ttl::until(it, self.state.map.expiry_clock()));
        self.state.map.expiry_clock().after(ttl.as_ms())
    }

    /// Returns the entry of a key, or None if the key is absent, deleted or expired.
    ///
    /// A durable replica returns only entries that are on disk, so a crash cannot take them back.
    ///
    /// # Errors
    /// If the replica does not accept reads; see [`Replica::check_readable`].
    pub fn get(
        &self,
        key: &QualifiedKey,
        now: UnixMillis,
    ) -> Result<Option<&Entry>, ReplicaRejection> {
        self.check_readable()?;
        let entry = self.committed_state().map.get(key, self.read_time(now));
        Ok(entry.filter(|it| !self.had_expired(it)))
    }

    /// Returns the live entries from the key `start` onwards, sorted by key.
    ///
    /// # Errors
    /// If the replica does not accept reads; see [`Replica::check_readable`].
    pub fn range(
        &self,
        start: Bound<KeyRef<'_>>,
        now: UnixMillis,
    ) -> Result<impl Iterator<Item = &Entry>, ReplicaRejection> {
        self.check_readable()?;
        let entries = self.committed_state().map.range(start, self.read_time(now));
        Ok(entries.filter(|it| !self.had_expired(it)))
    }

    /// Checks that the replica accepts reads.
    ///
    /// # Errors
    /// If the replica was removed, was replaced by a newer process, or has not joined the cluster yet.
    pub fn check_readable(&self) -> Result<(), ReplicaRejection> {
        self.check_writable()?;
        // Reads use the committed state, which may contain deleted values until the join is on disk.
        if !self.committed_state().has_joined {
            return Err(ReplicaRejection::NotJoined);
        }
        Ok(())
    }

    /// Makes a copy of a removed member's replica readable. The copy must never exchange messages.
    #[cfg(all(feature = "node", feature = "store"))]
    pub(crate) fn ignore_removal(&mut self) {
        let mut list = MemberList::clone(&self.state.member_list);
        list.members.insert(self.state.own_id);
        self.state.set_member_list(Arc::new(list));
    }

    fn check_writable(&self) -> Result<(), ReplicaRejection> {
        if !self.state.is_member() {
            return Err(ReplicaRejection::Removed);
        }
        if let Some(incarnation) = self.superseded_by {
            return Err(ReplicaRejection::Superseded(incarnation));
        }
        if !self.state.has_joined {
            return Err(ReplicaRejection::NotJoined);
        }
        Ok(())
    }

    /// Advances the time of the replica, so that values expire.
    pub fn handle_tick(&mut self, now: Now) {
        self.expire_values(now);
        self.postponed_writes.remove_if(|_, retry_time| retry_time <= now.wall);
    }

    /// Garbage-collects the tombstones that all members have received.
    ///
    /// Examines up to `examined_max` tombstones. The next call continues where this call stopped.
    pub fn drop_tombstones(&mut self, examined_max: usize, now: Now) {
        self.expire_values(now);
        let cursor = self.tombstone_cursor.as_ref();
        self.tombstone_cursor = self.state.drop_tombstones(cursor, examined_max);
    }

    /// Returns the replica's key-value map. For a durable replica, it contains only writes on disk.
    #[must_use]
    pub fn map(&self) -> &LwwMap {
        &self.committed_state().map
    }

    /// Returns the ids of all writes that this replica has received, including overwritten writes.
    ///
    /// If the replica saves its data on disk, a write counts only once it is saved.
    #[must_use]
    pub fn received_writes(&self) -> &WriteIdSet {
        &self.committed_state().received_writes
    }

    /// Like [`Self::received_writes`], but includes the writes that still wait for the disk.
    pub(crate) fn arrived_writes(&self) -> &WriteIdSet {
        &self.state.received_writes
    }

    /// Returns the writes that all members are known to have received.
    #[must_use]
    pub fn known_to_all(&self) -> WriteIdSet {
        self.state.known_to_all()
    }

    /// Returns this replica's identity as a writer. The identity changes if the replica loses data.
    #[must_use]
    pub fn author(&self) -> Author {
        self.state.author()
    }

    /// Returns true if `author` is an old identity of a member.
    ///
    /// A member gets a new identity each time it restarts after losing data.
    #[must_use]
    pub fn is_outdated(&self, author: Author) -> bool {
        self.state.is_outdated(author)
    }

    /// Returns the epoch of the current member list, a number that grows with each change.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.state.member_list.epoch
    }

    /// Returns true once the replica has joined the cluster by copying the other members' data.
    #[must_use]
    pub const fn has_joined(&self) -> bool {
        self.state.has_joined
    }

    /// Expires the values whose deadlines have passed.
    fn expire_values(&mut self, now: Now) {
        let last_expiry_time = self.state.map.expiry_clock();

        // Follow a clock that was set back, or new values would live too long by that step.
        if now.wall.after(self.clock.bound_ms()) < last_expiry_time {
            self.steps_back.retain(|&(_, expired_until)| expired_until > last_expiry_time);
            self.steps_back.push((self.clock.latest(), last_expiry_time));
            self.state.map.set_back(now.wall);
        }
        if now.wall <= last_expiry_time {
            return;
        }

        // Computers often start with a wrong clock. Until another one is known, reads only hide values.
        let is_starting = last_expiry_time == UnixMillis(0) && !self.state.is_only_member();
        if is_starting && !self.peer_clocks.is_any_known(now) {
            return;
        }

        // Expiry is irreversible, so don't trust a clock that runs far ahead. Cap our time at the
        // median of our peers' clocks, plus the allowed skew.
        let mut trusted_time = now.wall;
        if let Some(peers_median) = self.peer_clocks.median(now) {
            let clock_skew_max_ms = self.clock.bound_ms();
            let latest_plausible_time = peers_median.after(clock_skew_max_ms);
            trusted_time = trusted_time.min(latest_plausible_time);
        }

        // The map expires all values that are due by that time.
        self.state.map.advance(trusted_time);
    }

    /// Returns true if a value had expired before the wall clock was set back.
    fn had_expired(&self, entry: &Entry) -> bool {
        self.steps_back.iter().any(|&(newest, expired_until)| {
            entry.stamp().time <= newest && !entry.is_visible(expired_until)
        })
    }

    /// Returns the current time for deciding whether a value has expired.
    ///
    /// That is `now`, unless the wall clock was set back: an expired value must stay expired.
    fn read_time(&self, now: UnixMillis) -> UnixMillis {
        now.max(self.state.map.expiry_clock())
    }

    /// Returns the state that clients and other replicas may see.
    ///
    /// For a durable replica, that is the state on disk. For an in-memory replica, it is the newest state.
    fn committed_state(&self) -> &ReplicaState {
        match &self.journal {
            Some(journal) => &journal.durable.state,
            None => &self.state,
        }
    }
}

impl PostponedWrites {
    fn ids(&self) -> impl Iterator<Item = WriteId> {
        self.retry_times.keys().copied()
    }

    fn stop_postponing(&mut self, writes: &WriteIdSet) {
        self.remove_if(|write_id, _retry_time| writes.contains(write_id));
    }

    /// Removes each postponed write for which `should_remove(write_id, retry_time)` is true.
    fn remove_if(&mut self, should_remove: impl Fn(WriteId, UnixMillis) -> bool) {
        let writes = self.retry_times.iter().map(|(id, retry_time)| (*id, *retry_time));
        self.retry_times =
            writes.filter(|&(id, retry_time)| !should_remove(id, retry_time)).collect();
    }
}

/// Panics if the saved state belongs to another member.
fn assert_same_member(start: &StartOptions, saved: Option<&SavedState>) {
    if let Some(saved) = saved {
        assert_eq!(saved.author().member, start.member, "the saved state belongs to this member");
    }
}
