//! Decides when a replica may drop a tombstone, and from which replicas it accepts data.
//!
//! A replica that drops a tombstone too early may bring a deleted value back: another member, or a
//! delayed message, may still contain the old value. `docs/design/crdt.md` explains the twelve rules
//! that prevent this. These functions implement them; rule 10 is a duty of the caller:
//!
//! | rules | functions |
//! |---|---|
//! | 1, 4 | `new_incarnation`, `may_join` |
//! | 2, 3, 5 | `record_incarnations`, `accepts_payload`, `record_joiner` |
//! | 6, 8 | `record_reported_writes`, `drop_tombstones` |
//! | 7, 9 | `complete_exchange`, `merge_entry` |
//! | 11, 12 | `accepts_sender`, `set_list` |
//!
//! The model `collection` searches the same rules exhaustively, for a single key and few writes. Most
//! methods of [`State`] have a counterpart in `models/src/collection/rule.rs`.
//!
//! This module handles no messages. `exchange.rs` decides when an exchange is complete, and
//! `rule/joining.rs` when a replica without its data may start to accept reads.

mod joining;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};
use xxhash_rust::xxh3::xxh3_128;

use super::entry::Entry;
use super::lww::{KeyState, LwwMap, MergeResult};
use super::message::ReplicaReport;
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::write_id_set::WriteIdSet;
use crate::codec::Writer;

/// Maximum number of tombstones (markers of deleted keys) that [`State::blocking_members`] examines.
const BLOCKING_TOMBSTONES_MAX: usize = 100;

/// List of the cluster's members.
///
/// The replicas do not decide who is a member: the caller passes in each new list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberList {
    /// Number of the list. Each newer list has a greater one.
    pub epoch: u64,
    /// Ids of the members. A removed id never returns in a later list.
    pub members: BTreeSet<MemberId>,
}

/// State of a replica: its entries, and what it knows about the other members. Cloning is O(1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// Id of this member.
    pub own_id: MemberId,
    pub member_list: Arc<MemberList>,
    /// Newest entry of each key, including deleted keys until all members know of the delete.
    pub map: LwwMap,
    /// All writes that this replica has received, including those that newer writes replaced.
    pub received_writes: WriteIdSet,
    /// For each member, a number that increases when the member restarts after losing data.
    ///
    /// Messages that a member sent with an earlier number are out of date.
    pub incarnations: OrdMap<MemberId, Incarnation>,
    /// True once this replica has the other members' data, so that it accepts reads and writes.
    pub has_joined: bool,
    /// Members from which this replica has fetched all missing data, since it last lost its own data.
    pub exchanged_with: OrdSet<MemberId>,
    /// Members that did not accept reads yet when this replica asked them for data.
    ///
    /// For each, the number shows whether it has lost its data since then. Empty once this replica accepts
    /// reads itself.
    pub unjoined_members: OrdMap<MemberId, Incarnation>,
    /// Members that still did not accept reads when this replica asked them for data a second time.
    ///
    /// If these are all other members, no member accepts reads yet, as in a new cluster. This replica then has
    /// the data of all of them, and starts to accept reads.
    pub confirmed_unjoined: OrdSet<MemberId>,
    /// For each other member, the writes that it has reported to have received.
    ///
    /// If a member loses its data, its earlier reports are deleted.
    pub reported_writes: OrdMap<MemberId, WriteIdSet>,
    /// For each author of writes, the number of its newest delete that members have dropped from memory.
    ///
    /// Each author numbers its writes. Earlier deletes of the author may have been dropped too, but no later
    /// ones. Expired values count as deletes.
    pub last_dropped: OrdMap<Author, u64>,
    /// Number of entries of deleted keys that this replica has dropped from memory.
    pub dropped_count: u64,
}

/// Kind of data that a message from another replica contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Payload {
    /// Single writes.
    Push,
    /// Data that this replica has requested because it lacks it.
    Sync,
    /// List of the writes that the sender has received, without their values.
    Digest,
}

