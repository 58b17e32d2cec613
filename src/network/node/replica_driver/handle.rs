//! Handle of the CRDT replicas. It sends writes to the background task that runs the replicas, and
//! reads from copies that this task publishes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::durability::{DurabilityDecisions, Stage};
use super::gossip_queue::GossipSender;
use super::writes::{Refusal, Write, WriteAction};
use super::{ClusterMembers, REPLICA_KINDS, RemovalHandle};
use crate::core::crdt::{LeftBehind, MemberId, Replica, ReplicaRejection, WriteResult};
use crate::core::gossip::{CopyState, ReplicaKind};
use crate::core::kv::QualifiedKey;
use crate::core::raft::sole_member::Service;
use crate::core::raft::{Failure, FailureReason, REMOVED, RaftId};
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::entry::Ttl;
use crate::core::types::error::{Cause, Error, Outcome, Result};
use crate::core::types::hlc::ClockRejection;
use crate::core::types::invariant::Alarm;
use crate::core::types::limits::CRDT_CLOCK_BOUND_MS_DEFAULT;
use crate::core::types::value::Encoded;
use crate::network::node::driver_inbox::StatusAsker;
use crate::network::node::health::Health;
use crate::network::node::old_entries::old_data_error;
use crate::network::protocol::{CrdtStatus, MemberStatus, time_left};

/// Handle through which a program uses the CRDT replicas of a running node. Clones refer to the
/// same node.
#[derive(Clone)]
pub struct CrdtHandle {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) status: StatusAsker<CrdtStatus>,
    /// Signal that shuts down the background task of the CRDT replicas.
    ///
    /// It is separate from the `requests` channel, so that it works even if that channel is full.
    pub(super) close_signal: Arc<Notify>,
    /// Queue that passes gossip messages received from other nodes to the CRDT replicas.
    pub(in crate::network::node) gossip: GossipSender,
    pub(in crate::network::node) removals: RemovalHandle,
    pub(super) published: watch::Receiver<PublishedReplicas>,
    pub(super) clock: Arc<dyn Clock>,
    /// True if the node has a disk for CRDT replicas. Without one, it has no replicas.
    pub(super) has_disk: bool,
    pub(super) health: watch::Receiver<Health>,
    pub(super) members: watch::Receiver<ClusterMembers>,
    pub(in crate::network::node) alarm: Alarm,
}

