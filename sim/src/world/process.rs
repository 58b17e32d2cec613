//! Passes events and packets to the parts of a host's process, and pauses the process.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait until the pause ends;
//! messages beyond a limit are lost.

use std::collections::VecDeque;

use plimsoll::gossip;

use super::World;
use super::events::{Event, HostIndex, Packet, ProcessEvent, ProcessId};
use super::host::Pause;
use super::run::HashedEvent;
use crate::coverage::Situation;
use crate::faults::FaultKind;
use crate::promises::Violation;

impl World {
    pub(super) fn handle_process_event(
        &mut self,
        process: ProcessId,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        let index = process.host;
        if self.run.current_process(index) != process {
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
            ProcessEvent::Start if self.run.plan.has_raft() => self.raft_part().start_raft(index),
            ProcessEvent::Start => self.with_replicas(|part| part.start_replicas(index)),
            ProcessEvent::Resume => self.resume(index),
            // The last phase of a run has no faults, so we drop a crash that was scheduled earlier.
            ProcessEvent::Crash(_) if self.run.have_faults_ended => Ok(()),
            ProcessEvent::Crash(fault) => {
                // A misdirected write was counted at its injection. The crash only reveals it.
                if fault.kind != FaultKind::Misdirection {
                    self.run.coverage.count_fault(fault.kind);
                }
                self.raft_part().crash_and_restart(index, fault.crash_seed(), fault.duration_us())
            }
            ProcessEvent::Raft(event) => self.raft_part().handle_raft_process_event(index, event),
            ProcessEvent::Replicas(event) => {
                self.with_replicas(|part| part.handle_replica_process_event(index, event))
            }
        }
    }

    /// Pauses a node, as if the operating system had suspended its process.
    pub(super) fn pause(&mut self, index: HostIndex, duration_us: u64, stopped_clocks: i64) {
        let host = &mut self.hosts[index];
        host.pause = Some(Pause {
            postponed_events: VecDeque::new(),
            was_leader: host.is_leader(),
            has_missed_raft_tick: false,
            stopped_clocks,
        });
        host.last_crash_or_pause_us = self.run.now_us;
        self.run.schedule_for_process(index, duration_us, ProcessEvent::Resume);
    }

    /// Ends the pause of a node, and processes all events that have waited.
    pub(super) fn resume(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let Some(pause) = host.pause.take() else { return Ok(()) };
        let paused_us = std::mem::replace(&mut host.last_crash_or_pause_us, self.run.now_us);
        if pause.stopped_clocks > 0 {
            let slept_ms = host.clock.miss(paused_us, self.run.now_us).cast_signed();
            self.raft_part().record_stopped_clock(slept_ms);
            if pause.stopped_clocks > 1 {
                self.raft_part().jump_clock_without_limit(index, -slept_ms);
            }
        }
        let resumed_process = self.run.current_process(index);
        self.run.record_text(Some(index), "continues after a pause", HashedEvent::Resume as u64);
        (self.after_event)(self);

        if pause.was_leader {
            let own_term = self.hosts[index].last_term_as_leader();
            if self.hosts.iter().any(|other| other.last_term_as_leader() > own_term) {
                self.run.coverage.count_situation(Situation::PausedLeaderReturns);
            }
        }

        // Handle the events that have piled up. Reads may time out until the node has caught up.
        self.raft_part().allow_reads_to_fail_briefly();
        for event in pause.postponed_events {
            self.handle_event(event)?;
        }

        // One of the postponed events may have crashed the process.
        if self.run.current_process(index) != resumed_process {
            return Ok(());
        }

        // Tick both Raft and the CRDT replicas. Each Raft tick schedules the next one, so Raft
        // needs a new tick only if one was dropped during the pause.
        if pause.has_missed_raft_tick {
            self.raft_part().tick(index)?;
        }
        self.replica_part().call_replicas(index, gossip::Node::tick)
    }

    /// Passes a message to its receiver. A paused receiver gets it when it resumes.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        // Raft learns that a peer is down, like from a refused connection. Gossip is just lost.
        match &packet {
            Packet::Raft(packet) if !self.raft_part().is_listening_for_raft(packet) => {
                self.raft_part().refuse_connection(packet);
                return Ok(());
            }
            Packet::Gossip(packet) if !self.replica_part().is_listening_for_gossip(packet) => {
                return Ok(());
            }
            _ => {}
        }

        let receiver = &mut self.hosts[packet.receiver()];
        if receiver.is_paused() {
            receiver.postpone(Event::Deliver(packet));
            return Ok(());
        }
        if let Some(echo) = &mut self.echo {
            echo.record(&packet);
        }
        match packet {
            Packet::Raft(packet) => self.raft_part().receive_raft_packet(packet),
            Packet::Gossip(packet) => self.replica_part().receive_gossip(&packet),
        }
    }
}
