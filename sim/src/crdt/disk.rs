//! Disk operations of a simulated CRDT node: write, sync and save a snapshot.
//!
//! The node saves its metadata first and then all waiting records in one batch. New records wait
//! while a batch is being written and synced. An operation may fail, find the disk full, or be
//! interrupted by a power failure.
//!
//! After a failed operation, the node either ends or continues without its durable replica. In both
//! cases, it tries to record the failure on the disk. The next start then uses the remaining data
//! only to begin a new *incarnation* of the replica, which fetches missing data from the others.

use bytes::Bytes;
use plimsoll::crdt::Replica;
use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::{Batch, SnapshotMeta, Storage, StorageError, StoredEntry};

use super::host::{DiskQueue, ReplicaMetadata, UnsyncedRecords};
use super::{CrdtWorld, Event, SPACES};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::faults::{Fault, FaultKind};
use crate::invariants::Violation;
use crate::trace::EventKind;
use crate::world::{
    DOWN_MIN_MS, HashedEvent, SNAPSHOT_FAULT_FACTOR, SNAPSHOT_OPERATIONS, set_fault, write_delay_us,
};

impl CrdtWorld {
    /// Adds a later limit for timestamps to the metadata that will be saved, if the node needs one.
    ///
    /// The node uses only timestamps below a limit on its disk, so that a restarted node never uses
    /// one twice.
    pub(super) fn queue_reservation(&mut self, index: u8) {
        // A simulated node requests a later limit when its clock has nearly reached the current
        // one.
        let now = self.read_clock(index);
        let host = &mut self.hosts[usize::from(index)];
        let Some(node) = &host.node else { return };
        let Some(until) = node.wanted_reservation(now) else { return };
        let metadata = host.disk_queue.metadata.get_or_insert_with(|| host.metadata.clone());
        metadata.timestamp_limit = metadata.timestamp_limit.max(until);
        self.latest_reservation = self.latest_reservation.max(until);
    }

    /// Schedules the next write if data is waiting and the disk is idle.
    pub(super) fn schedule_disk_write(&mut self, index: u8) {
        // The disk of a simulated node performs one operation at a time. Data that waits meanwhile
        // forms the next batch.
        let host = &mut self.hosts[usize::from(index)];
        let queue = &mut host.disk_queue;
        let has_data = queue.metadata.is_some() || !queue.records.is_empty();
        if queue.is_busy || queue.has_failed || !has_data || host.node.is_none() {
            return;
        }
        queue.is_busy = true;
        let write = Event::DiskWrite { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + write_delay_us(host.disk_delay_us), write);
    }

