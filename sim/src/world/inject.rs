//! Injects faults into a simulated cluster.
//!
//! A run is divided into short time slots, and at most one fault begins in each. A fault that is
//! not possible is skipped and counted, for example if the node is already down. A fault with a
//! limited duration schedules its own end.
//!
//! This module handles the faults of the network, of processes and of whole disks. It passes the
//! others on to `raft` or `replicas`.

use super::{Event, Injection, ProcessEvent, SLOT_US, World};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind};
use crate::promises::Violation;
use crate::rng::Rng;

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
                self.raft.stability.allow_reads_to_fail_during(fault, self.run.now_us);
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
        // Without Raft, no majority has to survive, so the faults are more severe.
        if self.run.plan.has_raft() {
            self.choose_raft_fault(slot)
        } else {
            self.choose_replica_fault(slot)
        }
    }

    /// Injects a fault, or skips it if it is not possible in the current state of the cluster.
    fn inject(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let index = fault.node;
        if index >= self.hosts.count() {
            return Ok(Injection::Skipped);
        }

        // After a clock fault, our checks allow the CRDT replicas to report clock errors.
        if matches!(fault.kind, FaultKind::ClockStep | FaultKind::ClockDrift) {
            self.replicas.has_changed_clocks = true;
        }

        let host = &mut self.hosts[index];
        match fault.kind {
            kind if kind.is_network_fault() => {
                self.network.begin_fault(fault);
                self.schedule_end_of(fault);
            }
            FaultKind::Pause if host.is_running() && !host.is_paused() => {
                self.pause(index, fault.duration_us());
            }
            FaultKind::Crash if host.is_running() => self.crash_once_or_twice(fault)?,
            FaultKind::CrashAll => self.crash_all(fault)?,
            FaultKind::DiskFull if host.uses_disk() => {
                host.set_disk_full(true);
                self.schedule_end_of(fault);
            }
            FaultKind::SlowDisk => {
                host.disk_faults.delay_us += fault.delay_us();
                self.schedule_end_of(fault);
            }
            FaultKind::ClockDrift => host.clock.set_drift(self.run.now_us, fault.clock_drift_ppm()),

            // Delayed gossip (Straggle) and a return to older data (SetBack) hit only replicas.
            FaultKind::Straggle | FaultKind::SetBack => return self.inject_replica_fault(fault),
            // The remaining faults have one handler for runs with Raft, and one for runs without.
            _ if self.run.plan.has_raft() => return self.inject_raft_fault(fault),
            _ => return self.inject_replica_fault(fault),
        }
        Ok(Injection::Done)
    }

    fn schedule_end_of(&mut self, fault: Fault) {
        self.schedule_after(fault.duration_us(), Event::EndFault(fault));
    }

    /// Ends a temporary disk fault or network fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // The last phase of a run begins by ending all faults, so nothing is left to end.
        if self.run.have_faults_ended() {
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
        self.crash_and_restart(fault.node, fault.crash_seed(), down_us)?;
        if let Some(uptime_us) = fault.second_crash_delay_us() {
            let second_crash = ProcessEvent::Crash(fault.without_second_crash());
            self.schedule_for_next_process(fault.node, down_us + uptime_us, second_crash);
        }
        Ok(())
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
}
