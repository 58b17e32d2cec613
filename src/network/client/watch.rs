//! Client side of a watch. It continues on another node when a connection breaks.
//!
//! A watch knows the last revision that it has returned. Whenever its stream ends, it starts a new
//! one after that revision. A stream also ends when its reader is too slow, so that the client does
//! not collect changes without a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::pending::ResponseSender;
use super::{
    CancelOnDrop, Client, TASK_ENDED, deadline_after, failed_read_error, response_to_error,
};
use crate::core::kv::RevisionChange;
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::entry::Version;
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::reaches;
use crate::network::protocol::{ClientRequest, ClientResponse};

/// Minimum time between two restarts of an interrupted watch that receives no changes.
const RESTART_PERIOD: Duration = Duration::from_millis(100);
/// Timeout of the request that resumes an interrupted watch, for example after a lost connection.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// Random number that identifies one lifetime of the cluster's data. Restoring a backup starts a
/// new lifetime, with a new number.
type Epoch = u64;

/// Stream of key changes, returned by [`Client::watch`]. It yields every change once and in order.
pub struct ClientWatch {
    client: Client,
    keyspace: Keyspace,
    prefix: Bytes,
    /// Random id that the cluster's state machine had when the watch started. A restore changes it.
    epoch: Epoch,
    /// Revision up to which the client has received all changes.
    revision: u64,
    /// Responses from the connected node. None while the watch is interrupted.
    stream: Option<ResponseStream>,
    /// Earliest time at which the client may restart the watch after an interruption.
    next_restart_at: Instant,
    /// Revision after which the newest stream has begun.
    stream_revision: u64,
    /// Error that has ended the watch. All later calls return it.
    error: Option<Error>,
    /// While no node serves the watch: why no node has accepted a connection, or else empty.
    interruption: Option<String>,
}

impl ClientWatch {
    /// Starts a watch and waits for the first response. `timeout` limits only this wait.
    pub(super) async fn start(
        client: Client,
        keyspace: Keyspace,
        prefix: Bytes,
        after: Option<Version>,
        timeout: Duration,
    ) -> Result<Self> {
        let request =
            ClientRequest::Watch { keyspace: keyspace.clone(), prefix: prefix.clone(), after };
        let mut stream = ResponseStream::open(&client, request, deadline_after(timeout));

        // The first response contains the revision after which the changes begin.
        let (epoch, revision) = match stream.next().await {
            Some(ClientResponse::Watching { epoch, revision }) => (epoch, revision),
            Some(ClientResponse::Failed(failure)) => return Err(failed_read_error(&failure)),
            Some(response) => return Err(response_to_error(response)),
            None => return Err(Error::unavailable(TASK_ENDED)),
        };
        Ok(Self {
            client,
            keyspace,
            prefix,
            epoch,
            revision,
            stream: Some(stream),
            next_restart_at: Instant::now(),
            stream_revision: revision,
            error: None,
            interruption: None,
        })
    }

