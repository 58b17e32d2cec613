//! Handle of the CRDT replicas. It sends writes to the background task that runs the replicas, and
//! reads from copies that this task publishes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::durability::DurabilityDecisions;
use super::gossip_queue::GossipSender;
use super::writes::{Action, Write};
use crate::clock::{Clock, UnixMillis};
use crate::crdt::{Replica, ReplicaRejection, WriteResult};
use crate::entry::Ttl;
use crate::error::{Error, Outcome, Result};
use crate::gossip::ReplicaKind;
use crate::hlc::ClockRejection;
use crate::kv::QualifiedKey;
use crate::protocol::{CrdtStatus, time_left};
use crate::value::Encoded;

/// Handle through which a program uses the CRDT replicas of a running node. Clones refer to the
/// same node.
#[derive(Clone)]
pub struct CrdtHandle {
    pub(super) inbox: mpsc::Sender<Input>,
    /// Signal that stops the replicas. Unlike a call, it arrives even if `inbox` is full.
    pub(super) closing: Arc<Notify>,
    /// Queue for gossip messages of other nodes.
    pub(in crate::node) gossip: GossipSender,
    pub(super) published: watch::Receiver<Published>,
    pub(super) clock: Arc<dyn Clock>,
    /// True if the node has a disk for CRDT replicas. Without one, it has no replicas.
    pub(super) has_disk: bool,
}

/// Call to the background task that runs the CRDT replicas.
pub(super) enum Input {
    Write(Write),
    Status(oneshot::Sender<Box<CrdtStatus>>),
}

/// Copies of the CRDT replicas for readers. They are replaced after each change.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Published {
    pub replicas: BTreeMap<ReplicaKind, Replica>,
    /// Decisions whether each CRDT namespace is durable or volatile.
    pub durability: Arc<DurabilityDecisions>,
    /// Reason why the replicas have stopped. None while they run.
    pub stopped: Option<String>,
}

impl CrdtHandle {
    /// Writes a value. Returns when this node's reads see it and, in [`ReplicaKind::Durable`], when it is
    /// durable.
    ///
    /// # Errors
    /// - `UNAVAILABLE` with outcome `none` if the replica rejects the write; `details.reason` has
    ///   the reason.
    /// - `UNAVAILABLE` with outcome `unknown` if the node stops in the meantime.
    /// - `TIMEOUT` if the timeout has passed.
    pub async fn put(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        timeout: Duration,
    ) -> Result<WriteResult> {
        self.write(space, key, Action::Put(value, ttl), timeout).await
    }