impl State {
    /// Returns the state of a member that starts for the first time, or after losing data.
    ///
    /// The member accepts no reads or writes until it has fetched the data of other members.
    ///
    /// `saved` may contain older data of this member, but not from before an earlier loss. The incarnation in
    /// `author` is a new number, which shows other members that this one has lost data.
    pub fn new_incarnation(
        author: Author,
        member_list: Arc<MemberList>,
        clock_bound_ms: u64,
        saved: Option<Self>,
    ) -> Self {
        // A member that starts without all of its data gets a new incarnation number. It must first fetch
        // the data of the other members.
        let mut state = Self::empty(author.member, member_list, LwwMap::new(clock_bound_ms));
        // A cluster of one member has no other data to wait for.
        state.has_joined = state.is_only_member();

        // If some older data is still on disk, fewer entries must be fetched from other members.
        if let Some(saved) = saved {
            state.map = saved.map;
            state.received_writes = saved.received_writes;
            state.incarnations = saved.incarnations;
            state.last_dropped = saved.last_dropped;
        }
        state.incarnations.insert(author.member, author.incarnation);
        state
    }

    /// Returns the state of a member that knows nothing about the others, with the entries of `map`.
    pub fn empty(own_id: MemberId, member_list: Arc<MemberList>, map: LwwMap) -> Self {
        Self {
            own_id,
            member_list,
            map,
            received_writes: WriteIdSet::default(),
            // For each member, a number that increases when it loses its data.
            incarnations: OrdMap::new(),
            // This replica accepts reads once it has fetched the data of other members. It records the members
            // that have sent their data, and those that did not accept reads when asked once or twice.
            has_joined: false,
            exchanged_with: OrdSet::new(),
            unjoined_members: OrdMap::new(),
            confirmed_unjoined: OrdSet::new(),
            // Deletes are dropped from memory once all members have reported to have received them.
            reported_writes: OrdMap::new(),
            last_dropped: OrdMap::new(),
            dropped_count: 0,
        }
    }

    /// Returns the id of this member and its incarnation, which changes when the member loses data.
    pub fn author(&self) -> Author {
        Author { member: self.own_id, incarnation: self.incarnation_of(self.own_id) }
    }

    /// Changes to a newer member list, or sets the first list after a start.
    ///
    /// All members must then report again which writes they have received, because new ones have not done so
    /// yet.
    pub fn set_list(&mut self, list: Arc<MemberList>) {
        // A delete may be dropped from memory once every member has reported to have received it. New
        // members have not reported yet, so all reports are collected again.
        self.reported_writes = OrdMap::new();
        // Before this replica accepts reads, it may have to ask all members twice whether they do. These
        // members did not when asked once or twice. As there are new members, it must ask all of them again.
        self.unjoined_members = OrdMap::new();
        self.confirmed_unjoined = OrdSet::new();

        let is_listed = |member: &MemberId| list.members.contains(member);
        self.exchanged_with = self.exchanged_with.iter().copied().filter(is_listed).collect();
        self.member_list = list;
        // Before a replica accepts reads, it waits for the data of other members. The only member has none
        // to wait for.
        self.has_joined |= self.is_only_member();
    }

    /// Returns true if the sender is another member and uses the same member list as this replica.
    ///
    /// Messages of all other nodes must be ignored. `epoch` is the number of the sender's list.
    pub fn accepts_sender(&self, from: MemberId, epoch: u64) -> bool {
        from != self.own_id
            && self.is_member()
            && self.member_list.members.contains(&from)
            && epoch == self.member_list.epoch
    }

    /// Returns true if this replica may use a message from another one that contains this kind of data.
    ///
    /// A message is out of date if its sender has restarted without its data since then. A replica that does
    /// not accept reads yet uses only data that it has requested.
    pub fn accepts_payload(&self, from: Author, payload: Payload) -> bool {
        // A late message may be from before the sender lost its data.
        let is_current = from.incarnation >= self.incarnation_of(from.member);
        // Before this replica accepts reads, it uses only data that it has requested.
        is_current && (self.has_joined || payload == Payload::Sync)
    }

