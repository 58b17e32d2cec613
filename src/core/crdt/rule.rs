//! Decides when a replica may drop a tombstone, and from which replicas it accepts data.
//!
//! A replica that drops a tombstone too early may bring a deleted value back: another member, or a
//! delayed message, may still contain the old value. The members therefore report to each other which
//! writes they have received, and drop a tombstone only when all reports contain it. A member that
//! loses its data begins a new incarnation, which invalidates its earlier reports and messages.
//!
//! `docs/design/crdt.md` explains the twelve rules. These functions implement them; rule 10 is a duty of
//! the caller:
//!
//! | rules | functions |
//! |---|---|
//! | 1, 4 | `new_incarnation`, `may_join` |
//! | 2, 3, 5 | `record_reported_restarts`, `accepts_message`, `record_incarnation` |
//! | 6, 8 | `record_reported_writes`, `drop_tombstones` |
//! | 7, 9 | `complete_exchange`, `merge_entry` |
//! | 11, 12 | `accepts_sender`, `set_member_list` |
//!
//! The model `collection` searches the same rules exhaustively, for a single key and few writes. Most
//! methods of [`ReplicaState`] have a counterpart in `models/src/collection/rule.rs`, and
//! `models/tests/replay` checks that both behave alike.
//!
//! This module handles no messages. `exchange.rs` decides when an exchange is complete, and
//! `rule/joining.rs` when a replica that started without its data has joined.

mod joining;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};
use xxhash_rust::xxh3::xxh3_128;

use self::joining::UnjoinedMembers;
use super::entry::Entry;
use super::lww::{KeyState, LwwMap, MergeResult};
use super::message::{ReplicaReport, Summary};
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::write_id_set::WriteIdSet;
use crate::core::types::codec::Writer;

/// Maximum number of tombstones that a status request examines, so that the request stays cheap.
const TOMBSTONE_SAMPLE_SIZE: usize = 100;

/// List of the cluster's members.
///
/// The replicas do not decide who is a member: the caller passes in each new list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberList {
    /// Version of the list. It increases with each membership change.
    pub epoch: u64,
    /// Ids of the members. A removed id never returns in a later list.
    pub members: BTreeSet<MemberId>,
}

/// State of a CRDT replica: its entries, and which writes it and its peers have received.
///
/// Cloning is O(1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ReplicaState {
    pub own_id: MemberId,
    pub member_list: Arc<MemberList>,
    /// Newest entry of each key, including tombstones.
    pub map: LwwMap,
    /// Ids of all writes that this replica has received, even if they were overwritten since.
    pub received_writes: WriteIdSet,
    /// Newest known incarnation of each member: a number that grows each time the member loses data.
    pub incarnations: OrdMap<MemberId, Incarnation>,
    /// True once this replica has copied the cluster's data, and may serve clients.
    pub has_joined: bool,
    /// Members with which this replica has completed an exchange, a fetch of all missing entries.
    ///
    /// The set starts empty again if this replica loses its data.
    pub exchanged_with: OrdSet<MemberId>,
    /// Other members that, like this replica, are still waiting to join the cluster.
    ///
    /// This replica needs them only to decide when to join, and clears them once it has joined.
    pub unjoined_members: UnjoinedMembers,
    /// For each other member, the writes that it has reported as received.
    pub reported_writes: OrdMap<MemberId, WriteIdSet>,
    pub dropped_tombstones: DroppedTombstones,
}

/// Record of which tombstones were garbage-collected, and so can no longer be sent to peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DroppedTombstones {
    /// Highest write counter among the dropped tombstones, for each replica that wrote one.
    ///
    /// For example, `A: 7` means that no tombstone after replica A's 7th write was dropped.
    /// Tombstones that peers are known to have dropped count too.
    pub highest_counters: OrdMap<Author, u64>,
    /// Total number of entries that this replica has garbage-collected.
    pub count: u64,
}