/// Request to the background task that runs the CRDT replicas.
pub(super) enum Request {
    Write(Write),
    /// Passes the writes on before a stop, and drops the sender afterwards.
    #[cfg_attr(not(feature = "store"), allow(dead_code, reason = "only an engine sends it"))]
    Leave(oneshot::Sender<()>),
    HasWritesOf(MemberId, oneshot::Sender<bool>),
    #[cfg(simulated)]
    Leftovers(oneshot::Sender<Vec<(&'static str, u64)>>),
}

/// Read-only copies of the CRDT replicas, from which client reads are served.
///
/// The task that owns the replicas publishes new copies after each change.
#[derive(Clone, Debug, Default)]
pub(in crate::network::node) struct PublishedReplicas {
    pub replicas: BTreeMap<ReplicaKind, Replica>,
    /// Records for each CRDT namespace whether the cluster stores it on disk or only in memory.
    pub durability: Arc<DurabilityDecisions>,
    /// State of each replica, in the order of [`REPLICA_KINDS`].
    pub copy_states: [CopyState; 2],
    pub is_leaving: bool,
    /// Reason why the replicas have stopped. None while they run.
    pub stop_reason: Option<String>,
}

impl PublishedReplicas {
    /// Returns the durable or the volatile replica, or the reason why it cannot serve reads.
    fn readable_replica(&self, kind: ReplicaKind) -> Result<&Replica, ReplicaRejection> {
        let replica = self.replicas.get(&kind).ok_or(ReplicaRejection::NotJoined)?;
        // A replica rejects reads until it has received the data of the other nodes.
        replica.check_readable()?;
        Ok(replica)
    }

    fn copy_state(&self, kind: ReplicaKind) -> &CopyState {
        let position = REPLICA_KINDS.iter().position(|listed| *listed == kind);
        &self.copy_states[position.expect("both kinds are listed")]
    }

    /// Returns true while a durable store can't know whether it has left entries in the volatile replica.
    fn does_durable_store_wait(&self) -> bool {
        let kind = ReplicaKind::Durable;
        self.durability.stages(kind).any(|stage| self.waits_for_other_replica(kind, stage))
    }

    /// Returns true while the node can't know whether a store has left entries in the other replica.
    fn waits_for_other_replica(&self, kind: ReplicaKind, stage: Stage) -> bool {
        stage.waits_for(self.replicas.get(&kind.other()))
    }
}

impl CrdtHandle {
    /// Writes a value, and waits until reads on this node can see it.
    ///
    /// A write to the durable replica also waits until the value is on disk.
    ///
    /// # Errors
    /// - `UNAVAILABLE` if the replica rejects the write, which then has no effect. `details.reason`
    ///   gives the cause.
    /// - `UNAVAILABLE` without effect if the node knows that one of its disks hangs.
    /// - `UNAVAILABLE` with outcome `unknown` if the node stops in the meantime.
    /// - `TIMEOUT` if the timeout has passed.
    pub async fn put(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        timeout: Duration,
    ) -> Result<WriteResult> {
        self.write(kind, key, WriteAction::Put(value, ttl), timeout).await
    }

    /// Deletes a key. The deletion is replicated even if this node's replica does not have the key.
    ///
    /// # Errors
    /// Fails in the same cases as [`CrdtHandle::put`].
    pub async fn delete(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<WriteResult> {
        self.write(kind, key, WriteAction::Delete, timeout).await
    }

    async fn write(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        action: WriteAction,
        time_limit: Duration,
    ) -> Result<WriteResult> {
        // Each error states whether the write had no effect (`None`) or may have had one (`Unknown`).
        let not_executed = |error: Error| error.with_outcome(Outcome::None);
        let maybe_executed = |error: Error| error.with_outcome(Outcome::Unknown);
        self.check_node_has_replicas().map_err(not_executed)?;
        let deadline = Instant::now() + time_limit;
        self.until_served(time_limit).await.map_err(|failure| failure.to_error())?;
        self.check_disks().map_err(|failure| failure.to_error())?;

        // Queue the write for the background task that owns the replicas. The queue closes when the
        // node stops.
        let (result_sender, result_receiver) = oneshot::channel();
        let request = Request::Write(Write { replica_kind: kind, key, action, result_sender });
        match timeout(time_left(deadline), self.requests.send(request)).await {
            Ok(Ok(())) => {}
            Ok(Err(_queue_closed)) => {
                return Err(not_executed(stopped_error(&self.published.borrow(), &self.alarm)));
            }
            Err(_timed_out) => {
                let error = Error::timeout("the node is busy: its queue for writes is full");
                return Err(not_executed(error));
            }
        }

        // Wait for the result. Without a result, the write may or may not have been executed.
        let Ok(received) = timeout(time_left(deadline), result_receiver).await else {
            return Err(maybe_executed(Error::timeout("the write was not durable in time")));
        };
        match received {
            Ok(Ok(written)) => Ok(written),
            Ok(Err(Refusal::Full(error))) => Err(not_executed(error)),
            Ok(Err(Refusal::Stopping)) => {
                let error = Error::unavailable(MemberStatus::PASSES_WRITES_ON);
                Err(not_executed(error.with_cause(Cause::Stopping)))
            }
            Ok(Err(Refusal::Paused)) => {
                let error = Error::unavailable("the node is being removed from the cluster");
                Err(not_executed(error.with_cause(Cause::Stopping)))
            }
            Ok(Err(Refusal::Replica(rejection))) => {
                Err(not_executed(self.explain(kind, rejection)))
            }
            Err(_task_stopped) => {
                Err(maybe_executed(stopped_error(&self.published.borrow(), &self.alarm)))
            }
        }
    }

    /// Fails if the node refuses new writes because a disk hangs.
    ///
    /// Volatile writes need the disk too, to reserve their timestamps. If the disk of the Raft log
    /// hangs, the next write is likely to hang as well, because both are usually the same.
    pub(in crate::network::node) fn check_disks(&self) -> Result<(), Failure> {
        self.health.borrow().check_disks()
    }

    /// Returns true if the replicas take no more calls, because the node stops or has stopped.
    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed() || self.published.borrow().stop_reason.is_some()
    }

    /// Converts the rejection of a write. Correct clocks do not help if the data itself is ahead.
    fn explain(&self, kind: ReplicaKind, rejection: ReplicaRejection) -> Error {
        let used = self.with_replica(kind, Replica::timestamp_upper_bound).unwrap_or_default();
        let lead_ms = used.0.saturating_sub(self.wall().0);
        match rejection {
            ReplicaRejection::Clock(ClockRejection::Ahead { .. })
                if lead_ms > CRDT_CLOCK_BOUND_MS_DEFAULT =>
            {
                let message = format!(
                    "earlier writes are {lead_ms} ms ahead of this node's clock; if the clock is \
                     right now, stop the node and run plimsoll repair-clock"
                );
                Error::unavailable(message).with_cause(Cause::Clock)
            }
            _ => self.explain_with(&self.published.borrow(), kind, rejection),
        }
    }

    /// Converts a rejection, and names the members without which the replica can't join.
    fn explain_with(
        &self,
        copies: &PublishedReplicas,
        kind: ReplicaKind,
        rejection: ReplicaRejection,
    ) -> Error {
        match self.describe_absent_members(copies, kind) {
            Some(message) if rejection == ReplicaRejection::NotJoined => {
                Error::unavailable(message).with_cause(Cause::NotJoined)
            }
            _ => rejection_error(rejection),
        }
    }

    /// Returns None unless absent members keep the replica from joining.
    fn describe_absent_members(
        &self,
        copies: &PublishedReplicas,
        kind: ReplicaKind,
    ) -> Option<String> {
        let CopyState::WaitsFor { absent, .. } = copies.copy_state(kind) else { return None };
        if absent.is_empty() || copies.readable_replica(kind).is_ok() {
            return None;
        }
        Some(format!(
            "the {} replica has not joined the other replicas yet: it waits for {}, where the only \
             copy of the data may be; start each missing member, or give it up for good with \
             plimsoll member remove NAME",
            kind.as_str(),
            self.names_of(absent)
        ))
    }

    fn names_of(&self, members: &[MemberId]) -> String {
        let names = &self.members.borrow().names;
        let name_of = |id: &MemberId| match names.get(id) {
            Some(name) => format!("{name:?}"),
            None => format!("{:016x}", id.0),
        };
        let mut names: Vec<_> = members.iter().map(name_of).collect();
        names.sort();
        names.join(", ")
    }

    /// Returns the names of the members that may have durable writes which this node lacks, if there are any.
    pub(in crate::network::node) async fn members_ahead(&self) -> Result<Option<String>> {
        let replica = self.replica(ReplicaKind::Durable).await?;
        let status = self.status().await;
        let status = status.ok_or_else(|| stopped_error(&self.published.borrow(), &self.alarm))?;
        let durable = status.replicas.get(&ReplicaKind::Durable);
        let is_ahead = |member: &MemberId| {
            let is_up = status.peers.iter().any(|peer| peer.member == *member && peer.is_up);
            let lag = durable.and_then(|durable| durable.lags.get(member));
            !is_up || lag.is_none_or(|lag| lag.missing > 0)
        };
        let members = Vec::from_iter(replica.other_members().filter(is_ahead));
        Ok((!members.is_empty()).then(|| self.names_of(&members)))
    }

    /// Returns the reason if the replicas keep the node from being ready.
    pub(crate) fn why_unready(&self) -> Option<&'static str> {
        let copies = self.published.borrow();
        if copies.is_leaving {
            return Some(MemberStatus::PASSES_WRITES_ON);
        }
        let is_sole_voter = self.members.borrow().is_sole_voter;
        let is_copying =
            self.has_disk && !copies.copy_states.iter().all(|it| it.is_ready(is_sole_voter));
        is_copying.then_some(MemberStatus::COPIES_REPLICAS)
    }

    /// Returns the replicas' part of the answer to `/readyz`.
    #[cfg(simulated)]
    #[doc(hidden)]
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.why_unready().is_none()
    }