    /// Records that a member has lost data, if its incarnation is greater than the known one.
    ///
    /// The incarnation is a number that increases with each loss. The member may now lack writes that it had
    /// reported to have, so its earlier reports are deleted.
    pub fn record_incarnation(&mut self, Author { member, incarnation }: Author) {
        let is_listed = self.member_list.members.contains(&member);
        if is_listed && incarnation > self.incarnation_of(member) {
            self.incarnations.insert(member, incarnation);
            self.reported_writes.remove(&member);
        }
    }

    /// Records which members have lost data, as far as another replica knows.
    ///
    /// Its report contains the incarnation of each member, a number that increases when the member loses
    /// data.
    pub fn record_incarnations(&mut self, report: &ReplicaReport) {
        // Each member has an incarnation: a number that increases when the member restarts without all of
        // its data. Once this replica knows the new number, it ignores what the member reported before.
        self.record_incarnation(report.from);
        if report.incarnations == self.incarnations {
            return;
        }
        for (member, incarnation) in &report.incarnations {
            // This member knows its own number. If another one has seen a greater number, a second process
            // runs with the id of this member. `check_for_newer_start` detects that.
            if *member != self.own_id {
                self.record_incarnation(Author { member: *member, incarnation: *incarnation });
            }
        }
    }

    /// Merges a single write, and records that this replica has received it.
    ///
    /// A write that arrives again must not bring a deleted value back.
    pub fn merge_entry(&mut self, entry: &Entry) -> MergeResult {
        let is_new = self.received_writes.insert(entry.write_id());
        if !is_new {
            // The write arrives again. After the first time, the key had this write or a newer one. If it
            // now has an older one or none, the key was deleted since, and the delete was dropped from
            // memory. The value must not come back.
            let Some(own) = self.map.same_key(entry) else { return MergeResult::Same };
            let was_deleted = own.stamp() < entry.stamp();
            if was_deleted || own.is_unchanged_by(entry) {
                return MergeResult::Same;
            }
            // The stored entry is of the same write, but arrived without its value, which had expired on
            // the sending replica. Merging adds the value.
        }
        self.map.merge(entry)
    }

    /// Records that a member may have lost its data, because it requests data from this replica.
    ///
    /// The incarnation in `joiner` increases with each loss. It must be recorded before this replica reads
    /// its state for the answer. Otherwise, reports that the member sent before the loss would still count.
    pub fn record_joiner(&mut self, joiner: Author) {
        self.record_incarnation(joiner);
    }

    /// Records that this replica has received everything that it lacked from another replica, the server.
    ///
    /// From now on, the writes of the server count as received, and this replica may start to accept reads.
    ///
    /// `report` and `last_dropped` are from the server's first answer; see [`Answer`] for their meaning.
    /// `deleted_on_server` contains entries of this replica that the server had received but no longer
    /// stores.
    ///
    /// [`Answer`]: super::Answer
    pub fn complete_exchange(
        &mut self,
        report: &ReplicaReport,
        deleted_on_server: &Vector<Entry>,
        last_dropped: &OrdMap<Author, u64>,
    ) {
        // This replica has received everything that it lacked from another one, the server. Record that,
        // and which members have lost data (`incarnations`), even if the server's data cannot be used
        // because it still waits for data itself.
        self.record_incarnations(report);
        self.exchanged_with.insert(report.from.member);
        if self.ignores_data_of(report) {
            return;
        }

        // The server had these entries, but has deleted them. It could not send the deletes, because it
        // has dropped them from memory.
        for entry in deleted_on_server {
            self.drop_unless_changed(entry);
        }
        // All entries were transferred, so the writes of the server now count as received.
        self.received_writes.unite(&report.coverage);
        // This replica cannot send the dropped deletes to others either. It remembers the newest one of
        // each author, to report that.
        for (author, counter) in last_dropped {
            self.record_dropped(*author, *counter);
        }

        // With the data of the server, this replica may be able to accept reads.
        if !self.has_joined {
            self.try_to_join(report);
        }
        // This replica may drop a delete once all members have reported to have received it.
        self.record_reported_writes(report);
    }

