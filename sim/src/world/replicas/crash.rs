//! Ends the replicas of a crashed process.
//!
//! The crash seed decides whether only the process ends, or the computer loses power too. Only a
//! power failure can lose data that was written to the disk, but not synced.

use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::Storage;

use super::host::DiskQueue;
use crate::coverage::Situation;
use crate::trace::{Crash, EventKind};
use crate::world::{DiskCrash, World};

impl World {
    /// Stops the CRDT replicas of a crashed node, and records what the crash has lost.
    pub(crate) fn crash_replicas(&mut self, host_index: u8, crash: &DiskCrash) {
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

        // The in-memory replica loses all of its data.
        self.record_data_loss(host_index, ReplicaKind::Volatile);

        // Record the crash, both for the check that reruns are identical and for failure reports.
        self.run.add_to_hash(crash.seed);
        self.trace_replica_crash(host_index, crash.is_power_lost);

        // The process never finishes its queued disk operations.
        self.hosts[host_index].replicas.disk.queue = DiskQueue::default();
    }

    /// Adds a node's crash to the event trace, and shows how much of its log the crash has lost.
    fn trace_replica_crash(&mut self, host_index: u8, is_power_lost: bool) {
        let Some(kept) = self.last_log_index_on_disk(host_index) else {
            self.trace_crash_with_unreadable_disk(host_index);
            return;
        };

        // Show what the crash has lost: the last log index that the disk has kept, the last one
        // written, and the last one still queued in memory (0 if none).
        let disk = &self.hosts[host_index].replicas.disk;
        let written = kept.max(disk.last_unsynced_log_index().unwrap_or(0));
        let in_memory = disk.last_queued_log_index().unwrap_or(0);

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
    pub(super) fn record_data_loss(&mut self, host_index: u8, replica_kind: ReplicaKind) {
        self.replicas.write_checkers[replica_kind]
            .record_lost_state(host_index, &self.replicas.member_hosts);
    }
}
