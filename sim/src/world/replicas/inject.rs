//! Injects the faults that concern only the CRDT replicas, or that Raft would not tolerate.
//!
//! CRDT replicas need no majority. So a cluster without Raft has no limits: all disks may be lost
//! at once, all clocks may be wrong, and partitions may last long. The invariants take into account
//! which writes can survive.

use plimsoll::gossip::ReplicaKind;

use super::ReplicaPart;
use super::held_messages::HoldPeriod;
use super::members::MemberListDelays;
use super::random_faults::{draw_crdt_cluster_fault, returns_as_new_member, takes_backup};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind};
use crate::replica_workload::REPLICA_KINDS;
use crate::world::events::ReplicaEvent;
use crate::world::node_set::NodeSet;
use crate::world::run::Injection;

/// The tolerated clock skew, divided by this number, is the largest error that a clock starts with.
const INITIAL_CLOCK_ERROR_DIVISOR: u64 = 16;

impl ReplicaPart<'_> {
    /// Picks the random fault, if any, that begins in a 100 ms time slot of a CRDT-only cluster.
    pub(crate) fn choose_replica_fault(&mut self, slot_id: Subject) -> Option<Fault> {
        if self.run.plan.shift_ms > 0 {
            return self.choose_fault_with_shifting_partitions(slot_id);
        }
        let host_count = self.hosts.count();
        self.run.draw_fault(slot_id, |rates, rng| draw_crdt_cluster_fault(rates, host_count, rng))
    }

    /// Injects a fault, or skips it if it is not possible in the current state of the cluster.
    pub(crate) fn inject_replica_fault(&mut self, fault: Fault) -> Injection {
        let host_index = fault.node;
        let host = &self.hosts[host_index];
        match fault.kind {
            FaultKind::Straggle if self.run.plan.has_replicas() => {
                let sender = fault.node;
                let until_us = self.run.now_us + fault.duration_us();
                let period = HoldPeriod { until_us, holds_copies: fault.holds_copies() };
                self.replicas.held_messages.start_holding(sender, period);
            }
            FaultKind::SetBack if host.runs_replicas() && host.replicas.disk.backup.is_some() => {
                let host_index = fault.node;
                self.hosts[host_index].replicas.disk.should_restore_backup = true;
                self.crash(host_index, fault.crash_seed(), Some(fault.duration_us()));
            }
            FaultKind::LostDisk if host.runs_replicas() => self.lose_replica_disk(fault),
            FaultKind::ClockStep => self.step_clock(fault),
            FaultKind::Add if self.can_add_member(host_index) => {
                self.add_replica_member(host_index)
            }
            FaultKind::Remove if self.can_remove_member(host_index) => {
                self.remove_replica_member(host_index, notification_delays(fault));
            }
            _ => return Injection::Skipped,
        }
        Injection::Done
    }

    /// Crashes a node, erases its disk, and restarts it, sometimes with a new member id.
    fn lose_replica_disk(&mut self, fault: Fault) {
        let host_index = fault.node;
        let host = &mut self.hosts[host_index];
        let old_id = host.member_id();

        // Sometimes take a backup first, so that a later fault can restore outdated data.
        if takes_backup(fault)
            && let Some(replica) = host.replica(ReplicaKind::Durable)
        {
            let (_, snapshot) = replica.snapshot();
            host.replicas.disk.backup = Some(snapshot);
        }

        self.crash(host_index, fault.crash_seed(), None);
        self.hosts[host_index].replicas.disk.erase();
        self.record_data_loss(host_index, ReplicaKind::Durable);

        // Without its disk, the member may start again at a lower timestamp. Our checks must not
        // count that as an error.
        for replica_kind in REPLICA_KINDS {
            self.replicas.write_checkers[replica_kind].forget_last_stamp(old_id);
        }

        let host = &mut self.hosts[host_index];
        let is_member = self.replicas.member_hosts.contains(&host_index);
        if is_member && returns_as_new_member(fault) {
            host.become_new_member();
            let new_id = host.member_id();
            let mut members = self.replicas.member_list.members.clone();
            members.remove(&old_id);
            members.insert(new_id);
            self.change_members(members, MemberListDelays::Random);
        }
        self.run.schedule_start(host_index, fault.duration_us());
    }

    /// Makes a wall clock jump. If the fault has a duration, the clock is corrected afterwards.
    fn step_clock(&mut self, fault: Fault) {
        let host_index = fault.node;
        let jump_ms = fault.clock_jump_ms();
        self.hosts[host_index].clock.step(jump_ms);
        if fault.duration_us() > 0 {
            self.run.schedule_after(
                fault.duration_us(),
                ReplicaEvent::CorrectClock { host_index, by_ms: -jump_ms },
            );
        }
    }

    /// Gives a wall clock a small random error at the beginning of the run.
    pub(super) fn set_initial_clock_error(&mut self, host_index: u8) {
        let before_first_start = Subject::Start { node: host_index, n: 0 };
        let mut rng = self.run.rng_for(before_first_start);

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
