//! Queue of the events in a simulated cluster.
//!
//! Simulated time jumps from one event to the next, so that idle time costs nothing. Events with
//! the same time occur in the order in which they were scheduled. Equal runs therefore process the
//! same events in the same order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::network::Packet;
use super::raft::{RaftEvent, RaftProcessEvent};
use super::replicas::{ReplicaEvent, ReplicaProcessEvent};
use crate::faults::{Fault, FaultKind};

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
            Self::Raft(event) => event.is_disk_operation(),
            Self::Replicas(event) => event.is_disk_operation(),
        }
    }
}

/// Scheduled events, ordered by time.
#[derive(Debug)]
pub(crate) struct Queue<E> {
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
