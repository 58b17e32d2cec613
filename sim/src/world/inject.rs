//! Injects faults into a simulated Raft cluster.
//!
//! A run is divided into short time slots, and at most one fault begins in each. A fault that is
//! not possible is skipped and counted, for example if the node is already down or if the last
//! intact copy of the data would be lost. A fault with a limited duration schedules its own end.

use plimsoll::raft::RaftId;
use plimsoll::storage::{SECTOR_BYTES, Storage};

use super::disk_faults::{corrupt_log_sector, written_log_sectors};
use super::random_faults::draw_slot_fault;
use super::{Event, HostIndex, Injection, ProcessEvent, SHORTEST_DELAY_US, SLOT_US, World};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind};
use crate::invariants::{Violation, undetected_damage};
use crate::rng::Rng;

/// Factor that makes faults more likely while nodes start a new cluster.
///
/// This phase is so short that few faults would hit it at the usual rate.
const BOOTSTRAP_FAULT_FACTOR: u32 = 3;
/// After the simulator misdirects a disk write, it crashes the node this many microseconds later.
const CRASH_AFTER_MISDIRECTION_US: u64 = 1_500_000;
/// Maximum extra downtime of each node after all nodes have crashed at once, in microseconds.
const RESTART_JITTER_US: u64 = 500_000;

impl World {
    /// Decides at random whether to inject a fault now, and schedules the next such decision.
    pub(super) fn maybe_inject_fault(&mut self) -> Result<(), Violation> {
        // The last phase of a run has no faults, so that the cluster can recover.
        if self.run.have_faults_ended() {
            return Ok(());
        }

        // Until then, the run is divided into short time slots. We're called at the start of each
        // slot, and decide at random whether a fault begins in it.
        self.schedule_after(SLOT_US, Event::MaybeInjectFault);
        let slot_id = self.run.begin_next_time_slot();
        let Some(fault) = self.choose_slot_fault(slot_id) else { return Ok(()) };

        match self.inject(fault)? {
            Injection::Done => {
                // The cluster counts as unstable while the fault lasts, so reads may fail.
                self.stability.mark_unstable_until(self.run.now_us + fault.duration_us());
                self.run.coverage.count_fault(fault.kind);
                self.trace_injected_fault(fault);
            }
            // The fault is impossible right now, such as a crash of a node that is already down.
            // Mark this slot's fault as skipped, so that a replay of the run leaves it out.
            Injection::Skipped => self.run.choices.skip(slot_id),
        }
        Ok(())
    }

    fn choose_slot_fault(&mut self, slot: Subject) -> Option<Fault> {
        let rate_factor = if self.is_bootstrapping() { BOOTSTRAP_FAULT_FACTOR } else { 1 };
        let node_count = self.hosts.len() as u64;
        let leader = self.hosts.leader();
        self.run.draw_fault(slot, |rates, rng| {
            draw_slot_fault(rates, rate_factor, node_count, leader, rng)
        })
    }

    /// Injects a fault, or skips it if it is not possible in the current state of the cluster.
    fn inject(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let index = fault.node;
        let Some(host) = self.hosts.get(usize::from(index)) else { return Ok(Injection::Skipped) };

        // A network fault is always possible, and lasts until its scheduled end.
        if fault.kind.is_network_fault() {
            self.network.begin_fault(fault);
            self.schedule_after(fault.duration_us(), Event::EndFault(fault));
            return Ok(Injection::Done);
        }

        // Most other faults are only possible in certain states of the host.
        let is_running = host.is_up_or_bootstrapping();
        let can_damage_disk = || host.is_up() && self.tolerates_disk_loss_of(index);

        match fault.kind {
            // The handlers of these faults may still skip them, so we return the handler's result.
            FaultKind::Corruption if can_damage_disk() => return self.corrupt_log(fault),
            FaultKind::LostMajority => return self.inject_majority_loss(fault),
            FaultKind::Transfer => return Ok(self.request_leadership_transfer(index)),
            FaultKind::Add => return Ok(self.add_member()),
            FaultKind::Remove => return Ok(self.remove_member(index)),

            // The remaining handlers always inject their fault.
            FaultKind::Pause if is_running && !host.is_paused() => {
                self.pause(index, fault.duration_us());
            }
            FaultKind::Crash if is_running => {
                self.crash_and_restart(index, fault.crash_seed(), fault.duration_us())?;
                self.maybe_schedule_second_crash(fault);
            }
            FaultKind::CrashAll => self.crash_all(fault)?,
            FaultKind::LostDisk if self.tolerates_disk_loss_of(index) => self.lose_disk(fault)?,
            FaultKind::Misdirection if can_damage_disk() => self.misdirect_next_write(fault),
            FaultKind::DiskFull if is_running => self.fill_disk(fault),
            FaultKind::SlowDisk => {
                self.hosts[index].disk_faults.delay_us += fault.delay_us();
                self.schedule_after(fault.duration_us(), Event::EndFault(fault));
            }
            FaultKind::ClockStep => self.jump_clock(index, fault.clock_jump_ms()),
            FaultKind::ClockDrift => {
                self.hosts[index].clock.set_drift(self.run.now_us, fault.clock_drift_ppm());
            }

            // A condition above doesn't hold, or this kind of fault isn't injected here.
            _ => return Ok(Injection::Skipped),
        }
        Ok(Injection::Done)
    }