    /// Describes what the replicas wait for. The reason why the node is not ready comes last.
    pub(in crate::network::node) fn waits_for(&self) -> impl Iterator<Item = String> {
        let describe = |kind| self.describe_absent_members(&self.published.borrow(), kind);
        let absent = REPLICA_KINDS.into_iter().find_map(describe);
        absent.into_iter().chain(self.why_unready().map(str::to_owned))
    }

    /// Returns a copy of this node's durable or volatile CRDT replica, with all acknowledged
    /// writes.
    ///
    /// # Errors
    /// Fails with `UNAVAILABLE` in each of these cases:
    /// - The replica has not received the other nodes' data yet.
    /// - This node has been removed from the cluster.
    /// - This node has stopped.
    pub async fn replica(&self, kind: ReplicaKind) -> Result<Replica> {
        self.with_replica(kind, Replica::clone)
    }

    /// Returns the durable replica for a backup, once it has what the members within reach had when this node started.
    ///
    /// # Errors
    /// Fails if that takes longer than `time_limit`, or if a durable store still has entries in the volatile replica.
    pub async fn replica_for_backup(&self, time_limit: Duration) -> Result<Replica> {
        let kind = ReplicaKind::Durable;
        self.check_node_has_replicas()?;
        let deadline = Instant::now() + time_limit;
        self.until_served(time_limit).await.map_err(|failure| failure.to_error())?;

        // A node that hears nobody counts as copying, because its Raft stores need other members anyway.
        let is_copying = |copies: &PublishedReplicas, kind: ReplicaKind| {
            !copies.copy_state(kind).is_ready(self.members.borrow().is_sole_voter)
        };
        let has_settled = |copies: &PublishedReplicas| {
            let awaits_old = copies.does_durable_store_wait() && is_copying(copies, kind.other());
            copies.stop_reason.is_some() || !(is_copying(copies, kind) || awaits_old)
        };
        _ = timeout(time_left(deadline), self.published.clone().wait_for(has_settled)).await;

        // The replica is read after its state, so it is at least as complete as that state says.
        let copies = self.published.borrow().clone();
        let replica = self.replica(kind).await?;
        if is_copying(&copies, kind) {
            let message = "the node has not copied the CRDT stores from the other members yet; \
                           start them, and try again when it is ready";
            return Err(Error::unavailable(message).with_cause(Cause::NotJoined));
        }
        if copies.does_durable_store_wait() {
            return Err(self.explain_with(&copies, kind.other(), ReplicaRejection::NotJoined));
        }
        let Some(old) = copies.replicas.get(&kind.other()) else { return Ok(replica) };
        for namespace in old.map().keyspaces() {
            if let Some(left) = LeftBehind::find(old.map(), replica.map(), namespace, self.wall())
                && copies.durability.stage(kind, namespace).is_some()
            {
                return Err(old_data_error(kind, namespace, &left));
            }
        }
        Ok(replica)
    }

