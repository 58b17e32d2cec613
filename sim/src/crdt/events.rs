//! Events of a simulated run, and the function that handles each.
//!
//! An event that belongs to the process of a node carries the id of that process. The simulator
//! cancels such events by changing the id, instead of searching the queue for them.

use super::CrdtWorld;
use super::packet::Packet;
use super::requests::{Operation, ReplicaRequest};
use crate::faults::{Fault, FaultKind};
use crate::invariants::Violation;

/// Event in the simulated cluster.
#[derive(Debug)]
pub(super) enum Event {
    /// Event in the process of one node. It is ignored if that process has ended in the meantime.
    Process(ProcessId, ProcessEvent),
    /// A message arrives at its receiver.
    Deliver(Packet),
    /// A client sends several operations at once.
    ClientBurst { client_index: u8 },
    /// The request of a client arrives at a node.
    ReceiveRequest { host_index: u8, operation: Operation, request: Box<ReplicaRequest> },
    /// A client stops waiting for the response to an operation.
    ClientTimeout { operation_number: u64 },
    /// A node receives the newest member list.
    ReceiveMemberList { host_index: u8 },
    /// The process of a removed member ends for good.
    StopRemovedMember { host_index: u8 },
    /// Occurs every 100 ms, and gives the simulator a chance to inject one fault.
    NextFaultSlot,
    /// A fault with a limited duration ends.
    EndFault(Fault),
    /// A wall clock that has jumped is corrected by `by_ms` milliseconds.
    CorrectClock { host_index: u8, by_ms: i64 },
    /// All faults end, and no new ones begin.
    Heal,
    /// The simulator checks that all members accept writes again.
    CheckRecovery,
    /// The simulator checks that all members have the same data, and ends the run.
    End,
}

/// Event that belongs to one node's process, such as a timer tick or a disk write.
#[derive(Debug)]
pub(super) enum ProcessEvent {
    Start,
    /// The node runs its due timers, unless a tick with a greater `number` was scheduled since.
    Tick {
        number: u64,
    },
    /// The node writes its queued data to disk.
    DiskWrite,
    /// The node syncs the data that it has written.
    DiskSync,
    SaveSnapshot,
    /// The paused process continues.
    Resume,
    /// The process crashes, and restarts after `down_ms` milliseconds.
    Crash {
        crash_seed: u64,
        down_ms: u64,
    },
}

impl ProcessEvent {
    const fn is_disk_operation(&self) -> bool {
        matches!(self, Self::DiskWrite | Self::DiskSync | Self::SaveSnapshot)
    }
}

/// Id of a simulated node's process. Each restart of the node gives a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessId {
    pub host_index: u8,
    /// Counter that grows whenever the node's process starts or ends.
    pub generation: u32,
}

impl ProcessId {
    /// Returns the process id that a simulated computer has before its node first starts.
    pub const fn initial(host_index: u8) -> Self {
        Self { host_index, generation: 0 }
    }

    /// Returns the process id that follows this one. Each start or crash of a node advances the id.
    pub const fn next(self) -> Self {
        Self { generation: self.generation + 1, ..self }
    }
}

impl CrdtWorld {
    /// Schedules an event to occur after `delay_us` microseconds.
    pub(super) fn schedule(&mut self, delay_us: u64, event: Event) {
        self.queue.push(self.run.now_us + delay_us, event);
    }

    /// Schedules an event for a node after `delay_us` microseconds. A crash of the node cancels the
    /// event.
    pub(super) fn schedule_for_process(
        &mut self,
        host_index: u8,
        delay_us: u64,
        event: ProcessEvent,
    ) {
        let process_id = self.hosts[host_index].process_id;
        self.schedule(delay_us, Event::Process(process_id, event));
    }

    /// Dispatches a due simulation event to its handler.
    pub(super) fn handle(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Process(process_id, event) => self.handle_process_event(process_id, event)?,
            Event::Deliver(packet) => self.deliver(packet)?,
            Event::ClientBurst { client_index } => self.send_burst(client_index),
            Event::ReceiveRequest { host_index, operation, request } => {
                self.receive_request(host_index, operation, request)?;
            }
            Event::ClientTimeout { operation_number } => self.time_out(operation_number)?,
            Event::ReceiveMemberList { host_index } => self.receive_newest_member_list(host_index),
            Event::StopRemovedMember { host_index } => self.stop_removed_member(host_index),
            Event::NextFaultSlot => self.begin_fault_slot(),
            Event::EndFault(fault) => self.end_fault(fault),
            Event::CorrectClock { host_index, by_ms } => self.correct_clock(host_index, by_ms),
            Event::Heal => self.heal()?,
            Event::CheckRecovery => self.check_recovery_and_schedule_end()?,
            Event::End => self.end_run()?,
        }
        Ok(())
    }

    fn handle_process_event(
        &mut self,
        process_id: ProcessId,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        // A host gets a new process id whenever its node starts or crashes. If the event carries
        // another id, its process has ended, and we drop the event.
        let host_index = process_id.host_index;
        let host = &mut self.hosts[host_index];
        let has_process_ended = host.process_id != process_id;
        if has_process_ended {
            return Ok(());
        }

        // A paused process cannot use its disk, so we postpone disk operations until it resumes.
        if host.is_paused() && event.is_disk_operation() {
            host.postpone(Event::Process(process_id, event));
            return Ok(());
        }

        match event {
            ProcessEvent::Start => self.start(host_index),
            ProcessEvent::Tick { number } => self.tick(host_index, number),
            ProcessEvent::DiskWrite => self.write_to_disk(host_index),
            ProcessEvent::DiskSync => self.sync_disk(host_index),
            ProcessEvent::SaveSnapshot => self.save_snapshot(host_index),
            ProcessEvent::Resume => self.resume(host_index),
            ProcessEvent::Crash { crash_seed, down_ms } => {
                // A crash is a fault, so we skip it in the final, fault-free phase of the run.
                if !self.have_faults_ended() {
                    self.run.coverage.count_fault(FaultKind::Crash);
                    self.crash_and_restart(host_index, crash_seed, down_ms * 1_000);
                }
                Ok(())
            }
        }
    }
}
