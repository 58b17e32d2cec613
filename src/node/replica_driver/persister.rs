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
use super::replica_metadata::{RecoveredLog, ReplicaMetadata};
use crate::clock::UnixMillis;
use crate::crdt::{Incarnation, MemberList, Replica, SavedState, StartOptions};
use crate::limits::CRDT_RECORD_BYTES_MAX;
use crate::node::namespace_settings::PackedSetting;
use crate::raft::FIRST_INDEX;

/// Maximum number of log records that may be waiting for the disk.
///
/// At this limit, further changes of the replica accumulate in one larger record.
const RECORDS_IN_FLIGHT_MAX: u64 = 2;

/// Placeholder incarnation (generation number) for a replica that starts with no saved data.
pub(super) const NO_PREVIOUS_INCARNATION: Incarnation = Incarnation(0);

/// Sends changes of the CRDT replicas to the disk task, and keeps track of what is durable.
pub(super) struct Persister {
    pub disk_task: DiskTask,
    /// Metadata of the replicas that is on disk.
    pub durable_metadata: ReplicaMetadata,
    /// Newest metadata of the replicas. It was sent to the disk task, and may not be durable yet.
    newest_metadata: ReplicaMetadata,
    /// Replica state that was read from disk at startup. None once the replica has taken it over.
    recovered: Option<RecoveredLog>,
    /// CRDT replica that cannot start until its new log file has been written to disk.
    starting_replica: Option<Replica>,
    /// Generation number of the on-disk CRDT replica. It grows whenever the replica may have lost data.
    incarnation: u64,
    /// Offset between the numbers of the replica's change records and their indexes in the on-disk log.
    log_base_index: u64,
    /// Number of the last record that was sent to the disk task.
    last_record_sent_to_disk: u64,
    /// Number of the last record that is durable.
    last_durable_record: u64,
    /// Size of the last snapshot, in bytes.
    snapshot_bytes: u64,
    /// Size of the log records written since the last snapshot, in bytes.
    log_bytes: u64,
    /// Number of log bytes that the snapshot being saved will replace. None if no snapshot is being saved.
    log_bytes_being_compacted: Option<u64>,
    /// Size in bytes that the log must reach before a snapshot replaces it.
    snapshot_threshold_bytes_min: u64,
}

impl Persister {
    pub fn new(
        disk_task: DiskTask,
        metadata: ReplicaMetadata,
        recovered: RecoveredLog,
        snapshot_threshold_bytes_min: u64,
    ) -> Self {
        Self {
            disk_task,
            // The metadata was just read from the disk, so the newest is durable.
            newest_metadata: metadata.clone(),
            durable_metadata: metadata,

            // The log consists of numbered records. `start_replica` sets the position in it.
            incarnation: 0,
            log_base_index: 0,
            last_record_sent_to_disk: 0,
            last_durable_record: 0,

            // These sizes determine when a new snapshot replaces the log.
            snapshot_bytes: recovered.snapshot_bytes,
            log_bytes: recovered.record_bytes,
            log_bytes_being_compacted: None,
            snapshot_threshold_bytes_min,
            recovered: Some(recovered),
            starting_replica: None,
        }
    }

    /// Starts the on-disk CRDT replica, and returns it if it can continue its existing log.
    ///
    /// Returns None if the replica needs a new log first. [`Persister::handle_log_started`] then
    /// returns the replica.
    pub fn start_replica(&mut self, options: StartOptions) -> Option<Replica> {
        let recovered = self.recovered.take().expect("the replica starts once");
        let RecoveredLog { saved_state, last_index, .. } = recovered;
        match saved_state {
            Some(saved_state) if !self.durable_metadata.has_disk_failed => {
                Some(self.resume_log(options, saved_state, last_index))
            }
            // The directory is new, or a disk failure may have left the log incomplete.
            saved_state => {
                self.start_new_log(options, saved_state, last_index);
                // The replica is usable only when `handle_log_started` reports the new log on disk.
                None
            }
        }
    }