    /// Calls `read` on a CRDT replica, without copying the replica. Fails in the same cases as
    /// [`CrdtHandle::replica`].
    ///
    /// `read` must be quick, because new writes cannot become visible until `read` returns.
    pub(crate) fn with_replica<T>(
        &self,
        kind: ReplicaKind,
        read: impl FnOnce(&Replica) -> T,
    ) -> Result<T> {
        self.check_node_has_replicas()?;
        self.health.borrow().check_service().map_err(|failure| failure.to_error())?;

        // A background task owns the replicas, and publishes copies of them after each change. We
        // read from the latest copies, so that we don't have to wait for the task.
        let latest_copies = self.published.borrow();

        // The copies are stale once the task has stopped. It normally leaves a stop reason. If it
        // was aborted before it could, we can still tell, because its request queue is closed.
        let has_task_stopped = latest_copies.stop_reason.is_some() || self.requests.is_closed();
        if has_task_stopped {
            return Err(stopped_error(&latest_copies, &self.alarm));
        }

        let replica = latest_copies
            .readable_replica(kind)
            .map_err(|rejection| self.explain_with(&latest_copies, kind, rejection))?;
        Ok(read(replica))
    }

    /// Checks that the caller agrees with the cluster on whether a CRDT namespace is stored on
    /// disk.
    ///
    /// # Errors
    /// Fails with `INVALID` if `kind` is durable but the namespace is volatile, or vice versa.
    pub(crate) fn check_durability(&self, kind: ReplicaKind, namespace: &str) -> Result<()> {
        self.published.borrow().durability.check(kind, namespace)
    }

