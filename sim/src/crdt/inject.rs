//! Injects faults into a cluster of CRDT nodes.
//!
//! Simulated time is divided into *slots* of 100 ms, and at most one fault begins in each. CRDT
//! replicas need no majority, so there are no limits: all disks may be lost at once, all clocks may
//! be wrong, and partitions may last long. The invariants take into account which writes can
//! survive.

use plimsoll::gossip::ReplicaKind;

use super::events::{Event, ProcessEvent};
use super::held_messages::HoldPeriod;
use super::members::MemberListDelays;
use super::messages::IMMEDIATELY_US;
use super::node_set::NodeSet;
use super::random_faults::{draw_crdt_cluster_fault, returns_as_new_member, takes_backup};
use super::rounds::has_shifting_partitions;
use super::{CrdtWorld, REPLICA_KINDS};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind};
use crate::rng::Rng;
use crate::world::SLOT_US;

/// Keeps the initial error of each clock small: at most 1/16 of the tolerated clock skew.
const INITIAL_CLOCK_ERROR_DIVISOR: u64 = 16;
/// Maximum random extra downtime of each node when all nodes crash at once, in microseconds.
const RESTART_JITTER_US: u64 = 500_000;

/// Identifies one 100 ms slot of simulated time. At most one fault begins in each slot.
pub(super) type SlotId = Subject;

impl CrdtWorld {
    pub(super) fn schedule_next_fault_slot(&mut self) {
        self.schedule(SLOT_US, Event::NextFaultSlot);
    }

    /// Begins the next 100 ms time slot of the simulation, and may inject one fault.
    pub(super) fn begin_fault_slot(&mut self) {
        if self.have_faults_ended() {
            return;
        }

        // Simulated time is divided into numbered slots, and each is a chance for one fault to
        // begin.
        self.schedule_next_fault_slot();
        let slot_id = self.run.begin_next_time_slot();
        let Some(fault) = self.choose_slot_fault(slot_id) else { return };

        // The fault may be impossible right now, such as a crash of a node that is already down.
        let was_injected = self.try_inject(fault);
        if was_injected {
            self.run.coverage.count_fault(fault.kind);
            self.trace_injected_fault(fault);
        } else {
            // The run keeps a list of all chosen faults, so that it can be replayed. This fault
            // never happened, so `skip` takes it off the list.
            self.run.choices.skip(slot_id);
        }
    }

    fn choose_slot_fault(&mut self, slot_id: SlotId) -> Option<Fault> {
        if has_shifting_partitions(&self.run.plan) {
            return self.choose_fault_with_shifting_partitions(slot_id);
        }
        let host_count = self.hosts.count();
        self.run.draw_fault(slot_id, |rates, rng| draw_crdt_cluster_fault(rates, host_count, rng))
    }

    /// Injects a fault. Returns false if the fault is impossible now, such as a crash of a stopped
    /// node.
    fn try_inject(&mut self, fault: Fault) -> bool {
        let host_index = fault.node;
        if host_index >= self.hosts.count() {
            return false;
        }
        let duration_us = fault.duration_us();
        let host = &mut self.hosts[host_index];
        let is_network_fault = fault.kind.has_links();
        match fault.kind {
            // Partitions, clogged links and slow links are all handled by the network.
            _ if is_network_fault => {
                self.network.begin_fault(fault);
                self.schedule(duration_us, Event::EndFault(fault));
            }
            // The node's messages become stragglers, which arrive after their receivers restart.
            FaultKind::Straggle => self.hold_back_messages(fault),
            FaultKind::Pause if host.is_up() && !host.is_paused() => {
                self.pause(host_index, duration_us);
            }
            FaultKind::Crash if host.is_up() => self.crash_once_or_twice(fault),
            FaultKind::CrashAll => self.crash_all(fault),
            FaultKind::LostDisk if host.is_up() => self.lose_disk(fault),
            // The node is set back to an older state of its data.
            FaultKind::SetBack if host.is_up() && host.disk.backup.is_some() => {
                self.restart_from_backup(fault);
            }
            FaultKind::DiskFull if host.is_up() && host.disk.storage.is_some() => {
                host.disk.set_full(true);
                self.schedule(duration_us, Event::EndFault(fault));
            }
            FaultKind::SlowDisk => {
                host.disk.extra_delay_us += fault.delay_us();
                self.schedule(duration_us, Event::EndFault(fault));
            }
            FaultKind::ClockStep => self.step_clock(fault),
            FaultKind::ClockDrift => {
                host.clock.set_drift(self.run.now_us, fault.clock_drift_ppm());
                self.has_changed_clocks = true;
            }
            FaultKind::Add if self.can_add_member(host_index) => self.add_member(host_index),
            FaultKind::Remove if self.can_remove_member(host_index) => {
                // The fault also decides when each node learns of the removal.
                self.remove_member(host_index, notification_delays(fault));
            }
            // The fault is impossible right now, or does not apply to CRDT nodes.
            _ => return false,
        }
        true
    }

