//! Injects faults into a simulated cluster, and repairs them at the end.
//!
//! A run is divided into short time slots, and at most one fault begins in each. A fault that is
//! not possible is skipped and counted, for example if the node is already down. A fault with a
//! limited duration schedules its own end.
//!
//! This module handles the faults of the network, of processes and of whole disks. It passes the
//! others on to `raft` or `replicas`.
//!
//! After the repair, each part checks its own recovery. Raft must recover with clocks that show a
//! wrong time. The replicas need their clocks set, which would excuse early and late expiry in
//! Raft, so that waits for Raft's last check.

use super::World;
use super::disk_faults::cancel_power_failure;
use super::events::{Event, HostIndex, Packet, ProcessEvent};
use super::run::{HashedEvent, Injection, SHORTEST_DELAY_US, SLOT_US, WHOLE_CLUSTER};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind, Special};
use crate::promises::Violation;
use crate::rng::Rng;

/// Maximum extra downtime of each node after all nodes have crashed at once, in microseconds.
const RESTART_JITTER_US: u64 = 500_000;

impl World {
    /// Decides at random whether to inject a fault now, and schedules the next such decision.
    pub(super) fn maybe_inject_fault(&mut self) -> Result<(), Violation> {
        if self.run.have_faults_ended {
            return Ok(());
        }

        self.run.schedule_after(SLOT_US, Event::MaybeInjectFault);
        self.run.slots += 1;
        self.continue_echo();
        if self.waits_for_bare_majority()? {
            return Ok(());
        }
        let slot_id = Subject::Slot { n: self.run.slots };
        // Without Raft, no majority has to survive, so the faults are more severe.
        let fault = if self.run.plan.has_raft() {
            self.raft_part().choose_raft_fault(slot_id)
        } else {
            self.replica_part().choose_replica_fault(slot_id)
        };
        let Some(fault) = fault else { return Ok(()) };

        match self.inject(fault).inspect_err(|_| self.run.trace_injected_fault(fault))? {
            Injection::Done => {
                self.raft.stability.allow_reads_to_fail_during(fault, self.run.now_us);
                self.run.coverage.count_fault(fault.kind);
                self.run.trace_injected_fault(fault);
            }
            // The fault is impossible right now, such as a crash of a node that is already down.
            // Mark this slot's fault as skipped, so that a replay of the run leaves it out.
            Injection::Skipped => self.run.choices.skip(slot_id),
        }
        Ok(())
    }

    /// Injects a fault, or skips it if it is not possible in the current state of the cluster.
    fn inject(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let index = fault.node;
        if index >= self.hosts.count() {
            return Ok(Injection::Skipped);
        }

        match Special::of(fault) {
            Some(_) if self.run.plan.has_replicas() => return Ok(Injection::Skipped),
            Some(Special::Sleep) => return Ok(self.sleep(fault)),
            Some(Special::SetClockRight) => return Ok(self.raft_part().set_clock_right(index)),
            Some(Special::BareMajority) => return Ok(self.leave_bare_majority(index)),
            Some(Special::Echo) => return Ok(self.begin_echo(fault)),
            Some(Special::SlowSave) => return Ok(self.delay_saves(fault)),
            None => {}
        }

        // After a clock fault, our checks allow the CRDT replicas to report clock errors.
        if matches!(fault.kind, FaultKind::ClockStep | FaultKind::ClockDrift) {
            self.replicas.has_changed_clocks = true;
        }

        let host = &mut self.hosts[index];
        match fault.kind {
            kind if kind.has_links() => {
                self.network.begin_fault(fault);
                self.schedule_end_of(fault);
            }
            FaultKind::Pause if host.is_running() && !host.is_paused() => {
                self.pause(index, fault.duration_us(), 0);
            }
            FaultKind::Crash if host.is_running() => self.crash_once_or_twice(fault)?,
            FaultKind::CrashAll => self.crash_all(fault)?,
            FaultKind::DiskFull
                if host.raft.storage.is_some() || host.replicas.disk.storage.is_some() =>
            {
                host.set_disk_full(true);
                self.schedule_end_of(fault);
            }
            FaultKind::SlowDisk => {
                host.disk_faults.delay_us += fault.delay_us();
                self.schedule_end_of(fault);
            }
            FaultKind::ClockDrift => host.clock.set_drift(self.run.now_us, fault.clock_drift_ppm()),

            // Delayed gossip (Straggle) and a return to older data (SetBack) hit only replicas.
            FaultKind::Straggle | FaultKind::SetBack => {
                return self.with_replicas(|part| Ok(part.inject_replica_fault(fault)));
            }
            _ if self.run.plan.has_raft() => return self.raft_part().inject_raft_fault(fault),
            _ => return self.with_replicas(|part| Ok(part.inject_replica_fault(fault))),
        }
        Ok(Injection::Done)
    }

