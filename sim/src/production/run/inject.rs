//! Begins and ends the faults of a run.
//!
//! The cluster can recover from every combination of faults. Only one host has a wrong clock. A
//! disk is lost, or a member added, removed or moved, only while the members are the expected
//! hosts, so that the cluster has only one such change to handle at a time.

use std::time::Duration;

use plimsoll::raft::Request;

use super::network_faults::unblock_traffic;
use super::{FaultKind, Run, ScheduledEvent, random_host};
use crate::names::NodeName;
use crate::production::crash::DataLoss;
use crate::production::disk::HostDisk;
use crate::production::event_log::EventKind;
use crate::production::hosts::{Host, ProcessState};
use crate::production::runtime::spawn_in;
use crate::production::schedule::Fault;
use crate::rng::Rng;
use crate::world::Workload;

/// When a fault crashes all hosts, the crashes are spread over this many milliseconds.
const CRASH_ALL_WITHIN_MS: u64 = 300;
/// Shortest time for which a crashed host is down, in milliseconds.
const DOWNTIME_MS_MIN: u64 = 50;
/// Possible upper bounds for the random downtime after a crash, in milliseconds.
const DOWNTIME_MS_BOUNDS: [u64; 3] = [500, 2_000, 8_000];
/// Upper bound for the random number of operations that a disk still completes before an injected
/// failure.
const DISK_OPERATIONS_MAX: u64 = 12;
/// Shortest and longest time for which a disk is slow or full, in milliseconds.
const DISK_FAULT_MS: (u64, u64) = (500, 4_000);
/// Possible extra latencies of each write on a slow disk, in microseconds.
const DISK_DELAYS_US: [u64; 3] = [20_000, 100_000, 400_000];
/// Shortest and longest pause of a process, in milliseconds.
const PAUSE_MS: (u64, u64) = (100, 4_000);
/// Possible errors of a wall clock after a clock fault, in milliseconds. A negative error means
/// that the clock is behind.
const CLOCK_OFFSETS_MS: [i64; 7] = [-600_000, -20_000, -1_500, 0, 1_500, 20_000, 600_000];
/// Shortest and longest time for which a node runs on a slow disk before the simulator restarts it
/// with an earlier clock, in milliseconds.
const RESTART_DELAY_MS: (u64, u64) = (200, 1_500);
/// Timeout of a request to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Extra latency of each disk write before a node restarts with an earlier clock, in microseconds.
///
/// The slow disk makes it likely that the node has not saved its latest timestamp by then.
const DISK_DELAY_BEFORE_RESTART_US: u64 = 700_000;
/// Amount by which the simulator sets a node's wall clock back at a restart, in milliseconds.
///
/// The amount stays within the tolerated clock skew, so that the replicas keep accepting writes.
const CLOCK_STEP_BACK_MS: i64 = 2_300;
/// Time for which a host is down after its clock was set back, in milliseconds.
const RESTART_DOWNTIME_MS: u64 = 50;

/// One of the two disks of a host.
#[derive(Clone, Copy)]
enum DiskKind {
    Raft,
    Replica,
}

impl Run {
    /// Injects the faults that begin after a time slot.
    pub(super) async fn inject_faults(&mut self, slot: u64) {
        let host_count = self.host_count();
        let faults: Vec<_> = if let Some(recorded) = &self.recorded_faults {
            recorded.iter().filter(|it| it.slot == slot && it.host < host_count).copied().collect()
        } else {
            let rng = &mut self.fault_rng;
            let kinds = self.fault_rates.draw_faults(rng).into_iter();
            kinds
                .map(|kind| Fault {
                    slot,
                    kind,
                    host: random_host(rng, host_count),
                    seed: rng.next(),
                })
                .collect()
        };
        for fault in faults {
            self.shared.lock().faults.push(fault);
            self.rng = Rng::for_purpose(fault.seed, 0);
            if !self.should_skip_fault() {
                self.inject_fault(fault.kind, fault.host).await;
            }
        }
    }