    /// Ends a disk fault or a network fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // The fault is already over if the simulator has ended all faults at once.
        if self.have_faults_ended() {
            return;
        }
        self.run.record_end_of_fault(fault);
        let disk = &mut self.hosts[fault.node].disk;
        match fault.kind {
            FaultKind::DiskFull => disk.set_full(false),
            FaultKind::SlowDisk => {
                disk.extra_delay_us = disk.extra_delay_us.saturating_sub(fault.delay_us());
            }
            // Apart from these two disk faults, only network faults are scheduled to end here.
            _ => self.end_network_fault(fault),
        }
    }

    fn end_network_fault(&mut self, fault: Fault) {
        let delayed_packets = self.network.end_fault(fault);
        for packet in delayed_packets {
            self.schedule(IMMEDIATELY_US, Event::Deliver(packet));
        }
    }

    /// Starts to hold back the messages that a node sends. They arrive after their receivers
    /// restart.
    fn hold_back_messages(&mut self, fault: Fault) {
        let sender = fault.node;
        let until_us = self.run.now_us + fault.duration_us();
        let period = HoldPeriod { until_us, holds_copies: fault.holds_copies() };
        self.held_messages.start_holding(sender, period);
    }

    /// Crashes and restarts a node. Some faults crash the node again soon after the restart.
    fn crash_once_or_twice(&mut self, fault: Fault) {
        let host_index = fault.node;
        let down_us = fault.duration_us();
        let crash_seed = fault.crash_seed();
        self.crash_and_restart(host_index, crash_seed, down_us);

        // Some faults also crash the restarted process, which will have the next process id.
        if let Some(delay_us) = fault.second_crash_delay_us() {
            let restarted_process = self.hosts[host_index].process_id.next();
            let second_crash = ProcessEvent::Crash { crash_seed, down_ms: fault.for_ms };
            self.schedule(down_us + delay_us, Event::Process(restarted_process, second_crash));
        }
    }

    /// Crashes all nodes at once. They restart at different times.
    fn crash_all(&mut self, fault: Fault) {
        for host_index in self.hosts.indexes() {
            let mut rng = Rng::for_purpose(fault.crash_seed(), u64::from(host_index));
            let crash_seed = rng.next();
            let down_us = fault.duration_us() + rng.below(RESTART_JITTER_US);
            self.crash_and_restart(host_index, crash_seed, down_us);
        }
    }

    fn restart_from_backup(&mut self, fault: Fault) {
        let host_index = fault.node;
        self.hosts[host_index].disk.should_restore_backup = true;
        self.crash_and_restart(host_index, fault.crash_seed(), fault.duration_us());
    }

    /// Restarts a node with an empty disk. The fault decides whether the node keeps its member id.
    fn lose_disk(&mut self, fault: Fault) {
        let host_index = fault.node;
        let host = &mut self.hosts[host_index];
        let old_id = host.member_id();

        // Sometimes take a backup first, so that a later fault can restore outdated data.
        if takes_backup(fault)
            && let Some(replica) = host.replica(ReplicaKind::Durable)
        {
            let (_, snapshot) = replica.snapshot();
            host.disk.backup = Some(snapshot);
        }

        // Crash the node and erase its disk.
        self.crash(host_index, fault.crash_seed());
        self.hosts[host_index].disk.erase();
        self.record_data_loss(host_index, ReplicaKind::Durable);

        // Without its disk, the member may start again at a lower timestamp. Our checks must not
        // count that as an error.
        for replica_kind in REPLICA_KINDS {
            self.write_checkers[replica_kind].forget_last_stamp(old_id);
        }

        // Restart the node later, sometimes with a new member id.
        let host = &mut self.hosts[host_index];
        let is_member = self.member_hosts.contains(&host_index);
        if is_member && returns_as_new_member(fault) {
            host.become_new_member();
            let new_id = host.member_id();
            self.replace_member(old_id, new_id);
        }
        self.schedule_start(host_index, fault.duration_us());
    }

    /// Makes a wall clock jump. If the fault has a duration, the clock is corrected afterwards.
    fn step_clock(&mut self, fault: Fault) {
        let host_index = fault.node;
        let jump_ms = fault.clock_jump_ms();
        self.hosts[host_index].clock.step(jump_ms);
        self.has_changed_clocks = true;
        if fault.duration_us() > 0 {
            self.schedule(fault.duration_us(), Event::CorrectClock { host_index, by_ms: -jump_ms });
        }
    }

    /// Moves a node's wall clock by `by_ms` milliseconds, to undo a jump that a fault caused
    /// earlier.
    pub(super) fn correct_clock(&mut self, host_index: u8, by_ms: i64) {
        // Healing the cluster has already corrected all clocks.
        if !self.have_faults_ended() {
            self.hosts[host_index].clock.step(by_ms);
        }
    }

    /// Gives a wall clock a small random error at the beginning of the run.
    pub(super) fn set_initial_clock_error(&mut self, host_index: u8) {
        let before_first_start = Subject::Start { node: host_index, n: 0 };
        let mut rng = self.run.rng_for(before_first_start);

        // Draw an error between -error_max_ms and +error_max_ms.
        let error_max_ms = self.run.plan.clock_bound_ms / INITIAL_CLOCK_ERROR_DIVISOR;
        let error_ms = rng.between(0, 2 * error_max_ms).cast_signed() - error_max_ms.cast_signed();
        self.hosts[host_index].clock.step(error_ms);
    }
}

/// Returns how long each node takes to learn that the simulator has removed a cluster member.
const fn notification_delays(removal: Fault) -> MemberListDelays {
    let late_ms = removal.for_ms;
    if late_ms == 0 {
        return MemberListDelays::Random;
    }
    MemberListDelays::Fixed { early_nodes: NodeSet { bits: removal.informed_nodes() }, late_ms }
}
