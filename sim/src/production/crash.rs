//! Ends the processes of simulated hosts, with or without a power failure.
//!
//! A process ends at once, in the middle of any work. The trace shows how much of the logs on its
//! disks has survived.

use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::StorageOptions;

use super::disk::{CrashKind, HostDisk, last_log_index};
use super::event_log::EventKind;
use super::hosts::Host;
use super::state::SharedState;
use crate::trace::Crash;
use crate::world::Workload;

/// Index of the last entry in each of a node's two logs: the Raft log and the CRDT replica's log.
struct LastLogIndexes {
    raft_log: u64,
    replica_log: u64,
}

/// Data that the disks of a simulated machine lose in a crash.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataLoss {
    /// The power fails, and all unsynced data is lost.
    AllUnsynced,
    /// The random `seed` decides whether the power fails, and which unsynced data is then lost.
    Random { seed: u64 },
}

impl SharedState {
    /// Kills the process of a simulated host. `data_loss` decides which unsynced data its disks
    /// lose.
    pub fn crash_host(&self, host_index: u8, data_loss: DataLoss) {
        let description = {
            let state = self.lock();
            let options = state.plan.storage_options();
            let host = state.host(host_index);
            host.abort_tasks();

            // Measure the logs before and after the crash, so that the trace shows the loss.
            let before = last_log_indexes(host, options);
            let crash_kind = crash_disks([&host.raft_disk, &host.replica_disk], data_loss);
            let after = last_log_indexes(host, options);
            describe_crash(crash_kind, &before, &after)
        };
        self.take_node_down(host_index, &description);
    }

    /// Kills a simulated node's process. The machine keeps running, so its disks lose no data.
    pub fn kill_process(&self, host_index: u8) {
        self.take_node_down(host_index, "is killed: its disks kept everything written");
    }

    /// Kills a node's process, which loses its pending requests, its in-memory replica and its
    /// client connections. Logs `description` as the event.
    fn take_node_down(&self, host_index: u8, description: &str) {
        {
            let mut state = self.lock();
            state.host_mut(host_index).kill_process();

            // Pending requests and the in-memory replica die with the process.
            state.deadlines.remove_requests_to(host_index);
            state.replica_checker.lose_replica(host_index, ReplicaKind::Volatile);
            state.event_log.add(Some(host_index), EventKind::Major, format_args!("{description}"));
            state.event_log.observe(host_index, || vec![("role".to_owned(), "down".to_owned())]);
        }

        // The simulated clients lose their connections to this node.
        self.notify_clients(|clients, context| clients.end_node(host_index, context));
    }
}

/// Applies a simulated crash to a node's Raft disk and CRDT disk. Returns the kind of crash.
fn crash_disks(disks: [&HostDisk; 2], data_loss: DataLoss) -> CrashKind {
    match data_loss {
        DataLoss::AllUnsynced => {
            for disk in disks {
                disk.lose_power_and_all_unsynced_data();
            }
            CrashKind::PowerFailure
        }
        DataLoss::Random { seed } => {
            // Whether a disk loses power depends on the random seed and on the disk's faults.
            let crash_kinds = disks.map(|disk| disk.crash_and_maybe_lose_power(seed));
            if !crash_kinds.contains(&CrashKind::PowerFailure) {
                return CrashKind::ProcessOnly;
            }

            // The disks share one computer, so both must lose power. Losing it twice is harmless.
            for disk in disks {
                disk.lose_power(seed);
            }
            CrashKind::PowerFailure
        }
    }
}

/// Reads the last index from each of a host's two logs: the Raft log and the CRDT replica's log.
///
/// An unreadable log counts as index 0.
fn last_log_indexes(host: &Host, options: StorageOptions) -> LastLogIndexes {
    LastLogIndexes {
        raft_log: last_log_index(host.raft_disk.copy(), options),
        replica_log: last_log_index(host.replica_disk.copy(), options),
    }
}

/// Describes how much of a node's Raft log has survived a crash.
///
/// If the log of the node's CRDT replica has lost entries, the text describes that log too.
fn describe_crash(kind: CrashKind, before: &LastLogIndexes, after: &LastLogIndexes) -> String {
    let is_power_lost = kind == CrashKind::PowerFailure;
    let describe_log = |written, kept| Crash { is_power_lost, written, kept, in_memory: 0 };
    let raft_log = describe_log(before.raft_log, after.raft_log);
    if after.replica_log >= before.replica_log {
        return raft_log.to_string();
    }
    let replica_log = describe_log(before.replica_log, after.replica_log);
    format!("{raft_log}. Its durable replica {replica_log}")
}