    /// Ends a temporary disk fault or network fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // The repair at the end of the run has already ended all faults.
        if self.run.is_healed {
            return;
        }
        self.run.record_end_of_fault(fault);
        match fault.kind {
            FaultKind::DiskFull => self.hosts[fault.node].clear_disk_full_fault(),
            FaultKind::SlowDisk => {
                let disk_faults = &mut self.hosts[fault.node].disk_faults;
                disk_faults.delay_us = disk_faults.delay_us.saturating_sub(fault.delay_us());
            }
            _network_fault => {
                let released_packets = self.network.end_fault(fault);
                for packet in released_packets {
                    self.schedule_after(SHORTEST_DELAY_US, Event::Deliver(packet));
                }
            }
        }
    }

    fn fill_disk(&mut self, fault: Fault) {
        let host = &mut self.hosts[fault.node];
        host.disk_faults.is_full = true;
        host.storage_mut().disk_mut().set_capacity(Some(0));
        self.schedule_after(fault.duration_us(), Event::EndFault(fault));
    }

    /// Schedules a second crash soon after a node's restart, if the fault is a double crash.
    fn maybe_schedule_second_crash(&mut self, first_crash: Fault) {
        let Some(uptime_us) = first_crash.second_crash_delay_us() else { return };
        let down_us = first_crash.duration_us();
        let restarted_process = self.hosts[first_crash.node].next_process();
        let second_crash = ProcessEvent::Crash(first_crash.without_second_crash());
        self.schedule_after(down_us + uptime_us, Event::Process(restarted_process, second_crash));
    }

    /// Crashes all nodes at once. They restart at different times.
    fn crash_all(&mut self, fault: Fault) -> Result<(), Violation> {
        for index in self.hosts.indexes() {
            let mut rng = Rng::for_purpose(fault.crash_seed(), u64::from(index));
            let crash_seed = rng.next();
            let down_us = fault.duration_us() + rng.below(RESTART_JITTER_US);
            self.crash_and_restart(index, crash_seed, down_us)?;
        }
        Ok(())
    }

    /// Returns true if this host runs a voter, and the other voters can continue without its disk.
    fn tolerates_disk_loss_of(&self, index: HostIndex) -> bool {
        // We only destroy the disks of voters, and not in the middle of a membership change (Raft's
        // joint consensus), when both the old and the new voters need a majority.
        let membership = &self.checker.membership;
        if !self.is_voter(index) || membership.is_joint() {
            return false;
        }

        // The other voters must be able to continue alone. They must form a quorum without the lost
        // node, and each needs an intact disk and must know who the current voters are.
        let lost_id = self.hosts[index].id;
        let is_other_node = |id: RaftId| id != lost_id;
        let others_form_quorum = membership.is_quorum(is_other_node);
        let mut other_voters = membership.voters().filter(|id| is_other_node(*id));
        others_form_quorum && other_voters.all(|id| self.has_intact_disk_and_newest_membership(id))
    }

    /// Returns true if a voter has an intact disk and has applied the newest Raft configuration.
    ///
    /// With an older configuration, the voter might wait for votes from nodes that have left.
    fn has_intact_disk_and_newest_membership(&self, voter: RaftId) -> bool {
        let Some(host) = self.hosts.with_id(voter) else { return false };
        let Some(node) = host.node() else { return false };
        let configuration_index = self.checker.membership.newest_index();
        !host.disk_faults.may_have_corrupted_data() && node.applied() >= configuration_index
    }

    /// Replaces the disk of a node with an empty one. The node rejoins as a new member.
    fn lose_disk(&mut self, fault: Fault) -> Result<(), Violation> {
        self.stop_node(fault.node)?;
        self.start_on_new_disk(fault.node, fault.duration_us());
        self.operator.start_managing_members();
        Ok(())
    }

    /// Makes the next write of a node land at a wrong offset of its file.
    fn misdirect_next_write(&mut self, fault: Fault) {
        // Make the disk put its next write in the wrong sector of the file.
        let index = fault.node;
        let wrong_offset = fault.wrong_sector() * SECTOR_BYTES as u64;
        let host = &mut self.hosts[index];
        host.storage_mut().disk_mut().misdirect_next_write(wrong_offset);
        host.disk_faults.has_misdirected_write = true;

        // A node reads its files only when it starts, so crash it to make it detect the damage.
        self.schedule_for_process(index, CRASH_AFTER_MISDIRECTION_US, ProcessEvent::Crash(fault));

        // The simulated operator will replace the member if its disk is damaged.
        self.operator.start_managing_members();
    }

    /// Stops a node, corrupts a synced sector of its log, and checks that the storage detects it.
    fn corrupt_log(&mut self, fault: Fault) -> Result<Injection, Violation> {
        // An empty log has nothing to corrupt.
        let index = fault.node;
        if written_log_sectors(self.hosts[index].storage_mut().disk_mut()).is_empty() {
            return Ok(Injection::Skipped);
        }

        // Stop the node, and flip bits in a random sector of its log. Stopping can discard unsynced
        // writes, so the log may now be empty after all. In that case, we corrupt nothing.
        self.stop_node(index)?;
        let host = &mut self.hosts[index];
        let disk = host.disk.as_mut().expect("a stopped host has its disk");
        let corrupted_sector = corrupt_log_sector(disk, fault.crash_seed());

        // The storage must detect the corruption, and refuse to open.
        if let Some(sector) = &corrupted_sector {
            let is_detected = Storage::open(disk.clone(), self.run.plan.storage_options()).is_err();
            if !is_detected {
                return Err(undetected_damage(index, sector));
            }
        }
        host.disk_faults.is_damaged = corrupted_sector.is_some();

        // Try to restart the node later. If its disk is damaged, the node refuses to start until
        // the simulated operator replaces the disk. Even without damage, the fault counts as done,
        // because it has stopped the node.
        host.cancel_scheduled_events();
        self.schedule_start(index, fault.duration_us());
        self.operator.start_managing_members();
        Ok(Injection::Done)
    }
}
