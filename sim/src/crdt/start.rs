//! Starts simulated CRDT nodes from their disks.
//!
//! A durable replica that finds all of its data resumes. Otherwise it begins a new *incarnation*:
//! it must fetch missing data from other members before it serves clients. A volatile replica
//! always begins a new incarnation.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::DecodeError;
use plimsoll::crdt::{Incarnation, Options, Replica, SavedState, StartOptions};
use plimsoll::gossip::{Node, Peer, ReplicaKind};
use plimsoll::storage::{Batch, MemDisk, Recovered, Storage, StorageError};

use super::disk::encode_snapshot;
use super::host::{DiskQueue, LastState, ReplicaMetadata, address};
use super::{CrdtWorld, Event};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::faults::Fault;
use crate::invariants::{Violation, disk_does_not_open, does_not_open};
use crate::names::NodeName;
use crate::trace::EventKind;
use crate::world::{HashedEvent, SNAPSHOT_FAULT_FACTOR, interrupted_opening, set_fault};

/// State that a node has recovered from its disk.
struct RecoveredNode {
    storage: Storage<MemDisk>,
    metadata: ReplicaMetadata,
    /// State of the durable replica, or None if the disk was empty.
    saved_state: Option<SavedState>,
    /// Log index that is added to the number of each record of the durable replica: record 5 is the
    /// log entry with the index `base_index + 5`.
    base_index: u64,
    /// Index of the last log entry, or 0 if the disk was empty.
    last_index: u64,
}

/// Data that a durable replica finds on its disk when its node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartData {
    /// The disk contains all data of the replica, which continues as before.
    Complete,
    /// The disk is empty.
    Empty,
    /// The disk contains only an older snapshot, which a fault has restored.
    OldSnapshot,
    /// The disk failed before the restart, so some data may be missing.
    FailedDisk,
}

impl CrdtWorld {
    /// Starts a node from its disk. Does nothing if the node already runs.
    pub(super) fn start(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node starts from the data that its last process has left on the disk.
        let host = &mut self.hosts[usize::from(index)];
        if host.node.is_some() {
            return Ok(());
        }
        let Some(mut disk) = host.disk.take() else { return Ok(()) };
        disk.set_capacity(host.is_disk_full.then_some(0));

        // A fault may interrupt the opening of the disk.
        host.starts += 1;
        let n = u32::try_from(host.starts).expect("few starts");
        let subject = Subject::Start { node: index, n };
        let fault = self.run.draw_disk_fault(index, subject, SNAPSHOT_FAULT_FACTOR);
        if let Some(fault) = fault {
            set_fault(&mut disk, fault);
        }

        // Opening consumes the disk, and a failed start needs its original state again.
        let original_disk = disk.clone();
        let (storage, recovered) = match Storage::open(disk, self.run.plan.storage_options()) {
            Ok(opened) => opened,
            Err(why) => return self.handle_failed_opening(index, original_disk, fault, &why),
        };
        let recovered = self.recover_node(index, storage, recovered)?;
        self.start_recovered(index, recovered, subject)
    }

    /// Handles storage that does not open. The node tries again later.
    fn handle_failed_opening(
        &mut self,
        index: u8,
        original_disk: MemDisk,
        fault: Option<Fault>,
        why: &StorageError,
    ) -> Result<(), Violation> {
        // A simulated node could not start. A crash must never damage its data, so only a disk
        // fault or a full disk may be the reason.
        if !matches!(why, StorageError::Disk(_) | StorageError::Full(_) | StorageError::Failed) {
            return Err(disk_does_not_open(index, why));
        }

        // The failed attempt may have written to the disk, and the next one must find the disk in
        // that state. But the attempt has also consumed the disk. It is therefore repeated on the
        // original one, with the same result. The crash seed decides which unsynced data survives.
        let crash_seed = fault.map_or(0, |fault| fault.set);
        let disk = interrupted_opening(original_disk, self.run.plan.storage_options(), crash_seed);
        self.hosts[usize::from(index)].disk = Some(disk);
        self.retry_start(index);
        Ok(())
    }