    /// Returns true if this replica accepts reads, but the replica that sent the report does not yet.
    ///
    /// The data of the other replica may then contain deleted values, and must not be used.
    pub fn ignores_data_of(&self, report: &ReplicaReport) -> bool {
        self.has_joined && !report.has_joined
    }

    /// Removes an entry that another replica has deleted, unless the key was written again in the meantime.
    fn drop_unless_changed(&mut self, entry: &Entry) {
        if self.map.same_key(entry).is_some_and(|own| own.stamp() == entry.stamp()) {
            self.map.remove(entry);
            self.dropped_count += 1;
        }
    }

    /// Records which writes another replica reports to have, to find out which deletes all members know.
    ///
    /// The report counts only if that replica has fetched missing data from every other member.
    pub fn record_reported_writes(&mut self, report: &ReplicaReport) {
        if report.has_joined && report.is_whole {
            let reported_writes = self.reported_writes.entry(report.from.member).or_default();
            reported_writes.unite(&report.coverage);
        }
    }

    /// Returns true if this member may drop tombstones (markers of deleted keys) at all.
    ///
    /// It must have fetched the data of all other members. Otherwise, one of them might still send it the old
    /// value of a deleted key.
    fn may_drop_tombstones(&self) -> bool {
        self.has_joined && self.is_member() && self.has_exchanged_with_all()
    }

    /// Drops tombstones (markers of deleted keys) that every other member has reported to have received.
    ///
    /// Examines up to `examined_max` tombstones, starting after the given one. Returns the last one examined.
    pub fn drop_tombstones(&mut self, after: Option<&Entry>, examined_max: usize) -> Option<Entry> {
        if !self.may_drop_tombstones() || self.map.tombstones_len() == 0 {
            return None;
        }

        // A tombstone marks a deleted key. A member that lacks it may still have the old value, and would
        // bring it back. The tombstone is therefore dropped only if the reports of all other members
        // contain it. A member without a usable report (None) prevents that.
        let examined = self.map.tombstones_after(after, examined_max);
        let reports = self.usable_reports();
        let is_known_to_all = |entry: &&Entry| {
            reports
                .iter()
                .all(|(_, report)| report.is_some_and(|writes| writes.covers(entry.write_id())))
        };
        let droppable: Vec<_> = examined.iter().filter(is_known_to_all).collect();

        for entry in droppable {
            debug_assert_eq!(self.map.key_state(entry), Some(KeyState::Tombstone));
            self.map.remove(entry);
            self.dropped_count += 1;
            let WriteId { author, counter } = entry.write_id();
            self.record_dropped(author, counter);
        }
        // The caller passes in this tombstone next time, to continue after it.
        examined.last().cloned()
    }

    /// Returns the writes that all members have received, as far as this replica knows.
    ///
    /// Deletes among them may be dropped from memory. The result is empty while this member may not drop any.
    pub fn known_to_all(&self) -> WriteIdSet {
        // Deletes among these writes may be dropped from memory, unless this replica may not drop any yet.
        if !self.may_drop_tombstones() {
            return WriteIdSet::default();
        }

        // Start with the writes of this replica, and remove those that another member has not reported.
        let no_writes = WriteIdSet::default();
        let mut known_to_all = self.received_writes.clone();
        for (_, report) in self.usable_reports() {
            let not_reported = known_to_all.difference(report.unwrap_or(&no_writes));
            known_to_all = known_to_all.difference(&not_reported);
        }
        known_to_all
    }

