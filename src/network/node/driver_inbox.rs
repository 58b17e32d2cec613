//! Messages to the driver, the task that runs the Raft node.
//!
//! Many parts of a node send such messages: connections to other nodes, the handle that clients
//! use, and the task of the CRDT replicas. The types are in a module of their own, so that the
//! senders do not depend on the driver.

use std::collections::BTreeMap;

use tokio::sync::{mpsc, oneshot};

use super::membership::{JoinRejection, JoinRequest};
use crate::core::raft::sole_member::OtherCluster;
use crate::core::raft::{
    BootstrapStatus, Envelope, Failure, FailureReason, Hello, RaftId, Request, RequestId, Success,
};
use crate::core::types::error::Outcome;
use crate::network::protocol::{NodeStatus, Phase};

/// Message to the task that runs the Raft node.
pub(super) enum Input {
    /// Raft message from a member.
    Message(Envelope),
    /// Introduction from another node, by which new nodes find each other or an existing cluster.
    Hello(Hello),
    /// Request of another node to join the cluster.
    JoinRequest(JoinRequest),
    /// The leader has rejected the request of this node to join the cluster.
    JoinRejected(JoinRejection),
    /// Another node has connected to this one. `format` is the newest format version that it knows.
    Connected {
        id: RaftId,
        address: String,
        format: u8,
        /// Alive while the connection is open.
        connection: std::sync::Weak<()>,
    },
    /// The node at this address belongs to another cluster. None if it has not described that yet.
    OtherCluster(String, Option<OtherCluster>),
    /// The question for the cluster of the node at this address has ended.
    Asked(String),
    /// Messages to this member could not be sent.
    Unreachable(RaftId),
    /// Request of a client, or of the program that runs the node.
    Request(PendingRequest),
    /// Request for the range of ids in which requests still lack their result. None if the node has peers.
    OpenRequests(oneshot::Sender<Option<std::ops::Range<RequestId>>>),
    /// Request of the simulator for what the driver holds for unfinished work.
    #[cfg(simulated)]
    Leftovers(oneshot::Sender<Vec<(&'static str, u64)>>),
    /// The background task that runs the CRDT replicas has failed. Contains the error message.
    ReplicasFailed(String),
    /// The node is about to stop. The driver drops the sender once the cluster no longer needs it as leader.
    HandOver(oneshot::Sender<()>),
    Stop,
}

/// Number of requests in a [`StatusQueue`]. Further callers wait for room.
const STATUS_REQUESTS_MAX: usize = 64;

/// Callers that wait for the status of a task.
///
/// They have a queue of their own, because the other inputs of a task can wait for a disk.
pub(super) struct StatusQueue<T>(mpsc::Receiver<oneshot::Sender<T>>);

/// Sending end of a [`StatusQueue`].
#[derive(Clone)]
pub(super) struct StatusAsker<T>(mpsc::Sender<oneshot::Sender<T>>);

pub(super) fn status_channel<T>() -> (StatusAsker<T>, StatusQueue<T>) {
    let (sender, receiver) = mpsc::channel(STATUS_REQUESTS_MAX);
    (StatusAsker(sender), StatusQueue(receiver))
}

impl<T> StatusAsker<T> {
    /// Returns the status of the task, or None if the task has stopped.
    pub async fn ask(&self) -> Option<T> {
        let (sender, response) = oneshot::channel();
        self.0.send(sender).await.ok()?;
        response.await.ok()
    }
}

impl<T> StatusQueue<T> {
    /// Waits for the next caller. Returns None if no caller can come any more.
    pub async fn next(&mut self) -> Option<oneshot::Sender<T>> {
        self.0.recv().await
    }

    /// Takes the callers that wait now.
    pub fn take_waiting(&mut self) -> Vec<oneshot::Sender<T>> {
        // Callers that keep coming must not keep the task from its work.
        std::iter::from_fn(|| self.0.try_recv().ok()).take(STATUS_REQUESTS_MAX).collect()
    }

    /// Tells all present and future callers that the task has stopped.
    pub fn close(&mut self) {
        self.0.close();
        drop(self.take_waiting());
    }
}

/// Request that waits for the Raft node to execute it.
pub(super) struct PendingRequest {
    pub request: Request,
    /// Time at which the request times out, in milliseconds on the monotonic clock.
    pub deadline_ms: u64,
    pub response_sender: ResponseSender,
}

/// Way back for the result of a request. If it is dropped unused, the outcome is unknown.
pub(super) struct ResponseSender(Option<Recipient>);

enum Recipient {
    Caller(oneshot::Sender<Result<Success, Failure>>),
    Connection(Ticket, mpsc::UnboundedSender<TaggedResult>),
}

pub(super) type TaggedResult = (Ticket, Result<Success, Failure>);

/// Identifies a request on its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket {
    /// Id that the client has chosen. It may use the id of a canceled request again.
    pub id: u64,
    pub serial: u64,
}

impl ResponseSender {
    pub const fn to_caller(sender: oneshot::Sender<Result<Success, Failure>>) -> Self {
        Self(Some(Recipient::Caller(sender)))
    }

    pub const fn to_connection(
        ticket: Ticket,
        sender: mpsc::UnboundedSender<TaggedResult>,
    ) -> Self {
        Self(Some(Recipient::Connection(ticket, sender)))
    }

    /// Sends the result, unless one was sent before or the recipient has gone away.
    pub fn send(&mut self, result: Result<Success, Failure>) {
        match self.0.take() {
            Some(Recipient::Caller(sender)) => _ = sender.send(result),
            Some(Recipient::Connection(ticket, sender)) => _ = sender.send((ticket, result)),
            None => {}
        }
    }

    pub fn is_closed(&self) -> bool {
        self.0.as_ref().is_none_or(|recipient| match recipient {
            Recipient::Caller(sender) => sender.is_closed(),
            Recipient::Connection(_, sender) => sender.is_closed(),
        })
    }
}

impl Drop for ResponseSender {
    fn drop(&mut self) {
        self.send(Err(Failure { reason: FailureReason::Stopped, outcome: Outcome::Unknown }));
    }
}

/// Status of a node, with further details that are exported as metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedStatus {
    /// Status of the node.
    pub status: NodeStatus,
    /// Difference between the clock of each other member and the node's own clock, in milliseconds.
    /// Positive if the other clock is ahead.
    pub clock_offsets_ms: BTreeMap<RaftId, i64>,
    /// True if the cluster refuses to rely on this node's clock, because it is too far from the
    /// other members' clocks. The node then cannot become leader.
    pub is_clock_refused: bool,
    /// Size of the log entries in memory, in bytes.
    pub log_bytes: usize,
}

impl DetailedStatus {
    /// Returns the status of a node that has no cluster yet.
    pub(super) const fn during_bootstrap(name: String, progress: BootstrapStatus) -> Self {
        // Raft isn't running yet, so there are no clock offsets and no log to report. The status of
        // the CRDT replicas comes from another task; `NodeHandle::detailed_status` fills it in.
        Self {
            status: NodeStatus { name, phase: Phase::Founding(progress), crdt: None },
            clock_offsets_ms: BTreeMap::new(),
            is_clock_refused: false,
            log_bytes: 0,
        }
    }
}
