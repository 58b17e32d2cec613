//! Handle of a running node: sends requests to its tasks and gives access to the published state.
//!
//! Every request ends at its deadline. The node publishes a copy of its state machine after each
//! change; copies share their data, so they are cheap. To read, a caller asks the node to confirm
//! that its state machine is recent enough, and then uses the copy in its own thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::core::kv::{Command, StateMachine, WatchIndex};
use crate::core::raft::{Failure, FailureReason, LOSES_LONG_MESSAGES, Request, RequestId, Success};
use crate::core::types::clock::Clock;
use crate::core::types::invariant::Alarm;
use crate::network::protocol::{AppliedWrite, MemberStatus, NodeStatus, Phase, StoreRow};

use super::driver_inbox::{DetailedStatus, Input, PendingRequest, ResponseSender, StatusAsker};
use super::health::Health;
use super::metrics::Metrics;
use super::options::NodeOptions;
use super::presence::Presences;
use super::receipts::SlowLinks;
use super::replica_driver::CrdtHandle;
use crate::core::types::limits::{CLIENT_BACKUPS_MAX, CLIENT_SCANS_MAX, NODE_INBOX_MAX, crossed};

const PANICKED: &str = "it has panicked";

/// Handle of a running node. Clones refer to the same node.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) inbox: mpsc::Sender<Input>,
    status: StatusAsker<DetailedStatus>,
    pub(super) crdt: CrdtHandle,
    pub(super) published: watch::Receiver<PublishedState>,
    pub(crate) watches: WatchIndex,
    /// Changes whenever the clients of quiet watches need a newer position.
    pub(super) history_moves: watch::Sender<()>,
    /// Each process of an older release that shares the folder has a receiver.
    pub(super) older_processes: watch::Sender<()>,
    pub(crate) health: watch::Receiver<Health>,
    /// Monotonic clock of the node.
    pub(super) monotonic: Arc<dyn Clock>,
    pub(super) metrics: Arc<Metrics>,
    /// Limits how many backups the node sends to all clients at the same time.
    pub(super) backup_permits: Arc<Semaphore>,
    /// Limits how many moments the node keeps for the scans of all clients.
    pub(super) scan_permits: Arc<Semaphore>,
    pub(super) direct_reads: Arc<DirectReads>,
    pub(super) slow_links: SlowLinks,
    pub(super) presences: Arc<Presences>,
    pub(super) configured_stores: Arc<[StoreRow]>,
    /// `raft.clock_bound` and `raft.election_timeout`, in milliseconds.
    pub(super) timing_ms: [u64; 2],
    pub(crate) alarm: Alarm,
}

/// The permission of a sole member to read its published state without asking it.
#[derive(Default)]
pub(super) struct DirectReads {
    /// End of the permission, on the node's monotonic clock.
    pub until_ms: AtomicU64,
    has_ended: AtomicBool,
}

impl DirectReads {
    /// Ends the permission for good, whatever the driver still grants.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }
}

/// Copy of a node's state for readers. They wait only while the node applies a small batch.
///
/// The node publishes a new copy whenever it has applied log entries.
#[derive(Clone, Debug)]
pub struct PublishedState {
    /// State machine of this node. It may lag behind the cluster.
    pub machine: StateMachine,
    /// Index of the last log entry that the state machine has applied.
    pub applied: u64,
    /// Number of snapshots from the leader that this node has installed since it started.
    pub installs: u64,
    /// Reason why the node has stopped. None while it runs.
    pub stopped: Option<String>,
}

impl PublishedState {
    /// Returns an empty placeholder state, which readers see while the node starts.
    pub(super) fn empty() -> Self {
        let placeholder_epoch = 0;
        Self {
            machine: StateMachine::new(placeholder_epoch),
            applied: 0,
            installs: 0,
            stopped: None,
        }
    }

    /// Returns the state that readers find if the node panics while it applies entries.
    pub(super) fn after_panic() -> Self {
        Self { stopped: Some(PANICKED.to_owned()), ..Self::empty() }
    }

    /// Returns true if this is the empty state of [`PublishedState::after_panic`].
    pub(crate) fn is_lost(&self) -> bool {
        self.stopped.as_deref() == Some(PANICKED)
    }
}