    /// Injects one fault on the given host. Some faults choose their own target and ignore
    /// `host_index`, such as a crash of the leader.
    async fn inject_fault(&mut self, kind: FaultKind, host_index: u8) {
        match kind {
            // Faults of processes.
            FaultKind::Crash => self.crash(kind, host_index),
            FaultKind::CrashLeader => self.crash_leader(),
            FaultKind::CrashAll => self.crash_all(),
            FaultKind::KillProcess => self.kill_process(host_index),
            FaultKind::CloseNode => self.close_node(host_index),
            FaultKind::CloseAll => self.close_all(),
            FaultKind::Pause => self.pause(host_index),
            FaultKind::LongOutage => self.begin_long_outage(host_index),

            // Faults of disks.
            FaultKind::CrashInRaftWrite
            | FaultKind::RaftSyncError
            | FaultKind::CrashInReplicaWrite
            | FaultKind::ReplicaSyncError
            | FaultKind::FullDisk
            | FaultKind::SlowDisk => self.begin_disk_fault(kind, host_index),
            FaultKind::HangDisk => {
                let delay_us = self.rng.between(6_000_000, 12_000_000);
                self.slow_down_disks(kind, host_index, delay_us, 500);
                self.monitor.record_hanging_disk(host_index, delay_us);
            }
            FaultKind::CrashInRecovery => self.crash_in_recovery(host_index),
            FaultKind::LostReplicas => self.lose_replicas(host_index),
            FaultKind::LostDisk => self.lose_disk(host_index).await,

            // Faults of the network.
            FaultKind::Partition | FaultKind::OneWayPartition => self.begin_partition(kind),
            FaultKind::BlockTraffic => self.block_traffic(),
            FaultKind::Blackout => self.begin_blackout(),
            FaultKind::LoseLongPackets => self.lose_long_packets(host_index),
            FaultKind::StallConnection => self.stall_connection(host_index),
            FaultKind::CutConnections | FaultKind::TruncateConnection => {
                self.break_connections(kind, host_index)
            }

            // Faults of clients.
            FaultKind::LoseResponses => {
                self.shared.lock().record_fault(kind, None, "");
                let duration_ms = self.rng.pick(&[4_500, 6_000, 16_000]);
                self.lose_responses(duration_ms);
            }
            FaultKind::EndSessions => self.end_sessions(host_index),
            FaultKind::Flood => self.flood(host_index),

            // Faults of the wall clock.
            FaultKind::ClockJump => self.jump_clock(),
            FaultKind::ClockSetBack => self.schedule_restart_with_earlier_clock(),

            // Actions of an operator.
            FaultKind::AddMember => self.add_member().await,
            FaultKind::RemoveMember => self.remove_member().await,
            FaultKind::MoveHost => self.move_host(host_index).await,
            FaultKind::TransferLeadership => self.transfer_leadership(host_index).await,
            // These belong to the scenario `programs`.
            FaultKind::Sleep
            | FaultKind::DiskError
            | FaultKind::EmptyFounder
            | FaultKind::FullStore
            | FaultKind::RemoveLockFile
            | FaultKind::SilenceConnections => {}
        }
    }

    /// Crashes a simulated host, and schedules its restart. Most crashes include a power failure.
    fn crash(&mut self, kind: FaultKind, host_index: u8) {
        if !self.is_up(host_index) {
            return;
        }
        let data_loss = self.random_loss_of_unsynced_data();
        let downtime_ms = self.random_downtime_ms();
        self.record_fault(kind, host_index, &format!("for {downtime_ms} ms"));
        self.crash_and_schedule_restart(host_index, data_loss, downtime_ms);
    }

    fn crash_in_recovery(&mut self, host: u8) {
        if self.is_up(host) {
            self.crash(FaultKind::Crash, host);
            let disk = self.rng.pick(&[DiskKind::Raft, DiskKind::Replica]);
            let operations = self.rng.below(2 * DISK_OPERATIONS_MAX);
            self.fail_disk_after(FaultKind::CrashInRecovery, host, disk, operations);
        }
    }

    fn crash_leader(&mut self) {
        let leader = self.shared.lock().leader;
        if let Some(leader) = leader {
            self.crash(FaultKind::CrashLeader, leader);
        }
    }

    /// Crashes all hosts within a short time.
    fn crash_all(&mut self) {
        self.shared.lock().record_fault(FaultKind::CrashAll, None, "");
        for host in self.host_indexes() {
            let delay_ms = self.rng.below(CRASH_ALL_WITHIN_MS);
            let data_loss = self.random_loss_of_unsynced_data();
            self.schedule(delay_ms, ScheduledEvent::Crash { host, data_loss });
        }
    }

