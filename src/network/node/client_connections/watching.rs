//! The node's side of a watch: sends the changes of a keyspace to a client.
//!
//! Invariants:
//! 1. The client receives every matching change after the start, once and in order, or an error
//!    that ends the watch.
//! 2. If no change matches for a while, or many do not, the client receives the latest revision without
//!    events. If it later continues the watch on another node, it starts after that revision.
//! 3. While the client does not read, the node keeps a position for it, not a queue of changes.
//! 4. A node that falls behind the cluster ends the watch, and the client continues it elsewhere.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep_until};

use super::RunningRequest;
use crate::core::kv::{Distance, KeyEvent, RevisionChange, StateMachine, Subscription};
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::entry::Version;
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{limit, reaches};
use crate::network::node::handle::PublishedState;
use crate::network::node::health::Health;
use crate::network::protocol::ClientResponse;

/// Maximum number of changes that a watch (a client's subscription to key changes) reads at once.
const BATCH_MAX: usize = 256;
/// Interval at which a watch with no changes to send reports the latest revision to the client.
///
/// After a reconnect, the client can then resume from a recent revision.
const PROGRESS_UPDATE_PERIOD: Duration = Duration::from_secs(1);

/// Reason why a watch ends.
enum WatchEnd {
    /// The watch could not start, because its initial read of the state machine failed.
    ReadFailed(Failure),
    /// The client has asked for changes that this node does not have, for example very old ones.
    ChangesUnavailable(Error),
    /// The node no longer receives or applies the changes of the cluster.
    Behind,
    /// The node has stopped, or the connection to the client is closed.
    Stopped,
}

impl WatchEnd {
    /// Returns the final response to the watching client, which explains why the watch has ended.
    fn into_response(self) -> ClientResponse {
        match self {
            Self::ReadFailed(failure) => ClientResponse::Failed(failure),
            Self::ChangesUnavailable(error) => ClientResponse::Error(error),
            Self::Behind => ClientResponse::Failed(Failure::without_effect(FailureReason::Timeout)),
            Self::Stopped => {
                ClientResponse::Failed(Failure::without_effect(FailureReason::Stopped))
            }
        }
    }
}

/// Streams the changes of a keyspace to a client. Returns the response that ends the watch.
pub(super) async fn watch(
    request: &RunningRequest,
    keyspace: &Keyspace,
    prefix: &Bytes,
    after: Option<Version>,
) -> ClientResponse {
    // The metrics count this watch as open until we return.
    let _gauge_guard = request.node.metrics().track_open_watch();

    let subscription = request.node.watches.subscribe(keyspace.as_str(), prefix);
    let mut watch = match Watch::start(request, subscription, after).await {
        Ok(watch) => watch,
        Err(end) => return end.into_response(),
    };

    let prefix = [keyspace.as_str().as_bytes(), b"\0", prefix].concat();
    // A watch has no natural end: we keep sending changes until something goes wrong.
    loop {
        if let Err(end) = watch.send_changes_or_wait(&prefix).await {
            return end.into_response();
        }
    }
}

/// A client's subscription to changes of certain keys.
struct Watch<'a> {
    request: &'a RunningRequest,
    state_updates: Receiver<PublishedState>,
    subscription: Subscription,
    history_moves: Receiver<()>,
    epoch: u64,
    /// Revision (sequence number) of the last change that was checked for watched keys.
    last_scanned_revision: u64,
    /// Revision (sequence number) of the last change that was sent to the client.
    last_sent_revision: u64,
    last_sent_at: Instant,
    /// Changes that were scanned since the last progress update.
    unreported: Distance,
}

impl<'a> Watch<'a> {
    /// Subscribes a client to key changes after the version `after`, or by default from now on.
    async fn start(
        request: &'a RunningRequest,
        subscription: Subscription,
        after: Option<Version>,
    ) -> Result<Self, WatchEnd> {
        // Find the position at which the watch begins. A position consists of a revision, which
        // counts the changes to the data, and an epoch, which changes when a backup is restored.
        let state = request.linearizable_state().await.map_err(WatchEnd::ReadFailed)?;
        let epoch = state.machine.epoch();
        let revision =
            start_revision(&state.machine, after).map_err(WatchEnd::ChangesUnavailable)?;

        // Confirm the position to the client. A slow client can make us wait, so we first drop our
        // copy of the state, which would keep old data in memory.
        drop(state);
        let response = ClientResponse::Watching { epoch, revision };
        request.respond(response).await.map_err(|_| WatchEnd::Stopped)?;

        // Subscribe to the states that the node publishes, so that we notice new changes.
        let state_updates = request.node.published();
        Ok(Self {
            request,
            state_updates,
            subscription,
            history_moves: request.node.history_moves.subscribe(),
            epoch,
            last_scanned_revision: revision,
            last_sent_revision: revision,
            last_sent_at: Instant::now(),
            unreported: Distance::default(),
        })
    }