    /// Schedules another attempt to start a node, after its disk has failed or was full.
    fn retry_start(&mut self, index: u8) {
        // A simulated node could not start. It tries again until the fault of its disk has ended.
        // Reports show how often the runs have tested a start with a full disk.
        let host = &mut self.hosts[usize::from(index)];
        if host.is_disk_full {
            self.run.coverage.mark(Mark::StartRefusedFull);
        }

        // The *generation* is a counter. Its change cancels all other scheduled starts of the host,
        // because they contain the old number.
        host.generation += 1;
        self.schedule_start(index, RETRY_US);

        // The event appears in failure reports, and changes the hash of the run. The hash shows
        // whether another run with the same seed does exactly the same.
        let event = EventKind::Detail("cannot start, because its disk fails or is full");
        self.run.record_and_hash(Some(index), event, HashedEvent::FailedStart as u64);
    }

    /// Schedules the start of a node after `delay_us` microseconds. The start is ignored if the
    /// generation of the host changes before it.
    pub(super) fn schedule_start(&mut self, index: u8, delay_us: u64) {
        let generation = self.hosts[usize::from(index)].generation;
        self.queue.push(self.run.now_us + delay_us, Event::Start { host: index, generation });
    }

    /// Decodes the metadata and the durable replica of a node from its opened storage.
    fn recover_node(
        &mut self,
        index: u8,
        storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<RecoveredNode, Violation> {
        // A simulated node starts again, and its disk contains two things: some metadata, and the
        // data of its durable replica.
        let damaged = |why: &dyn Display| {
            does_not_open(&format!("the data on the disk of {} is damaged: {why}", NodeName(index)))
        };
        let mut metadata = match recovered.identity {
            Some(bytes) => ReplicaMetadata::decode(bytes).map_err(|why| damaged(&why))?,
            None => ReplicaMetadata::default(),
        };
        // A new node receives the current list of members before its first start.
        if metadata.member_list.epoch == 0 {
            metadata.member_list = self.member_list.clone();
        }
        // A deliberate bug makes the node forget all newer lists when it restarts.
        let host = &mut self.hosts[usize::from(index)];
        let first_list = host.first_member_list.get_or_insert(metadata.member_list.clone());
        if forgets_newer_lists() {
            metadata.member_list = first_list.clone();
        }

        let Some((meta, snapshot)) = recovered.snapshot else {
            // The durable replica starts for the first time.
            return Ok(RecoveredNode {
                storage,
                metadata,
                saved_state: None,
                base_index: 0,
                last_index: 0,
            });
        };
        // The replica numbers its records, and each one is saved as a log entry. The distance
        // between the number of a record and its log index is always the same. The snapshot shows
        // it, because it contains both for the last record before it.
        let mut saved_state = self.decode_state(&snapshot).map_err(|why| damaged(&why))?;
        let base_index = meta.index - saved_state.record();

        // The log contains the records that are newer than the snapshot.
        let mut last_index = meta.index;
        for entry in recovered.entries {
            last_index = entry.index;
            saved_state.apply(entry.data).map_err(|why| damaged(&why))?;
        }
        let saved_state = Some(saved_state);
        Ok(RecoveredNode { storage, metadata, saved_state, base_index, last_index })
    }

    fn decode_state(&self, snapshot: &Bytes) -> Result<SavedState, DecodeError> {
        SavedState::decode(snapshot, self.run.plan.clock_bound_ms)
    }

    /// Starts a node with the data from its disk.
    ///
    /// Before the node runs, its disk must contain the new state of its durable replica. If the
    /// disk fails, the node tries to start again later.
    fn start_recovered(
        &mut self,
        index: u8,
        recovered: RecoveredNode,
        subject: Subject,
    ) -> Result<(), Violation> {
        // A simulated node starts again with the data that it has found on its disk.
        let RecoveredNode { mut storage, mut metadata, saved_state, mut base_index, last_index } =
            recovered;

        // The durable replica can continue as before only if no data is missing.
        let start_data = if self.hosts[usize::from(index)].should_restore_snapshot {
            StartData::OldSnapshot
        } else if metadata.has_disk_failed {
            StartData::FailedDisk
        } else if saved_state.is_some() {
            StartData::Complete
        } else {
            StartData::Empty
        };
        // The volatile replica starts empty, and fetches its data from the other members.
        let volatile_start = self.replica_start(index, &metadata, false);
        let volatile = Replica::begin(volatile_start, None, Incarnation(0));
        let durable = self.start_durable_replica(index, &metadata, start_data, saved_state);

        // A new incarnation begins a new log, at an index greater than all that were used.
        let mut saved = Ok(());
        if start_data != StartData::Complete {
            base_index = last_index + 1;
            saved = begin_log(&mut storage, &durable, base_index);
        }
        metadata.has_disk_failed = false;
        if saved.and_then(|()| storage.save_identity(&metadata.encode())).is_err() {
            // The node tries again later. Its unsynced writes are lost, as in a power failure.
            let mut disk = storage.into_disk();
            disk.lose_unsynced();
            self.hosts[usize::from(index)].disk = Some(disk);
            self.retry_start(index);
            return Ok(());
        }

        self.count_start(index, start_data);
        let host = &mut self.hosts[usize::from(index)];
        host.metadata = metadata;
        host.base_index = base_index;
        host.storage = Some(storage);
        host.should_restore_snapshot = false;
        self.run_node(index, [volatile, durable], last_index, subject)
    }

    /// Returns the durable replica of a node, which starts with the given data.
    fn start_durable_replica(
        &self,
        index: u8,
        metadata: &ReplicaMetadata,
        start_data: StartData,
        saved_state: Option<SavedState>,
    ) -> Replica {
        // A simulated node starts again. A replica with all of its data continues as if it had not
        // stopped. Otherwise it begins a new *incarnation*, a number that tells the other members
        // that it has lost data. It must then fetch this data before it serves clients.
        let start = self.replica_start(index, metadata, true);
        let last_incarnation =
            saved_state.as_ref().map_or(Incarnation(0), |state| state.author().incarnation);
        match (start_data, saved_state) {
            (StartData::Complete, Some(state)) => Replica::resume(start, state),
            (StartData::OldSnapshot, _) => {
                let snapshot = self.hosts[usize::from(index)].old_snapshot.as_ref();
                let old_state = snapshot.and_then(|bytes| self.decode_state(bytes).ok());
                Replica::begin(start, old_state, last_incarnation)
            }
            (_, saved_state) => Replica::begin(start, saved_state, last_incarnation),
        }
    }

    /// Returns the parameters with which a replica of a node starts.
    fn replica_start(
        &self,
        index: u8,
        metadata: &ReplicaMetadata,
        is_durable: bool,
    ) -> StartOptions {
        // A simulated node saves a time limit on its disk, and gives its writes only timestamps
        // below it. After a restart, it continues above this reserved range, and so never uses a
        // timestamp twice.
        let host = &self.hosts[usize::from(index)];
        let size = |value: u64| usize::try_from(value).expect("a small number");
        StartOptions {
            member: host.member(),
            number: host.starts,
            members: metadata.member_list.clone(),
            reserved: metadata.timestamp_limit,
            is_durable,
            options: Options {
                clock_bound_ms: self.run.plan.clock_bound_ms,
                tombstones_max: size(self.run.plan.tombstones_max),
                chunk_bytes: size(self.run.plan.chunk_bytes),
            },
        }
    }

    /// Counts the kind of data with which a durable replica has started.
    fn count_start(&mut self, index: u8, start_data: StartData) {
        // The simulator counts rare situations, to show which ones its runs have tested. Here, a
        // node has started its durable replica with the data on its disk.
        match start_data {
            StartData::Complete => self.run.coverage.mark(Mark::ReplicaResumed),
            // The snapshot lacks newer writes, which the replica may have acknowledged.
            StartData::OldSnapshot => {
                self.run.coverage.mark(Mark::StartedFromOldSnapshot);
                self.record_lost_state(ReplicaKind::Durable, index);
            }
            StartData::FailedDisk => self.run.coverage.mark(Mark::StartedFromFailedDisk),
            StartData::Empty => {}
        }
    }

    /// Runs a node with its volatile and its durable replica, which have just started.
    ///
    /// `last_index` is the last log index that the disk contained before the start.
    fn run_node(
        &mut self,
        index: u8,
        [volatile, durable]: [Replica; 2],
        last_index: u64,
        subject: Subject,
    ) -> Result<(), Violation> {
        // The process of a simulated node starts. Nothing that the simulator knows about the
        // previous process applies to the new one.
        let host = &mut self.hosts[usize::from(index)];
        host.generation += 1;
        host.disk_queue = DiskQueue::default();
        host.last_states = [LastState::default(); 2];
        host.clock_reports = Default::default();
        host.expired_until = UnixMillis(0);
        host.next_tick_us = 0;
        host.failed_nodes = 0;
        let start = host.starts;
        let member_list = host.metadata.member_list.clone();
        let peer = Peer::new(host.member(), start, &address(index), Bytes::new());

        // The node finds the other members by itself, if it gets addresses to contact first.
        let seed = self.run.rng_for(subject).next();
        let mut node = Node::new(peer, seed);
        let first_contacts = self.node_addresses();
        node.set_seeds(first_contacts);
        let now = self.read_clock(index);
        node.start(ReplicaKind::Volatile, volatile, now);
        node.start(ReplicaKind::Durable, durable, now);
        node.set_list(&member_list, now);
        self.hosts[usize::from(index)].node = Some(node);
        let event = EventKind::Start { start, last: last_index };
        self.run.record_and_hash(Some(index), event, seed ^ last_index);

        // The node must ignore messages to its previous process. To test that, faults have held
        // back some of these messages, which are delivered now.
        self.held_messages.stop(index);
        let delivery_seed = !seed;
        self.deliver_held_messages(index, delivery_seed);

        // The list of members may have changed while the node was down.
        let list_delay_us = self.run.rng_for(subject).between(LIST_DELAY_US_MIN, LIST_DELAY_US_MAX);
        let receive_list = Event::ReceiveMemberList { host: index };
        self.queue.push(self.run.now_us + list_delay_us, receive_list);
        self.process_outputs(index)
    }

    /// Returns the addresses of all nodes.
    fn node_addresses(&self) -> Vec<Arc<str>> {
        self.hosts.iter().map(|host| address(host.index).into()).collect()
    }
}

/// Returns true if the deliberate bug `restarted replica uses an old member list` is active.
///
/// With this bug, nodes do not save new lists of members, and each start uses the first list. The
/// bug is in the simulator, because saving the list is the duty of the code that calls the engine.
fn forgets_newer_lists() -> bool {
    #[cfg(feature = "mutants")]
    return plimsoll::mutant::is_active("restarted replica uses an old member list");
    #[cfg(not(feature = "mutants"))]
    false
}

/// Starts a new log for a new incarnation of a durable replica.
///
/// The log begins with a snapshot of the replica at `base_index`, which must be greater than all
/// indexes that were used before.
fn begin_log(
    storage: &mut Storage<MemDisk>,
    replica: &Replica,
    base_index: u64,
) -> Result<(), StorageError> {
    // The replica is new or has lost data, so any records in the old log are useless. The new log
    // begins with a snapshot of the replica.
    let (meta, bytes) = encode_snapshot(replica, base_index);
    storage.save_snapshot(meta, &bytes)?;

    // The reset makes the log continue directly after the snapshot.
    let reset = Some((meta.index, meta.term));
    storage.write(&Batch { reset, ..Batch::default() })?;
    storage.sync()?;

    // The files with the old records can now be deleted.
    storage.compact(meta.index)
}

/// Time until a failed start is repeated, in microseconds.
const RETRY_US: u64 = 500_000;
/// Shortest time until a started node receives the newest list of members, in microseconds.
const LIST_DELAY_US_MIN: u64 = 10_000;
/// Longest time until a started node receives the newest list of members, in microseconds.
const LIST_DELAY_US_MAX: u64 = 3_000_000;
