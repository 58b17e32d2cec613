//! Queues the responses to one client, and sends all waiting responses together.
//!
//! The queue has a size limit: a request waits for room before it encodes its response. A client
//! that stops reading therefore costs a limited amount of memory, until its connection is closed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use crate::limits::CLIENT_ANSWER_BYTES_MAX;
use crate::node::metrics::{ConnectionKind, Metrics};
use crate::protocol::{ClientResponse, NodeFrame};
use crate::transport::FrameSender;

/// Maximum number of responses that the node sends together.
const FLUSH_FRAMES_MAX: usize = 256;
/// Time for which a client may leave its responses unread before the node closes the connection.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the node sends a keepalive if it has had nothing to send to the client.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Error after which the node closes the connection to the client, if it is still open.
pub(super) struct CloseConnection;

/// Queue of encoded responses. A semaphore limits its size in bytes.
#[derive(Clone)]
pub(super) struct ResponseQueue {
    sender: mpsc::UnboundedSender<QueuedResponse>,
    free_bytes: Arc<Semaphore>,
}

/// Encoded response that waits to be sent to the client. Its permit reserves room in the queue.
pub(super) struct QueuedResponse {
    bytes: Bytes,
    permit: OwnedSemaphorePermit,
}

impl ResponseQueue {
    /// Creates an empty queue, and its receiving end for [`send_responses`].
    pub fn new() -> (Self, mpsc::UnboundedReceiver<QueuedResponse>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let free_bytes = Arc::new(Semaphore::new(CLIENT_ANSWER_BYTES_MAX));
        (Self { sender, free_bytes }, receiver)
    }

    /// Encodes and queues a response. Waits while the queue is full.
    pub async fn send(&self, id: u64, response: ClientResponse) -> Result<(), CloseConnection> {
        let size_bytes = response.approximate_bytes().min(CLIENT_ANSWER_BYTES_MAX);
        let permit = reserve_bytes(&self.free_bytes, size_bytes).await?;

        // Encode only once the queue has room, because encoding copies the values.
        let bytes = NodeFrame::Response { id, response }.encode();
        self.sender.send(QueuedResponse { bytes, permit }).map_err(|_| CloseConnection)
    }
}

/// Sends queued responses until the connection fails or the client does not read them.
pub(super) async fn send_responses(
    mut sender: FrameSender,
    mut queue: mpsc::UnboundedReceiver<QueuedResponse>,
    metrics: &Metrics,
) {
    // Count the bytes that this node sends on connections accepted from clients.
    let sent_bytes = metrics.sent(ConnectionKind::FromClient);
    let mut responses = Vec::with_capacity(FLUSH_FRAMES_MAX);
    loop {
        // Take all queued responses, or send a keepalive if the queue stays empty.
        let receiving = queue.recv_many(&mut responses, FLUSH_FRAMES_MAX);
        match timeout(KEEPALIVE_INTERVAL, receiving).await {
            Ok(0) => return,
            Ok(_) => {}
            Err(_timed_out) => {
                if sender.push(&NodeFrame::Alive.encode()).is_err() {
                    return;
                }
            }
        }

        // Hold the permits, so that the responses count as queued until they are flushed.
        let mut permits = Vec::with_capacity(responses.len());
        for QueuedResponse { bytes, permit } in responses.drain(..) {
            if sender.push(&bytes).is_err() {
                return;
            }
            sent_bytes.add(bytes.len() as u64);
            permits.push(permit);
        }
        if let Err(CloseConnection) = flush(&mut sender).await {
            return;
        }
        drop(permits);
    }
}

/// Sends all buffered data.
///
/// # Errors
/// If the connection has failed, or if the client has read nothing for [`STALL_TIMEOUT`].
async fn flush(sender: &mut FrameSender) -> Result<(), CloseConnection> {
    loop {
        let buffered_before = sender.buffered();
        match timeout(STALL_TIMEOUT, sender.flush()).await {
            Ok(flushed) => return flushed.map_err(|_| CloseConnection),
            // The client is slow, but it still reads.
            Err(_) if sender.buffered() < buffered_before => {}
            Err(_) => return Err(CloseConnection),
        }
    }
}

/// Reserves `size_bytes` of a memory budget. Waits until that many bytes are free.
pub(super) async fn reserve_bytes(
    free_bytes: &Arc<Semaphore>,
    size_bytes: usize,
) -> Result<OwnedSemaphorePermit, CloseConnection> {
    Arc::clone(free_bytes).acquire_many_owned(size_bytes as u32).await.map_err(|_| CloseConnection)
}
