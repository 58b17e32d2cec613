//! Starts the replicas from their folders.
//!
//! The production [`Persister`] decides whether the durable replica resumes or begins a new
//! incarnation. The disk commands of a start take no simulated time, but a fault may strike in each
//! of them. The node then tries again later.

use bytes::Bytes;
use plimsoll::clock::Now;
use plimsoll::crdt::{Incarnation, Options, SavedState};
use plimsoll::gossip::folder::{DiskCommand, DiskEvent, FolderContents, Persister, Settings};
use plimsoll::gossip::{Node, Peer, ReplicaKind};
use plimsoll::storage::{MemDisk, Recovered, Storage, StorageError};

use super::ReplicaPart;
use super::disk::crash_seed_of;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{Violation, disk_does_not_open, start_violation};
use crate::trace::EventKind;
use crate::world::disk_faults::{
    POWER_FAILURE_SEED, RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, cancel_power_failure,
    disk_after_failed_open,
};
use crate::world::events::ReplicaEvent;
use crate::world::gossip_packet::address;
use crate::world::host::replicas::{DiskQueue, ObservedNode};

/// Delay before a node that failed to start tries again, in microseconds.
const START_RETRY_US: u64 = 500_000;
/// Shortest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MIN: u64 = 10_000;
/// Longest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MAX: u64 = 3_000_000;

