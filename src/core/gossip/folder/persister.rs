//! Starts the replicas, decides what to save for them, and keeps track of what is durable.
//!
//! The metadata is saved whenever it changes. Changes of the durable replica are saved as records
//! in a log. When the log has become large, a snapshot of the replica replaces it.
//!
//! A replica that may have lost data starts a new log, as a new *incarnation*. The replica numbers
//! its records from 1 in each log. Log indexes continue after the old log instead, so that no index
//! ever stands for two records: the index of a record is its number plus the *base index*.
//!
//! Invariant: member lists, timestamp limits and the first snapshot of an incarnation are durable
//! before the replicas use them.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::commands::{DiskCommand, DiskEvent, LogWrite, SnapshotSource};
use super::metadata::ReplicaMetadata;
use super::replay::{FolderContents, ReplayedLog};
use crate::core::crdt::{Incarnation, MemberList, Options, Replica, SavedState, StartOptions};
use crate::core::gossip::message::ReplicaKind;
use crate::core::gossip::node::Node;
use crate::core::storage::StoredEntry;
use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::limits::{
    CLOCK_RESERVE_MS, CRDT_RECORD_BYTES_MAX, CRDT_SNAPSHOT_BYTES_MIN, NODE_STALL_MS_MAX, crossed,
    reaches,
};

/// Epoch of the member list with which a cluster is created.
pub const FIRST_LIST_EPOCH: u64 = 1;

/// Maximum number of log records that may be waiting for the disk.
///
/// At this limit, further changes of the replica accumulate in one larger record.
const RECORDS_IN_FLIGHT_MAX: u64 = 2;

/// Settings of the replicas for one start of a node.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Number of this start, greater than that of all earlier ones.
    pub start_number: u64,
    pub options: Options,
    /// Size in bytes that the log must reach before a snapshot replaces it.
    pub snapshot_bytes_min: u64,
}

/// Effect of a [`DiskEvent`] on the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The replicas use the saved timestamp limit and member list.
    MetadataInUse {
        is_list_new: bool,
    },
    /// The durable replica has started as a new incarnation.
    ReplicaStarted,
    /// The writes in all records up to this number may be acknowledged.
    RecordsDurable(u64),
    LogCompacted,
}

/// Turns changes of the replicas into disk commands, and keeps track of what is durable.
#[derive(Debug)]
pub struct Persister {
    settings: Settings,
    commands: VecDeque<DiskCommand>,
    metadata_on_disk: ReplicaMetadata,
    /// Newest metadata of the replicas. It is queued for the disk, and may not be durable yet.
    newest_metadata: ReplicaMetadata,
    /// Monotonic time since which a higher timestamp limit is being saved, in milliseconds.
    saves_limit_since_ms: Option<u64>,
    /// Time that the saves of the last two timestamp limits have taken, in milliseconds.
    limit_saves_ms: [u64; 2],
    /// Member list that the replicas use. None until they start.
    member_list_in_use: Option<MemberList>,
    /// State of the CRDT replica as read from disk at startup. None once the replica has started.
    log_to_start_from: Option<ReplayedLog>,
    /// Holds the CRDT replica during its start, while a new log for it is being written to disk.
    replica_awaiting_new_log: Option<Replica>,
    /// Number to add to a record's sequence number to get its index in the on-disk log.
    ///
    /// A record is a batch of the replica's changes. With a base of 100, record 3 is at index 103.
    log_base_index: u64,
    /// Sequence number of the last record (batch of changes) that was queued for writing to disk.
    last_record_sent_to_disk: u64,
    /// Sequence number of the last record (batch of changes) that has been synced to disk.
    last_durable_record: u64,
    /// Size of the last snapshot, in bytes.
    snapshot_bytes: u64,
    /// Size of the log records since the newest snapshot, saved or not, in bytes.
    log_bytes: u64,
    /// Number of snapshots that are being saved. A large record can add one to another.
    unsaved_snapshots: u32,
}

impl Persister {
    #[must_use]
    pub fn new(contents: FolderContents, settings: Settings) -> Self {
        let FolderContents { metadata, log } = contents;
        Self {
            settings,
            commands: VecDeque::new(),
            newest_metadata: metadata.clone(),
            metadata_on_disk: metadata,
            saves_limit_since_ms: None,
            limit_saves_ms: [0; 2],
            member_list_in_use: None,

            // These are set when the replica starts.
            log_base_index: 0,
            last_record_sent_to_disk: 0,
            last_durable_record: 0,

            snapshot_bytes: log.snapshot_bytes,
            log_bytes: log.record_bytes,
            unsaved_snapshots: 0,
            log_to_start_from: Some(log),
            replica_awaiting_new_log: None,
        }
    }

