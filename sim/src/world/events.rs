//! Events of a simulated cluster, and their queue.
//!
//! Simulated time jumps from one event to the next, so that idle time costs nothing. Events with
//! the same time occur in the order in which they were scheduled. Equal runs therefore process the
//! same events in the same order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use plimsoll::raft::{RaftId, Request, RequestId};

use super::gossip_packet::GossipPacket;
use crate::faults::{Fault, FaultKind};
use crate::names::host_of;
use crate::packet::RaftPacket;
use crate::replica_workload::requests::{Operation, ReplicaRequest};

/// Index of a computer in the simulated cluster, from 0.
pub(super) type HostIndex = u8;

/// Identifies one process on a simulated computer. Each start and each crash changes the id.
///
/// A scheduled event carries this id, and the simulator drops the event if the id has changed. This
/// also works while the computer is down, to cancel a scheduled start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessId {
    pub host: HostIndex,
    /// Counter that grows each time a node starts or crashes on the simulated computer `host`.
    pub generation: u32,
}

/// Scheduled event of a simulated cluster.
#[derive(Debug)]
pub(super) enum Event {
    /// An event for one process. It is dropped if the process has ended meanwhile.
    Process(ProcessId, ProcessEvent),
    /// A message arrives at its receiver.
    Deliver(Packet),
    /// The simulator decides whether to inject a fault now. This event recurs at a fixed interval.
    MaybeInjectFault,
    /// A fault with a limited duration ends.
    EndFault(Fault),
    /// All faults end, and no new ones begin.
    Heal,
    Raft(RaftEvent),
    Replicas(ReplicaEvent),
}

/// Scheduled event for the process of one node.
#[derive(Debug)]
pub(super) enum ProcessEvent {
    /// The node starts.
    Start,
    /// The node's suspended process continues.
    Resume,
    /// The process ends, or its computer loses power. It restarts after the fault's duration.
    Crash(Fault),
    Raft(RaftProcessEvent),
    Replicas(ReplicaProcessEvent),
}

impl ProcessEvent {
    /// Returns a crash after which the node stays down for `down_ms` milliseconds.
    pub const fn crash(crash_seed: u64, down_ms: u64) -> Self {
        Self::Crash(Fault::new(FaultKind::Crash).with_crash_seed(crash_seed).lasting(down_ms))
    }

    pub const fn is_disk_operation(&self) -> bool {
        match self {
            Self::Start | Self::Resume | Self::Crash(_) => false,
            Self::Raft(event) => {
                !matches!(event, RaftProcessEvent::Tick | RaftProcessEvent::Unreachable { .. })
            }
            Self::Replicas(event) => !matches!(event, ReplicaProcessEvent::Tick { .. }),
        }
    }
}

/// Message on the network.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    Raft(RaftPacket),
    Gossip(Box<GossipPacket>),
}

impl Packet {
    /// Returns the index of the host that the message is sent to.
    pub const fn receiver(&self) -> u8 {
        match self {
            Self::Raft(packet) => host_of(packet.to()),
            Self::Gossip(packet) => packet.receiver(),
        }
    }
}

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

/// Scheduled events, ordered by time.
#[derive(Debug)]
pub(super) struct Queue<E> {
    heap: BinaryHeap<Reverse<Scheduled<E>>>,
    /// Number of events scheduled so far.
    scheduled_count: u64,
}

#[derive(Debug)]
struct Scheduled<E> {
    at_us: u64,
    /// Sequence number, which orders events with the same time.
    sequence: u64,
    event: E,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), scheduled_count: 0 }
    }
}

impl<E> Queue<E> {
    /// Schedules an event for a simulated time in microseconds.
    pub fn push(&mut self, at_us: u64, event: E) {
        self.scheduled_count += 1;
        self.heap.push(Reverse(Scheduled { at_us, sequence: self.scheduled_count, event }));
    }

    /// Removes the earliest event and returns it with its time, or None if no event is scheduled.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        self.heap.pop().map(|Reverse(next)| (next.at_us, next.event))
    }
}

impl<E> Ord for Scheduled<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at_us, self.sequence).cmp(&(other.at_us, other.sequence))
    }
}

impl<E> PartialOrd for Scheduled<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for Scheduled<E> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<E> Eq for Scheduled<E> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_as_scheduled() {
        let mut queue = Queue::default();
        queue.push(5, "late, scheduled first");
        queue.push(3, "early, scheduled first");
        queue.push(5, "late, scheduled second");
        queue.push(3, "early, scheduled second");

        assert_eq!(queue.pop(), Some((3, "early, scheduled first")));
        assert_eq!(queue.pop(), Some((3, "early, scheduled second")));
        assert_eq!(queue.pop(), Some((5, "late, scheduled first")));
        assert_eq!(queue.pop(), Some((5, "late, scheduled second")));
        assert_eq!(queue.pop(), None);
    }
}