    /// Deletes a key, even if this node does not know it.
    ///
    /// # Errors
    /// The same as for [`CrdtHandle::put`].
    pub async fn delete(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<WriteResult> {
        self.write(space, key, Action::Delete, timeout).await
    }

    async fn write(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        action: Action,
        wait: Duration,
    ) -> Result<WriteResult> {
        self.check_disk().map_err(|error| error.with_outcome(Outcome::None))?;
        let deadline = Instant::now() + wait;
        let (answer, response) = oneshot::channel();

        // The background task that runs the replicas receives the write through a queue. The queue
        // is closed when the node stops.
        let input = Input::Write(Write { space, key, action, answer });
        let Ok(sent) = timeout(wait, self.inbox.send(input)).await else {
            let error = Error::timeout("the node is busy: its queue for writes is full");
            return Err(error.with_outcome(Outcome::None));
        };
        sent.map_err(|_| self.stopped(Outcome::None))?;

        // Without a response of the task, it is unknown whether the write was executed.
        let Ok(received) = timeout(time_left(deadline), response).await else {
            let error = Error::timeout("the write was not durable in time");
            return Err(error.with_outcome(Outcome::Unknown));
        };
        let result = received.map_err(|_| self.stopped(Outcome::Unknown))?;
        result.map_err(|refusal| refusal_error(refusal).with_outcome(Outcome::None))
    }

    /// Returns a copy of a replica. It contains every write that this node has acknowledged.
    ///
    /// # Errors
    /// `UNAVAILABLE` before the replica has received the other nodes' data, after this node has
    /// been removed from the cluster, and after it has stopped.
    pub async fn replica(&self, space: ReplicaKind) -> Result<Replica> {
        self.check_disk()?;

        // The background task that runs the replicas publishes copies of them. The inbox is closed
        // when the task has ended, also if the task was aborted and has published no reason.
        let published = self.published.borrow();
        if published.stopped.is_some() || self.inbox.is_closed() {
            return Err(stopped(&published));
        }

        // `space` selects the durable or the volatile replica. It rejects reads until it has
        // received the data of the other nodes: `shows` then returns an error.
        let replica = published.replicas.get(&space);
        let replica = replica.ok_or_else(|| refusal_error(ReplicaRejection::NotJoined))?;
        replica.shows().map_err(refusal_error)?;
        Ok(replica.clone())
    }

    /// Checks that a call uses a CRDT namespace as the cluster does: as durable or as volatile.
    ///
    /// # Errors
    /// `INVALID` if most members have configured the opposite of `space`.
    pub(crate) fn check_durability(&self, space: ReplicaKind, keyspace: &str) -> Result<()> {
        self.published.borrow().durability.check(space, keyspace)
    }

    /// Waits until a replica can be read. Also returns if the node has stopped or has no replicas.
    pub(crate) async fn until_readable(&self, space: ReplicaKind) {
        // A node without a disk for replicas has none, so it would wait forever.
        if !self.has_disk {
            return;
        }

        // The node publishes its durable and its volatile replica after each change. `space`
        // selects one. It can be read when it has received the data of the other nodes.
        let is_readable_or_stopped = |published: &Published| {
            let replica = published.replicas.get(&space);
            let is_readable = replica.is_some_and(|replica| replica.shows().is_ok());
            is_readable || published.stopped.is_some()
        };
        // An error means that the task has ended.
        _ = self.published.clone().wait_for(is_readable_or_stopped).await;
    }

    /// Returns the time of this node's wall clock, which decides what has expired.
    #[must_use]
    pub fn wall(&self) -> UnixMillis {
        self.clock.now()
    }

    /// Returns the status of the replicas and of gossip, or None if the node has stopped.
    pub async fn figures(&self) -> Option<CrdtStatus> {
        let (answer, response) = oneshot::channel();
        self.inbox.send(Input::Status(answer)).await.ok()?;
        response.await.ok().map(|status| *status)
    }

    /// Stops gossip and the CRDT replicas, and waits until all of their writes have ended.
    pub(in crate::node) async fn close(&self) {
        self.closing.notify_one();
        // The task drops the sender when it ends.
        let mut published = self.published.clone();
        while published.changed().await.is_ok() {}
    }

    /// Returns an error if the node has no disk for CRDT replicas, and therefore no replicas.
    fn check_disk(&self) -> Result<()> {
        if self.has_disk {
            return Ok(());
        }
        Err(Error::invalid("this node has no CRDT replicas: it was opened without a disk for them"))
    }

    /// Returns the error for a write after the node has stopped.
    fn stopped(&self, outcome: Outcome) -> Error {
        stopped(&self.published.borrow()).with_outcome(outcome)
    }
}

impl std::fmt::Debug for CrdtHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CrdtHandle")
    }
}

/// Returns the error for a call after the node has stopped.
fn stopped(published: &Published) -> Error {
    let why = published.stopped.as_deref().unwrap_or("it was closed");
    Error::unavailable(format!("the node has stopped: {why}"))
}

/// Returns the error for a call that a replica rejects.
pub(crate) fn refusal_error(refusal: ReplicaRejection) -> Error {
    let (reason, message) = match refusal {
        ReplicaRejection::NotJoined => {
            ("not_joined", "the replica has not joined the other replicas yet".to_owned())
        }
        ReplicaRejection::Removed => {
            ("removed", "this node was removed from the cluster".to_owned())
        }
        ReplicaRejection::Superseded(start) => {
            let message = format!(
                "another process has started as the same node, with start number {}",
                start.0
            );
            ("superseded", message)
        }
        ReplicaRejection::Clock(ClockRejection::Ahead { ahead_ms }) => {
            ("clock", format!("the clocks of the cluster differ too much: by {ahead_ms} ms"))
        }
        // Writes get only timestamps that the node has reserved on disk.
        ReplicaRejection::Clock(ClockRejection::Unreserved) => {
            ("clock", "the clock reservation is not durable yet".to_owned())
        }
        ReplicaRejection::Tombstones => {
            let message =
                "the replica has reached its limit of deleted keys, so it accepts no new keys";
            ("tombstones", message.to_owned())
        }
    };
    Error::unavailable(message).with_detail("reason", reason)
}