    /// Returns the next command for the disk. Commands that have piled up are merged.
    pub fn poll_command(&mut self) -> Option<DiskCommand> {
        DiskCommand::pop_merged(&mut self.commands)
    }

    #[must_use]
    pub fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Names what the persister waits for, if anything. With an idle disk, that wait would never end.
    #[must_use]
    pub fn awaited_work(&self) -> Option<&'static str> {
        let work = [
            (self.newest_metadata != self.metadata_on_disk, "its metadata"),
            (self.last_record_sent_to_disk != self.last_durable_record, "a record"),
            (self.unsaved_snapshots > 0, "a snapshot"),
            (self.replica_awaiting_new_log.is_some(), "a new log"),
        ];
        work.into_iter().find_map(|(is_awaited, name)| is_awaited.then_some(name))
    }

    /// Lets the replicas use what a command has made durable.
    pub fn handle_event(&mut self, event: DiskEvent, node: &mut Node, now: Now) -> Progress {
        match event {
            DiskEvent::MetadataSaved(metadata) => {
                node.reserve(metadata.reserved_until);
                self.metadata_on_disk = metadata;
                if !self.is_saving_timestamp_limit()
                    && let Some(since_ms) = self.saves_limit_since_ms.take()
                {
                    let save_ms = now.monotonic_ms.saturating_sub(since_ms);
                    self.limit_saves_ms = [self.limit_saves_ms[1], save_ms];
                }
                Progress::MetadataInUse { is_list_new: self.use_member_list_on_disk(node, now) }
            }
            DiskEvent::LogStarted(snapshot) => {
                node.start(ReplicaKind::Durable, self.handle_log_started(snapshot.bytes), now);
                node.set_list(&self.metadata_on_disk.member_list, now);
                Progress::ReplicaStarted
            }
            DiskEvent::RecordsSaved { last_index } => {
                self.handle_records_saved(last_index, node, now)
            }
            DiskEvent::LogReplaced(snapshot) => {
                self.handle_snapshot_saved(snapshot.bytes);
                self.handle_records_saved(snapshot.meta.index, node, now)
            }
            DiskEvent::SnapshotSaved(snapshot) => {
                self.handle_snapshot_saved(snapshot.bytes);
                Progress::LogCompacted
            }
        }
    }

    /// Passes the member list on disk to the replicas. Returns true if the list is new to them.
    ///
    /// The replicas cannot run without a list, so the first one starts them.
    pub fn use_member_list_on_disk(&mut self, node: &mut Node, now: Now) -> bool {
        // The empty list of a new folder has epoch 0.
        let list = &self.metadata_on_disk.member_list;
        if list.epoch == 0 || self.member_list_in_use.as_ref() == Some(list) {
            return false;
        }
        if self.member_list_in_use.replace(list.clone()).is_none() {
            self.start_replicas(node, now);
        }
        node.set_list(&self.metadata_on_disk.member_list, now);
        true
    }

    /// Starts the volatile replica, and the durable one if it can resume from its log.
    ///
    /// At the first start or after a disk failure, the durable replica begins a new incarnation. It
    /// starts only when its new log is on disk.
    fn start_replicas(&mut self, node: &mut Node, now: Now) {
        let volatile = Replica::begin(self.start_options(false), None, Incarnation(0));
        node.start(ReplicaKind::Volatile, volatile, now);

        let log = self.log_to_start_from.take().expect("the replicas start once");
        let options = self.start_options(true);
        let is_log_intact = !self.metadata_on_disk.has_disk_failed;
        if is_log_intact && let Some(saved_state) = log.saved_state {
            let replica = self.resume_replica(options, saved_state, log.last_index);
            node.start(ReplicaKind::Durable, replica, now);
            return;
        }

        // Keep any data that has survived a disk failure. The rest comes from other members.
        let replica = Replica::begin(options, log.saved_state, Incarnation(log.incarnation));
        self.log_base_index = log.last_index + 1;
        self.write(LogWrite::StartLog(self.copy_for_snapshot(&replica)));
        self.replica_awaiting_new_log = Some(replica);
    }

    fn start_options(&self, is_durable: bool) -> StartOptions {
        StartOptions {
            member: self.metadata_on_disk.member,
            restart_counter: self.settings.start_number,
            members: self.metadata_on_disk.member_list.clone(),
            // Timestamps below this limit were reserved by earlier runs, and must not be reused.
            saved_timestamp_limit: self.metadata_on_disk.reserved_until,
            is_durable,
            options: self.settings.options,
        }
    }

    /// Restores the CRDT replica from an intact log. New changes will be appended to the same log.
    fn resume_replica(
        &mut self,
        options: StartOptions,
        saved_state: SavedState,
        last_log_index: u64,
    ) -> Replica {
        // A record's log index is its number plus a fixed base. The last record is at the last
        // index, so the base is the difference of the two.
        let last_record = saved_state.last_record_number();
        self.log_base_index = last_log_index - last_record;

        // All records so far were read from disk, so none is waiting to be written.
        self.last_record_sent_to_disk = last_record;
        self.last_durable_record = last_record;

        Replica::resume(options, saved_state)
    }

    /// Finishes the start of the CRDT replica, now that its new log is on disk. Returns the
    /// replica, which is ready to run.
    fn handle_log_started(&mut self, snapshot_bytes: u64) -> Replica {
        // So far, the new log consists only of the snapshot with which it begins.
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes = 0;

        // The new log replaces any log that a disk failure has damaged.
        if self.newest_metadata.has_disk_failed {
            self.newest_metadata.has_disk_failed = false;
            self.save_metadata();
        }

        let mut replica =
            self.replica_awaiting_new_log.take().expect("a replica waits for its new log");

        // A replica may only use timestamps that are reserved on disk, so that a restart never
        // repeats one. We may have reserved more while the replica was waiting, so we let it know.
        replica.reserve(self.metadata_on_disk.reserved_until);
        replica
    }

    /// Returns true if this node is or has ever been a member of the cluster.
    pub const fn has_ever_been_member(&self) -> bool {
        self.newest_metadata.member_list.epoch > 0
    }

    /// Returns the member list that the replicas use, or None until they start.
    #[must_use]
    pub const fn member_list_in_use(&self) -> Option<&MemberList> {
        self.member_list_in_use.as_ref()
    }

    #[must_use]
    pub const fn metadata_on_disk(&self) -> &ReplicaMetadata {
        &self.metadata_on_disk
    }

    /// Saves a member list if it is newer than the last one.
    pub fn save_member_list(&mut self, member_list: &MemberList) {
        // The epoch is the list's version number.
        let is_newer = member_list.epoch > self.newest_metadata.member_list.epoch;
        if !is_newer {
            return;
        }

        // Remember if we're joining an existing cluster, whose members may already have data.
        let is_joining = !self.has_ever_been_member();
        if is_joining && member_list.epoch > FIRST_LIST_EPOCH {
            self.newest_metadata.is_newcomer = true;
        }

        self.newest_metadata.member_list = member_list.clone();
        self.save_metadata();
    }

    /// Returns this node's saved choice for each CRDT namespace: on disk or only in memory.
    ///
    /// Each choice is packed into one number, together with a hash of the namespace's name.
    pub const fn durability_decisions(&self) -> &BTreeSet<u64> {
        &self.newest_metadata.durability_decisions
    }

    /// Returns true if this node has joined an existing cluster, and has not yet learned from every
    /// member which CRDT namespaces that member stores on disk.
    pub const fn is_newcomer(&self) -> bool {
        self.newest_metadata.is_newcomer
    }

    /// Saves this node's choice (on disk or only in memory) for each CRDT namespace.
    ///
    /// If the decisions have settled, also records that this node is no longer new to the cluster.
    pub fn save_decisions_and_newcomer_flag(
        &mut self,
        decisions: BTreeSet<u64>,
        has_settled: bool,
    ) {
        // Each decision says whether one namespace is stored on disk.
        let metadata = &mut self.newest_metadata;
        let have_decisions_changed = decisions != metadata.durability_decisions;
        metadata.durability_decisions = decisions;

        // A node that joins a cluster is a newcomer until it has heard from all members, and its stores serve.
        let stops_being_newcomer = metadata.is_newcomer && has_settled;
        if stops_being_newcomer {
            metadata.is_newcomer = false;
        }

        if have_decisions_changed || stops_being_newcomer {
            self.save_metadata();
        }
    }

    /// Saves a higher upper limit for the timestamps of this node's writes.
    ///
    /// Writes only use timestamps below the saved limit. After a restart, the node's clock starts
    /// at the limit, so no timestamp is used twice.
    pub fn raise_timestamp_limit(&mut self, limit: UnixMillis) {
        let metadata = &mut self.newest_metadata;
        metadata.reserved_until = metadata.reserved_until.max(limit);
        self.save_metadata();
    }

    /// Saves the timestamp limit that the replicas want, or a higher one. Returns that limit.
    pub fn reserve_timestamps(&mut self, wanted: UnixMillis, now: Now) -> UnixMillis {
        // On a slow disk, each limit would have passed by the time it is durable, and no write would
        // ever run. But a crash moves the clock ahead to the limit, so one slow save is not enough.
        let save_ms = self.limit_saves_ms[0].min(self.limit_saves_ms[1]);
        let margin_ms = (2 * save_ms).saturating_sub(CLOCK_RESERVE_MS).min(NODE_STALL_MS_MAX);
        let limit = wanted.after(margin_ms);
        self.saves_limit_since_ms = Some(now.monotonic_ms);
        self.raise_timestamp_limit(limit);
        limit
    }

    /// Lowers the saved upper limit for the timestamps of this node's writes, at shutdown.
    ///
    /// After a restart, the node's clock starts at the saved limit, so a lower limit avoids a jump
    /// ahead. `limit` must be later than every timestamp used so far.
    pub fn lower_timestamp_limit(&mut self, limit: UnixMillis) {
        if limit < self.newest_metadata.reserved_until {
            self.newest_metadata.reserved_until = limit;
            self.save_metadata();
        }
    }

    /// Returns true while a new upper limit for write timestamps is being written to disk.
    pub fn is_saving_timestamp_limit(&self) -> bool {
        self.newest_metadata.reserved_until != self.metadata_on_disk.reserved_until
    }

    /// Saves the new changes of the durable replica as records, as far as the disk keeps up.
    ///
    /// Also saves a snapshot if the log has become large.
    pub fn save_changes(&mut self, node: &mut Node) {
        while !reaches!(
            self.last_record_sent_to_disk - self.last_durable_record,
            RECORDS_IN_FLIGHT_MAX
        ) && let Some((record_number, record)) = node.poll_record()
            && let Some(replica) = node.replica(ReplicaKind::Durable)
        {
            self.save_record(record_number, record, replica);
        }

        if self.unsaved_snapshots == 0
            && crossed!(CRDT_SNAPSHOT_BYTES_MIN, self.log_bytes >= self.snapshot_threshold())
            && let Some(replica) = node.replica(ReplicaKind::Durable)
        {
            self.log_bytes = 0;
            self.unsaved_snapshots += 1;
            self.commands.push_back(DiskCommand::SaveSnapshot(self.copy_for_snapshot(replica)));
        }
    }

    /// Returns the log index of the last record that was queued for the disk.
    #[must_use]
    pub const fn last_queued_index(&self) -> u64 {
        self.log_base_index + self.last_record_sent_to_disk
    }

    /// Saves a record (a batch of the CRDT replica's changes) to disk, normally by appending it to
    /// the log.
    fn save_record(&mut self, record_number: u64, record: Bytes, replica: &Replica) {
        self.last_record_sent_to_disk = record_number;

        // A record holds changes that the replica has already applied, so a snapshot of the replica
        // contains them too. We save a snapshot instead if the record is too large for the log, or
        // so large that appending it would trigger a snapshot anyway.
        let record_bytes = record.len() as u64;
        let is_too_large_for_log = reaches!(record_bytes, CRDT_RECORD_BYTES_MAX);
        let would_trigger_snapshot = record_bytes >= self.snapshot_threshold();
        if is_too_large_for_log || would_trigger_snapshot {
            self.log_bytes = 0;
            self.unsaved_snapshots += 1;
            self.write(LogWrite::ReplaceLog(self.copy_for_snapshot(replica)));
            return;
        }

        // Otherwise, append the record to the log.
        let index = self.log_base_index + record_number;
        self.log_bytes += record_bytes;
        let Incarnation(term) = replica.author().incarnation;
        let entry = StoredEntry { index, term, kind: 0, context: Bytes::new(), data: record };
        self.write(LogWrite::Append(vec![entry]));
    }

    /// Lets the durable replica serve and send the writes in all records up to `last_index`.
    fn handle_records_saved(&mut self, last_index: u64, node: &mut Node, now: Now) -> Progress {
        self.last_durable_record = last_index - self.log_base_index;
        node.handle_durable(self.last_durable_record, now);
        Progress::RecordsDurable(self.last_durable_record)
    }

    fn handle_snapshot_saved(&mut self, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        self.unsaved_snapshots -= 1;
    }

    /// Returns the size that the log must reach before a snapshot replaces it, in bytes.
    ///
    /// The threshold grows with the data, so that the node does not write large snapshots all the
    /// time.
    fn snapshot_threshold(&self) -> u64 {
        self.settings.snapshot_bytes_min.max(self.snapshot_bytes / 2)
    }

    fn copy_for_snapshot(&self, replica: &Replica) -> Box<SnapshotSource> {
        Box::new(SnapshotSource { replica: replica.clone(), log_base_index: self.log_base_index })
    }

    fn write(&mut self, write: LogWrite) {
        self.commands.push_back(DiskCommand::Write(write));
    }

    fn save_metadata(&mut self) {
        self.commands.push_back(DiskCommand::SaveMetadata(self.newest_metadata.clone()));
    }
}
