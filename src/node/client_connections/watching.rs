//! The node's side of a watch: sends the changes of a keyspace to a client.
//!
//! Invariants:
//! 1. The client receives every matching change after the start, once and in order, or an error
//!    that ends the watch.
//! 2. If no change matches for a while, the client receives the latest revision without events. If
//!    it later continues the watch on another node, it starts after that revision.
//! 3. While the client does not read, the node keeps a position for it, not a queue of changes.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, timeout};

use super::RunningRequest;
use crate::entry::Version;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::kv::{KeyEvent, RevisionChange, StateMachine};
use crate::node::handle::PublishedState;
use crate::protocol::ClientResponse;
use crate::protocol::time_left;
use crate::raft::{Failure, FailureReason};

/// Maximum number of changes that the node copies from the state machine at once.
const BATCH_MAX: usize = 256;
/// Interval at which a watch with no changes to send reports the latest revision to the client.
///
/// After a reconnect, the client can then resume from a recent revision.
const PROGRESS_UPDATE_PERIOD: Duration = Duration::from_secs(1);

/// Reason why a watch ends.
enum WatchEnd {
    /// The node could not confirm that its state machine is up to date.
    ReadFailed(Failure),
    /// The changes that the client asked for are not in the state machine's history.
    ChangesUnavailable(Error),
    /// The node has stopped, or the connection to the client is closed.
    Stopped,
}

/// Streams the changes of a keyspace to a client. Returns the response that ends the watch.
pub(super) async fn watch(
    request: &RunningRequest,
    keyspace: &Keyspace,
    prefix: &Bytes,
    after: Option<Version>,
) -> ClientResponse {
    let _open_watch = request.node.metrics().watches.hold();
    let end = match Watch::start(request, after).await {
        Ok(mut watch) => {
            // The stream never completes: it returns only with the reason why it had to end.
            let Err(end) = watch.stream_changes(keyspace, prefix).await;
            end
        }
        Err(end) => end,
    };
    match end {
        WatchEnd::ReadFailed(failure) => ClientResponse::Failed(failure),
        WatchEnd::ChangesUnavailable(error) => ClientResponse::Error(error),
        WatchEnd::Stopped => {
            ClientResponse::Failed(Failure::without_effect(FailureReason::Stopped))
        }
    }
}

/// Running watch. It scans all changes of the state machine, and sends those of the watched keys.
struct Watch<'a> {
    request: &'a RunningRequest,
    state_updates: Receiver<PublishedState>,
    epoch: u64,
    /// Last revision that the watch has scanned for changes of the watched keys.
    scanned_revision: u64,
    /// Last revision that the watch has sent to the client.
    sent_revision: u64,
    last_sent_at: Instant,
}

impl<'a> Watch<'a> {
    /// Starts a watch, and tells the client after which revision the changes begin.
    async fn start(request: &'a RunningRequest, after: Option<Version>) -> Result<Self, WatchEnd> {
        let machine = request.linearizable_state().await.map_err(WatchEnd::ReadFailed)?.machine;
        let epoch = machine.epoch();
        let revision = start_revision(&machine, after).map_err(WatchEnd::ChangesUnavailable)?;
        // Do not keep old data in memory while waiting for a slow client.
        drop(machine);

        let response = ClientResponse::Watching { epoch, revision };
        request.respond(response).await.map_err(|_| WatchEnd::Stopped)?;
        Ok(Self {
            request,
            state_updates: request.node.published(),
            epoch,
            scanned_revision: revision,
            sent_revision: revision,
            last_sent_at: Instant::now(),
        })
    }

    /// Sends the changes of the watched keys forever, unless an error ends the watch.
    async fn stream_changes(
        &mut self,
        keyspace: &Keyspace,
        prefix: &[u8],
    ) -> Result<Infallible, WatchEnd> {
        loop {
            // Work on a short-lived copy of the state: a borrow would block the node's updates.
            let state = self.state_updates.borrow_and_update().clone();
            let has_node_stopped = state.stopped.is_some();
            let changes = next_changes(&state.machine, self.epoch, self.scanned_revision);
            drop(state);

            let changes =
                changes.ok_or_else(|| WatchEnd::ChangesUnavailable(changes_unavailable_error()))?;
            if changes.is_empty() {
                if has_node_stopped {
                    return Err(WatchEnd::Stopped);
                }
                self.wait_for_changes().await?;
                continue;
            }
            for change in changes {
                self.send_or_skip(filter_events(&change, keyspace, prefix)).await?;
            }
        }
    }

