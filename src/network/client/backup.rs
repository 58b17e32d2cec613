//! Client side of a backup.
//!
//! A backup uses its own connection, so that a slow reader does not delay other requests. The last
//! message contains the length and a digest, which show whether the backup is complete.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::Xxh3;

use super::attempts::ConnectAttempts;
use super::{Client, KEEPALIVE_PERIOD, deadline_after, failed_read_error, response_to_error};
use crate::adapters::transport::{Connection, TransportError};
use crate::core::types::error::{Error, Result};
use crate::network::protocol::time_left;
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, NodeFrame, RECEIVING_ID,
};

/// Id of the backup request. A backup has its own connection, so a fixed id is enough.
const REQUEST_ID: u64 = 1;

/// Download of a backup from a node, returned by [`Client::backup`](super::Client::backup).
pub struct Backup {
    connection: Connection,
    /// Time limit of each call of `next`.
    timeout: Duration,
    next_keepalive_at: Instant,
    /// Total length of the received chunks in bytes.
    received_bytes: u64,
    /// Checksum of the chunks received so far, to detect a damaged backup.
    received_digest: Xxh3,
    /// True once the whole backup has arrived with the correct length and checksum.
    is_complete: bool,
}

impl Backup {
    /// Time that a node which has just started gets to copy the CRDT stores. It waits up to 15 s for a silent member.
    #[cfg(feature = "store")]
    pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(25);

    pub(super) async fn start_download(client: &Client, timeout: Duration) -> Result<Self> {
        let connection = connect_to_any(client, deadline_after(timeout)).await?;
        Self::request(connection, ClientRequest::Backup, timeout)
    }

    /// Passes the durable CRDT stores, or else the Raft stores, to `write` while that returns true.
    #[cfg(feature = "store")]
    pub(crate) async fn download_part(
        client: &Client,
        is_replica: bool,
        timeout: Duration,
        mut write: impl FnMut(Bytes) -> bool,
    ) -> Result<()> {
        let connection = connect_to_any(client, deadline_after(timeout)).await?;
        let mut part = if is_replica {
            Self::request(connection, ClientRequest::ReplicaBackup, Self::CATCH_UP_TIME)?
        } else {
            Self::request(connection, ClientRequest::Backup, timeout)?
        };
        while part.next().await?.is_some_and(&mut write) {}
        Ok(())
    }

    fn request(
        mut connection: Connection,
        request: ClientRequest,
        timeout: Duration,
    ) -> Result<Self> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let frame = ClientFrame::Request { id: REQUEST_ID, timeout_ms, request };
        connection.sender.push(&frame.encode()).map_err(|error| interrupted_error(&error))?;
        Ok(Self {
            connection,
            timeout,
            next_keepalive_at: Instant::now() + KEEPALIVE_PERIOD,
            received_bytes: 0,
            received_digest: Xxh3::new(),
            is_complete: false,
        })
    }

    /// Returns the next part of the backup, or None if the backup is complete and undamaged.
    ///
    /// Write the parts to a file, one after the other, and use the file only after None. If the
    /// future is dropped, the next call returns the same part.
    ///
    /// # Errors
    /// After an error, start a new backup. `TIMEOUT` if no part arrives in time; `UNAVAILABLE` if
    /// the connection breaks; `INTERNAL` if the data is damaged; `RATE_LIMITED` if the node is busy
    /// with other backups.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.is_complete {
            return Ok(None);
        }
        let deadline = deadline_after(self.timeout);
        match self.receive_response(deadline).await? {
            ClientResponse::Chunk(chunk) => {
                self.received_bytes += chunk.len() as u64;
                self.received_digest.update(&chunk);
                Ok(Some(chunk))
            }
            ClientResponse::BackupEnd { bytes, digest } => {
                let is_intact =
                    bytes == self.received_bytes && digest == self.received_digest.digest();
                if !is_intact {
                    return Err(Error::internal(
                        "the backup was damaged in transit; start it again",
                    ));
                }
                self.is_complete = true;
                Ok(None)
            }
            ClientResponse::Failed(failure) => Err(failed_read_error(&failure)),
            response => Err(response_to_error(response)),
        }
    }

    /// Waits for the next response from the node, and skips keepalives and announcements.
    async fn receive_response(&mut self, deadline: Instant) -> Result<ClientResponse> {
        loop {
            let frame = self.receive_frame_with_keepalives(deadline).await?;
            match NodeFrame::decode(frame) {
                Ok(NodeFrame::Response { id: RECEIVING_ID.., .. }) => {}
                Ok(NodeFrame::Response { response, .. }) => return Ok(response),
                Ok(NodeFrame::Alive) => {}
                Err(error) => {
                    let message = format!("the node sent an invalid response: {error}");
                    return Err(Error::unavailable(message));
                }
            }
        }
    }

    /// Waits for the next frame from the node, and sends keepalives meanwhile.
    async fn receive_frame_with_keepalives(&mut self, deadline: Instant) -> Result<Bytes> {
        let Connection { sender, receiver, .. } = &mut self.connection;
        loop {
            // Check the branches in order, so that a frame that has already arrived is
            // returned even if the deadline has passed.
            tokio::select! {
                biased;

                // Return the next frame, or an error if the node has closed the connection.
                received = receiver.receive() => {
                    let frame = received.map_err(|error| interrupted_error(&error))?;
                    return frame.ok_or_else(closed_early_error);
                }

                // Send whatever we have buffered: the backup request, or a keepalive.
                flushed = sender.flush(), if sender.buffered() > 0 => {
                    flushed.map_err(|error| interrupted_error(&error))?;
                }

                // The node disconnects silent clients, so we regularly buffer a keepalive.
                () = sleep_until(self.next_keepalive_at) => {
                    self.next_keepalive_at = Instant::now() + KEEPALIVE_PERIOD;
                    let keepalive = ClientFrame::Alive.encode();
                    sender.push(&keepalive).map_err(|error| interrupted_error(&error))?;
                }

                () = sleep_until(deadline) => {
                    return Err(Error::timeout("the node sent no data of the backup in time"));
                }
            }
        }
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("bytes", &self.received_bytes).finish_non_exhaustive()
    }
}

/// Connects to the only node, or to one of several that reaches the leader.
pub(super) async fn connect_to_any(client: &Client, deadline: Instant) -> Result<Connection> {
    let (dialer, options) = (&client.shared.dialer, &client.shared.dialer.options);
    if options.addresses.is_empty() {
        return Err(Error::unavailable("the client has no address of a node"));
    }

    let mut attempts = ConnectAttempts::new(dialer, None, dialer.nodes().len() > 1);
    while let Ok(found) = timeout(time_left(deadline), attempts.next()).await {
        if let Some(found) = found {
            return Ok(found.connection);
        }
        if attempts.is_hopeless() {
            return Err(Error::unavailable(attempts.describe_failures()));
        }
    }

    Err(Error::unavailable(options.unreachable_message(&attempts.describe_failures())))
}

/// Returns the error for a connection that the node closed in the middle of a backup.
fn closed_early_error() -> Error {
    interrupted_error(&TransportError::Cut { what: "a backup" })
}

fn interrupted_error(error: &TransportError) -> Error {
    Error::unavailable(format!("the backup was interrupted: {error}; start it again"))
}