impl ReplicaPart<'_> {
    /// Starts a node's replicas from the data on its disk. Does nothing if they already run.
    pub(crate) fn start_replicas(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if host.runs_replicas() {
            return Ok(());
        }
        host.replicas.start_count += 1;
        let mut files =
            host.replicas.disk.files.take().expect("a node that is down has no open storage");

        // The disk may be full, or may fail at random.
        files.set_capacity(host.disk_faults.capacity());
        let injected_fault = self.maybe_inject_start_fault(host_index, &mut files);

        // Opening consumes the files even if it fails, so we keep a copy for the next attempt.
        let files_before_open = files.clone();
        match Storage::open(files, self.run.plan.storage_options()) {
            Ok((storage, disk_contents)) => {
                self.start_from_storage(host_index, storage, disk_contents)
            }
            Err(error) => {
                self.handle_open_error(host_index, &error, files_before_open, injected_fault)
            }
        }
    }

    /// Decides at random whether to inject a disk fault into a starting node. Returns the fault.
    fn maybe_inject_start_fault(&mut self, host_index: u8, files: &mut MemDisk) -> Option<Fault> {
        // Nodes start only rarely, so we raise the chance of a fault.
        let start_id = self.current_start_id(host_index);
        let fault = self.run.draw_disk_fault(host_index, start_id, RARE_OPERATION_FAULT_FACTOR)?;
        arm_disk_fault(files, fault);
        Some(fault)
    }

    /// Returns an id for a node's current start attempt, to seed the attempt's random choices.
    fn current_start_id(&self, host_index: u8) -> Subject {
        let start_count = self.hosts[host_index].replicas.start_count;
        Subject::Start { node: host_index, n: u32::try_from(start_count).expect("fits in u32") }
    }

    /// Handles an error from opening the storage. The node tries to start again later.
    fn handle_open_error(
        &mut self,
        host_index: u8,
        error: &StorageError,
        files_before_open: MemDisk,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // Only a broken or full disk may keep the storage from opening. Any other error is a bug.
        let is_disk_failed_or_full =
            matches!(error, StorageError::Disk(_) | StorageError::Full(_) | StorageError::Failed);
        if !is_disk_failed_or_full {
            return Err(disk_does_not_open(host_index, error));
        }

        // The failed attempt has dropped the simulated files. Repeat it on our copy, to get the
        // disk as the failure left it.
        let files = disk_after_failed_open(files_before_open, self.run.plan.storage_options());
        self.retry_replica_start(host_index, files, crash_seed_of(injected_fault));
        Ok(())
    }

    /// Crashes a node whose disk has failed or was full, and schedules another start.
    fn retry_replica_start(&mut self, host_index: u8, files: MemDisk, crash_seed: u64) {
        let host = &mut self.hosts[host_index];
        host.replicas.disk.files = Some(files);

        // Count starts on a full disk for the test coverage report.
        if host.disk_faults.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }

        self.run.trace_failed_start(host_index);

        // If the host also runs a Raft member, the failed start crashes that member too. Otherwise,
        // no process is running, and only the disk sees the crash.
        if self.hosts[host_index].is_running() {
            self.crash(host_index, crash_seed, None);
        } else {
            self.hosts[host_index].crash_disk(crash_seed);
        }
        // Cancel any start that is already scheduled, so that only our retry runs.
        self.run.cancel_scheduled_events(host_index);
        self.run.schedule_start(host_index, START_RETRY_US);
    }

    /// Starts the replicas from the data in their folder. Retries later if the disk fails.
    fn start_from_storage(
        &mut self,
        host_index: u8,
        mut storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        let host = &self.hosts[host_index];
        let (name, start_number) = (NodeName(host_index), host.replicas.start_count);
        let clock_bound_ms = self.run.plan.clock_bound_ms;
        let mut contents = FolderContents::read(recovered, host.member_id(), clock_bound_ms)
            .map_err(|error| {
                start_violation(&format!("the data on the disk of {name} is damaged: {error}"))
            })?;
        let FolderContents { metadata, log } = &mut contents;
        let (last_log_index, has_member_list) = (log.last_index, metadata.member_list.epoch > 0);

        let is_from_backup = host.replicas.disk.should_restore_backup;
        let situation = if is_from_backup {
            // A backup may lack writes, like the data of a failed disk.
            let backup = host.replicas.disk.backup.as_ref();
            log.saved_state = backup.and_then(|it| SavedState::decode(it, clock_bound_ms).ok());
            metadata.has_disk_failed = true;
            Some(Situation::StartedFromOldSnapshot)
        } else if metadata.has_disk_failed {
            Some(Situation::StartedFromFailedDisk)
        } else {
            log.saved_state.is_some().then_some(Situation::ReplicaResumed)
        };
        let may_lack_writes = metadata.has_disk_failed;

        let mut persister = Persister::new(contents, self.persister_settings(start_number));
        if !has_member_list {
            persister.save_member_list(&self.replicas.member_list);
        }
        let node_seed = self.run.rng_for(self.current_start_id(host_index)).next();
        let mut node = self.create_node(host_index, node_seed);
        let now = self.read_clock(host_index);
        if start_on_storage(&mut persister, &mut node, &mut storage, now).is_err() {
            // Treat the disk error as a power failure, and try again later.
            let mut files = storage.into_disk();
            files.lose_unsynced();
            self.retry_replica_start(host_index, files, POWER_FAILURE_SEED);
            return Ok(());
        }
        cancel_power_failure(storage.disk_mut());

        let replica = node.replica(ReplicaKind::Durable).expect("its log is on disk");
        if may_lack_writes && replica.author().incarnation != Incarnation(start_number) {
            return Err(start_violation(&format!("{name} resumes from data that may lack writes")));
        }
        if let Some(situation) = situation {
            self.run.coverage.count_situation(situation);
        }
        // A failed disk keeps its synced data, but the checks must not expect more than a backup has.
        if is_from_backup {
            self.record_data_loss(host_index, ReplicaKind::Durable);
        }

        let disk = &mut self.hosts[host_index].replicas.disk;
        disk.should_restore_backup = false;
        disk.storage = Some(storage);
        disk.log_index_offset = persister.last_queued_index() - replica.snapshot().0;
        disk.persister = Some(persister);
        self.run_replicas(host_index, node, node_seed, last_log_index)
    }

    fn persister_settings(&self, start_number: u64) -> Settings {
        let plan = &self.run.plan;
        let options = Options {
            clock_bound_ms: plan.clock_bound_ms,
            tombstones_max: usize::try_from(plan.tombstones_max).expect("fits in usize"),
            chunk_bytes: usize::try_from(plan.chunk_bytes).expect("fits in usize"),
        };
        Settings { start_number, options, snapshot_bytes_min: plan.record_bytes_max }
    }

    /// Makes `node` the running gossip node of a host. `last_log_index` is only traced.
    fn run_replicas(
        &mut self,
        host_index: u8,
        node: Node,
        node_seed: u64,
        last_log_index: u64,
    ) -> Result<(), Violation> {
        // Unless the host already runs a Raft member, a new process begins here. It must not
        // receive the events that were scheduled for the old one.
        let host = &mut self.hosts[host_index];
        if !host.is_running() {
            self.run.cancel_scheduled_events(host.index);
        }

        host.replicas.disk.queue = DiskQueue::default();
        host.replicas.observed = ObservedNode::default();
        host.replicas.next_tick.due_us = None;
        host.replicas.node = Some(node);
        self.trace_start(host_index, node_seed, last_log_index);

        // A fault can hold messages back until their receiver restarts, to see whether old messages
        // confuse the new process. If this node's own messages were being held, that ends now.
        self.replicas.held_messages.stop_holding(host_index);
        self.deliver_held_messages(host_index, !node_seed);

        // The member list may have changed while the node was down.
        let mut rng = self.run.rng_for(self.current_start_id(host_index));
        let delay_us = rng.between(LIST_DELAY_US_MIN, LIST_DELAY_US_MAX);
        self.run.schedule_after(delay_us, ReplicaEvent::ReceiveMemberList { host_index });
        self.process_replica_outputs(host_index)
    }

    /// Creates a gossip node that knows the addresses of all hosts, and publishes no metadata.
    fn create_node(&self, host_index: u8, seed: u64) -> Node {
        let host = &self.hosts[host_index];
        let start_number = host.replicas.start_count;
        let me = Peer::new(host.member_id(), start_number, &address(host_index), Bytes::new());
        let mut node = Node::new(me, seed);
        node.set_seeds(self.hosts.indexes().map(|index| address(index).into()));
        node
    }

    pub(super) fn trace_start(&mut self, host_index: u8, node_seed: u64, last_log_index: u64) {
        // If the host also runs Raft, its Raft member has already traced the start of the process.
        let event = if self.run.plan.has_raft() {
            EventKind::Detail("starts its replicas")
        } else {
            EventKind::node_start(self.hosts[host_index].replicas.start_count, last_log_index)
        };

        let hash_input = node_seed ^ last_log_index;
        self.run.record_and_hash(Some(host_index), event, hash_input);
    }
}

/// Starts the replicas of `node`, and executes all disk commands that this takes.
fn start_on_storage(
    persister: &mut Persister,
    node: &mut Node,
    storage: &mut Storage<MemDisk>,
    now: Now,
) -> Result<(), StorageError> {
    persister.use_member_list_on_disk(node, now);
    while let Some(command) = persister.poll_command() {
        let event = match command {
            DiskCommand::SaveMetadata(metadata) => {
                metadata.save(storage)?;
                DiskEvent::MetadataSaved(metadata)
            }
            DiskCommand::Write(write) => write.write_to(storage)?.sync(storage)?,
            DiskCommand::SaveSnapshot(_) => unreachable!("only `save_changes` asks for a snapshot"),
        };
        persister.handle_event(event, node, now);
    }
    Ok(())
}