    /// Returns the entries that the store in the replica `kind` has left in the other one, if any.
    ///
    /// # Errors
    /// Fails with `UNAVAILABLE` while the node fetches the other replica to find that out.
    pub(in crate::network::node) fn left_behind(
        &self,
        kind: ReplicaKind,
        namespace: &str,
    ) -> Result<Option<LeftBehind>> {
        let copies = self.published.borrow();
        // Without a configuration, the two kinds of a namespace are two stores.
        let Some(stage) = copies.durability.stage(kind, namespace) else { return Ok(None) };
        // The call itself reports why its replica can't be read.
        let Some(new) = copies.replicas.get(&kind) else { return Ok(None) };
        if copies.waits_for_other_replica(kind, stage) && new.check_readable().is_ok() {
            let cause = self.explain_with(&copies, kind.other(), ReplicaRejection::NotJoined);
            return Err(
                cause.context(format_args!("the namespace {namespace} may have old entries"))
            );
        }
        let Some(old) = copies.replicas.get(&kind.other()) else { return Ok(None) };
        Ok(LeftBehind::find(old.map(), new.map(), namespace, self.wall()))
    }

    /// Waits until the store of a namespace can be read, or would wait in vain.
    pub(crate) async fn until_store_is_readable(&self, kind: ReplicaKind, namespace: &str) {
        self.until_readable(kind).await;
        let has_ended = |copies: &PublishedReplicas| {
            let stage = copies.durability.stage(kind, namespace);
            let is_waiting = stage.is_some_and(|stage| copies.waits_for_other_replica(kind, stage));
            !is_waiting || copies.stop_reason.is_some()
        };
        _ = self.published.clone().wait_for(has_ended).await;
    }

    /// Waits until a replica can be read. Also returns if the node has stopped, was removed or has no replicas.
    pub(crate) async fn until_readable(&self, kind: ReplicaKind) {
        // A node without a disk runs no replicas, so the wait would never end.
        if !self.has_disk {
            return;
        }

        // A background task owns the replicas, and publishes copies of them on a watch channel
        // after each change. Waiting on that channel takes a receiver of our own.
        let mut receiver = self.published.clone();
        let is_readable_or_stopped = |copies: &PublishedReplicas| {
            matches!(copies.readable_replica(kind), Ok(_) | Err(ReplicaRejection::Removed))
                || copies.stop_reason.is_some()
        };

        // The wait fails if the background task is gone. We then have nothing to wait for either.
        _ = receiver.wait_for(is_readable_or_stopped).await;
        _ = self.health.clone().wait_for(|it| it.service != Service::Looks).await;
    }

    /// Waits while the node looks for other clusters, and fails if it refuses calls.
    pub(in crate::network::node) async fn until_served(
        &self,
        time_limit: Duration,
    ) -> Result<(), Failure> {
        let has_looked = |health: &Health| health.service != Service::Looks;
        if !has_looked(&self.health.borrow())
            && timeout(time_limit, self.health.clone().wait_for(has_looked)).await.is_err()
        {
            return Err(Failure::without_effect(FailureReason::Timeout));
        }
        self.health.borrow().check_service()
    }

    /// Returns the current wall-clock time of this node, which is used to expire keys.
    #[must_use]
    pub fn wall(&self) -> UnixMillis {
        self.clock.now()
    }

