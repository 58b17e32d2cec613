//! Decides what the disk task saves for the CRDT replicas, and keeps track of what is durable.
//!
//! The metadata is saved whenever it changes. Changes of the durable replica are saved as records
//! in a log. When the log has become large, a snapshot of the replica replaces it.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::disk::{DiskTask, ReplicaCopy, Work};
use super::replica_metadata::{RecoveredLog, ReplicaMetadata};
use crate::clock::UnixMillis;
use crate::crdt::{Incarnation, MemberList, Replica, StartOptions};
use crate::limits::CRDT_RECORD_BYTES_MAX;
use crate::raft::FIRST_INDEX;

/// Maximum number of records that the disk task writes at the same time. While it is busy, further
/// changes of the replica are collected in one larger record.
const RECORDS_MAX: u64 = 2;

/// Sends changes of the CRDT replicas to the disk task, and keeps track of what is durable.
pub(super) struct Persister {
    pub disk: DiskTask,
    /// Metadata of the replicas that is on disk.
    pub durable_metadata: ReplicaMetadata,
    /// Newest metadata of the replicas. It was sent to the disk task, and may not be durable yet.
    newest_metadata: ReplicaMetadata,
    /// Saved state of the durable replica. None once the replica has started.
    recovered: Option<RecoveredLog>,
    /// Durable replica that may have lost data, until its new log is durable.
    starting_replica: Option<Replica>,
    /// Incarnation of the durable replica: the number of the last start at which it may have lost
    /// data. Each log entry contains it.
    incarnation: u64,
    /// Log index of each record, minus the number that the replica gives to the record.
    ///
    /// The replica numbers its records from 1 again when it starts a new log. The log indexes
    /// continue after the old log, so that no index ever stands for two records.
    index_offset: u64,
    /// Number of the last record that was sent to the disk task.
    last_sent_record: u64,
    /// Number of the last record that is durable.
    last_durable_record: u64,
    /// Size of the last snapshot.
    snapshot_bytes: u64,
    /// Size of the records that no snapshot has replaced yet.
    log_bytes: u64,
    /// Size of the records that a snapshot will replace when it is durable. None if no snapshot is
    /// being saved.
    log_bytes_at_snapshot: Option<u64>,
    /// Minimum size of the records before a snapshot replaces them.
    min_log_bytes: u64,
}

impl Persister {
    pub fn new(
        disk: DiskTask,
        metadata: ReplicaMetadata,
        recovered: RecoveredLog,
        min_log_bytes: u64,
    ) -> Self {
        Self {
            disk,
            // The metadata was just read from the disk, so the newest is durable.
            newest_metadata: metadata.clone(),
            durable_metadata: metadata,

            // The durable replica starts when the node is a member of a cluster. `start` then sets
            // these numbers, which describe its log.
            incarnation: 0,
            index_offset: 0,
            last_sent_record: 0,
            last_durable_record: 0,

            // A snapshot replaces the records when they have become large.
            snapshot_bytes: recovered.snapshot_bytes,
            log_bytes: recovered.record_bytes,
            log_bytes_at_snapshot: None,
            min_log_bytes,
            recovered: Some(recovered),
            starting_replica: None,
        }
    }

