//! Starts the Raft members from their folders.
//!
//! A node must refuse to start on a damaged disk. If the disk is full or a fault interrupts the
//! start, the node tries again later. Any other failure violates an invariant.

use plimsoll::raft::{Identity, Node};
use plimsoll::storage::{MemDisk, Recovered, Storage, StorageError};

use super::raft_rng_for;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{Violation, disk_does_not_open, start_violation, undetected_damage};
use crate::rng::Rng;
use crate::world::disk_faults::{
    RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, cancel_power_failure, disk_after_failed_open,
};
use crate::world::{HostIndex, World};

/// Time until a failed start is repeated, in microseconds.
const RETRY_DELAY_US: u64 = 500_000;

impl World {
    /// Starts a Raft node from the data on its disk. Does nothing if the node is already running.
    pub(crate) fn start_raft(&mut self, host_index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if host.is_up_or_bootstrapping() {
            return Ok(());
        }
        let Some(mut disk) = host.raft.disk.take() else { return Ok(()) };

        // A full disk stays full across restarts. A random fault may also interrupt this start.
        disk.set_capacity(host.disk_faults.capacity());
        let fault = self.maybe_inject_open_fault(host_index, &mut disk);

        // `Storage::open` consumes the disk even if it fails, so we pass a copy.
        let options = self.run.plan.storage_options();
        let (mut storage, recovered) = match Storage::open(disk.clone(), options) {
            Ok(opened) => opened,
            Err(error) => return self.handle_failed_open(host_index, disk, &error, fault),
        };

        // The open has succeeded. If we had corrupted the disk, the storage has missed the damage.
        if self.hosts[host_index].raft.damage.has_corrupt_data {
            return Err(undetected_damage(host_index, "a synced sector"));
        }

        // If we injected a power failure and it hasn't struck during the open, cancel it.
        cancel_power_failure(storage.disk_mut());
        self.start_with_storage(host_index, storage, recovered)
    }

    /// Decides at random whether a node's disk fails during startup. If so, sets up the fault and
    /// returns it.
    fn maybe_inject_open_fault(
        &mut self,
        host_index: HostIndex,
        disk: &mut MemDisk,
    ) -> Option<Fault> {
        // A disk with corrupt data must fail to open by itself. An injected fault would mask that.
        if self.hosts[host_index].raft.damage.has_corrupt_data {
            return None;
        }

        // Decide at random whether one of the disk's next operations fails.
        let fault = self.run.draw_next_disk_fault(host_index, RARE_OPERATION_FAULT_FACTOR)?;
        arm_disk_fault(disk, fault);
        Some(fault)
    }

    fn handle_failed_open(
        &mut self,
        host_index: HostIndex,
        disk_before_open: MemDisk,
        error: &StorageError,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // If we injected a fault, the process has crashed in the middle of opening its storage. We
        // work out what the interrupted open and the crash leave on the disk, and retry with that.
        let host = &mut self.hosts[host_index];
        if let Some(fault) = injected_fault {
            let options = self.run.plan.storage_options();
            host.raft.disk = Some(disk_after_failed_open(disk_before_open, options));
            host.crash_disk(fault.crash_seed());
            self.retry_start(host_index);
            return Ok(());
        }

        // Without an injected fault, the open may fail only if the disk is damaged or full.
        host.raft.disk = Some(disk_before_open);
        if host.raft.damage.has_corrupt_data {
            // Refusing a damaged disk is correct, and a retry wouldn't help. We only record it.
            self.run.coverage.count_situation(Situation::DamageRefused);
            self.trace_refused_damaged_disk(host_index);
            Ok(())
        } else if host.disk_faults.is_full {
            self.retry_start(host_index);
            Ok(())
        } else {
            Err(disk_does_not_open(host_index, error))
        }
    }

    /// Schedules another attempt to start a node, after its disk has failed or was full.
    fn retry_start(&mut self, host_index: HostIndex) {
        if self.hosts[host_index].disk_faults.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }
        self.schedule_start(host_index, RETRY_DELAY_US);
        self.trace_failed_start(host_index);
    }

    /// Starts a node whose storage is already open.
    fn start_with_storage(
        &mut self,
        host_index: HostIndex,
        mut storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        // The disk must still contain everything that the node had synced.
        self.hosts[host_index].check_and_record_recovered_state(&recovered)?;

        // Without a cluster id on disk, the node must first bootstrap a cluster with its peers.
        let mut identity = self.recover_identity(host_index, &recovered)?;
        let Some(cluster) = identity.cluster else {
            return self.start_bootstrap_node(host_index, storage, identity);
        };

        // The node has a cluster. If this is its first start as a member, its bootstrap ends here.
        if self.hosts[host_index].is_waiting_for_cluster() {
            self.finish_bootstrap(host_index, cluster)?;
        }

        // Increment and save the start counter, which keeps request ids unique across restarts.
        identity.start += 1;
        if storage.save_identity(&identity.encode()).is_err() {
            self.hosts[host_index].raft.disk = Some(storage.into_disk());
            self.retry_start(host_index);
            return Ok(());
        }
        self.start_member(host_index, &identity, storage, recovered)
    }

    /// Returns a node's identity (its Raft id and cluster), or a new identity if its disk has none.
    pub(super) fn recover_identity(
        &self,
        host_index: HostIndex,
        recovered: &Recovered,
    ) -> Result<Identity, Violation> {
        let host = &self.hosts[host_index];
        match &recovered.identity {
            Some(bytes) => Identity::decode(bytes.clone()).map_err(|error| {
                let name = NodeName(host_index);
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
        host_index: HostIndex,
        identity: &Identity,
        storage: Storage<MemDisk>,
        recovered: Recovered,
    ) -> Result<(), Violation> {
        // For test coverage, count a node that starts from both a snapshot and log entries.
        let last_log_index = recovered.entries.last().map_or(0, |entry| entry.index);
        let has_snapshot = recovered.snapshot.as_ref().is_some_and(|(meta, _)| meta.index > 0);
        if last_log_index > 0 && has_snapshot {
            self.run.coverage.count_situation(Situation::StartedFromBoth);
        }

        // Create the Raft node. It needs a random seed, for example to randomize election timeouts.
        self.hosts[host_index].begin_new_process();
        let seed = self.rng_for_node_start(host_index).next();
        let now = self.hosts[host_index].now(self.run.now_us);
        let node = Node::new(identity, self.run.plan.options(), recovered, seed, now).map_err(
            |error| start_violation(&format!("{} does not start: {error}", NodeName(host_index))),
        )?;

        // Set the node running. Reads may fail until it has caught up.
        self.hosts[host_index].install_node(node, storage);
        self.maybe_upgrade(host_index, seed);
        self.schedule_next_tick(host_index);
        self.allow_reads_to_fail_briefly();
        self.trace_member_start(host_index, identity, last_log_index, seed);
        self.process_outputs(host_index)?;

        // As in production, a node also starts its CRDT replicas once it has a cluster.
        if self.run.plan.has_replicas() {
            self.start_replicas(host_index)?;
        }
        Ok(())
    }

    /// Returns a random number generator for a node's process. Each restart gets different numbers.
    pub(super) fn rng_for_node_start(&self, host_index: HostIndex) -> Rng {
        let start = Subject::Start { node: host_index, n: self.hosts[host_index].raft.start_count };
        raft_rng_for(start, &self.run.choices, &self.run.plan)
    }
}