    fn sleep(&mut self, fault: Fault) -> Injection {
        if self.hosts.iter().any(|host| !host.is_running() || host.is_paused()) {
            return Injection::Skipped;
        }
        for index in self.hosts.indexes() {
            self.pause(index, fault.duration_us(), fault.amount);
        }
        Injection::Done
    }

    fn delay_saves(&mut self, fault: Fault) -> Injection {
        let repair_us = self.run.faults_end_us();
        self.hosts[fault.node].disk_faults.saves_resume_us =
            repair_us.min(self.run.now_us + fault.duration_us());
        Injection::Done
    }

    pub(super) fn schedule_end_of(&mut self, fault: Fault) {
        self.run.schedule_after(fault.duration_us(), Event::EndFault(fault));
    }

    /// Ends a temporary disk fault or network fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // The last phase of a run begins by ending all faults, so nothing is left to end.
        if self.run.have_faults_ended {
            return;
        }
        self.run.record_end_of_fault(fault);
        match fault.kind {
            FaultKind::DiskFull => self.hosts[fault.node].set_disk_full(false),
            FaultKind::SlowDisk => {
                let disk_faults = &mut self.hosts[fault.node].disk_faults;
                disk_faults.delay_us = disk_faults.delay_us.saturating_sub(fault.delay_us());
            }
            _network_fault => {
                let released_packets = self.network.end_fault(fault);
                self.release_packets(released_packets);
            }
        }
    }

    /// Crashes and restarts a node. Some faults crash the node again soon after the restart.
    fn crash_once_or_twice(&mut self, fault: Fault) -> Result<(), Violation> {
        let down_us = fault.duration_us();
        self.raft_part().crash_and_restart(fault.node, fault.crash_seed(), down_us)?;
        if let Some(uptime_us) = fault.second_crash_delay_us() {
            let second_crash = ProcessEvent::Crash(fault.without_second_crash());
            self.run.schedule_for_next_process(fault.node, down_us + uptime_us, second_crash);
        }
        Ok(())
    }

    /// Crashes all nodes at once. They restart at different times.
    fn crash_all(&mut self, fault: Fault) -> Result<(), Violation> {
        for index in self.hosts.indexes() {
            let mut rng = Rng::for_purpose(fault.crash_seed(), u64::from(index));
            let crash_seed = rng.next();
            let down_us = fault.duration_us() + rng.below(RESTART_JITTER_US);
            self.raft_part().crash_and_restart(index, crash_seed, down_us)?;
        }
        Ok(())
    }

    /// Schedules the immediate arrival of messages that a fault has held back.
    pub(super) fn release_packets(&mut self, packets: Vec<Packet>) {
        for packet in packets {
            self.run.schedule_after(SHORTEST_DELAY_US, Event::Deliver(packet));
        }
    }

    /// Ends all injected faults, and schedules the checks of the recovery.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        (self.run.have_faults_ended, self.echo) = (true, None);
        self.run.record_text(WHOLE_CLUSTER, "all faults are repaired", HashedEvent::Repair as u64);

        let mut released_packets = self.network.heal();
        released_packets.extend(self.replicas.held_messages.release_all());
        self.release_packets(released_packets);

        for index in self.hosts.indexes() {
            self.heal_host(index)?;
        }

        if self.run.plan.has_replicas() {
            self.replica_part().expect_members_to_see_each_other();
        }
        if self.run.plan.has_raft() {
            self.raft_part().expect_raft_to_recover();
        } else {
            // The replicas need synchronized clocks. With Raft, we set them after Raft's checks.
            self.replica_part().set_clocks_and_expect_writes();
        }
        Ok(())
    }

    /// Repairs the disk, the clock rate and the process of one host.
    fn heal_host(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.set_disk_full(false);
        for storage in host.open_storages() {
            cancel_power_failure(storage.disk_mut());
        }
        host.disk_faults.delay_us = 0;
        host.clock.set_drift(self.run.now_us, 0);
        self.resume(index)?;

        // Repairing the CRDT replicas may stop the process, so first note whether Raft is running.
        let was_raft_running = self.hosts[index].is_up();
        if self.run.plan.has_replicas() {
            self.with_replicas(|part| {
                part.heal_replicas_on(index);
                Ok(())
            })?;
        }

        // Restart a member that is down. Also restart a removed Raft node that we have just
        // stopped, because the cluster may still need its vote.
        let host = &self.hosts[index];
        let is_member = host.raft.should_be_member || self.replicas.member_hosts.contains(&index);
        let is_down = !host.is_up() && !host.runs_replicas();
        if is_down && (is_member || was_raft_running) {
            self.run.schedule_start(index, SHORTEST_DELAY_US);
        }
        Ok(())
    }
}