    /// Restores the replica from an intact log, and continues that log.
    fn resume_log(
        &mut self,
        options: StartOptions,
        saved_state: SavedState,
        last_index: u64,
    ) -> Replica {
        // Each log entry holds one record of changes. Record numbers restart with each new log, but
        // log indexes never do, so the two differ by a constant. Derive it from the last entry.
        let last_record = saved_state.last_record_number();
        self.log_base_index = last_index - last_record;
        self.last_record_sent_to_disk = last_record;
        self.last_durable_record = last_record;
        self.incarnation = saved_state.author().incarnation.0;
        Replica::resume(options, saved_state)
    }

    /// Starts a new log, beginning with a snapshot, for a replica that is new or may have lost data.
    fn start_new_log(
        &mut self,
        options: StartOptions,
        saved_state: Option<SavedState>,
        old_last_index: u64,
    ) {
        // The snapshot takes the first index after the old log, and the new records follow it.
        self.log_base_index = old_last_index + 1;

        // The replica may have lost data, so it becomes a new incarnation. The node's restart
        // counter serves as the number of that incarnation.
        let restart_counter = options.number;
        self.incarnation = restart_counter;
        let previous_incarnation = match &saved_state {
            Some(saved_state) => saved_state.author().incarnation,
            None => NO_PREVIOUS_INCARNATION,
        };
        let replica = Replica::begin(options, saved_state, previous_incarnation);

        // The replica cannot be used until the snapshot is on disk.
        self.disk_task.send(DiskCommand::StartLog(self.snapshot_source(&replica)));
        self.starting_replica = Some(replica);
    }

