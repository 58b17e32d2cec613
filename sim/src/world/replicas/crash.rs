//! Ends the replicas of a crashed process.
//!
//! The crash seed decides whether only the process ends, or the computer loses power too. Only a
//! power failure can lose data that was written to the disk, but not synced.

use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::Storage;

use super::ReplicaPart;
use crate::coverage::Situation;
use crate::trace::{Crash, EventKind};
use crate::world::disk_faults::DiskCrash;
use crate::world::events::HostIndex;
use crate::world::host::replicas::DiskQueue;

/// Crash of a process whose replicas have ended, and whose Raft member has yet to end.
pub(crate) struct ProcessCrash {
    pub host: HostIndex,
    pub disk: DiskCrash,
    /// Time until the node starts again, or None if it stays down.
    pub restart_delay_us: Option<u64>,
}

impl ReplicaPart<'_> {
    /// Crashes a node, unless it is down.
    ///
    /// A Raft member on the host ends when the current call of this part returns, so until then
    /// the caller may only schedule and cancel events.
    pub(crate) fn crash(&mut self, host: HostIndex, seed: u64, restart_delay_us: Option<u64>) {
        let Some(disk) = self.hosts[host].crash(self.run, seed, restart_delay_us) else { return };
        self.crash_replicas(host, &disk);
        self.replicas.crash = Some(ProcessCrash { host, disk, restart_delay_us });
    }

    /// Stops the CRDT replicas of a crashed node, and records what the crash has lost.
    fn crash_replicas(&mut self, host_index: u8, crash: &DiskCrash) {
        let host = &mut self.hosts[host_index];
        if !host.runs_replicas() {
            return;
        }
        host.replicas.node = None;

        // Clients that wait for the disk get no response.
        for operation_number in std::mem::take(&mut host.replicas.pending_writes).into_keys() {
            self.run.coverage.count_situation(Situation::WriteLost);
            self.replicas.clients.finish_with_unknown_outcome(operation_number);
        }

        self.record_data_loss(host_index, ReplicaKind::Volatile);

        self.run.add_to_hash(crash.seed);
        self.trace_replica_crash(host_index, crash.is_power_lost);

        self.hosts[host_index].replicas.disk.queue = DiskQueue::default();
    }

    /// Adds a node's crash to the event trace, and shows how much of its log the crash has lost.
    fn trace_replica_crash(&mut self, host_index: u8, is_power_lost: bool) {
        let Some(kept) = self.last_log_index_on_disk(host_index) else {
            self.run.record_unhashed_text(host_index, "ends, and its disk cannot be opened");
            return;
        };

        let disk = &self.hosts[host_index].replicas.disk;
        let unsynced = disk.queue.unsynced.as_ref();
        let written = kept.max(unsynced.map_or(0, |(unsynced, _)| unsynced.last_index()));
        let in_memory = disk.persister().last_queued_index();

        let crash = Crash { is_power_lost, in_memory, written, kept };
        self.run.record(Some(host_index), EventKind::Crash(crash));
    }

    /// Returns the last log index in the replicas' folder, or None if the folder is unreadable.
    fn last_log_index_on_disk(&self, host_index: u8) -> Option<u64> {
        // Opening the storage consumes the files, so we open a copy.
        let copy_of_disk = self.hosts[host_index].replicas.disk.files.clone()?;
        let (_, disk_contents) =
            Storage::open(copy_of_disk, self.run.plan.storage_options()).ok()?;
        let snapshot_index = disk_contents.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        Some(disk_contents.entries.last().map_or(snapshot_index, |entry| entry.index))
    }

    /// Records that a replica has lost its data, so that the checks stop expecting it there.
    pub(super) fn record_data_loss(&mut self, host_index: u8, kind: ReplicaKind) {
        self.replicas.write_checkers[kind]
            .record_lost_state(host_index, &self.replicas.member_hosts);
    }
}