    /// Returns the version up to which the watch has returned all changes.
    #[must_use]
    pub const fn position(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.revision }
    }

    /// Waits for the next change, even while no node is reachable.
    ///
    /// Also returns the cluster's epoch, a number that changes when a backup is restored. If the
    /// future is dropped, the next call returns the same change.
    ///
    /// # Errors
    /// `INVALID` with `details.reason = "compacted"` if the cluster no longer has the next change.
    /// The reader was too slow, no node could be reached for a long time, or the cluster was
    /// restored from a backup. All later calls return the same error.
    pub async fn next(&mut self) -> Result<(Epoch, RevisionChange)> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        loop {
            match self.next_response().await {
                // The epoch is an id of the cluster's history, in which revisions are counted.
                ClientResponse::Revision { epoch, change } => {
                    self.revision = change.revision; // A restarted watch resumes here.
                    let has_changed_watched_key = !change.events.is_empty();
                    if has_changed_watched_key {
                        return Ok((epoch, change));
                    }
                }
                ClientResponse::Watching { .. } => {}
                // Drop the stream, so that `next_response` restarts the watch.
                ClientResponse::Failed(_temporary_failure) => {
                    reaches!(self.next_restart_at.elapsed() + RESTART_PERIOD, RESTART_TIMEOUT);
                    self.stream = None;
                }
                permanent_error => {
                    return Err(self.end_with_error(response_to_error(permanent_error)));
                }
            }
        }
    }

    /// Returns why the watch receives no changes, if it is interrupted.
    #[cfg(feature = "store")]
    pub(crate) fn obstacle(&self) -> Option<String> {
        let addresses = &self.client.shared.dialer.options.addresses;
        self.interruption.as_deref().map(|why| match why {
            "" => format!("no connection to a node with a leader at {}", addresses.join(", ")),
            _ => why.to_owned(),
        })
    }

    /// Ends the watch for good, and returns the error that the caller receives from now on.
    fn end_with_error(&mut self, error: Error) -> Error {
        // Add the version up to which we've delivered all changes, so the caller knows what it has.
        let error = error.with_detail("delivered", self.resume_version().to_string());
        self.stream = None;
        self.error = Some(error.clone());
        error
    }

    /// Waits for the next response to the watch request. Restarts the watch if it was interrupted.
    async fn next_response(&mut self) -> ClientResponse {
        loop {
            let Some(stream) = &mut self.stream else {
                // The pause only prevents a busy loop. After progress, it would limit a watch that
                // catches up to one buffer of changes in each period.
                if self.revision == self.stream_revision {
                    sleep_until(self.next_restart_at).await;
                }
                self.restart();
                continue;
            };
            let response = stream.next().await;
            self.interruption = match &response {
                Some(ClientResponse::Failed(Failure {
                    reason: FailureReason::NoNode(why),
                    ..
                })) => Some(why.clone()),
                Some(ClientResponse::Failed(_)) | None => Some(String::new()),
                Some(_) => None,
            };
            match response {
                Some(response) => return response,
                // The connection broke, or the watch has read too slowly.
                None => self.stream = None,
            }
        }
    }

    /// Returns the version up to which this watch has received all changes.
    ///
    /// Start a new watch from this version to continue without missing a change.
    #[must_use]
    pub const fn resume_version(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.revision }
    }

    /// Starts the watch again after the last received revision, possibly on another node.
    fn restart(&mut self) {
        let now = Instant::now();
        self.next_restart_at = now + RESTART_PERIOD;
        self.stream_revision = self.revision;
        let request = ClientRequest::Watch {
            keyspace: self.keyspace.clone(),
            prefix: self.prefix.clone(),
            after: Some(self.resume_version()),
        };
        self.stream = Some(ResponseStream::open(&self.client, request, now + RESTART_TIMEOUT));
    }
}

impl std::fmt::Debug for ClientWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientWatch")
            .field("keyspace", &self.keyspace)
            .field("seen", &self.resume_version())
            .finish_non_exhaustive()
    }
}

/// Responses of one node to a watch request. Dropping the stream cancels the request.
struct ResponseStream {
    responses: mpsc::UnboundedReceiver<ClientResponse>,
    /// Total size of the unread responses in the channel in bytes, to detect a slow reader.
    unread_bytes: Arc<AtomicUsize>,
    _cancel_guard: CancelOnDrop,
}

impl ResponseStream {
    /// Sends a watch request. `deadline` is the time limit for the first response.
    fn open(client: &Client, request: ClientRequest, deadline: Instant) -> Self {
        let (sender, responses) = mpsc::unbounded_channel();
        let unread_bytes = Arc::new(AtomicUsize::new(0));
        let response_sender =
            ResponseSender::Watch { responses: sender, unread_bytes: Arc::clone(&unread_bytes) };
        let cancel_guard = client.send(request, deadline, response_sender);
        Self { responses, unread_bytes, _cancel_guard: cancel_guard }
    }

    /// Waits for the next response, or returns None if the stream has ended.
    async fn next(&mut self) -> Option<ClientResponse> {
        let response = self.responses.recv().await?;
        // The sender does not add the last response of a stream to `unread_bytes`.
        if !response.is_last() {
            self.unread_bytes.fetch_sub(response.approximate_bytes(), Ordering::Relaxed);
        }
        Some(response)
    }
}
