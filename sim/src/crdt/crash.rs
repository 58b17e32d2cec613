//! Ends the processes of simulated CRDT nodes.
//!
//! The crash seed decides whether only the process ends, or the computer loses power too. Only a
//! power failure can lose data that was written to the disk, but not synced.

use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::Storage;

use super::CrdtWorld;
use super::host::DiskQueue;
use crate::coverage::Situation;
use crate::trace::{Crash, EventKind};
use crate::world::crash_and_maybe_lose_power;

impl CrdtWorld {
    /// Crashes a node, and starts it again after `down_us` microseconds. Ignores a node that is down.
    pub(super) fn crash_and_restart(&mut self, host_index: u8, crash_seed: u64, down_us: u64) {
        if self.hosts[host_index].is_up() {
            self.crash(host_index, crash_seed);
            self.schedule_start(host_index, down_us);
        }
    }

    /// Crashes a node. Ignores a node that is down.
    ///
    /// `crash_seed` decides whether the power fails too, and which unsynced data then survives.
    pub(super) fn crash(&mut self, host_index: u8, crash_seed: u64) {
        let host = &mut self.hosts[host_index];
        if !host.is_up() {
            return;
        }

        // Drop the scheduled events, the events that a pause has postponed, and the disk operations.
        host.node = None;
        host.cancel_process_events();
        host.postponed_events = None;
        host.last_interrupted_us = self.run.now_us;
        let unfinished_operations = std::mem::take(&mut host.disk.queue);

        // Close the disk. The seed decides whether the power fails, which can lose unsynced data.
        if let Some(storage) = host.disk.storage.take() {
            host.disk.files = Some(storage.into_disk());
        }
        let is_power_lost = match &mut host.disk.files {
            Some(files) => crash_and_maybe_lose_power(files, crash_seed),
            None => false,
        };

        // Clients that wait for the disk get no response.
        for operation_number in std::mem::take(&mut host.pending_writes).into_keys() {
            self.run.coverage.count_situation(Situation::WriteLost);
            self.clients.finish_with_unknown_outcome(operation_number);
        }

        self.record_data_loss(host_index, ReplicaKind::Volatile);
        self.run.add_to_hash(crash_seed);
        self.trace_crash(host_index, is_power_lost, &unfinished_operations);
    }

    /// Adds a node's crash to the event trace, with the last log index that has survived on disk.
    fn trace_crash(&mut self, host_index: u8, is_power_lost: bool, unfinished: &DiskQueue) {
        let Some(last_surviving_index) = self.last_log_index_on_disk(host_index) else {
            let text = "ends, and its disk cannot be opened";
            return self.run.record_unhashed_text(host_index, text);
        };
        let disk = &self.hosts[host_index].disk;
        let last_unsynced_index =
            unfinished.unsynced.map_or(0, |records| disk.log_index(records.last_record_number));
        let last_queued_index =
            unfinished.records.back().map_or(0, |(number, _)| disk.log_index(*number));
        let last_written_index = last_unsynced_index.max(last_surviving_index);

        // The trace shows how far the log had come at each of three stages.
        let crash = Crash {
            is_power_lost,
            in_memory: last_queued_index,
            written: last_written_index,
            kept: last_surviving_index,
        };
        self.run.record(Some(host_index), EventKind::Crash(crash));
    }

    /// Returns the last log index on the disk of a crashed node, or None if the disk is unreadable.
    fn last_log_index_on_disk(&self, host_index: u8) -> Option<u64> {
        let copy_of_disk = self.hosts[host_index].disk.files.clone()?;
        let (_, recovered) = Storage::open(copy_of_disk, self.run.plan.storage_options()).ok()?;
        let snapshot_index = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        Some(recovered.entries.last().map_or(snapshot_index, |entry| entry.index))
    }

    /// Records that a replica has lost its data, so that the checks no longer expect its writes.
    pub(super) fn record_data_loss(&mut self, host_index: u8, replica_kind: ReplicaKind) {
        self.write_logs[replica_kind].record_lost_state(host_index, &self.member_hosts);
    }
}