    /// Returns, for each other member, the writes that it has reported to have received.
    ///
    /// None if a member has sent no report, or has reported writes that this replica lacks.
    fn usable_reports(&self) -> Vec<(MemberId, Option<&WriteIdSet>)> {
        // If another member has writes that this replica lacks, one of them may be an old value of a
        // deleted key. If it arrived after the tombstone was dropped, the value would come back.
        self.others()
            .map(|member| {
                let reported_writes = self.reported_writes.get(&member);
                (member, reported_writes.filter(|writes| writes.is_within(&self.received_writes)))
            })
            .collect()
    }

    /// Returns the members that prevent this replica from dropping tombstones (markers of deleted keys).
    ///
    /// To save time, only the first [`BLOCKING_TOMBSTONES_MAX`] tombstones are examined, so the result may be
    /// incomplete.
    pub fn blocking_members(&self) -> Vec<MemberId> {
        // A tombstone marks a deleted key. It may be dropped once every other member has reported to have
        // received the delete, and this replica has fetched the data of every member. Otherwise, a member
        // might still send it an old value of the key.
        let first_tombstones = self.map.tombstones_after(None, BLOCKING_TOMBSTONES_MAX);
        let mut blocking = Vec::new();
        for (member, report) in self.usable_reports() {
            let has_exchanged = self.exchanged_with.contains(&member);
            let has_all_deletes = report.is_some_and(|writes| {
                first_tombstones.iter().all(|tombstone| writes.covers(tombstone.write_id()))
            });
            if !has_exchanged || !has_all_deletes {
                blocking.push(member);
            }
        }
        blocking
    }

    /// Returns true if this replica may have missed a delete that others have dropped from memory.
    ///
    /// `coverage` contains the writes that another replica has received. `last_dropped` contains, for each
    /// author of writes, the number of its newest dropped delete.
    pub fn may_have_missed_delete(
        &self,
        coverage: &WriteIdSet,
        last_dropped: &OrdMap<Author, u64>,
    ) -> bool {
        // Once all members have received a delete, they drop it from memory, and cannot send it any more.
        // Each author numbers its writes, and only the number of its last dropped delete is known. If this
        // replica lacks that write or an earlier one, it may be a dropped delete.
        let missing = coverage.difference(&self.received_writes);
        missing.ranges().any(|(author, (first_missing, _))| {
            last_dropped.get(&author).is_some_and(|last| first_missing <= *last)
        })
    }

    /// Returns a report for other members: which writes this replica has, and what it knows of members.
    pub fn report(&self) -> ReplicaReport {
        ReplicaReport {
            from: self.author(),
            coverage: self.received_writes.clone(),
            // For each member, a number that increases when it loses its data.
            incarnations: self.incarnations.clone(),
            has_joined: self.has_joined,
            // Whether this replica has fetched missing data from every other member.
            is_whole: self.has_exchanged_with_all(),
            // Hash of all values that never expire.
            lasting: self.map.permanent_values_hash(),
        }
    }

    /// Returns a hash of the set of writes that this replica has received, for [`Summary::hash`].
    ///
    /// It also includes the incarnation of each member, a number that increases when the member loses data.
    ///
    /// [`Summary::hash`]: super::Summary::hash
    pub fn coverage_hash(&self) -> u128 {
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

    /// Returns all members but this one.
    pub fn others(&self) -> impl Iterator<Item = MemberId> {
        self.member_list.members.iter().copied().filter(|member| *member != self.own_id)
    }

    /// Returns the greatest known incarnation of a member, or 0. It increases when the member loses data.
    pub fn incarnation_of(&self, member: MemberId) -> Incarnation {
        self.incarnations.get(&member).copied().unwrap_or_default()
    }

    /// Records that members have dropped a delete from memory: the one with this author and number.
    fn record_dropped(&mut self, author: Author, counter: u64) {
        let last = self.last_dropped.entry(author).or_default();
        *last = (*last).max(counter);
    }
}