    fn close_all(&mut self) {
        self.shared.lock().record_fault(FaultKind::CloseAll, None, "");
        for host in self.host_indexes() {
            self.slow_down_disks(FaultKind::SlowDisk, host, 400_000, 2_000);
            self.schedule(500, ScheduledEvent::CloseNode(host));
        }
    }

    /// Makes the disks of a host slow or full for a while, or makes one of them fail.
    fn begin_disk_fault(&mut self, kind: FaultKind, host: u8) {
        if !self.is_up(host) {
            return;
        }

        // Draw all parameters up front. Each kind of fault uses only some of them.
        let operations_until_failure = self.rng.below(DISK_OPERATIONS_MAX);
        let duration_ms = self.random_duration_ms(DISK_FAULT_MS);
        let delay_us = self.rng.pick(&DISK_DELAYS_US);
        match kind {
            // A host has one disk for Raft and one for its CRDT replicas. These faults affect both.
            FaultKind::SlowDisk => self.slow_down_disks(kind, host, delay_us, duration_ms),
            FaultKind::FullDisk => self.fill_disks(host, duration_ms),

            // These faults break one disk. The node stops when it gets the disk error.
            FaultKind::RaftSyncError => self.fail_next_sync(kind, host, DiskKind::Raft),
            FaultKind::ReplicaSyncError => self.fail_next_sync(kind, host, DiskKind::Replica),
            FaultKind::CrashInRaftWrite => {
                self.fail_disk_after(kind, host, DiskKind::Raft, operations_until_failure);
            }
            FaultKind::CrashInReplicaWrite => {
                self.fail_disk_after(kind, host, DiskKind::Replica, operations_until_failure);
            }
            _ => unreachable!("{kind:?} is not a disk fault"),
        }
    }

    fn slow_down_disks(
        &mut self,
        kind: FaultKind,
        host_index: u8,
        delay_us: u64,
        duration_ms: u64,
    ) {
        let details = format!("by {delay_us} µs for {duration_ms} ms");
        self.record_fault(kind, host_index, &details);
        self.shared.lock().host(host_index).set_disk_delay(delay_us);
        self.schedule(duration_ms, ScheduledEvent::EndSlowDisk(host_index));
    }

    fn fill_disks(&mut self, host_index: u8, duration_ms: u64) {
        self.record_fault(FaultKind::FullDisk, host_index, &format!("for {duration_ms} ms"));
        self.shared.lock().host_mut(host_index).set_disk_full(true);
        self.schedule(duration_ms, ScheduledEvent::EndFullDisk(host_index));
    }

    /// Makes the next fsync on a simulated disk fail, which stops the node. The simulator clears
    /// the fault when it restarts the node.
    fn fail_next_sync(&self, fault_kind: FaultKind, host_index: u8, disk_kind: DiskKind) {
        let mut state = self.shared.lock();
        let host = state.host_mut(host_index);
        select_disk(host, disk_kind).fail_next_sync();

        // Mark the host as faulty, so that the checks allow its node to stop.
        host.has_disk_fault = true;
        state.record_fault(fault_kind, Some(host_index), "at the next sync");
    }

    /// Makes a simulated disk fail after `operations_left` more operations, which stops the node.
    /// The simulator clears the fault when it restarts the node.
    fn fail_disk_after(
        &self,
        fault_kind: FaultKind,
        host_index: u8,
        disk_kind: DiskKind,
        operations_left: u64,
    ) {
        // The disk completes the given number of further operations, and fails all later ones.
        let mut state = self.shared.lock();
        let host = state.host_mut(host_index);
        select_disk(host, disk_kind).fail_after(operations_left);

        // Mark the host as faulty, so that the checks allow its node to stop.
        host.has_disk_fault = true;
        let details = format!("after {operations_left} operations");
        state.record_fault(fault_kind, Some(host_index), &details);
    }

    /// Kills a node's process, and schedules its restart. The machine keeps running, so even
    /// unsynced data survives.
    fn kill_process(&mut self, host_index: u8) {
        // Skip a host with a disk fault, which would outlast the kill and may prevent the restart.
        if !self.is_up(host_index) || self.shared.lock().host(host_index).has_disk_fault {
            return;
        }
        let downtime_ms = self.random_downtime_ms();
        self.record_fault(FaultKind::KillProcess, host_index, &format!("for {downtime_ms} ms"));
        self.shared.kill_process(host_index);
        self.schedule(downtime_ms, ScheduledEvent::StartNode(host_index));
    }