/// Category of an incoming message, which determines whether a replica accepts the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    /// New writes, which the sender pushes without a request.
    Push,
    /// Response in an exchange, in which this replica fetches missing entries from a peer.
    ExchangeResponse,
    /// Message in which the sender reports the writes that it has received.
    Report,
}

impl ReplicaState {
    /// Creates the state of a replica that is new, or that restarts after losing data.
    ///
    /// `previous` is the state from before the data loss, if that is still on disk.
    pub fn new_incarnation(
        Author { member: own_id, incarnation }: Author,
        member_list: Arc<MemberList>,
        clock_bound_ms: u64,
        previous: Option<Self>,
    ) -> Self {
        // A member begins a new incarnation when it is new or may have lost data. It must then copy
        // the other members' data to join the cluster, unless it is alone.
        let mut state = Self::new(own_id, member_list, LwwMap::new(clock_bound_ms));
        state.has_joined = state.is_only_member();

        // Reuse any data that has survived on disk, so that there is less to copy.
        if let Some(previous) = previous {
            state.map = previous.map;
            state.received_writes = previous.received_writes;
            state.incarnations = previous.incarnations;
            // Remember which tombstones were dropped from the map, but restart their count.
            state.dropped_tombstones =
                DroppedTombstones { count: 0, ..previous.dropped_tombstones };
        }
        state.incarnations.insert(own_id, incarnation);
        state
    }

    /// Creates the state of a replica that has not heard from any other member yet.
    pub fn new(own_id: MemberId, member_list: Arc<MemberList>, map: LwwMap) -> Self {
        Self {
            own_id,
            member_list,
            map,
            received_writes: WriteIdSet::default(),
            incarnations: OrdMap::new(),
            has_joined: false,
            exchanged_with: OrdSet::new(),
            unjoined_members: UnjoinedMembers::default(),
            reported_writes: OrdMap::new(),
            dropped_tombstones: DroppedTombstones::default(),
        }
    }

    /// Returns this replica's identity as a writer. The identity changes if the replica loses data.
    pub fn author(&self) -> Author {
        Author { member: self.own_id, incarnation: self.incarnation_of(self.own_id) }
    }

    /// Switches to a new member list, and forgets what the other members have reported under the old list.
    pub fn set_member_list(&mut self, list: Arc<MemberList>) {
        // Forget the members' reports, because they were sent under the old list.
        self.reported_writes = OrdMap::new();
        self.unjoined_members = UnjoinedMembers::default();

        // Keep our record of whose data we've copied, except for the removed members.
        let is_still_member = |member: &MemberId| list.members.contains(member);
        self.exchanged_with = self.exchanged_with.iter().copied().filter(is_still_member).collect();
        self.member_list = list;

        // A replica joins the cluster by copying the others' data. A sole member has none to copy.
        if self.is_only_member() {
            self.has_joined = true;
        }
    }

    /// Returns true if `sender` is another member, and its member list has the same version (epoch)
    /// as this replica's list.
    pub fn accepts_sender(&self, sender: MemberId, sender_epoch: u64) -> bool {
        sender != self.own_id
            && self.is_member()
            && self.member_list.members.contains(&sender)
            && sender_epoch == self.member_list.epoch
    }

    /// Returns true if this replica may process a message of the given kind from `sender`.
    pub fn accepts_message(&self, sender: Author, kind: MessageKind) -> bool {
        // Reject delayed messages from an earlier incarnation of the sender.
        if self.is_outdated(sender) {
            return false;
        }
        // Until this replica has joined, it accepts only responses to its own requests.
        self.has_joined || kind == MessageKind::ExchangeResponse
    }

    /// Returns true if `author` is an old identity of a member.
    ///
    /// A member gets a new identity each time it restarts after losing data.
    pub fn is_outdated(&self, author: Author) -> bool {
        author.incarnation < self.incarnation_of(author.member)
    }

