//! Ends the processes of simulated hosts, with or without a power failure.

use madsim::runtime::Handle;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::StateMachine;
use plimsoll::storage::StorageOptions;

use super::disk::HostDisk;
use super::hosts::{EPOCH, Host, ProcessState};
use super::record::Relevance;
use super::state::SharedState;
use crate::trace::Crash;
use crate::world::Workload;

/// Last index in each of the two logs on the disks of a host.
struct LastLogIndexes {
    raft: u64,
    /// Last index in the log of the durable CRDT replica.
    replica: u64,
}

impl SharedState {
    /// Kills the process of a host, in most cases together with a power failure.
    ///
    /// The crash seed decides whether the power fails, and which unsynced data then survives.
    /// Without a seed, the power fails and all unsynced data is lost.
    pub fn crash_host(&self, index: u8, crash_seed: Option<u64>) {
        // A host is a simulated computer. Its process ends at once, in the middle of any work.
        let description = {
            let state = self.lock();
            let options = state.plan.storage_options();
            let host = &state.hosts[usize::from(index)];
            Handle::current().kill(host.process);

            // The trace shows how much of both logs the disks have kept.
            let written = last_log_indexes(host, options);
            let is_power_lost = crash_disks([&host.raft_disk, &host.replica_disk], crash_seed);
            describe_crash(is_power_lost, &written, &last_log_indexes(host, options))
        };
        self.end_process(index, &description);
    }

    /// Kills the process of a host without a power failure.
    pub fn kill_process(&self, index: u8) {
        self.end_process(index, "is killed: its disks kept everything written");
    }

    /// Ends the process of a host, together with its requests and its volatile replica.
    fn end_process(&self, index: u8, description: &str) {
        // Reset everything that the simulator knows about the process. The data on the disks stays.
        {
            let mut state = self.lock();
            let host = &mut state.hosts[usize::from(index)];
            Handle::current().kill(host.process);
            host.process_state = ProcessState::Down;
            host.handle = None;
            host.machine = StateMachine::new(EPOCH);
            host.is_paused = false;
            host.has_disk_fault = false;
            host.close_sender = None;

            state.deadlines.remove_requests(index);
            state.lose_replica(index, ReplicaKind::Volatile);
            state.event_log.add(Some(index), Relevance::Major, format_args!("{description}"));
        }

        // The simulated clients lose their connections to this node.
        self.call_clients(|clients, context| clients.end_node(index, context));
    }
}

/// Simulates the effect of a killed process on both disks of its host. Returns true if the power
/// fails.
fn crash_disks(disks: [&HostDisk; 2], crash_seed: Option<u64>) -> bool {
    // Without a crash seed, the worst case happens: the power fails, and all unsynced data is lost.
    let Some(crash_seed) = crash_seed else {
        disks.into_iter().for_each(HostDisk::lose_unsynced);
        return true;
    };

    // With a crash seed, the seed and the state of each disk decide whether the power fails too.
    let mut is_power_lost = false;
    for disk in disks {
        is_power_lost |= disk.end_process(crash_seed);
    }

    // Both disks belong to one computer, so a power failure affects both.
    if is_power_lost {
        disks.into_iter().for_each(|disk| disk.crash(crash_seed));
    }
    is_power_lost
}

/// Returns the last index in both logs of a host, or 0 for a log that cannot be opened.
fn last_log_indexes(host: &Host, options: StorageOptions) -> LastLogIndexes {
    LastLogIndexes {
        raft: host.raft_disk.last_log_index(options).unwrap_or(0),
        replica: host.replica_disk.last_log_index(options).unwrap_or(0),
    }
}

/// Describes how much of both logs was written before a crash, and how much the disks have kept.
fn describe_crash(is_power_lost: bool, written: &LastLogIndexes, kept: &LastLogIndexes) -> String {
    let raft = Crash { is_power_lost, written: written.raft, kept: kept.raft, in_memory: 0 };
    if written.replica <= kept.replica {
        return raft.to_string();
    }
    let replica =
        Crash { is_power_lost, written: written.replica, kept: kept.replica, in_memory: 0 };
    format!("{raft}. Its durable replica {replica}")
}