    /// Returns the status of the replicas and of gossip, or None if the node has stopped.
    pub async fn status(&self) -> Option<CrdtStatus> {
        self.status.ask().await
    }

    /// Returns true if a member accepts no more writes, and this node has all that it had.
    pub(in crate::network::node) async fn has_all_writes_of(&self, member: MemberId) -> bool {
        let (sender, answer) = oneshot::channel();
        _ = self.requests.send(Request::HasWritesOf(member, sender)).await;
        answer.await.unwrap_or(false)
    }

    /// Lets the cluster remove a member within the next 30 s, even if that loses durable writes.
    pub fn accept_loss(&self, member: RaftId) {
        self.removals.accept_loss(member);
    }

    /// Returns what the replicas hold for unfinished work, or None if they have stopped.
    #[cfg(simulated)]
    pub(in crate::network::node) async fn leftovers(&self) -> Option<Vec<(&'static str, u64)>> {
        let (sender, response) = oneshot::channel();
        self.requests.send(Request::Leftovers(sender)).await.ok()?;
        response.await.ok()
    }

    /// Waits until other members have the writes so far, while the node still serves all calls.
    /// The caller must close the node afterwards.
    #[cfg(feature = "store")]
    pub(crate) async fn pass_writes_on(&self) {
        let (done, has_ended) = oneshot::channel();
        let departure = async {
            _ = self.requests.send(Request::Leave(done)).await;
            _ = has_ended.await;
        };
        // The task takes no requests while a write waits for a disk that hangs.
        let time_limit = Duration::from_millis(crate::core::types::limits::CRDT_STOP_MS_MAX);
        _ = timeout(time_limit, departure).await;
    }

    /// Stops gossip and the CRDT replicas, and waits until all of their writes have ended.
    pub(in crate::network::node) async fn close(&self) {
        self.close_signal.notify_one();
        // The task drops the sender when it ends.
        let mut published = self.published.clone();
        while published.changed().await.is_ok() {}
    }

    pub(in crate::network::node) const fn has_replicas(&self) -> bool {
        self.has_disk
    }

    /// Returns an error if the node was started without CRDT replicas.
    fn check_node_has_replicas(&self) -> Result<()> {
        if self.has_disk {
            return Ok(());
        }
        Err(Error::invalid("this node has no CRDT replicas: it was opened without a disk for them"))
    }
}

impl std::fmt::Debug for CrdtHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CrdtHandle")
    }
}

/// Returns the error for a call after the node has stopped.
fn stopped_error(published: &PublishedReplicas, alarm: &Alarm) -> Error {
    if let Some(broken) = alarm.broken() {
        return broken.to_error();
    }
    let why = published.stop_reason.as_deref().unwrap_or("it was closed");
    Error::unavailable(format!("the node has stopped: {why}"))
}

/// Converts a CRDT replica's reason for rejecting a read or write into an error for the user.
pub(crate) fn rejection_error(rejection: ReplicaRejection) -> Error {
    let (cause, message) = match rejection {
        ReplicaRejection::NotJoined => {
            (Cause::NotJoined, "the replica has not joined the other replicas yet".to_owned())
        }
        ReplicaRejection::Removed => (Cause::Removed, REMOVED.to_owned()),
        ReplicaRejection::Superseded(other_process) => {
            let start_number = other_process.0;
            let message = format!(
                "another process has started as the same node, with start number {start_number}"
            );
            (Cause::Superseded, message)
        }
        ReplicaRejection::Clock(ClockRejection::Ahead { ahead_ms }) => {
            (Cause::Clock, format!("the clocks of the cluster differ too much: by {ahead_ms} ms"))
        }
        // A write needs a timestamp from a clock reservation, which must first be saved to disk.
        ReplicaRejection::Clock(ClockRejection::Unreserved) => {
            (Cause::Clock, "the clock reservation is not durable yet".to_owned())
        }
        ReplicaRejection::Tombstones => {
            let message =
                "the replica has reached its limit of deleted keys, so it accepts no new keys";
            (Cause::Tombstones, message.to_owned())
        }
    };
    Error::unavailable(message).with_cause(cause)
}