    /// Records that a member now runs with the given incarnation number, if that number is newer.
    ///
    /// A member's incarnation number grows each time the member restarts after losing data.
    pub fn record_incarnation(&mut self, Author { member, incarnation }: Author) {
        let is_listed = self.member_list.members.contains(&member);
        if is_listed && incarnation > self.incarnation_of(member) {
            self.incarnations.insert(member, incarnation);
            // A new incarnation means that the member has lost data, so its old reports are invalid.
            self.reported_writes.remove(&member);
        }
    }

    /// Records the member restarts that another replica has reported.
    pub fn record_reported_restarts(&mut self, report: &ReplicaReport) {
        // A member's incarnation number grows each time it restarts without its data. A report's
        // `from` field has the sender's id and incarnation.
        self.record_incarnation(report.from);

        // The report also lists the other members' incarnations. Usually, we know them already.
        if report.incarnations == self.incarnations {
            return;
        }
        for (&member, &incarnation) in &report.incarnations {
            // Our own incarnation only changes when we restart, never because of a report.
            if member != self.own_id {
                self.record_incarnation(Author { member, incarnation });
            }
        }
    }

    /// Merges an entry into the map, and marks its write as received.
    pub fn merge_entry(&mut self, entry: &Entry) -> MergeResult {
        let is_new = self.received_writes.insert(entry.write_id());
        if !is_new && !self.must_merge_again(entry) {
            return MergeResult::Same;
        }
        self.map.merge(entry)
    }

    /// Returns true if an entry that arrives for the second time still needs to be merged.
    fn must_merge_again(&self, resent: &Entry) -> bool {
        // We've merged this write before. If its key is gone, it was deleted and must stay so.
        let Some(stored) = self.map.entry_with_same_key(resent) else { return false };

        // If the key has another timestamp now, the write was overwritten.
        if stored.stamp() != resent.stamp() {
            return false;
        }

        // If our copy of the write lacks its value, the resent copy may have the value.
        if stored.is_value_omitted() {
            return true;
        }

        // Only a bug gives different entries the same timestamp. The merge then picks the winner.
        !stored.is_duplicate_of(resent)
    }

    /// Updates this replica after it has fetched all missing entries from a peer, the server.
    ///
    /// The first two arguments describe the server as it was when the fetch began.
    /// `deleted_on_server` lists the local entries whose keys the server has deleted.
    pub fn complete_exchange(
        &mut self,
        server_report: &ReplicaReport,
        server_dropped_tombstones: &DroppedTombstones,
        deleted_on_server: &Vector<Entry>,
    ) {
        // We've finished copying entries from another replica, the server.
        self.exchanged_with.insert(server_report.from.member);

        // If we must ignore the server's entries, then we haven't caught up with it.
        if self.must_ignore_entries_from(server_report) {
            return;
        }

        // The server can't send us the tombstones that it has dropped. So we remove those deleted
        // keys ourselves, and count the tombstones as dropped here too.
        for entry in deleted_on_server {
            self.remove_unless_overwritten(entry);
        }
        self.dropped_tombstones.include(server_dropped_tombstones);

        self.record_caught_up_with(server_report);
    }

    fn record_caught_up_with(&mut self, server_report: &ReplicaReport) {
        // We now have every write that the server had, which may be enough to join the cluster.
        self.received_writes.insert_all(&server_report.received_writes);
        if !self.has_joined {
            self.try_to_join(server_report);
        }

        // Remember which writes the server has. We only drop tombstones that all members have.
        self.record_reported_writes(server_report);
    }

    /// Returns true if this replica has joined the cluster, but the sender of `report` has not.
    ///
    /// The sender may then still store deleted values, so this replica must ignore its entries.
    pub fn must_ignore_entries_from(&self, report: &ReplicaReport) -> bool {
        self.has_joined && !report.has_joined
    }

    /// Removes an entry from the map, unless its key was written again in the meantime.
    fn remove_unless_overwritten(&mut self, entry: &Entry) {
        let stored = self.map.entry_with_same_key(entry);
        if stored.is_some_and(|stored| stored.stamp() == entry.stamp()) {
            self.map.remove(entry);
            self.dropped_tombstones.count += 1;
        }
    }