    /// Starts the durable replica from its saved state.
    ///
    /// Returns None if some data may be missing, which the replica must get from other members.
    /// [`Persister::handle_log_started`] then returns the replica when its new log is durable.
    pub fn start(&mut self, start: StartOptions) -> Option<Replica> {
        let recovered = self.recovered.take().expect("the replica starts once");
        let RecoveredLog { saved_state, last_index, .. } = recovered;

        // The replica saves its changes as records in a log on disk, and numbers them itself. The
        // log index of a record is its number plus `index_offset`. The incarnation of a replica is
        // the number of the last start at which it may have lost data.
        match saved_state {
            // The disk has all data of the replica, so the replica continues its log.
            Some(saved_state) if !self.durable_metadata.has_disk_failed => {
                let last_record = saved_state.record();
                self.index_offset = last_index - last_record;
                self.incarnation = saved_state.author().incarnation.0;
                self.last_sent_record = last_record;
                self.last_durable_record = last_record;
                Some(Replica::resume(start, saved_state))
            }
            // The directory is new, or records may be missing after a disk failure. The replica
            // starts a new log, and numbers its records from 1 again. The log indexes do not: they
            // continue after the old log, so that no index ever stands for two records.
            saved_state => {
                self.index_offset = last_index + 1;
                self.incarnation = start.number;
                let previous = saved_state.as_ref().map(|saved| saved.author().incarnation);
                let previous = previous.unwrap_or(Incarnation(0));
                let replica = Replica::begin(start, saved_state, previous);
                self.send(Work::StartLog(self.copy_of(&replica)));

                // The replica cannot be used until its new log is on disk.
                self.starting_replica = Some(replica);
                None
            }
        }
    }

    /// Handles the report that a new log of the durable replica is on disk. Returns the replica,
    /// which can be used from now on.
    ///
    /// A replica that may have lost data starts such a log. `snapshot_bytes` is the size of the
    /// snapshot with which the log begins.
    pub fn handle_log_started(&mut self, snapshot_bytes: u64) -> Replica {
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes = 0;

        // After a disk failure, changes may be missing in the log, so the next start does not rely
        // on it. This new log is complete, so the failure no longer matters.
        if self.newest_metadata.has_disk_failed {
            self.newest_metadata.has_disk_failed = false;
            self.save_metadata();
        }

        // The replica can now execute writes. They get only timestamps that are reserved on disk,
        // so that none repeats after a restart.
        let replica = self.starting_replica.take();
        let mut replica = replica.expect("a replica waits for its new log");
        replica.reserve(self.durable_metadata.reserved_until);
        replica
    }

    /// Returns true if this node has ever been in a member list.
    pub const fn was_member(&self) -> bool {
        self.newest_metadata.member_list.epoch > 0
    }

    /// Saves a member list if it is newer than the last one.
    pub fn save_member_list(&mut self, member_list: &MemberList) {
        let is_newer = member_list.epoch > self.newest_metadata.member_list.epoch;
        if !is_newer {
            return;
        }

        // The epoch of a list is the index of the Raft log entry that has changed the members. The
        // first entry contains the nodes that have created the cluster. A node that was added later
        // is a newcomer. It follows the settings of the others, because they may already have data.
        let is_list_of_founders = member_list.epoch <= FIRST_INDEX;
        if !self.was_member() && !is_list_of_founders {
            self.newest_metadata.is_newcomer = true;
        }
        self.newest_metadata.member_list = member_list.clone();
        self.save_metadata();
    }

    /// Returns this node's decisions whether each CRDT namespace is durable or volatile.
    ///
    /// Each number contains the hash of a namespace's name, and 1 in the lowest bit if the
    /// namespace is durable.
    pub const fn durability_decisions(&self) -> &BTreeSet<u64> {
        &self.newest_metadata.durability_decisions
    }

    /// Returns true if this node was added to an existing cluster and has not received the
    /// configurations of all members since.
    pub const fn is_newcomer(&self) -> bool {
        self.newest_metadata.is_newcomer
    }

    /// Saves this node's decisions whether each CRDT namespace is durable or volatile, if they have
    /// changed.
    ///
    /// `knows_all_members` is true if the node has received the configurations of all members.
    pub fn save_durability_decisions(&mut self, decisions: BTreeSet<u64>, knows_all_members: bool) {
        let is_newcomer = self.is_newcomer() && !knows_all_members;
        let metadata = &mut self.newest_metadata;
        if decisions == metadata.durability_decisions && is_newcomer == metadata.is_newcomer {
            return;
        }
        metadata.durability_decisions = decisions;
        metadata.is_newcomer = is_newcomer;
        self.save_metadata();
    }

