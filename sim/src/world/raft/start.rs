//! Starts the Raft members from their folders.
//!
//! A node must refuse to start on a damaged disk. If the disk is full or a fault interrupts the
//! start, the node tries again later. Any other failure violates an invariant.

use plimsoll::raft::{Identity, Node};
use plimsoll::storage::{MemDisk, Recovered, Storage, StorageError};

use super::RaftPart;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{
    Violation, check_no_unused_segment, disk_does_not_open, start_violation, undetected_damage,
};
use crate::rng::Rng;
use crate::trace::EventKind;
use crate::world::disk_faults::{
    RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, cancel_power_failure, disk_after_failed_open,
};
use crate::world::events::HostIndex;
use crate::world::run::{HashedEvent, raft_rng_for};

/// Time until a failed start is repeated, in microseconds.
const RETRY_DELAY_US: u64 = 500_000;

impl RaftPart<'_> {
    /// Starts a Raft node from the data on its disk. Does nothing if the node is already running.
    pub(crate) fn start_raft(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if host.is_up_or_bootstrapping() {
            return Ok(());
        }
        let Some(mut disk) = host.raft.disk.take() else { return Ok(()) };

        // A full disk stays full across restarts. A random fault may also interrupt this start.
        disk.set_capacity(host.disk_faults.capacity());
        let fault = self.maybe_inject_open_fault(index, &mut disk);

        // `Storage::open` consumes the disk even if it fails, so we pass a copy.
        let options = self.run.plan.storage_options();
        let (mut storage, recovered) = match Storage::open(disk.clone(), options) {
            Ok(opened) => opened,
            Err(error) => return self.handle_failed_open(index, disk, &error, fault),
        };

        // The open has succeeded. If we had corrupted the disk, the storage has missed the damage.
        if self.hosts[index].raft.damage.has_corrupt_data {
            return Err(undetected_damage(index, "a synced sector"));
        }

        check_no_unused_segment(index, disk, &self.run.plan)?;

        // If we injected a power failure and it hasn't struck during the open, cancel it.
        cancel_power_failure(storage.disk_mut());
        self.start_with_storage(index, storage, recovered)
    }

    /// Decides at random whether a node's disk fails during startup. If so, sets up the fault and
    /// returns it.
    fn maybe_inject_open_fault(&mut self, index: HostIndex, disk: &mut MemDisk) -> Option<Fault> {
        // A disk with corrupt data must fail to open by itself. An injected fault would mask that.
        if self.hosts[index].raft.damage.has_corrupt_data {
            return None;
        }

        let fault = self.run.draw_next_disk_fault(index, RARE_OPERATION_FAULT_FACTOR)?;
        arm_disk_fault(disk, fault);
        Some(fault)
    }

    fn handle_failed_open(
        &mut self,
        index: HostIndex,
        disk_before_open: MemDisk,
        error: &StorageError,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // If we injected a fault, the process has crashed in the middle of opening its storage. We
        // work out what the interrupted open and the crash leave on the disk, and retry with that.
        let host = &mut self.hosts[index];
        if let Some(fault) = injected_fault {
            let options = self.run.plan.storage_options();
            host.raft.disk = Some(disk_after_failed_open(disk_before_open, options));
            host.crash_disk(fault.crash_seed());
            self.retry_start(index);
            return Ok(());
        }

        // Without an injected fault, the open may fail only if the disk is damaged or full.
        host.raft.disk = Some(disk_before_open);
        if host.raft.damage.has_corrupt_data {
            // Refusing a damaged disk is correct, and a retry wouldn't help. We only record it.
            self.run.coverage.count_situation(Situation::DamageRefused);
            self.trace_refused_damaged_disk(index);
            Ok(())
        } else if host.disk_faults.is_full {
            self.retry_start(index);
            Ok(())
        } else {
            Err(disk_does_not_open(index, error))
        }
    }

    /// Schedules another attempt to start a node, after its disk has failed or was full.
    fn retry_start(&mut self, index: HostIndex) {
        if self.hosts[index].disk_faults.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }
        self.run.schedule_start(index, RETRY_DELAY_US);
        self.run.trace_failed_start(index);
    }

    /// Starts a node whose storage is already open.
    fn start_with_storage(
        &mut self,
        index: HostIndex,
        mut storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        self.hosts[index].check_and_record_recovered_state(&recovered)?;

        let mut identity = self.recover_identity(index, &recovered)?;
        let Some(cluster) = identity.cluster else {
            return self.start_bootstrap_node(index, storage, identity);
        };

        // The node has a cluster. If this is its first start as a member, its bootstrap ends here.
        if self.hosts[index].is_waiting_for_cluster() {
            self.finish_bootstrap(index, cluster)?;
            // If every founder lacked it, no node would know the members of the cluster.
            if self.hosts[index].raft.has_bootstrapped && recovered.snapshot.is_none() {
                let name = NodeName(index);
                return Err(start_violation(&format!("the founder {name} has no first snapshot")));
            }
        }

        // Increment and save the start counter, which keeps request ids unique across restarts.
        identity.start += 1;
        if storage.save_identity(&identity.encode()).is_err() {
            self.hosts[index].raft.disk = Some(storage.into_disk());
            self.retry_start(index);
            return Ok(());
        }
        self.start_member(index, &identity, storage, recovered)
    }

    /// Returns a node's identity (its Raft id and cluster), or a new identity if its disk has none.
    pub(super) fn recover_identity(
        &self,
        index: HostIndex,
        recovered: &Recovered,
    ) -> Result<Identity, Violation> {
        let host = &self.hosts[index];
        match &recovered.identity {
            Some(bytes) => Identity::decode(bytes.clone()).map_err(|error| {
                let name = NodeName(index);
                start_violation(&format!("the identity on the disk of {name} is damaged: {error}"))
            }),
            None if host.raft.should_bootstrap => Ok(Identity::new(host.id)),
            // Any other node with an empty disk joins the existing cluster.
            None => Ok(Identity { cluster: Some(self.raft.id), ..Identity::new(host.id) }),
        }
    }

    /// Starts a node as a member of its cluster, with the state that its storage has recovered.
    fn start_member(
        &mut self,
        index: HostIndex,
        identity: &Identity,
        storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        let last_log_index = recovered.entries.last().map_or(0, |entry| entry.index);
        let has_snapshot = recovered.snapshot.as_ref().is_some_and(|(meta, _)| meta.index > 0);
        if last_log_index > 0 && has_snapshot {
            self.run.coverage.count_situation(Situation::StartedFromBoth);
        }

        self.hosts[index].raft.start_count += 1;
        self.run.cancel_scheduled_events(index);
        let seed = self.rng_for_node_start(index).next();
        let now = self.hosts[index].now(self.run.now_us);
        let mut options = self.run.plan.options_of(index);
        options.priority = self.hosts[index].raft.scripted_priority.unwrap_or(options.priority);
        let node = Node::new(identity, options, recovered, seed, now).map_err(|error| {
            start_violation(&format!("{} does not start: {error}", NodeName(index)))
        })?;

        self.hosts[index].install_node(node, storage);
        self.schedule_next_tick(index);
        self.allow_reads_to_fail_briefly();
        let start_count = identity.start;
        if start_count == 1 && self.hosts[index].has_replacement_disk() {
            self.run.record_unhashed_text(index, "has a new, empty disk");
        }

        let event = EventKind::node_start(start_count, last_log_index);
        let fingerprint = seed ^ last_log_index;
        self.run.record_and_hash(Some(index), event, fingerprint);
        self.process_outputs(index)?;

        // As in production, a node also starts its CRDT replicas once it has a cluster.
        if self.run.plan.has_replicas() {
            self.with_replicas(|replicas| replicas.start_replicas(index))?;
        }
        Ok(())
    }

    /// Returns a random number generator for a node's process. Each restart gets different numbers.
    pub(super) fn rng_for_node_start(&self, index: HostIndex) -> Rng {
        let start = Subject::Start { node: index, n: self.hosts[index].raft.start_count };
        raft_rng_for(start, &self.run.choices, &self.run.plan)
    }

    pub(super) fn trace_refused_damaged_disk(&mut self, host: HostIndex) {
        self.run.record_text(
            Some(host),
            "refuses to start, because its disk is damaged",
            HashedEvent::DamagedDisk as u64,
        );
    }
}
