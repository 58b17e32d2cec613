//! Events of the Raft members, their clients and their operator, and their handlers.

use plimsoll::raft::{RaftId, Request, RequestId};

use crate::promises::Violation;
use crate::world::{Event, HostIndex, ProcessEvent, World};

/// Event of the Raft simulation that is not tied to one process, so a crash does not cancel it.
#[derive(Debug)]
pub(crate) enum RaftEvent {
    /// A request arrives at a node.
    ReceiveRequest { node: HostIndex, request: Box<SentRequest> },
    /// A timer of the simulated clients fires. `token` identifies the timer.
    WorkloadTimer { token: u32 },
    /// The operator, a simulated administrator, replaces damaged disks and adds or removes members.
    RunOperator,
    /// The simulator checks that the cluster has elected a leader since all faults ended.
    ExpectLeader,
    /// The simulator checks that all client operations have finished.
    ExpectOperationsFinished,
    /// The simulator checks that all members have the same state.
    ExpectSameState,
}

/// Event for one running Raft node. The event is dropped if the node crashes first.
#[derive(Debug)]
pub(crate) enum RaftProcessEvent {
    /// The node receives its periodic timer tick.
    Tick,
    /// The node learns that `peer` has refused its connection.
    Unreachable { peer: RaftId },
    /// The node writes its next batch of log entries to disk.
    WriteBatch,
    /// The node syncs the batch that it has written.
    SyncBatch,
    /// The node saves a snapshot of its state machine.
    SaveSnapshot,
    /// The node saves its progress in the bootstrap of a cluster.
    SaveBootstrapState,
}

/// Request that is on its way to a node.
#[derive(Debug)]
pub(crate) struct SentRequest {
    pub id: RequestId,
    pub request: Request,
    /// Time within which the node must respond, in milliseconds.
    pub timeout_ms: u64,
}

impl World {
    pub(crate) fn handle_raft_event(&mut self, event: RaftEvent) -> Result<(), Violation> {
        match event {
            RaftEvent::ReceiveRequest { node, request } => self.receive_request(node, request),
            RaftEvent::WorkloadTimer { token } => {
                self.call_workload(|workload, context| workload.wake(token, context));
                Ok(())
            }
            RaftEvent::RunOperator => self.run_operator(),
            RaftEvent::ExpectLeader => self.expect_leader(),
            RaftEvent::ExpectOperationsFinished => self.check_operations_and_schedule_end(),
            RaftEvent::ExpectSameState => self.check_members_recovered(),
        }
    }

    pub(crate) fn handle_raft_process_event(
        &mut self,
        index: HostIndex,
        event: RaftProcessEvent,
    ) -> Result<(), Violation> {
        match event {
            RaftProcessEvent::Tick => self.tick(index),
            RaftProcessEvent::Unreachable { peer } => {
                self.call_node(index, |node, now| node.handle_unreachable(peer, now))
            }
            RaftProcessEvent::WriteBatch => self.write_batch(index),
            RaftProcessEvent::SyncBatch => self.sync_batch(index),
            RaftProcessEvent::SaveSnapshot => self.save_snapshot(index),
            RaftProcessEvent::SaveBootstrapState => self.save_bootstrap_state(index),
        }
    }
}

impl RaftProcessEvent {
    pub const fn is_disk_operation(&self) -> bool {
        !matches!(self, Self::Tick | Self::Unreachable { .. })
    }
}

impl From<RaftEvent> for Event {
    fn from(event: RaftEvent) -> Self {
        Self::Raft(event)
    }
}

impl From<RaftProcessEvent> for ProcessEvent {
    fn from(event: RaftProcessEvent) -> Self {
        Self::Raft(event)
    }
}