    /// Crashes a host, and deletes the data of its CRDT replicas.
    ///
    /// Writes that no other host has received are lost. The checks track these writes, and accept
    /// their loss.
    fn lose_replicas(&mut self, host_index: u8) {
        if self.is_up(host_index) {
            self.crash(FaultKind::LostReplicas, host_index);
            self.shared.lock().replace_replica_disk(host_index);
        }
    }

    /// Schedules a node to restart with its wall clock set back. This tests that the node never
    /// reuses a timestamp.
    fn schedule_restart_with_earlier_clock(&mut self) {
        // A cluster tolerates only one wrong clock, so we always pick the same host.
        let host = self.wrong_clock_host;
        if !self.is_up(host) {
            return;
        }

        let seed = self.rng.next();
        let restart_delay_ms = self.random_duration_ms(RESTART_DELAY_MS);
        self.record_fault(FaultKind::ClockSetBack, host, &format!("in {restart_delay_ms} ms"));

        // Slow the disk down until the restart, so that the restart likely interrupts a write.
        self.shared.lock().host(host).set_disk_delay(DISK_DELAY_BEFORE_RESTART_US);
        self.schedule(restart_delay_ms, ScheduledEvent::RestartWithEarlierClock { host, seed });
        self.schedule(restart_delay_ms, ScheduledEvent::EndSlowDisk(host));
    }

    /// Sets the wall clock of a host back, and restarts its node, cleanly or by a crash.
    fn restart_with_earlier_clock(&mut self, host_index: u8, seed: u64) {
        if !self.is_up(host_index) {
            return;
        }
        self.shared.lock().host_mut(host_index).set_clock_back(CLOCK_STEP_BACK_MS);

        // The random seed decides between a clean shutdown and a crash, with equal chances.
        let should_close = seed % 2 == 1;
        if should_close && self.shared.lock().host(host_index).can_close() {
            // Closing takes time. Once it is done, `restart_exited_nodes` schedules the restart.
            self.shared.lock().host_mut(host_index).close_node();
        } else {
            let data_loss = DataLoss::Random { seed };
            self.crash_and_schedule_restart(host_index, data_loss, RESTART_DOWNTIME_MS);
        }
    }

    /// Shuts a node down cleanly. [`Self::restart_exited_nodes`] restarts the node later.
    fn close_node(&mut self, host_index: u8) {
        if self.shared.lock().host(host_index).can_close() {
            // On a slow disk, writes are still waiting when the node begins to close.
            if self.rng.chance(500_000) {
                self.slow_down_disks(FaultKind::SlowDisk, host_index, 400_000, 2_000);
            }
            self.shared.lock().host_mut(host_index).close_node();
            self.record_fault(FaultKind::CloseNode, host_index, "");
        }
    }

    /// Pauses the process of a host for a while. Another node may lead when the process resumes.
    fn pause(&mut self, host_index: u8) {
        let duration_ms = self.random_duration_ms(PAUSE_MS);
        if !self.shared.lock().host(host_index).can_respond() {
            return;
        }
        self.shared.lock().pause(host_index);
        self.record_fault(FaultKind::Pause, host_index, &format!("for {duration_ms} ms"));
        self.schedule(duration_ms, ScheduledEvent::Resume(host_index));
    }

    /// Sets the wall clock of one host to a random time, up to ten minutes before or after the
    /// correct time.
    fn jump_clock(&mut self) {
        let host = self.wrong_clock_host;
        let offset_ms = self.rng.pick(&CLOCK_OFFSETS_MS);
        let mut state = self.shared.lock();
        state.host_mut(host).set_clock_offset(offset_ms);
        let details = format!("to an error of {offset_ms} ms");
        state.record_fault(FaultKind::ClockJump, Some(host), &details);
    }

    /// Requests that the leader transfers leadership to another node.
    async fn transfer_leadership(&mut self, target_host: u8) {
        // A transfer needs a target that responds, and a running leader on another host.
        let Some(target_status) = self.status(target_host).await else { return };
        let mut state = self.shared.lock();
        let Some(leader_host) = state.leader else { return };
        if leader_host == target_host {
            return;
        }
        let Some(leader_node) = state.host(leader_host).node_handle.clone() else { return };

        // Send the request from the leader's process, so that a crash of the leader aborts it.
        // Faults may make the transfer fail, so ignore the result.
        let leader_process = state.host(leader_host).process;
        let request = Request::Transfer(target_status.raft.id);
        spawn_in(leader_process, async move {
            let _ = leader_node.request(request, TRANSFER_TIMEOUT).await;
        });

        // A transfer disturbs the cluster, so we record it like any other injected fault.
        let details = format!("to {}", NodeName(target_host));
        state.record_fault(FaultKind::TransferLeadership, Some(leader_host), &details);
    }