    /// Sends the next changes of the watched keys. If there are no new changes, waits for some.
    async fn send_changes_or_wait(&mut self, prefix: &[u8]) -> Result<(), WatchEnd> {
        // Clone the latest state (which is cheap), because a long borrow would block the node.
        let state = self.request.node.with_state(Clone::clone).map_err(|_| WatchEnd::Stopped)?;
        let has_node_stopped = state.stopped.is_some();
        let changes = self
            .unscanned_changes(&state.machine, prefix)
            .ok_or_else(|| WatchEnd::ChangesUnavailable(changes_unavailable_error()))?;
        drop(state);

        // If we have caught up, wait for more changes. A stopped node won't make any.
        if changes.is_empty() {
            if has_node_stopped {
                return Err(WatchEnd::Stopped);
            }
            let mut health = self.request.node.health.clone();
            let gets_no_changes = |health: &Health| {
                health.is_behind || health.is_removed || health.check_service().is_err()
            };
            return tokio::select! {
                biased;
                result = self.wait_for_changes() => result,
                Ok(_) = health.wait_for(gets_no_changes) => Err(WatchEnd::Behind),
            };
        }

        for change in changes {
            self.last_scanned_revision = change.revision;
            self.send_if_relevant(change).await?;
        }
        Ok(())
    }

    /// Scans up to [`BATCH_MAX`] further changes. Returns those of watched keys, and the last one.
    ///
    /// Returns None if the state machine has discarded these changes, or if a backup was restored.
    fn unscanned_changes(
        &mut self,
        machine: &StateMachine,
        prefix: &[u8],
    ) -> Option<Vec<RevisionChange>> {
        if machine.epoch() != self.epoch {
            return None;
        }
        self.last_scanned_revision = self.subscription.skip(self.last_scanned_revision);
        let changes = machine.changes_after(self.last_scanned_revision)?;
        let batch = changes.take(limit!(BATCH_MAX));
        reaches!(batch.len(), BATCH_MAX);
        let last = self.last_scanned_revision + batch.len() as u64;
        let is_watched = |event: &KeyEvent| event.key.as_bytes().starts_with(prefix);
        let batch = batch.inspect(|change| self.unreported.add(change));
        let relevant = batch.filter(|it| it.revision == last || it.events.iter().any(is_watched));
        let reduce = |change: &RevisionChange| {
            if change.events.iter().all(is_watched) {
                return change.clone();
            }
            let events = change.events.iter().filter(|it| is_watched(it)).cloned().collect();
            RevisionChange { revision: change.revision, events }
        };
        Some(relevant.map(reduce).collect())
    }

    /// Sends a change to the watching client if the change affects a watched key.
    ///
    /// If the client has received nothing for a while, any change is sent as a progress update.
    async fn send_if_relevant(&mut self, change: RevisionChange) -> Result<(), WatchEnd> {
        let is_progress_due =
            self.unreported.is_far() || self.last_sent_at.elapsed() >= PROGRESS_UPDATE_PERIOD;
        if change.events.is_empty() && !is_progress_due {
            return Ok(());
        }
        self.send(change).await
    }

    async fn send(&mut self, change: RevisionChange) -> Result<(), WatchEnd> {
        if change.events.is_empty() {
            self.unreported = Distance::default();
        }
        self.last_sent_revision = change.revision;
        self.last_sent_at = Instant::now();
        let response = ClientResponse::Revision { epoch: self.epoch, change };
        self.request.respond(response).await.map_err(|_| WatchEnd::Stopped)
    }

    /// Waits for a change of a watched key, or until a progress update is due.
    async fn wait_for_changes(&mut self) -> Result<(), WatchEnd> {
        let (scanned, sent) = (self.last_scanned_revision, self.last_sent_revision);
        let period = async {
            sleep_until(self.last_sent_at + PROGRESS_UPDATE_PERIOD).await;
            self.state_updates.wait_for(|it| it.machine.revision() > sent).await.map(drop)
        };
        tokio::select! {
            biased;
            has_more = poll_fn(|it| self.subscription.rest(scanned, Some(it.waker()))) => {
                return has_more.then_some(()).ok_or(WatchEnd::Stopped);
            }
            _ = self.history_moves.changed() => {}
            ended = period => ended.map_err(|_| WatchEnd::Stopped)?,
        }
        let revision = self.subscription.skip(scanned);
        if revision > sent {
            self.send(RevisionChange { revision, events: [].into() }).await?;
        }
        Ok(())
    }
}

/// Returns the revision at which a watch starts: the one in `after`, or by default the latest.
///
/// # Errors
/// If the state machine does not have all changes since the version `after`.
fn start_revision(machine: &StateMachine, after: Option<Version>) -> Result<u64> {
    let (epoch, revision) = match after {
        None => return Ok(machine.revision()),
        Some(Version::BEGINNING) => (machine.epoch(), 0),
        Some(Version::Numbered { epoch, revision }) => (epoch, revision),
        // This store creates only numbered versions.
        Some(Version::Unversioned | Version::Stamped { .. }) => {
            return Err(changes_unavailable_error());
        }
    };

    // The epoch changes when a backup is restored, which discards the history of changes.
    if epoch != machine.epoch() {
        return Err(changes_unavailable_error());
    }
    if revision > machine.revision() {
        let future_version = Version::Numbered { epoch, revision };
        return Err(Error::invalid(format!("{future_version} is not a version of this store yet")));
    }
    let is_history_discarded = machine.changes_after(revision).is_none();
    if is_history_discarded {
        return Err(changes_unavailable_error());
    }
    Ok(revision)
}

fn changes_unavailable_error() -> Error {
    Error::invalid(
        "the changes after this version are no longer kept: read or list the keys again, and watch \
         after the position of that read",
    )
    .with_detail("reason", "compacted")
}