    /// Writes the waiting metadata, or else all waiting records as one batch.
    pub(super) fn disk_write(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node writes to its disk. If a fault has paused the node, the write waits.
        let host = &self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::DiskWrite { host: index, generation });
            return Ok(());
        }

        // The fault and the duration of a disk operation depend only on its number.
        let subject = self.run.next_disk_operation(index);
        let fault = self.run.draw_disk_fault(index, subject, USUAL_FAULT_FACTOR);
        let host = &mut self.hosts[usize::from(index)];
        // A node whose disk has failed has no storage any more.
        let Some(storage) = host.storage.as_mut() else { return Ok(()) };
        if let Some(fault) = fault {
            set_fault(storage.disk_mut(), fault);
        }
        match host.disk_queue.metadata.take() {
            Some(metadata) => self.save_metadata(index, metadata, fault),
            None => self.write_records(index, subject, fault),
        }
    }

    /// Saves the metadata of a node, and passes the new values to the node.
    fn save_metadata(
        &mut self,
        index: u8,
        metadata: ReplicaMetadata,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // A simulated node saves its metadata: the newest list of members, and a time limit. The
        // node uses only timestamps below this limit.
        let host = &mut self.hosts[usize::from(index)];
        host.disk_queue.is_busy = false;
        let storage = host.storage.as_mut().expect("the disk was just used");
        if let Err(why) = storage.save_identity(&metadata.encode()) {
            return self.handle_storage_error(index, &why, fault);
        }

        // A node must ignore messages that were sent before a change of the member list. To test
        // that, faults hold back some messages to each node. Some of them are delivered now.
        let old_metadata = std::mem::replace(&mut host.metadata, metadata.clone());
        if old_metadata.member_list != metadata.member_list {
            self.run.coverage.mark(Mark::ListTaken);
            let n = u32::try_from(metadata.member_list.epoch).expect("few changes");
            let seed = self.run.rng_for(Subject::Joint { n }).next();
            self.deliver_held_messages(index, seed ^ u64::from(index));
        }

        // The node may use the new values only now, because a crash can no longer undo them.
        let event = EventKind::Detail("has saved its clock range and member list");
        self.run.record_and_hash(Some(index), event, metadata.timestamp_limit.0);
        self.call_node(index, |node, now| {
            node.reserve(metadata.timestamp_limit);
            node.set_list(&metadata.member_list, now);
        })?;
        SPACES.into_iter().try_for_each(|space| self.check_known_to_all(index, space))
    }

    /// Writes all waiting records of the durable replica as log entries, and schedules their sync.
    fn write_records(
        &mut self,
        index: u8,
        subject: Subject,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // A simulated node saves the newest changes of its durable replica. Each record contains
        // some of them, and has a number.
        let host = &mut self.hosts[usize::from(index)];
        let records = std::mem::take(&mut host.disk_queue.records);
        let Some(last) = records.back().map(|(number, _)| *number) else {
            host.disk_queue.is_busy = false;
            return Ok(());
        };

        // The storage was made for Raft, so each record becomes a log entry with a term and an
        // index. A replica that has lost data starts again as a new *incarnation*, with a greater
        // number, and counts its records from the beginning. The incarnation therefore serves as
        // the term, and the index at which it began is added to the number of each record.
        let replica = host.replica(ReplicaKind::Durable);
        let term = replica.map_or(0, |replica| replica.author().incarnation.0);
        let base_index = host.base_index;
        let mut entries = Vec::with_capacity(records.len());
        for (number, data) in records {
            host.disk_queue.record_bytes += data.len() as u64;
            entries.push(StoredEntry {
                index: base_index + number,
                term,
                kind: 0,
                context: Bytes::new(),
                data,
            });
        }
        let storage = host.storage.as_mut().expect("the disk was just used");
        if let Err(why) = storage.write(&Batch { entries, ..Batch::default() }) {
            return self.handle_storage_error(index, &why, fault);
        }

        host.disk_queue.unsynced = Some(UnsyncedRecords { last, fault });
        let sync = Event::DiskSync { host: index, generation: host.generation };
        let duration_us = host.disk_delay_us + self.run.disk_duration_us(subject);
        self.queue.push(self.run.now_us + duration_us, sync);
        let event = EventKind::Write { number: last, last: base_index + last };
        self.run.record_and_hash(Some(index), event, last);
        Ok(())
    }

    /// Syncs the written records and reports them to the node as durable.
    pub(super) fn disk_sync(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node syncs its disk, so that a power failure can no longer undo its writes.
        // If a fault has paused the node, the sync waits.
        let host = &mut self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::DiskSync { host: index, generation });
            return Ok(());
        }

        // After the sync, the storage prepares the next log file.
        let Some(storage) = host.storage.as_mut() else { return Ok(()) };
        let Some(unsynced) = host.disk_queue.unsynced.take() else { return Ok(()) };
        if let Err(why) = storage.sync().and_then(|()| storage.make_spare()) {
            return self.handle_storage_error(index, &why, unsynced.fault);
        }
        host.disk_queue.is_busy = false;

        // The replica now shows the writes in these records, and their clients get responses.
        let number = unsynced.last;
        self.run.record_and_hash(Some(index), EventKind::Sync { number }, number);
        self.call_node(index, |node, now| node.handle_durable(number, now))?;
        self.acknowledge_durable_writes(index, number)?;
        self.schedule_snapshot_if_due(index);
        Ok(())
    }

    /// Schedules a snapshot of the durable replica if its records have become too large.
    fn schedule_snapshot_if_due(&mut self, index: u8) {
        // A simulated node saves each change of its data as a record. A snapshot replaces all
        // records before it, which would otherwise fill the disk.
        let host = &mut self.hosts[usize::from(index)];
        let is_due = host.disk_queue.record_bytes > self.run.plan.record_bytes_max;
        if !is_due || host.disk_queue.has_scheduled_snapshot {
            return;
        }
        host.disk_queue.has_scheduled_snapshot = true;
        let duration_us = SNAPSHOT_OPERATIONS * self.run.plan.disk_us_max + host.disk_delay_us;
        let save = Event::SaveSnapshot { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + duration_us, save);
    }

    /// Saves a snapshot of the durable replica, which replaces its records.
    pub(super) fn save_snapshot(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node saves a snapshot of its durable replica, which replaces the records of
        // earlier changes. If a fault has paused the node, the snapshot waits.
        let host = &self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::SaveSnapshot { host: index, generation });
            return Ok(());
        }

        // The fault of a disk operation depends only on its number. Snapshots are rare, so their
        // faults are more frequent than those of other operations.
        let subject = self.run.next_disk_operation(index);
        let fault = self.run.draw_disk_fault(index, subject, SNAPSHOT_FAULT_FACTOR);
        let host = &mut self.hosts[usize::from(index)];
        // A node whose disk has failed has neither a storage nor a durable replica any more.
        let Some(storage) = host.storage.as_mut() else { return Ok(()) };
        let node = host.node.as_ref().expect("the process runs");
        let Some(replica) = node.replica(ReplicaKind::Durable) else { return Ok(()) };
        if let Some(fault) = fault {
            set_fault(storage.disk_mut(), fault);
        }
        let (meta, bytes) = encode_snapshot(replica, host.base_index);
        let saved = storage.save_snapshot(meta, &bytes).and_then(|()| storage.compact(meta.index));
        if let Err(why) = saved {
            return self.handle_storage_error(index, &why, fault);
        }

        host.disk_queue.has_scheduled_snapshot = false;
        host.disk_queue.record_bytes = 0;
        // A later fault can restore this copy, like an operator with an old backup.
        if self.run.rng_for(subject).chance(BACKUPS_PER_MILLION) {
            host.old_snapshot = Some(bytes);
        }
        self.run.coverage.mark(Mark::SnapshotTaken);
        let event = EventKind::Snapshot { index: meta.index };
        self.run.record_and_hash(Some(index), event, meta.index);
        Ok(())
    }

    /// Handles a storage failure.
    ///
    /// Either the power fails during the operation, or the process ends, or the node continues for
    /// a while without its durable replica.
    fn handle_storage_error(
        &mut self,
        index: u8,
        why: &StorageError,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // The disk of a simulated node is full, or a fault has made an operation fail.
        let is_disk_full = matches!(why, StorageError::Full(_));
        self.hosts[usize::from(index)].is_disk_full |= is_disk_full;

        // If the disk has failed while the power is on, it may lack data that the replica has sent
        // to others. The next start must know that.
        let is_power_failure = fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite);
        if !is_power_failure {
            self.run.coverage.mark(Mark::StorageStopped);
            self.record_disk_failure(index);
        }

        // A node without a power failure either ends, or serves only its volatile replica for a
        // while. The crash seed decides that, and which unsynced data survives.
        let crash_seed = fault.map_or(0, |fault| fault.set);
        let down_ms = fault.map_or(0, |fault| fault.for_ms).max(DOWN_MIN_MS);
        let is_end_drawn = crash_seed & 1 == 1;
        let ends_process = is_power_failure || self.run.is_healed || is_end_drawn;
        if ends_process {
            self.crash(index, crash_seed, Some(down_ms * 1_000));
            return Ok(());
        }
        self.stop_durable_replica(index, crash_seed, down_ms * 1_000)
    }

    /// Closes the storage of a node, and records on the disk that it has failed.
    fn record_disk_failure(&mut self, index: u8) {
        // The disk of a simulated node has failed, so some data may be missing. The node must know
        // that at its next start, to fetch the data from other members.
        let options = self.run.plan.storage_options();
        let host = &mut self.hosts[usize::from(index)];
        let Some(storage) = host.storage.take() else { return };
        let metadata = ReplicaMetadata { has_disk_failed: true, ..host.metadata.clone() };
        let mut disk = storage.into_disk();
        if let Ok((mut storage, _)) = Storage::open(&mut disk, options) {
            // The failed disk may reject this write too.
            _ = storage.save_identity(&metadata.encode());
        }
        host.disk = Some(disk);
        host.disk_queue = DiskQueue { has_failed: true, ..DiskQueue::default() };
    }

    /// Stops the durable replica of a node. The node continues with the volatile one, and ends
    /// after `remaining_us` microseconds.
    fn stop_durable_replica(
        &mut self,
        index: u8,
        crash_seed: u64,
        remaining_us: u64,
    ) -> Result<(), Violation> {
        // The disk of a simulated node has failed, so its durable replica can save no more writes.
        // The volatile one needs no disk.
        self.run.coverage.mark(Mark::DurableReplicaStopped);
        let host = &mut self.hosts[usize::from(index)];
        let node = host.node.as_mut().expect("the process runs");
        node.stop(ReplicaKind::Durable);
        // The clients of unsynced writes never learn whether the writes have survived.
        for write in std::mem::take(&mut host.pending_writes).into_values() {
            self.clients.finish_unknown(write.call.number);
        }

        // The node runs without a durable replica only for a while. Then it crashes and restarts.
        let fault = Fault::new(FaultKind::Crash).on(crash_seed).lasting(DOWN_MIN_MS).at(index);
        let crash = Event::Crash { host: index, generation: host.generation, fault };
        self.queue.push(self.run.now_us + remaining_us, crash);
        let event = EventKind::Word("stops its durable replica after a disk failure");
        self.run.record_and_hash(Some(index), event, HashedEvent::ReplicaStop as u64);
        self.process_outputs(index)
    }
}

/// Encodes the durable state of a replica as a snapshot of its log.
///
/// `base_index` is the log index at which the replica's current incarnation began.
pub(super) fn encode_snapshot(replica: &Replica, base_index: u64) -> (SnapshotMeta, Bytes) {
    let (last_record, bytes) = replica.snapshot();
    let term = replica.author().incarnation.0;
    (SnapshotMeta { index: base_index + last_record, term }, bytes)
}

/// Factor for the probability of a fault in an ordinary disk operation. Faults are more frequent in
/// rare operations, which have a greater factor.
const USUAL_FAULT_FACTOR: u32 = 1;
/// Probability that a copy of a snapshot is kept, so that a fault can restore it, per million.
const BACKUPS_PER_MILLION: u32 = 300_000;
