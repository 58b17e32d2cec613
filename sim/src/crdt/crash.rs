//! Ends the processes of simulated CRDT nodes.

use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::Storage;

use super::host::DiskQueue;
use super::{CrdtWorld, space_index};
use crate::coverage::Mark;
use crate::trace::{Crash, EventKind};
use crate::world::end_process;

impl CrdtWorld {
    /// Ends the process of a node, and starts it again after `down_us` microseconds if that is set.
    ///
    /// `crash_seed` decides whether the power fails too, and which unsynced data then survives.
    pub(super) fn crash(&mut self, index: u8, crash_seed: u64, down_us: Option<u64>) {
        // The process of a simulated node ends, in most cases because of a fault. Nothing happens
        // if it does not run.
        let host = &mut self.hosts[usize::from(index)];
        if host.node.take().is_none() {
            return;
        }

        // All scheduled events and disk operations of the process end with it.
        host.generation += 1;
        host.inbox = None;
        host.interrupted_us = self.run.now_us;
        let disk_queue = std::mem::take(&mut host.disk_queue);
        let pending_writes = std::mem::take(&mut host.pending_writes);

        // Either only the process ends, or its computer loses power too. The seed decides that.
        // Only a power failure can lose data that was written to the disk, but not synced.
        if let Some(storage) = host.storage.take() {
            host.disk = Some(storage.into_disk());
        }
        let is_power_lost = host.disk.as_mut().is_some_and(|disk| end_process(disk, crash_seed));
        if let Some(down_us) = down_us {
            self.schedule_start(index, down_us);
        }

        // The clients of these writes never learn whether the writes have survived.
        for write in pending_writes.into_values() {
            self.run.coverage.mark(Mark::WriteLost);
            self.clients.finish_unknown(write.call.number);
        }

        // The volatile replica was only in memory. The checks must not expect its writes any more.
        self.record_lost_state(ReplicaKind::Volatile, index);
        self.run.add_to_hash(crash_seed);
        self.record_crash(index, is_power_lost, &disk_queue);
    }

    /// Records how much of the durable replica's log the node had written, and how much the disk
    /// has kept.
    fn record_crash(&mut self, index: u8, is_power_lost: bool, disk_queue: &DiskQueue) {
        // A simulated node has crashed. The trace, a list of events for failure reports, shows how
        // much of the node's log is left. To find that out, open a copy of the disk.
        let host = &self.hosts[usize::from(index)];
        let options = self.run.plan.storage_options();
        let opened = host.disk.clone().map(|disk| Storage::open(disk, options));
        let Some(Ok((_, recovered))) = opened else {
            let event = EventKind::Word("ends, and its disk cannot be opened");
            return self.run.record(Some(index), event);
        };
        let snapshot_index = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        let last_on_disk = recovered.entries.last().map_or(snapshot_index, |entry| entry.index);

        // Before the crash, the node had perhaps written a few more records without a sync, and had
        // others only in memory. The log index of a record is its number plus the base index.
        let last_unsynced = disk_queue.unsynced.map(|unsynced| host.base_index + unsynced.last);
        let last_waiting = disk_queue.records.back().map(|(number, _)| host.base_index + number);
        let crash = Crash {
            is_power_lost,
            written: last_unsynced.unwrap_or(0).max(last_on_disk),
            kept: last_on_disk,
            in_memory: last_waiting.unwrap_or(0),
        };
        self.run.record(Some(index), EventKind::Crash(crash));
    }

    /// Records that a replica of a node has lost its state.
    pub(super) fn record_lost_state(&mut self, space: ReplicaKind, index: u8) {
        self.write_logs[space_index(space)].record_lost_state(index, &self.listed_nodes);
    }
}
