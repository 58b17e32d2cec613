//! Starts the nodes of a simulated cluster from their disks.
//!
//! A node must refuse to start on a damaged disk. If the disk is full or a fault interrupts the
//! start, the node tries again later. Any other failure violates an invariant.

use plimsoll::raft::{Identity, Node};
use plimsoll::storage::{MemDisk, Recovered, Storage, StorageError};

use super::disk_faults::{
    RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, disarm_power_failure, disk_after_failed_open,
};
use super::host::DiskQueue;
use super::{HashedEvent, HostIndex, ProcessEvent, World};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::{
    CampaignMonitor, LastCheck, Violation, disk_does_not_open, start_violation, undetected_damage,
};
use crate::names::NodeName;
use crate::trace::EventKind;

/// Time until a failed start is repeated, in microseconds.
const RETRY_DELAY_US: u64 = 500_000;

impl World {
    /// Schedules the start of a node after `delay_us` microseconds.
    pub(super) fn schedule_start(&mut self, index: HostIndex, delay_us: u64) {
        self.schedule_for_process(index, delay_us, ProcessEvent::Start);
    }

    /// Starts a node from its disk, unless the node is already running.
    pub(super) fn start(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if host.is_up_or_bootstrapping() {
            return Ok(());
        }
        let Some(mut disk) = host.disk.take() else { return Ok(()) };
        let capacity_bytes = if host.disk_faults.is_full { Some(0) } else { None };
        disk.set_capacity(capacity_bytes);

        // Sometimes arm a fault, which makes one of the next operations on the disk fail.
        let fault = self.maybe_arm_open_fault(index, &mut disk);

        // Open a copy, because a failed open does not return the disk.
        match Storage::open(disk.clone(), self.run.plan.storage_options()) {
            Err(error) => self.handle_failed_open(index, disk, &error, fault),
            // The storage must refuse to open a damaged disk.
            Ok(_) if self.hosts[index].disk_faults.is_damaged => {
                let damaged_part = "a synced sector";
                Err(undetected_damage(index, damaged_part))
            }
            Ok((mut storage, recovered)) => {
                // The open has ended before any armed power failure, which must not strike later.
                disarm_power_failure(storage.disk_mut());
                self.start_with_storage(index, storage, recovered)
            }
        }
    }

    /// Decides at random whether a node's disk fails during startup. If so, sets up the fault and returns it.
    fn maybe_arm_open_fault(&mut self, index: HostIndex, disk: &mut MemDisk) -> Option<Fault> {
        // A damaged disk must fail to open because of the damage alone.
        if self.hosts[index].disk_faults.is_damaged {
            return None;
        }
        let fault = self.run.draw_next_disk_fault(index, RARE_OPERATION_FAULT_FACTOR)?;
        arm_disk_fault(disk, fault);
        Some(fault)
    }

    fn handle_failed_open(
        &mut self,
        index: HostIndex,
        disk: MemDisk,
        error: &StorageError,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if let Some(fault) = injected_fault {
            let options = self.run.plan.storage_options();
            host.disk = Some(disk_after_failed_open(disk, options, fault.crash_seed()));
            self.retry_start(index);
            return Ok(());
        }

        // Without an injected fault, the open may fail only if the disk is damaged or full.
        host.disk = Some(disk);
        if host.disk_faults.is_damaged {
            self.run.coverage.count_situation(Situation::DamageRefused);
            let text = "refuses to start, because its disk is damaged";
            self.run.record_text(Some(index), text, HashedEvent::DamagedDisk.fingerprint());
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
        self.schedule_start(index, RETRY_DELAY_US);
        let event = EventKind::Detail("cannot start, because its disk fails or is full");
        self.run.record_and_hash(Some(index), event, HashedEvent::FailedStart.fingerprint());
    }

    /// Continues the start of a node after its storage has been opened.
    fn start_with_storage(
        &mut self,
        index: HostIndex,
        mut storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        // The disk must still contain everything that the node had synced.
        self.hosts[index].accept_recovered_state(&recovered)?;

        // A node without a cluster must bootstrap one first.
        let mut identity = self.recover_identity(index, &recovered)?;
        let Some(cluster) = identity.cluster else {
            return self.start_bootstrap_node(index, storage, identity);
        };
        if self.hosts[index].is_waiting_for_cluster() {
            self.finish_bootstrap(index, cluster)?;
        }

        // Increment the start counter on disk, so that request ids differ from those of earlier
        // processes.
        identity.start += 1;
        if storage.save_identity(&identity.encode()).is_err() {
            self.hosts[index].disk = Some(storage.into_disk());
            self.retry_start(index);
            return Ok(());
        }
        self.start_member(index, &identity, storage, recovered)
    }

    /// Returns the identity on a node's disk, or a new one if the disk is empty.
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
            None if host.should_bootstrap => Ok(Identity::new(host.id)),
            // Any other node with an empty disk joins the existing cluster.
            None => Ok(Identity { cluster: Some(self.cluster), ..Identity::new(host.id) }),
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

        // Each process gets its own seed, for example for its election timeouts.
        let host = &mut self.hosts[index];
        host.start_count += 1;
        host.cancel_scheduled_events();
        let seed = self.run.rng_for(Subject::Start { node: index, n: host.start_count }).next();
        let now = host.now(self.run.now_us);
        let node =
            Node::new(identity, self.run.plan.options(), recovered, seed, now).map_err(|why| {
                start_violation(&format!("{} does not start: {why}", NodeName(index)))
            })?;
        host.node = Some(node);
        host.storage = Some(storage);

        // Forget the state of the previous process.
        host.disk_queue = DiskQueue::default();
        host.last_check = LastCheck::default();
        host.election_checker = CampaignMonitor::default();
        self.schedule_tick(index);
        self.stability.mark_unstable_until(self.run.now_us);

        let starts_on_this_disk = identity.start;
        if starts_on_this_disk == 1 && self.hosts[index].has_replacement_disk() {
            self.run.record_unhashed_text(index, "has a new, empty disk");
        }
        let event = EventKind::node_start(starts_on_this_disk, last_log_index);
        let fingerprint = seed ^ last_log_index;
        self.run.record_and_hash(Some(index), event, fingerprint);
        self.process_outputs(index)
    }
}
