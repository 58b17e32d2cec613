//! Events of the CRDT replicas and their clients, and the function that handles each.

use crate::clients::replicas::requests::{Operation, ReplicaRequest};
use crate::promises::Violation;
use crate::world::{Event, ProcessEvent, World};

/// Scheduled event for the CRDT replicas that still happens if a node crashes in the meantime.
#[derive(Debug)]
pub(crate) enum ReplicaEvent {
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
    /// A wall clock that has jumped is corrected by `by_ms` milliseconds.
    CorrectClock { host_index: u8, by_ms: i64 },
    /// The simulator checks that all members see each other as alive.
    ExpectMembersAlive,
    /// The simulator checks that all members accept writes again.
    ExpectWrites,
    /// The simulator checks that all members have the same data.
    ExpectConvergence,
}

/// Scheduled event for one node's CRDT replicas. A crash of the node cancels it.
#[derive(Debug)]
pub(crate) enum ReplicaProcessEvent {
    /// The node fires its expired timers. The tick is ignored if a newer one has been scheduled.
    Tick { number: u64 },
    /// The node writes its queued data to disk.
    DiskWrite,
    /// The node syncs the data that it has written.
    DiskSync,
    /// The node saves a snapshot of its durable replica.
    SaveSnapshot,
}

impl World {
    pub(crate) fn handle_replica_event(&mut self, event: ReplicaEvent) -> Result<(), Violation> {
        match event {
            ReplicaEvent::ClientBurst { client_index } => self.send_burst(client_index),
            ReplicaEvent::ReceiveRequest { host_index, operation, request } => {
                self.receive_replica_request(host_index, operation, request)?;
            }
            ReplicaEvent::ClientTimeout { operation_number } => self.time_out(operation_number)?,
            ReplicaEvent::ReceiveMemberList { host_index } => {
                self.receive_newest_member_list(host_index)
            }
            ReplicaEvent::StopRemovedMember { host_index } => {
                self.stop_removed_member(host_index)?
            }
            ReplicaEvent::CorrectClock { host_index, by_ms } => {
                self.correct_clock(host_index, by_ms)
            }
            ReplicaEvent::ExpectMembersAlive => self.check_members_see_each_other()?,
            ReplicaEvent::ExpectWrites => self.check_recovery_and_schedule_end()?,
            ReplicaEvent::ExpectConvergence => self.check_replicas_converged()?,
        }
        Ok(())
    }

    pub(crate) fn handle_replica_process_event(
        &mut self,
        host_index: u8,
        event: ReplicaProcessEvent,
    ) -> Result<(), Violation> {
        match event {
            ReplicaProcessEvent::Tick { number } => self.tick_replicas(host_index, number),
            ReplicaProcessEvent::DiskWrite => self.write_to_disk(host_index),
            ReplicaProcessEvent::DiskSync => self.sync_disk(host_index),
            ReplicaProcessEvent::SaveSnapshot => self.save_replica_snapshot(host_index),
        }
    }
}

impl ReplicaProcessEvent {
    pub const fn is_disk_operation(&self) -> bool {
        !matches!(self, Self::Tick { .. })
    }
}

impl From<ReplicaEvent> for Event {
    fn from(event: ReplicaEvent) -> Self {
        Self::Replicas(event)
    }
}

impl From<ReplicaProcessEvent> for ProcessEvent {
    fn from(event: ReplicaProcessEvent) -> Self {
        Self::Replicas(event)
    }
}
