//! Decides what the disk task saves for the CRDT replicas, and keeps track of what is durable.
//!
//! The metadata is saved whenever it changes. Changes of the durable replica are saved as records
//! in a log. When the log has become large, a snapshot of the replica replaces it.
//!
//! A replica that may have lost data starts a new log, as a new *incarnation*. The replica numbers
//! its records from 1 in each log. Log indexes continue after the old log instead, so that no index
//! ever stands for two records: the index of a record is its number plus the *base index*.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::disk::{DiskCommand, DiskTask, SnapshotSource, log_entry};
use super::replica_metadata::{ReplayedLog, ReplicaMetadata};
use crate::clock::UnixMillis;
use crate::crdt::{Incarnation, MemberList, Replica, SavedState, StartOptions};
use crate::limits::CRDT_RECORD_BYTES_MAX;
use crate::node::namespace_settings::PackedSetting;
use crate::raft::FIRST_INDEX;

/// Maximum number of log records that may be waiting for the disk.
///
/// At this limit, further changes of the replica accumulate in one larger record.
const RECORDS_IN_FLIGHT_MAX: u64 = 2;

/// Sends changes of the CRDT replicas to the disk task, and keeps track of what is durable.
pub(super) struct Persister {
    pub disk_task: DiskTask,
    /// Metadata of the replicas that is on disk.
    pub metadata_on_disk: ReplicaMetadata,
    /// Newest metadata of the replicas. It was sent to the disk task, and may not be durable yet.
    newest_metadata: ReplicaMetadata,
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
    /// Size of the log records written since the last snapshot, in bytes.
    log_bytes: u64,
    /// Size of the log in bytes when the current snapshot began. None unless a snapshot is being
    /// saved.
    log_bytes_at_snapshot_start: Option<u64>,
    /// Size in bytes that the log must reach before a snapshot replaces it.
    snapshot_threshold_bytes_min: u64,
}

impl Persister {
    pub fn new(
        disk_task: DiskTask,
        metadata_on_disk: ReplicaMetadata,
        recovered: ReplayedLog,
        snapshot_threshold_bytes_min: u64,
    ) -> Self {
        Self {
            disk_task,
            newest_metadata: metadata_on_disk.clone(),
            metadata_on_disk,

            // These are set when the replica starts.
            log_base_index: 0,
            last_record_sent_to_disk: 0,
            last_durable_record: 0,

            snapshot_bytes: recovered.snapshot_bytes,
            log_bytes: recovered.record_bytes,
            log_bytes_at_snapshot_start: None,
            snapshot_threshold_bytes_min,
            log_to_start_from: Some(recovered),
            replica_awaiting_new_log: None,
        }
    }