    /// Reserves all timestamps before `end` for writes of this node, and saves this.
    ///
    /// After a restart, the clock continues at `end`, so no two writes get the same timestamp.
    pub fn reserve_timestamps(&mut self, end: UnixMillis) {
        let metadata = &mut self.newest_metadata;
        metadata.reserved_until = metadata.reserved_until.max(end);
        self.save_metadata();
    }

    /// Gives up the reserved timestamps from `first_unused` on when the node stops. No write may
    /// have got one of them.
    ///
    /// After a restart, writes get only timestamps later than all reserved ones. If unused ones
    /// stayed reserved, these timestamps would be in the future after a quick restart.
    pub fn release_timestamps(&mut self, first_unused: UnixMillis) {
        if first_unused < self.newest_metadata.reserved_until {
            self.newest_metadata.reserved_until = first_unused;
            self.save_metadata();
        }
    }

    /// Returns true while the disk task saves which timestamps are reserved for writes.
    pub fn is_saving_reservation(&self) -> bool {
        self.newest_metadata.reserved_until != self.durable_metadata.reserved_until
    }

    /// Returns true if the disk task has room for another record.
    pub const fn accepts_record(&self) -> bool {
        self.last_sent_record - self.last_durable_record < RECORDS_MAX
    }

    /// Saves the latest change of the durable replica, in most cases as a record in the log.
    ///
    /// `number` and `bytes` are the number and the content of the record.
    pub fn save_record(&mut self, number: u64, bytes: Bytes, replica: &Replica) {
        self.last_sent_record = number;

        // A record is large after the replica has received all data of another member. A snapshot
        // would soon replace it, so save only the snapshot. It also replaces the records that are
        // already in the log.
        let record_bytes = bytes.len() as u64;
        if record_bytes >= self.snapshot_threshold().min(CRDT_RECORD_BYTES_MAX) {
            self.log_bytes_at_snapshot = Some(self.log_bytes);
            self.send(Work::ReplaceLog(self.copy_of(replica)));
            return;
        }

        // The replica numbers its records from 1 in each new log, but log indexes never repeat.
        let index = self.index_offset + number;
        self.log_bytes += record_bytes;
        self.send(Work::AppendRecord { index, incarnation: self.incarnation, bytes });
    }

    /// Handles the report that the log is durable up to an index. Returns the number that the
    /// replica has given to the last durable record.
    pub const fn handle_records_saved(&mut self, last_index: u64) -> u64 {
        self.last_durable_record = last_index - self.index_offset;
        self.last_durable_record
    }

    /// Starts to save a snapshot if the log has become large.
    pub fn save_snapshot_if_due(&mut self, replica: &Replica) {
        let is_saving = self.log_bytes_at_snapshot.is_some();
        if !is_saving && self.log_bytes >= self.snapshot_threshold() {
            self.log_bytes_at_snapshot = Some(self.log_bytes);
            self.send(Work::SaveSnapshot(self.copy_of(replica)));
        }
    }

    /// Handles the report that a snapshot of the durable replica is on disk.
    ///
    /// The log now contains only the records that were added while the snapshot was being saved.
    pub fn handle_snapshot_saved(&mut self, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        self.log_bytes -= self.log_bytes_at_snapshot.take().unwrap_or(0);
    }

    /// Returns the size that the log must reach before a snapshot replaces it, in bytes.
    ///
    /// The threshold grows with the data, so that the node does not write large snapshots all the
    /// time.
    fn snapshot_threshold(&self) -> u64 {
        self.min_log_bytes.max(self.snapshot_bytes / 2)
    }

    fn copy_of(&self, replica: &Replica) -> Box<ReplicaCopy> {
        Box::new(ReplicaCopy { replica: replica.clone(), index_offset: self.index_offset })
    }

    fn save_metadata(&self) {
        self.send(Work::SaveMetadata(self.newest_metadata.clone()));
    }

    fn send(&self, work: Work) {
        // If the disk task has ended, the owner learns it from the closed event queue.
        _ = self.disk.work.send(work);
    }
}
