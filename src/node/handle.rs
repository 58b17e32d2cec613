//! Handle of a running node: sends requests to its tasks and gives access to the published state.
//!
//! Every request ends at its deadline. The node publishes a copy of its state machine after each
//! change; copies share their data, so they are cheap. To read, a caller asks the node to confirm
//! that its state machine is recent enough, and then uses the copy in its own thread.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::clock::Clock;
use crate::error::Outcome;
use crate::kv::{Command, StateMachine};
use crate::protocol::{AppliedWrite, NodeStatus};
use crate::raft::{Failure, FailureReason, Request, Success};

use super::driver_inbox::{DetailedStatus, Input};
use super::metrics::Metrics;
use super::replica_driver::CrdtHandle;

/// Handle of a running node. Clones refer to the same node.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) inbox: mpsc::Sender<Input>,
    pub(super) crdt: CrdtHandle,
    pub(super) published: watch::Receiver<PublishedState>,
    /// Monotonic clock of the node.
    pub(super) monotonic: Arc<dyn Clock>,
    pub(super) metrics: Arc<Metrics>,
    /// Limits how many backups the node sends to all clients at the same time.
    pub(super) backup_permits: Arc<Semaphore>,
}

/// State machine of a node, for reads. The node publishes a new copy after it has applied log
/// entries.
#[derive(Clone, Debug)]
pub struct PublishedState {
    /// State machine of this node. It may lag behind the cluster.
    pub machine: StateMachine,
    /// Index of the last log entry that the state machine has applied.
    pub applied: u64,
    /// Number of received snapshots that have replaced the state machine since the start.
    pub installs: u64,
    /// Reason why the node has stopped. None while it runs.
    pub stopped: Option<String>,
}

impl NodeHandle {
    /// Sends a request to the node and waits for the response.
    ///
    /// # Errors
    /// Returns the reason, and whether the request may have had an effect.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Success, Failure> {
        let timer = self.metrics.start_request(&request);
        let result = self.send_request(request, timeout).await;
        timer.stop(&result);
        result
    }

    async fn send_request(&self, request: Request, timeout: Duration) -> Result<Success, Failure> {
        let (answer, response) = oneshot::channel();
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let deadline_ms = self.monotonic.now().after(timeout_ms).0;

        // The driver, the task that runs the Raft node, receives the request through a queue. While
        // the queue is full, the request waits.
        let input = Input::Request { request, deadline_ms, answer };
        match tokio::time::timeout(timeout, self.inbox.send(input)).await {
            Err(_) => return Err(Failure::without_effect(FailureReason::Busy)),
            Ok(Err(_)) => return Err(Failure::without_effect(FailureReason::Stopped)),
            Ok(Ok(())) => {}
        }

        // The driver responds by the deadline unless it stops.
        let stopped = Failure { reason: FailureReason::Stopped, outcome: Outcome::Unknown };
        response.await.unwrap_or(Err(stopped))
    }

    /// Executes a command. Also returns true if the cluster may have received several copies of it.
    pub(crate) async fn write(
        &self,
        command: Command,
        timeout: Duration,
    ) -> (Result<AppliedWrite, Failure>, bool) {
        let snapshots_before = self.published.borrow().installs;
        let answer = self.request(Request::Write(command), timeout).await;

        // The node sees the result of a command when it applies the log entry. If it has received a
        // snapshot instead of some entries (`installs` counts them), it may have missed the result
        // and repeated the command.
        let was_repeated = self.published.borrow().installs != snapshots_before;
        let applied = answer.map(|answer| match answer {
            Success::Applied { index, log_time, reply } => AppliedWrite { index, log_time, reply },
            other => unreachable!("unexpected answer to a write: {other:?}"),
        });
        (applied, was_repeated)
    }

    /// Returns a state machine with every write that was acknowledged before the call, on any node.
    ///
    /// # Errors
    /// `TIMEOUT` or `UNAVAILABLE` if no majority of the voters responds in time.
    pub async fn read(&self, timeout: Duration) -> Result<StateMachine, Failure> {
        self.read_published(timeout).await.map(|published| published.machine)
    }

    /// Waits until this node has every write that was acknowledged before the call. Then returns
    /// its published state.
    pub(super) async fn read_published(
        &self,
        timeout: Duration,
    ) -> Result<PublishedState, Failure> {
        self.request(Request::Read, timeout).await?;
        Ok(self.published.borrow().clone())
    }

    /// Returns a channel with the latest published state of this node, which may lag behind the
    /// cluster.
    #[must_use]
    pub fn published(&self) -> watch::Receiver<PublishedState> {
        self.published.clone()
    }

    /// Returns the handle of the node's CRDT replicas.
    #[must_use]
    pub const fn crdt(&self) -> &CrdtHandle {
        &self.crdt
    }

    /// Waits until the node has stopped and returns the reason.
    pub async fn stopped(&self) -> String {
        let mut published = self.published.clone();
        let stopped = published.wait_for(|published| published.stopped.is_some()).await;
        let reason = stopped.ok().and_then(|published| published.stopped.clone());
        // The driver publishes a reason unless it panics.
        reason.unwrap_or_else(|| "it has panicked".to_owned())
    }

    /// Returns the status of the node, or None if it has stopped.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.figures().await.map(|figures| figures.status)
    }

    /// Returns the status and the values for monitoring, or None if the node has stopped.
    pub async fn figures(&self) -> Option<DetailedStatus> {
        let (answer, response) = oneshot::channel();
        self.inbox.send(Input::Status(answer)).await.ok()?;
        let mut figures = response.await.ok()?;
        figures.status.crdt = self.crdt.figures().await.map(Box::new);
        Some(figures)
    }

    /// Returns the metrics that the node has recorded since it started.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeHandle")
    }
}
