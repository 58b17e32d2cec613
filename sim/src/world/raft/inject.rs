//! Injects the faults that must respect Raft's majority, or that concern only Raft.
//!
//! Such a fault is skipped if, for example, the last intact copy of the data would be lost.

use plimsoll::raft::RaftId;
use plimsoll::storage::{SECTOR_BYTES, Storage};

use super::RaftPart;
use crate::choices::Subject;
use crate::faults::random::{draw_fault_during_save, draw_slot_fault};
use crate::faults::{Fault, FaultKind, Special};
use crate::promises::{Violation, undetected_damage};
use crate::world::disk_faults::{corrupt_log_sector, written_log_sectors};
use crate::world::events::{HostIndex, ProcessEvent};
use crate::world::run::{Injection, SLOT_US};

/// Factor that makes faults more likely while nodes start a new cluster.
///
/// This phase is so short that few faults would hit it at the usual rate.
const BOOTSTRAP_FAULT_FACTOR: u32 = 3;
/// After the simulator misdirects a disk write, it crashes the node this many microseconds later.
const CRASH_AFTER_MISDIRECTION_US: u64 = 1_500_000;
/// Time in which a node can fall behind, and then install a snapshot from the leader.
const OVERTAKING_US: u64 = 6_000_000;

impl RaftPart<'_> {
    /// Decides at random whether a fault begins now. The leader is hit more often than other nodes.
    pub(crate) fn choose_raft_fault(&mut self, slot: Subject) -> Option<Fault> {
        let rate_factor = if self.is_bootstrapping() { BOOTSTRAP_FAULT_FACTOR } else { 1 };
        let node_count = self.hosts.len() as u64;
        let leader = self.hosts.leader();
        let is_new = |host: &u8| self.run.now_us < self.hosts[*host].raft.leader_since_us + SLOT_US;
        let is_leader_new = leader.as_ref().is_some_and(is_new);
        let saver = self.hosts.indexes().find(|index| {
            let host = &self.hosts[*index];
            host.raft.disk_queue.snapshot_job.is_some()
                && self.run.now_us + OVERTAKING_US < host.disk_faults.saves_resume_us
        });
        self.run.draw_fault(slot, |rates, rng| {
            Special::draw(rates.aim, node_count, leader, is_leader_new, rng)
                .or_else(|| draw_fault_during_save(saver?, node_count, rng))
                .or_else(|| draw_slot_fault(rates, rate_factor, node_count, leader, rng))
        })
    }

    /// Injects a fault, or skips it if it is not possible in the current state of the cluster.
    pub(crate) fn inject_raft_fault(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let index = fault.node;
        let can_damage_disk = self.hosts[index].is_up() && self.tolerates_disk_loss_of(index);
        match fault.kind {
            FaultKind::Corruption if can_damage_disk => return self.corrupt_log(fault),
            FaultKind::LostMajority => return self.inject_majority_loss(fault),
            FaultKind::Transfer => return Ok(self.request_leadership_transfer(index)),
            FaultKind::Add => return Ok(self.add_member()),
            FaultKind::Remove => return Ok(self.remove_member(index)),

            FaultKind::LostDisk if self.tolerates_disk_loss_of(index) => {
                self.stop_node(fault.node)?;
                self.start_on_new_disk(fault.node, fault.duration_us());
                self.raft.operator.start_managing_members();
            }
            FaultKind::Misdirection if can_damage_disk => self.misdirect_next_write(fault),
            FaultKind::ClockStep => self.jump_clock(index, fault.clock_jump_ms()),
            _ => return Ok(Injection::Skipped),
        }
        Ok(Injection::Done)
    }

    /// Returns true if this host runs a voter, and the other voters can continue without its disk.
    pub(super) fn tolerates_disk_loss_of(&self, index: HostIndex) -> bool {
        // We only destroy the disks of voters, and not in the middle of a membership change (Raft's
        // joint consensus), when both the old and the new voters need a majority.
        let membership = &self.raft.checker.membership;
        if !self.is_voter(index) || membership.is_joint() {
            return false;
        }

        // The other voters must be able to continue alone. They must form a quorum without the lost
        // node, and each needs an intact disk and must know who the current voters are.
        let lost_id = self.hosts[index].id;
        let others_form_quorum = membership.is_quorum(|id| id != lost_id);
        let mut other_voters = membership.voters().filter(|id| *id != lost_id);
        others_form_quorum && other_voters.all(|id| self.has_intact_disk_and_newest_membership(id))
    }

    /// Returns true if a voter has an intact disk and has applied the newest Raft configuration.
    ///
    /// With an older configuration, the voter might wait for votes from nodes that have left.
    fn has_intact_disk_and_newest_membership(&self, voter: RaftId) -> bool {
        let Some(host) = self.hosts.with_id(voter) else { return false };
        let Some(node) = host.node() else { return false };
        let configuration_index = self.raft.checker.membership.newest_index();
        !host.raft.damage.may_have_corrupt_data() && node.applied() >= configuration_index
    }

    /// Makes the next write of a node land at a wrong offset of its file.
    fn misdirect_next_write(&mut self, fault: Fault) {
        let index = fault.node;
        let wrong_offset = fault.wrong_sector() * SECTOR_BYTES as u64;
        let host = &mut self.hosts[index];
        host.storage_mut().disk_mut().misdirect_next_write(wrong_offset);
        host.raft.damage.has_misdirected_write = true;

        // A node reads its files only when it starts, so crash it to make it detect the damage.
        self.run.schedule_for_process(
            index,
            CRASH_AFTER_MISDIRECTION_US,
            ProcessEvent::Crash(fault),
        );

        self.raft.operator.start_managing_members();
    }

    /// Stops a node, corrupts a synced sector of its log, and checks that the storage detects it.
    fn corrupt_log(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let index = fault.node;
        if written_log_sectors(self.hosts[index].storage_mut().disk_mut()).is_empty() {
            return Ok(Injection::Skipped);
        }

        // Stop the node, and flip bits in a random sector of its log. Stopping can discard unsynced
        // writes, so the log may now be empty after all. In that case, we corrupt nothing.
        self.stop_node(index)?;
        let host = &mut self.hosts[index];
        let disk = host.raft.disk.as_mut().expect("a stopped host has its disk");
        let corrupted_sector = corrupt_log_sector(disk, fault.crash_seed());

        if let Some(sector) = &corrupted_sector {
            let is_detected = Storage::open(disk.clone(), self.run.plan.storage_options()).is_err();
            if !is_detected {
                return Err(undetected_damage(index, sector));
            }
        }
        host.raft.damage.has_corrupt_data = corrupted_sector.is_some();

        // Try to restart the node later. If its disk is damaged, the node refuses to start until
        // the simulated operator replaces the disk. Even without damage, the fault counts as done,
        // because it has stopped the node.
        self.run.cancel_scheduled_events(host.index);
        self.run.schedule_start(index, fault.duration_us());
        self.raft.operator.start_managing_members();
        Ok(Injection::Done)
    }
}