    /// Sends a change to the client, or skips it if it concerns no watched key.
    ///
    /// After a long pause, even such a change is sent, so that the client learns the latest revision.
    async fn send_or_skip(&mut self, change: RevisionChange) -> Result<(), WatchEnd> {
        self.scanned_revision = change.revision;
        let is_progress_due = self.last_sent_at.elapsed() >= PROGRESS_UPDATE_PERIOD;
        if change.events.is_empty() && !is_progress_due {
            return Ok(());
        }
        self.send(change).await
    }

    async fn send(&mut self, change: RevisionChange) -> Result<(), WatchEnd> {
        self.sent_revision = change.revision;
        self.last_sent_at = Instant::now();
        let response = ClientResponse::Revision { epoch: self.epoch, change };
        self.request.respond(response).await.map_err(|_| WatchEnd::Stopped)
    }

    /// Waits until the state machine changes, or until it is time to send the client the latest revision.
    async fn wait_for_changes(&mut self) -> Result<(), WatchEnd> {
        let client_knows_latest_revision = self.sent_revision == self.scanned_revision;
        if client_knows_latest_revision {
            return self.state_updates.changed().await.map_err(|_| WatchEnd::Stopped);
        }

        // Only unwatched keys have changed. After a while, send a progress update (a revision
        // without events), so that a reconnecting client can resume from a recent revision.
        let time_until_update = time_left(self.last_sent_at + PROGRESS_UPDATE_PERIOD);
        match timeout(time_until_update, self.state_updates.changed()).await {
            Ok(changed) => changed.map_err(|_| WatchEnd::Stopped),
            Err(_timed_out) => {
                let revision = self.scanned_revision;
                self.send(RevisionChange { revision, events: [].into() }).await
            }
        }
    }
}

/// Returns the revision at which a watch starts: the one in `after`, or by default the latest.
///
/// # Errors
/// If the state machine does not have all changes since the version `after`.
fn start_revision(machine: &StateMachine, after: Option<Version>) -> Result<u64> {
    let (epoch, revision) = match after {
        None => return Ok(machine.revision()),
        Some(Version::Numbered { epoch, revision }) => (epoch, revision),
        // Only other kinds of stores have these versions, and a correct client never sends them.
        Some(Version::Unversioned | Version::Stamped { .. }) => {
            return Err(changes_unavailable_error());
        }
    };

    // Restoring a backup starts a new epoch, which has no changes of the old one.
    if epoch != machine.epoch() {
        return Err(changes_unavailable_error());
    }
    if revision > machine.revision() {
        let future_version = Version::Numbered { epoch, revision };
        return Err(Error::invalid(format!("{future_version} is no version of this store yet")));
    }
    if machine.changes_after(revision).is_none() {
        return Err(changes_unavailable_error());
    }
    Ok(revision)
}

/// Returns up to [`BATCH_MAX`] changes that follow the revision `after`.
///
/// Returns None if the state machine no longer has them, or if its epoch differs, as after a restore.
fn next_changes(machine: &StateMachine, epoch: u64, after: u64) -> Option<Vec<RevisionChange>> {
    if machine.epoch() != epoch {
        return None;
    }
    let changes = machine.changes_after(after)?;
    Some(changes.take(BATCH_MAX).cloned().collect())
}

/// Returns a copy of `change` with only the events whose keys are in `keyspace` and start with `prefix`.
fn filter_events(change: &RevisionChange, keyspace: &Keyspace, prefix: &[u8]) -> RevisionChange {
    let is_watched = |event: &&KeyEvent| {
        event.key.keyspace() == keyspace.as_str() && event.key.key().as_bytes().starts_with(prefix)
    };
    let events = change.events.iter().filter(is_watched).cloned().collect();
    RevisionChange { revision: change.revision, events }
}

fn changes_unavailable_error() -> Error {
    Error::invalid(
        "the changes after this version are no longer kept: list the keys and watch from now",
    )
    .with_detail("reason", "compacted")
}
