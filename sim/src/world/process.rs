//! Starts, pauses and crashes the process of a host. Each of these affects all parts of the node.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait until the pause ends;
//! messages beyond a limit are lost.

use std::collections::VecDeque;

use plimsoll::gossip;

use super::events::ProcessId;
use super::host::Pause;
use super::{Event, HostIndex, POWER_FAILURE_SEED, ProcessEvent, World};
use crate::faults::FaultKind;
use crate::promises::Violation;

impl World {
    /// Schedules an event for a node's current process. The event is dropped if the process crashes
    /// first.
    pub(super) fn schedule_for_process(
        &mut self,
        index: HostIndex,
        delay_us: u64,
        event: impl Into<ProcessEvent>,
    ) {
        let process = self.hosts[index].current_process();
        self.schedule_after(delay_us, Event::Process(process, event.into()));
    }

    /// Schedules an event for the process that a stopped node will have after its next start.
    pub(super) fn schedule_for_next_process(
        &mut self,
        index: HostIndex,
        delay_us: u64,
        event: ProcessEvent,
    ) {
        let process = self.hosts[index].next_process();
        self.schedule_after(delay_us, Event::Process(process, event));
    }

    pub(super) fn schedule_start(&mut self, index: HostIndex, delay_us: u64) {
        self.schedule_for_process(index, delay_us, ProcessEvent::Start);
    }

    pub(super) fn handle_process_event(
        &mut self,
        process: ProcessId,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        // Drop the event if its process has ended since the event was scheduled.
        let index = process.host;
        if self.hosts[index].current_process() != process {
            return Ok(());
        }

        // A paused process can't use its disk, so disk operations wait until the process resumes.
        // Other events, such as a crash, don't have to wait.
        if self.hosts[index].is_paused() && event.is_disk_operation() {
            self.hosts[index].postpone(Event::Process(process, event));
            return Ok(());
        }

        match event {
            // In a run with Raft, the Raft member starts the node's CRDT replicas itself.
            ProcessEvent::Start if self.run.plan.has_raft() => self.start_raft(index),
            ProcessEvent::Start => self.start_replicas(index),
            ProcessEvent::Resume => self.resume(index),
            // The last phase of a run has no faults, so we drop a crash that was scheduled earlier.
            ProcessEvent::Crash(_) if self.run.have_faults_ended() => Ok(()),
            ProcessEvent::Crash(fault) => {
                // A misdirected write was counted at its injection. The crash only reveals it.
                if fault.kind != FaultKind::Misdirection {
                    self.run.coverage.count_fault(fault.kind);
                }
                self.crash_and_restart(index, fault.crash_seed(), fault.duration_us())
            }
            ProcessEvent::Raft(event) => self.handle_raft_process_event(index, event),
            ProcessEvent::Replicas(event) => self.handle_replica_process_event(index, event),
        }
    }

    /// Pauses a node, as if the operating system had suspended its process.
    pub(super) fn pause(&mut self, index: HostIndex, duration_us: u64) {
        let host = &mut self.hosts[index];
        host.pause = Some(Pause {
            postponed_events: VecDeque::new(),
            was_leader: host.is_leader(),
            has_missed_raft_tick: false,
        });
        host.last_crash_or_pause_us = self.run.now_us;
        self.schedule_for_process(index, duration_us, ProcessEvent::Resume);
    }

    /// Ends the pause of a node, and processes all events that have waited.
    pub(super) fn resume(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let Some(pause) = host.pause.take() else { return Ok(()) };
        host.last_crash_or_pause_us = self.run.now_us;
        let resumed_process = host.current_process();
        self.trace_resume(index);

        // For test coverage, count a leader that was replaced during its pause.
        if pause.was_leader {
            self.count_if_leader_was_replaced(index);
        }

        // Handle the events that have piled up. Reads may time out until the node has caught up.
        self.allow_reads_to_fail_briefly();
        for event in pause.postponed_events {
            self.handle_event(event)?;
        }

        // One of the postponed events may have crashed the process.
        if self.hosts[index].current_process() != resumed_process {
            return Ok(());
        }

        // Tick both Raft and the CRDT replicas. Each Raft tick schedules the next one, so Raft
        // needs a new tick only if one was dropped during the pause.
        if pause.has_missed_raft_tick {
            self.tick(index)?;
        }
        self.call_replicas(index, gossip::Node::tick)
    }

    /// Crashes a node, and starts it again after `down_us` microseconds.
    pub(super) fn crash_and_restart(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        down_us: u64,
    ) -> Result<(), Violation> {
        self.crash(index, crash_seed, Some(down_us))
    }

    /// Crashes a node with a power failure, and schedules no restart.
    pub(super) fn stop_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        let restart_delay_us = None;
        self.crash(index, POWER_FAILURE_SEED, restart_delay_us)
    }

    /// Crashes a node. Ignores a node that is down.
    ///
    /// `crash_seed` decides whether the power fails too, and which unsynced data then survives.
    pub(super) fn crash(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if !host.is_running() {
            return Ok(());
        }

        // Kill the process: drop its scheduled events and its pause. Then schedule any restart.
        host.cancel_scheduled_events();
        host.pause = None;
        host.last_crash_or_pause_us = self.run.now_us;
        if let Some(delay_us) = restart_delay_us {
            self.schedule_start(index, delay_us);
        }

        // The disk may lose unsynced data, as the seed decides. Then check what has survived.
        let crash = self.hosts[index].crash_disk(crash_seed);
        self.crash_replicas(index, &crash);
        self.crash_raft(index, &crash, restart_delay_us)
    }
}