    /// Handles a scheduled event, such as the end of a fault.
    pub(super) fn handle_event(&mut self, event: ScheduledEvent) {
        match event {
            // These events start and stop nodes.
            ScheduledEvent::StartNode(host) => self.shared.start_node(host),
            ScheduledEvent::Crash { host, data_loss } => {
                if self.is_up(host) {
                    let downtime_ms = self.random_downtime_ms();
                    self.crash_and_schedule_restart(host, data_loss, downtime_ms);
                }
            }
            ScheduledEvent::RestartWithEarlierClock { host, seed } => {
                self.restart_with_earlier_clock(host, seed);
            }
            ScheduledEvent::CloseNode(host) => self.close_node(host),
            ScheduledEvent::ShutDownRemoved(host) => self.shut_down_removed(host),

            // These events end a fault whose time is over.
            ScheduledEvent::Resume(host) => self.shared.lock().resume(host),
            ScheduledEvent::EndPartition(partition_id) => self.end_partition(partition_id),
            ScheduledEvent::CutPartition(id) => self.proxy.cut(self.blocked_links[&id].clone()),
            ScheduledEvent::PassLongPackets => self.proxy.end_packet_limits(),
            ScheduledEvent::UnblockTraffic(process) => unblock_traffic(process),
            ScheduledEvent::EndFullDisk(host) => {
                self.shared.lock().host_mut(host).set_disk_full(false);
            }
            ScheduledEvent::EndSlowDisk(host) => {
                self.shared.lock().host(host).set_disk_delay(0);
            }
        }
    }

    /// Ends all faults and restarts all hosts that are down. Wrong clocks stay wrong.
    pub(super) fn repair_all_faults(&mut self) {
        let text = format_args!("all faults are repaired");
        self.shared.lock().event_log.add(None, EventKind::Major, text);

        // Most scheduled events end a fault or restart a node, so handle them now. Drop the events
        // that would begin a new fault.
        for event in std::mem::take(&mut self.scheduled_events).into_values() {
            if !event.begins_fault() {
                self.handle_event(event);
            }
        }

        // Repair the network and the disks.
        self.blocked_links.clear();
        self.proxy.end_faults();
        self.reboot_hosts_with_failing_disks();

        // Let the checks and the clients know that the cluster must work from now on.
        self.shared.lock().are_faults_repaired = true;
        self.shared.notify_clients(|clients, context| clients.heal(context));
    }

    fn reboot_hosts_with_failing_disks(&mut self) {
        // A disk that is set to fail stays that way until its host reboots.
        for host_index in self.host_indexes() {
            let has_disk_fault = self.shared.lock().host(host_index).has_disk_fault;
            if has_disk_fault && self.is_up(host_index) {
                let data_loss = self.random_loss_of_unsynced_data();
                self.shared.crash_host(host_index, data_loss);
                self.start_node_soon(host_index);
            }
        }
    }

    /// Returns true if the node on a host is starting, running or paused.
    pub(super) fn is_up(&self, host_index: u8) -> bool {
        self.shared.lock().host(host_index).process_state == ProcessState::Up
    }

    /// Returns a random duration within the given bounds, in milliseconds.
    pub(super) fn random_duration_ms(&mut self, (shortest_ms, longest_ms): (u64, u64)) -> u64 {
        self.rng.between(shortest_ms, longest_ms)
    }

    /// Returns a random downtime for a crashed node, in milliseconds.
    ///
    /// Short downtimes are common, so a crashed leader is often back before an election begins.
    pub(super) fn random_downtime_ms(&mut self) -> u64 {
        let downtime_ms_max = self.rng.pick(&DOWNTIME_MS_BOUNDS);
        self.rng.between(DOWNTIME_MS_MIN, downtime_ms_max)
    }
}

fn select_disk(host: &Host, disk_kind: DiskKind) -> &HostDisk {
    match disk_kind {
        DiskKind::Raft => &host.raft_disk,
        DiskKind::Replica => &host.replica_disk,
    }
}