    /// Starts the CRDT replica that is stored on disk, and returns it if it is ready at once.
    ///
    /// At the first start or after a disk failure, there is no usable log, so a new log must be
    /// written first. This method then returns None, and [`Persister::handle_log_started`] returns
    /// the replica later.
    pub fn start_replica_if_ready(&mut self, options: StartOptions) -> Option<Replica> {
        let recovered = self.log_to_start_from.take().expect("the replica starts once");

        // With an intact log, the replica is ready at once.
        let is_log_intact = !self.metadata_on_disk.has_disk_failed;
        if is_log_intact && let Some(saved_state) = recovered.saved_state {
            return Some(self.resume_replica(options, saved_state, recovered.last_index));
        }

        // Otherwise, we first write a new log in the background. When that is done,
        // `handle_log_started` returns the replica.
        self.start_new_log(options, recovered.saved_state, recovered.last_index);
        None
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

    /// Creates a new on-disk log for a CRDT replica, at its first start or after a disk failure.
    fn start_new_log(
        &mut self,
        options: StartOptions,
        salvaged_state: Option<SavedState>,
        old_last_index: u64,
    ) {
        // Keep any data that has survived a disk failure. The rest comes from other members.
        let replica = match salvaged_state {
            Some(state) => begin_replica_with_salvaged_state(options, state),
            None => begin_empty_replica(options),
        };

        // The new log starts right after the old one, with a snapshot of the replica.
        self.log_base_index = old_last_index + 1;
        self.disk_task.send(DiskCommand::StartLog(self.copy_for_snapshot(&replica)));

        // The replica must not run until the new log is on disk.
        self.replica_awaiting_new_log = Some(replica);
    }

    /// Finishes the start of the CRDT replica, now that its new log is on disk. Returns the
    /// replica, which is ready to run.
    pub fn handle_log_started(&mut self, snapshot_bytes: u64) -> Replica {
        // So far, the new log consists only of the snapshot with which it begins.
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes = 0;

        // The new log replaces any log that a disk failure has damaged.
        self.clear_disk_failure_flag();
        self.take_starting_replica()
    }

    /// Returns the CRDT replica that is being started. Call this only once its log is on disk.
    fn take_starting_replica(&mut self) -> Replica {
        let mut replica =
            self.replica_awaiting_new_log.take().expect("a replica waits for its new log");

        // A replica may only use timestamps that are reserved on disk, so that a restart never
        // repeats one. We may have reserved more while the replica was waiting, so we let it know.
        replica.reserve(self.metadata_on_disk.reserved_until);
        replica
    }

    fn clear_disk_failure_flag(&mut self) {
        if self.newest_metadata.has_disk_failed {
            self.newest_metadata.has_disk_failed = false;
            self.save_metadata();
        }
    }

    /// Returns true if this node is or has ever been a member of the cluster.
    pub const fn has_ever_been_member(&self) -> bool {
        self.newest_metadata.member_list.epoch > 0
    }

    /// Returns the member list that is on disk, or None if no list has been saved yet.
    pub fn member_list_on_disk(&self) -> Option<&MemberList> {
        let list = &self.metadata_on_disk.member_list;
        // The empty initial list has epoch 0.
        (list.epoch > 0).then_some(list)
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
        if is_joining && is_list_of_existing_cluster(member_list) {
            self.newest_metadata.is_newcomer = true;
        }

        self.newest_metadata.member_list = member_list.clone();
        self.save_metadata();
    }

    /// Returns this node's saved choice for each CRDT namespace: on disk or only in memory.
    ///
    /// Each choice is packed into one number, together with a hash of the namespace's name.
    pub const fn durability_decisions(&self) -> &BTreeSet<PackedSetting> {
        &self.newest_metadata.durability_decisions
    }

    /// Returns true if this node has joined an existing cluster, and has not yet learned from every
    /// member which CRDT namespaces that member stores on disk.
    pub const fn is_newcomer(&self) -> bool {
        self.newest_metadata.is_newcomer
    }

    /// Saves this node's choice (on disk or only in memory) for each CRDT namespace.
    ///
    /// Once this node has heard from all members, also records that it is no longer new to the
    /// cluster.
    pub fn save_decisions_and_newcomer_flag(
        &mut self,
        decisions: BTreeSet<PackedSetting>,
        has_heard_all_members: bool,
    ) {
        // Each decision says whether one namespace is stored on disk.
        let metadata = &mut self.newest_metadata;
        let have_decisions_changed = decisions != metadata.durability_decisions;
        metadata.durability_decisions = decisions;

        // A node that joins a cluster is a newcomer until it has heard from all members.
        let stops_being_newcomer = metadata.is_newcomer && has_heard_all_members;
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

    /// Returns true if the disk queue has room for another log record.
    pub const fn accepts_record(&self) -> bool {
        self.last_record_sent_to_disk - self.last_durable_record < RECORDS_IN_FLIGHT_MAX
    }

    /// Saves a record (a batch of the CRDT replica's changes) to disk, normally by appending it to
    /// the log.
    pub fn save_record(&mut self, record_number: u64, record: Bytes, replica: &Replica) {
        self.last_record_sent_to_disk = record_number;

        // A record holds changes that the replica has already applied, so a snapshot of the replica
        // contains them too. We save a snapshot instead if the record is too large for the log, or
        // so large that appending it would trigger a snapshot anyway.
        let record_bytes = record.len() as u64;
        let is_too_large_for_log = record_bytes >= CRDT_RECORD_BYTES_MAX;
        let would_trigger_snapshot = record_bytes >= self.snapshot_threshold();
        if is_too_large_for_log || would_trigger_snapshot {
            self.replace_log_with_snapshot(replica);
            return;
        }

        // Otherwise, append the record to the log.
        let index = self.log_base_index + record_number;
        self.log_bytes += record_bytes;
        self.disk_task.send(DiskCommand::AppendRecord(log_entry(index, replica, record)));
    }

    fn replace_log_with_snapshot(&mut self, replica: &Replica) {
        // Remember how much of the log the snapshot replaces, to subtract it once it is saved.
        self.log_bytes_at_snapshot_start = Some(self.log_bytes);
        self.disk_task.send(DiskCommand::ReplaceLog(self.copy_for_snapshot(replica)));
    }

    /// Records that the log is on disk up to `last_index`.
    ///
    /// Each log entry holds a numbered batch of changes, called a record. Returns the sequence
    /// number of the record at `last_index`.
    pub const fn handle_records_saved(&mut self, last_index: u64) -> u64 {
        self.last_durable_record = last_index - self.log_base_index;
        self.last_durable_record
    }

    /// Starts to save a snapshot if the log has become large.
    pub fn save_snapshot_if_due(&mut self, replica: &Replica) {
        let is_saving = self.log_bytes_at_snapshot_start.is_some();
        if !is_saving && self.log_bytes >= self.snapshot_threshold() {
            self.log_bytes_at_snapshot_start = Some(self.log_bytes);
            self.disk_task.send(DiskCommand::SaveSnapshot(self.copy_for_snapshot(replica)));
        }
    }

    /// Updates the tracked sizes of the snapshot and the log, after a new snapshot has been saved.
    ///
    /// The log now contains only the changes that were added while the snapshot was being saved.
    pub fn handle_snapshot_saved(&mut self, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes -= self.log_bytes_at_snapshot_start.take().unwrap_or(0);
    }

    /// Returns the size that the log must reach before a snapshot replaces it, in bytes.
    ///
    /// The threshold grows with the data, so that the node does not write large snapshots all the
    /// time.
    fn snapshot_threshold(&self) -> u64 {
        self.snapshot_threshold_bytes_min.max(self.snapshot_bytes / 2)
    }

    fn copy_for_snapshot(&self, replica: &Replica) -> Box<SnapshotSource> {
        Box::new(SnapshotSource { replica: replica.clone(), log_base_index: self.log_base_index })
    }

    fn save_metadata(&self) {
        self.disk_task.send(DiskCommand::SaveMetadata(self.newest_metadata.clone()));
    }
}

/// Creates a CRDT replica without any data.
pub(super) fn begin_empty_replica(options: StartOptions) -> Replica {
    // A replica gets a new incarnation number each time it loses data. The previous number only
    // matters for reusing saved state, and we have none.
    const NO_PREVIOUS_INCARNATION: Incarnation = Incarnation(0);
    Replica::begin(options, None, NO_PREVIOUS_INCARNATION)
}

/// Creates a CRDT replica from the state that survived a disk failure. Some writes may be missing.
fn begin_replica_with_salvaged_state(options: StartOptions, state: SavedState) -> Replica {
    // Each time a replica may have lost data, it begins a new life, called an incarnation. It only
    // reuses state from its previous incarnation, and our disk never holds any older state.
    let previous_incarnation = state.author().incarnation;
    Replica::begin(options, Some(state), previous_incarnation)
}

const fn is_list_of_existing_cluster(member_list: &MemberList) -> bool {
    // A list's epoch is the index of its Raft log entry, and the first entry creates the cluster.
    member_list.epoch > FIRST_INDEX
}
