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

use super::Work;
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
/// Time without a change of the watched keys after which the node sends the client the latest
/// revision. If the connection breaks, the client continues its watch there.
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);

/// Sends the changes of a keyspace to a client until the watch has to end. Returns the last
/// response, which contains the reason for the end.
pub(super) async fn watch(
    work: &Work,
    keyspace: &Keyspace,
    prefix: &Bytes,
    after: Option<Version>,
) -> ClientResponse {
    let _open_watch = work.node.metrics().watches.hold();
    let Err(last_response) = send_changes(work, keyspace, prefix, after).await;
    last_response
}

/// Sends the changes of a keyspace to a client until the watch has to end. Then returns the last
/// response, which contains the reason.
async fn send_changes(
    work: &Work,
    keyspace: &Keyspace,
    prefix: &Bytes,
    after: Option<Version>,
) -> Result<Infallible, ClientResponse> {
    // The first response contains the revision after which the changes begin.
    let PublishedState { machine, .. } =
        work.read_published().await.map_err(ClientResponse::Failed)?;
    let epoch = machine.epoch();
    let revision = start_revision(&machine, after).map_err(ClientResponse::Error)?;
    // A watch can run for days. This copy of the state machine would keep old data in memory.
    drop(machine);
    work.respond(ClientResponse::Watching { epoch, revision }).await.map_err(|_| stopped())?;

    // After each change, the node publishes a new state machine, which contains the latest changes.
    let mut published = work.node.published();
    let mut progress = Progress {
        work,
        epoch,
        searched_revision: revision,
        sent_revision: revision,
        last_sent: Instant::now(),
    };
    // This loop ends only with an error: the last response to the client.
    loop {
        // The node cannot publish a new state while this one is borrowed, so clone it first.
        let state = published.borrow_and_update().clone();
        let is_stopped = state.stopped.is_some();
        let changes = next_changes(&state.machine, epoch, progress.searched_revision);
        drop(state);

        let changes = changes.ok_or_else(|| ClientResponse::Error(compacted_error()))?;
        if changes.is_empty() {
            if is_stopped {
                return Err(stopped());
            }
            progress.wait_for_changes(&mut published).await?;
            continue;
        }
        for change in changes {
            progress.advance(watched_change(&change, keyspace, prefix)).await?;
        }
    }
}

/// Progress of a watch. The node searches all changes of the state machine, but sends only those of
/// the watched keys.
struct Progress<'a> {
    work: &'a Work,
    epoch: u64,
    /// Last revision that the node has searched for changes of the watched keys.
    searched_revision: u64,
    /// Last revision that the node has sent to the client.
    sent_revision: u64,
    /// Time at which the node last sent a revision to the client.
    last_sent: Instant,
}

impl Progress<'_> {
    /// Moves to the next revision. Sends it if a watched key has changed, or if the client has
    /// received nothing for a while.
    async fn advance(&mut self, change: RevisionChange) -> Result<(), ClientResponse> {
        self.searched_revision = change.revision;
        let is_progress_due = self.last_sent.elapsed() >= PROGRESS_PERIOD;
        if change.events.is_empty() && !is_progress_due {
            return Ok(());
        }
        self.send(change).await
    }

    async fn send(&mut self, change: RevisionChange) -> Result<(), ClientResponse> {
        self.sent_revision = change.revision;
        self.last_sent = Instant::now();
        let epoch = self.epoch;
        let response = ClientResponse::Revision { epoch, change };
        self.work.respond(response).await.map_err(|_| stopped())
    }

    /// Waits until the state machine has changed. If no watched key has changed for a while, sends
    /// the latest revision to the client.
    async fn wait_for_changes(
        &mut self,
        published: &mut Receiver<PublishedState>,
    ) -> Result<(), ClientResponse> {
        // The client has received all changes of the watched keys. If no other key has changed
        // since, it also knows the latest revision, and there is nothing to send.
        let is_client_current = self.sent_revision == self.searched_revision;
        if is_client_current {
            return published.changed().await.map_err(|_| stopped());
        }

        // Otherwise, send the latest revision after some time, without events. If the connection
        // breaks, the client continues there, and the node need not search older changes again.
        let time_until_progress = time_left(self.last_sent + PROGRESS_PERIOD);
        match timeout(time_until_progress, published.changed()).await {
            Ok(changed) => changed.map_err(|_| stopped()),
            Err(_) => {
                let revision = self.searched_revision;
                self.send(RevisionChange { revision, events: [].into() }).await
            }
        }
    }
}

/// Returns the revision after which a watch starts: that of the version `after`, or the latest one.
///
/// # Errors
/// If the state machine does not have all changes after this version.
fn start_revision(machine: &StateMachine, after: Option<Version>) -> Result<u64> {
    let (epoch, revision) = match after {
        None => return Ok(machine.revision()),
        Some(Version::Numbered { epoch, revision }) => (epoch, revision),
        // These versions belong to other kinds of stores. The client rejects them before it sends a
        // request, so any error is good enough here.
        Some(Version::Unversioned | Version::Stamped { .. }) => return Err(compacted_error()),
    };

    // Restoring a backup starts a new epoch, which has no changes of the old one.
    if epoch != machine.epoch() {
        return Err(compacted_error());
    }
    if revision > machine.revision() {
        let version = Version::Numbered { epoch, revision };
        return Err(Error::invalid(format!("{version} is no version of this store yet")));
    }
    if machine.changes_after(revision).is_none() {
        return Err(compacted_error());
    }
    Ok(revision)
}

/// Returns up to [`BATCH_MAX`] changes after the revision `after`. Returns None if the state
/// machine no longer has them, or if it belongs to another epoch.
fn next_changes(machine: &StateMachine, epoch: u64, after: u64) -> Option<Vec<RevisionChange>> {
    if machine.epoch() != epoch {
        return None;
    }
    let changes = machine.changes_after(after)?;
    Some(changes.take(BATCH_MAX).cloned().collect())
}

/// Returns a change with only the events of the watched keys.
fn watched_change(change: &RevisionChange, keyspace: &Keyspace, prefix: &[u8]) -> RevisionChange {
    let is_watched = |event: &&KeyEvent| {
        event.key.keyspace() == keyspace.as_str() && event.key.key().as_bytes().starts_with(prefix)
    };
    let events = change.events.iter().filter(is_watched).cloned().collect();
    RevisionChange { revision: change.revision, events }
}

/// Returns the last response of a watch if the node has stopped.
fn stopped() -> ClientResponse {
    ClientResponse::Failed(Failure::without_effect(FailureReason::Stopped))
}

fn compacted_error() -> Error {
    Error::invalid(
        "the changes after this version are no longer kept: list the keys and watch from now",
    )
    .with_detail("reason", "compacted")
}