    /// Records that a new log is on disk, and returns the replica that was waiting for this log.
    ///
    /// `snapshot_bytes` is the size of the snapshot with which the log begins.
    pub fn handle_log_started(&mut self, snapshot_bytes: u64) -> Replica {
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes = 0;

        // The new log replaces any log that a disk failure has damaged.
        self.clear_disk_failure_flag();

        let mut replica = self.starting_replica.take().expect("a replica waits for its new log");

        // Timestamps of writes stay below a limit that is saved on disk, so a restart reuses none.
        // Give the replica the current limit, which may have risen while the replica was waiting.
        let timestamp_limit = self.durable_metadata.reserved_until;
        replica.reserve(timestamp_limit);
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
    pub fn durable_member_list(&self) -> Option<&MemberList> {
        let list = &self.durable_metadata.member_list;
        // The empty initial list has epoch 0.
        (list.epoch > 0).then_some(list)
    }

    /// Saves a member list if it is newer than the last one.
    ///
    /// A node that joins an existing cluster becomes a *newcomer*: it follows the other members in
    /// deciding which namespaces are durable.
    pub fn save_member_list(&mut self, member_list: &MemberList) {
        let is_newer = member_list.epoch > self.newest_metadata.member_list.epoch;
        if !is_newer {
            return;
        }

        // A list's epoch is the index of its Raft log entry. The first entry creates the cluster.
        let is_bootstrap_list = member_list.epoch <= FIRST_INDEX;
        let is_joining_existing_cluster = !self.has_ever_been_member() && !is_bootstrap_list;
        if is_joining_existing_cluster {
            self.newest_metadata.is_newcomer = true;
        }
        self.newest_metadata.member_list = member_list.clone();
        self.save_metadata();
    }

    /// Returns the saved durability (durable or volatile) of each CRDT namespace.
    pub const fn durability_decisions(&self) -> &BTreeSet<PackedSetting> {
        &self.newest_metadata.durability_decisions
    }

    /// Returns true if this node has joined an existing cluster, and has not yet received every
    /// member's namespace settings.
    pub const fn is_newcomer(&self) -> bool {
        self.newest_metadata.is_newcomer
    }

    /// Saves which CRDT namespaces are stored on disk and which only in memory, if that has changed.
    ///
    /// Once the settings of all members have arrived, also records that this node is no longer new.
    pub fn save_durability_decisions(
        &mut self,
        decisions: BTreeSet<PackedSetting>,
        has_heard_all_members: bool,
    ) {
        // A node that is new to the cluster follows the other members in deciding which namespaces
        // are durable. It stops being a newcomer once it has heard the settings of all members.
        let is_newcomer = self.is_newcomer() && !has_heard_all_members;
        let metadata = &mut self.newest_metadata;
        if decisions == metadata.durability_decisions && is_newcomer == metadata.is_newcomer {
            return;
        }
        metadata.durability_decisions = decisions;
        metadata.is_newcomer = is_newcomer;
        self.save_metadata();
    }

    /// Reserves timestamps up to `limit` for future writes, by saving the limit to disk.
    ///
    /// A restarted node continues at the saved limit, so no timestamp is used twice.
    pub fn raise_timestamp_limit(&mut self, limit: UnixMillis) {
        let metadata = &mut self.newest_metadata;
        metadata.reserved_until = metadata.reserved_until.max(limit);
        self.save_metadata();
    }

    /// Releases reserved but unused timestamps at shutdown, by lowering the limit that is saved on disk.
    ///
    /// `limit` must be later than every timestamp used so far.
    pub fn lower_timestamp_limit(&mut self, limit: UnixMillis) {
        if limit < self.newest_metadata.reserved_until {
            self.newest_metadata.reserved_until = limit;
            self.save_metadata();
        }
    }

    /// Returns true while a changed upper limit for write timestamps is being saved to disk.
    pub fn is_saving_timestamp_limit(&self) -> bool {
        self.newest_metadata.reserved_until != self.durable_metadata.reserved_until
    }

    /// Returns true if another log record may be queued for the disk, because few enough are in flight.
    pub const fn accepts_record(&self) -> bool {
        self.last_record_sent_to_disk - self.last_durable_record < RECORDS_IN_FLIGHT_MAX
    }

    /// Appends a record of changes to the log, or saves a snapshot instead if the record is very
    /// large.
    pub fn save_record(&mut self, record_number: u64, bytes: Bytes, replica: &Replica) {
        self.last_record_sent_to_disk = record_number;

        // A very large record would trigger a snapshot anyway, so save only the snapshot.
        let record_bytes = bytes.len() as u64;
        let is_very_large = record_bytes >= self.snapshot_threshold().min(CRDT_RECORD_BYTES_MAX);
        if is_very_large {
            // Remember how much of the log the snapshot replaces, to subtract it once it is saved.
            self.log_bytes_being_compacted = Some(self.log_bytes);
            self.disk_task.send(DiskCommand::ReplaceLog(self.snapshot_source(replica)));
            return;
        }

        let index = self.log_base_index + record_number;
        self.log_bytes += record_bytes;
        self.disk_task.send(DiskCommand::AppendRecord(log_entry(index, self.incarnation, bytes)));
    }

    /// Notes that the log is on disk up to `last_index`. Returns the number of the last saved change record.
    pub const fn handle_records_saved(&mut self, last_index: u64) -> u64 {
        self.last_durable_record = last_index - self.log_base_index;
        self.last_durable_record
    }

    /// Starts to save a snapshot if the log has become large.
    pub fn save_snapshot_if_due(&mut self, replica: &Replica) {
        let is_saving = self.log_bytes_being_compacted.is_some();
        if !is_saving && self.log_bytes >= self.snapshot_threshold() {
            self.log_bytes_being_compacted = Some(self.log_bytes);
            self.disk_task.send(DiskCommand::SaveSnapshot(self.snapshot_source(replica)));
        }
    }

    /// Handles the report that a snapshot of the durable replica is on disk.
    ///
    /// The log now contains only the records that were added while the snapshot was being saved.
    pub fn handle_snapshot_saved(&mut self, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes -= self.log_bytes_being_compacted.take().unwrap_or(0);
    }

    /// Returns the size that the log must reach before a snapshot replaces it, in bytes.
    ///
    /// The threshold grows with the data, so that the node does not write large snapshots all the
    /// time.
    fn snapshot_threshold(&self) -> u64 {
        self.snapshot_threshold_bytes_min.max(self.snapshot_bytes / 2)
    }

    fn snapshot_source(&self, replica: &Replica) -> Box<SnapshotSource> {
        Box::new(SnapshotSource { replica: replica.clone(), log_base_index: self.log_base_index })
    }

    fn save_metadata(&self) {
        self.disk_task.send(DiskCommand::SaveMetadata(self.newest_metadata.clone()));
    }
}