impl NodeHandle {
    pub(super) fn new(
        options: &NodeOptions,
        inbox: mpsc::Sender<Input>,
        status: StatusAsker<DetailedStatus>,
        crdt: CrdtHandle,
        (published, health): (watch::Receiver<PublishedState>, watch::Receiver<Health>),
        configured_stores: Vec<StoreRow>,
    ) -> Self {
        Self {
            inbox,
            status,
            alarm: crdt.alarm.clone(),
            crdt,
            published,
            watches: WatchIndex::default(),
            history_moves: watch::Sender::default(),
            older_processes: watch::Sender::default(),
            health,
            monotonic: Arc::clone(&options.monotonic),
            metrics: Arc::default(),
            direct_reads: Arc::default(),
            presences: Arc::default(),
            configured_stores: configured_stores.into(),
            slow_links: SlowLinks::default(),
            timing_ms: [options.raft.clock_bound_ms, options.raft.election_ms()],
            backup_permits: Arc::new(Semaphore::new(CLIENT_BACKUPS_MAX)),
            scan_permits: Arc::new(Semaphore::new(CLIENT_SCANS_MAX)),
        }
    }

    /// Sends a request to the node and waits for the response.
    ///
    /// # Errors
    /// A [`Failure`] that says why the request failed, and whether it may have had an effect.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Success, Failure> {
        let timer = self.metrics.start_request(&request);
        // A loop of direct reads must let the other tasks of its thread run.
        #[cfg(not(simulated))]
        tokio::task::coop::consume_budget().await;
        let result = match self.confirm_directly(&request) {
            Some(success) => Ok(success),
            None => self.send_request(request, timeout).await,
        };
        timer.stop(&result);
        result
    }

    /// Returns the result of a read for which the node need not be asked.
    pub(super) fn confirm_directly(&self, request: &Request) -> Option<Success> {
        let DirectReads { until_ms, has_ended } = &*self.direct_reads;
        let is_direct = matches!(request, Request::Read)
            && self.monotonic.now().0 < until_ms.load(Ordering::SeqCst)
            && !has_ended.load(Ordering::SeqCst)
            && !self.inbox.is_closed();
        is_direct.then(|| Success::Read { index: self.published.borrow().applied })
    }

    async fn send_request(&self, request: Request, timeout: Duration) -> Result<Success, Failure> {
        let (sender, response) = oneshot::channel();
        let (response_sender, deadline_ms) =
            (ResponseSender::to_caller(sender), self.deadline_ms(timeout));

        // Queue the request for the Raft task. If that fails, the request has had no effect.
        let input = Input::Request(PendingRequest { request, deadline_ms, response_sender });
        crossed!(NODE_INBOX_MAX, self.inbox.capacity() == 0);
        match tokio::time::timeout(timeout, self.inbox.send(input)).await {
            Err(_timed_out) => return Err(Failure::without_effect(FailureReason::Busy)),
            Ok(Err(_inbox_closed)) => return Err(Failure::without_effect(FailureReason::Stopped)),
            Ok(Ok(())) => {}
        }

        response.await.expect("a dropped sender sends a failure")
    }

    /// Returns the end of a timeout on the node's monotonic clock.
    pub(super) fn deadline_ms(&self, timeout: Duration) -> u64 {
        self.monotonic.now().after(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)).0
    }

    /// Executes a write through Raft. The flag is true if the write may be in the log repeatedly.
    pub(crate) async fn write(
        &self,
        command: Command,
        timeout: Duration,
    ) -> (Result<AppliedWrite, Failure>, bool) {
        // The node retries the command until it has applied it. A snapshot from the leader can hide
        // that log entry, in which case the command may enter the log twice.
        let snapshots_before = self.installed_snapshots();
        let response = self.request(Request::Write(command), timeout).await;
        let may_have_been_repeated = self.installed_snapshots() != snapshots_before;
        (response.map(to_applied_write), may_have_been_repeated)
    }

    /// Waits until each write of a client that has left is in the log, or never will be.
    ///
    /// Returns false if the node has peers, because such a write may be on its way to one of them.
    pub(crate) async fn settle(&self, timeout: Duration) -> Result<bool, Failure> {
        let pause = || tokio::time::sleep(Duration::from_millis(5));
        let settling = async {
            // A node that does not serve yet holds requests back without an id.
            self.request(Request::Read, timeout).await?;
            for client in self.presences.departed() {
                while client.strong_count() > 0 {
                    pause().await;
                }
            }
            // A busy leader retries a write later, so the order of the inbox is not enough.
            let Some(earlier) = self.open_requests().await? else { return Ok(false) };
            loop {
                match self.open_requests().await? {
                    Some(open) if open.start < earlier.end => pause().await,
                    open => return Ok(open.is_some()),
                }
            }
        };
        let late = Failure::without_effect(FailureReason::Timeout);
        tokio::time::timeout(timeout, settling).await.map_err(|_| late)?
    }

    async fn open_requests(&self) -> Result<Option<std::ops::Range<RequestId>>, Failure> {
        let (sender, response) = oneshot::channel();
        _ = self.inbox.send(Input::OpenRequests(sender)).await;
        response.await.map_err(|_| Failure::without_effect(FailureReason::Stopped))
    }

    /// Returns by how many milliseconds log time is behind the wall clock, as far as the node knows.
    pub(crate) fn lag_ms(&self) -> i64 {
        self.published.borrow().machine.lag_ms()
    }

    /// Returns the number of snapshots that the node has installed since it started.
    pub(super) fn installed_snapshots(&self) -> u64 {
        self.published.borrow().installs
    }

    /// Returns a copy of the state machine for a linearizable read.
    ///
    /// The copy contains every write that any node has acknowledged before this call.
    ///
    /// # Errors
    /// `TIMEOUT` or `UNAVAILABLE` if no majority of the voters responds in time.
    pub async fn read(&self, timeout: Duration) -> Result<StateMachine, Failure> {
        self.linearizable_state(timeout).await.map(|published| published.machine)
    }

    /// Waits until this node has applied all acknowledged writes, then returns a copy of its state.
    pub(super) async fn linearizable_state(
        &self,
        timeout: Duration,
    ) -> Result<PublishedState, Failure> {
        self.request(Request::Read, timeout).await?;
        self.with_state(PublishedState::clone)
    }

    /// Reads the published state. The node cannot apply entries in the meantime.
    pub(super) fn with_state<T>(
        &self,
        read: impl FnOnce(&PublishedState) -> T,
    ) -> Result<T, Failure> {
        let state = self.published.borrow();
        if state.is_lost() {
            return Err(Failure::without_effect(FailureReason::Stopped));
        }
        Ok(read(&state))
    }

    /// Returns a channel that always holds a copy of this node's latest state, such as its keys and
    /// values. The state may lag behind the cluster.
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
        // The state that a panic leaves behind says nothing about its cause.
        if let Some(broken) = self.alarm.broken() {
            return broken.to_string();
        }
        // The driver publishes a reason unless it panics.
        reason.unwrap_or_else(|| PANICKED.to_owned())
    }

    pub(super) async fn wait_until_raft_task_ends(&self) {
        // The Raft task owns the sender of this channel, so the channel closes when the task ends.
        let mut published = self.published();
        while published.changed().await.is_ok() {}
    }

    /// Returns the status of the node, or None if it has stopped.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.detailed_status().await.map(|details| details.status)
    }

    /// Returns the status with details for the exported metrics, or None if the node has stopped.
    ///
    /// The answer waits neither for a disk nor for writes.
    pub async fn detailed_status(&self) -> Option<DetailedStatus> {
        let mut details = self.status.ask().await?;
        details.status.crdt = self.crdt.status().await.map(Box::new);
        if let Phase::Member(member) = &mut details.status.phase {
            let has_leader = member.raft.leader.is_some();
            let vote = (has_leader && self.health.borrow().awaits_vote)
                .then(|| MemberStatus::AWAITS_VOTE.into());
            let disk =
                self.health.borrow().is_disk_stalled.then(|| MemberStatus::DISK_HANGS.into());
            let network =
                self.health.borrow().loses_long_messages.then(|| LOSES_LONG_MESSAGES.into());
            // Clients recognize the first and the last reason by their places.
            let first = member.waits_for.take();
            let reasons =
                [first, disk, network, vote].into_iter().flatten().chain(self.crdt.waits_for());
            member.waits_for = reasons.reduce(|first, second| format!("{first}; {second}"));
        }
        Some(details)
    }

    /// Returns the name and amount of all that the node holds for unfinished work.
    ///
    /// Returns None unless the node runs as a member.
    #[cfg(simulated)]
    #[doc(hidden)]
    pub async fn leftovers(&self) -> Option<Vec<(&'static str, u64)>> {
        let (sender, response) = oneshot::channel();
        self.inbox.send(Input::Leftovers(sender)).await.ok()?;
        let mut leftovers = response.await.ok()?;
        leftovers.extend(self.crdt.leftovers().await?);
        let backups = CLIENT_BACKUPS_MAX - self.backup_permits.available_permits();
        leftovers.push(("permits for backups", backups as u64));
        leftovers.retain(|(_, amount)| *amount > 0);
        Some(leftovers)
    }

    /// Returns the metrics that the node has recorded since it started.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}

pub(super) fn to_applied_write(success: Success) -> AppliedWrite {
    match success {
        Success::Applied { index, log_time, reply } => AppliedWrite { index, log_time, reply },
        other => unreachable!("unexpected answer to a write: {other:?}"),
    }
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeHandle")
    }
}