    /// Records which writes the sender of a report has received.
    pub fn record_reported_writes(&mut self, report: &ReplicaReport) {
        // Ignore the report while its sender is still catching up after a restart.
        if report.has_joined && report.has_exchanged_with_all {
            let reported_writes = self.reported_writes.entry(report.from.member).or_default();
            reported_writes.insert_all(&report.received_writes);
        }
    }

    /// Returns true if this replica may garbage-collect tombstones.
    ///
    /// The replica must first copy the data of every other member. Otherwise, one of them might send the
    /// old value of a deleted key later.
    fn may_drop_tombstones(&self) -> bool {
        self.has_joined && self.is_member() && self.has_exchanged_with_all()
    }

    /// Garbage-collects the tombstones that all members have received.
    ///
    /// Examines up to `batch_size` tombstones after `cursor`, and returns the next cursor.
    pub fn drop_tombstones(&mut self, cursor: Option<&Entry>, batch_size: usize) -> Option<Entry> {
        if !self.may_drop_tombstones() || self.map.tombstones_len() == 0 {
            return None;
        }

        // Each call examines one batch of tombstones, and returns the last one as the next cursor.
        let batch = self.map.tombstones_after(cursor, batch_size);

        // A tombstone can go once every other member has confirmed receiving it. Before that, a
        // member that missed the delete could bring the value back.
        let confirmed_by_member: Vec<Option<&WriteIdSet>> =
            self.other_members().map(|member| self.writes_confirmed_by(member)).collect();
        let is_confirmed_by_all = |tombstone: &&Entry| {
            let id = tombstone.write_id();
            confirmed_by_member.iter().all(|ids| ids.is_some_and(|ids| ids.contains(id)))
        };
        let droppable: Vec<_> = batch.iter().filter(is_confirmed_by_all).collect();

        for tombstone in droppable {
            debug_assert_eq!(self.map.key_state(tombstone), Some(KeyState::Tombstone));
            self.map.remove(tombstone);
            self.dropped_tombstones.record(tombstone.write_id());
        }
        batch.last().cloned()
    }

    /// Returns the writes that all members are known to have received.
    ///
    /// Returns an empty set until this replica has joined, and has caught up with every member.
    pub fn known_to_all(&self) -> WriteIdSet {
        // The result determines which tombstones are safe to drop. If we may not drop any yet, we
        // return an empty set.
        if !self.may_drop_tombstones() {
            return WriteIdSet::default();
        }

        // Intersect our own writes with the writes that each other member has confirmed receiving.
        let mut known_to_all = self.received_writes.clone();
        for member in self.other_members() {
            let Some(confirmed_writes) = self.writes_confirmed_by(member) else {
                // This member has confirmed nothing, so the intersection is empty.
                return WriteIdSet::default();
            };
            known_to_all = known_to_all.intersection(confirmed_writes);
        }
        known_to_all
    }

    /// Returns the writes that a member has confirmed receiving.
    ///
    /// Returns None if the member has confirmed nothing, or has confirmed writes that we lack.
    fn writes_confirmed_by(&self, member: MemberId) -> Option<&WriteIdSet> {
        // Each member reports which writes it has received, so we know when to drop tombstones.
        let reported = self.reported_writes.get(&member)?;

        // We can only rely on the report once we've received every write in it. Say it lists "put
        // x" and a later "delete x", but we only have the delete. If we dropped the tombstone now,
        // the put could still reach us and bring x back.
        reported.is_subset(&self.received_writes).then_some(reported)
    }

    /// Returns the members that keep this replica from garbage-collecting its tombstones.
    ///
    /// Only a sample of the tombstones is examined, so the result may be incomplete.
    pub fn members_blocking_tombstone_removal(&self) -> Vec<MemberId> {
        // The result is only for diagnosis, so we keep it cheap and check a sample of tombstones.
        let from_beginning = None;
        let sampled_tombstones = self.map.tombstones_after(from_beginning, TOMBSTONE_SAMPLE_SIZE);

        let mut blocking = Vec::new();
        for member in self.other_members() {
            // We drop no tombstone until we've exchanged data with the member, because the member
            // might still hold an old value of the deleted key.
            let has_exchanged_data = self.exchanged_with.contains(&member);

            // The member must also have confirmed that it has received our tombstones.
            let has_confirmed_tombstones = self.writes_confirmed_by(member).is_some_and(|writes| {
                sampled_tombstones.iter().all(|tombstone| writes.contains(tombstone.write_id()))
            });

            if !has_exchanged_data || !has_confirmed_tombstones {
                blocking.push(member);
            }
        }
        blocking
    }

    /// Builds a report of the writes that this replica has received, to send to other members.
    pub fn report(&self) -> ReplicaReport {
        ReplicaReport::new(
            self.author(),
            self.received_writes.clone(),
            self.incarnations.clone(),
            self.has_joined,
            self.has_exchanged_with_all(),
            self.map.permanent_values_hash(),
        )
    }

    /// Builds a summary: hashes that let a peer cheaply check if it is in sync with this replica.
    pub fn summary(&self) -> Summary {
        // The receiver compares these hashes with its own. The first shows whether we've received
        // the same writes, and the second whether we store the same permanent values (no TTL).
        let writes_hash = self.summary_hash();
        let permanent_values_hash = self.map.permanent_values_hash();

        // We also say whether we've exchanged data with all other members. Until we have, the
        // receiver must not drop tombstones on the strength of our summary.
        Summary::new(writes_hash, self.has_exchanged_with_all(), permanent_values_hash)
    }

    /// Returns a hash of the ids of all received writes, which replicas compare to detect missing writes.
    ///
    /// The hash also changes when a member restarts without its data, so peers notice that too.
    pub fn summary_hash(&self) -> u128 {
        let mut writer = Writer::new();
        self.received_writes.encode(&mut writer);
        for member in &self.member_list.members {
            writer.unsigned(self.incarnation_of(*member).0);
        }
        xxh3_128(writer.as_slice())
    }

    /// Returns true if the current member list contains this node.
    pub fn is_member(&self) -> bool {
        self.member_list.members.contains(&self.own_id)
    }

    /// Returns true if this node is the only member of the cluster.
    pub fn is_only_member(&self) -> bool {
        self.is_member() && self.member_list.members.len() == 1
    }

    pub fn other_members(&self) -> impl Iterator<Item = MemberId> {
        self.member_list.members.iter().copied().filter(|member| *member != self.own_id)
    }

    /// Returns a member's incarnation, a number that grows each time it loses data, or 0 if it is unknown.
    pub fn incarnation_of(&self, member: MemberId) -> Incarnation {
        self.incarnations.get(&member).copied().unwrap_or_default()
    }
}

impl DroppedTombstones {
    /// Records a tombstone that this replica has dropped.
    fn record(&mut self, tombstone: WriteId) {
        self.count += 1;
        self.raise_highest_counter(tombstone);
    }

    /// Adds another replica's record of dropped tombstones to this record.
    ///
    /// After copying that replica's data, we lack those tombstones too. Replicas that copy from us
    /// must know that.
    fn include(&mut self, other: &Self) {
        for (&author, &counter) in &other.highest_counters {
            self.raise_highest_counter(WriteId { author, counter });
        }
    }

    fn raise_highest_counter(&mut self, tombstone: WriteId) {
        let highest = self.highest_counters.entry(tombstone.author).or_default();
        *highest = (*highest).max(tombstone.counter);
    }

    /// Returns true if the dropped tombstones may include one of the given writes.
    pub fn may_include_any(&self, writes: &WriteIdSet) -> bool {
        // Only each author's highest dropped counter is known, so any write up to it may be dropped.
        writes.ranges().any(|(author, (first_counter, _))| {
            self.highest_counters.get(&author).is_some_and(|highest| first_counter <= *highest)
        })
    }
}
