//! Queues the responses to one client, and sends all waiting responses together.
//!
//! The queue has a size limit: a request waits for room before it encodes its response. A client
//! that stops reading therefore costs a limited amount of memory, until its connection is closed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::timeout;

use crate::adapters::transport::FrameSender;
use crate::core::raft::lineage::Generation;
use crate::core::types::limits::{CLIENT_ANSWER_BYTES_MAX, crossed, limit, reaches};
use crate::network::node::handle::NodeHandle;
use crate::network::node::metrics::{ConnectionKind, Metrics};
use crate::network::node::replica_driver::ClusterMembers;
use crate::network::protocol::{ClientResponse, LAG_ID, NodeFrame, RESTORED_ID, TIMING_ID};

/// Maximum number of responses that the node sends to a client in one batch.
const RESPONSES_PER_BATCH_MAX: usize = 256;
/// Time for which a client may leave its responses unread before the node closes the connection.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the node sends a keepalive if it has had nothing to send to the client.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Error that makes the node stop serving a client and close the connection.
pub(super) struct CloseConnection;

/// Queue of encoded responses. A semaphore limits its size in bytes.
#[derive(Clone)]
pub(super) struct ResponseQueue {
    sender: mpsc::UnboundedSender<QueuedResponse>,
    free_bytes: Arc<Semaphore>,
}

/// Encoded response that waits in a size-limited queue until it is sent to the client.
pub(super) struct QueuedResponse {
    bytes: Bytes,
    may_have_deadlines: bool,
    /// Room that the response takes up in the queue. Dropping the permit frees that room.
    permit: OwnedSemaphorePermit,
}

impl ResponseQueue {
    /// Creates an empty queue, and its receiving end for [`send_responses`].
    pub fn new() -> (Self, mpsc::UnboundedReceiver<QueuedResponse>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let free_bytes = Arc::new(Semaphore::new(limit!(CLIENT_ANSWER_BYTES_MAX)));
        (Self { sender, free_bytes }, receiver)
    }

    /// Encodes and queues a response. Waits while the queue is full.
    pub async fn send(&self, id: u64, response: ClientResponse) -> Result<(), CloseConnection> {
        let size_bytes = response.approximate_bytes().min(limit!(CLIENT_ANSWER_BYTES_MAX));
        crossed!(CLIENT_ANSWER_BYTES_MAX, size_bytes > self.free_bytes.available_permits());
        let permit = reserve_bytes(&self.free_bytes, size_bytes).await?;

        let may_have_deadlines = response.may_have_deadlines();

        // Encode only once the queue has room, because encoding copies the values.
        let bytes = NodeFrame::Response { id, response }.encode();
        self.sender
            .send(QueuedResponse { bytes, may_have_deadlines, permit })
            .map_err(|_| CloseConnection)
    }
}

/// Sends queued responses until the connection fails or the client does not read them.
pub(super) async fn send_responses(
    mut sender: FrameSender,
    mut queue: mpsc::UnboundedReceiver<QueuedResponse>,
    node: &NodeHandle,
    mut unannounced: Option<watch::Receiver<ClusterMembers>>,
) {
    let mut announced_lag_ms = 0;
    let mut batch = Vec::with_capacity(RESPONSES_PER_BATCH_MAX);
    loop {
        // Wait for a batch of responses. If none arrives in time, we send a keepalive instead, so
        // that the client knows that the connection still works.
        let receiving = queue.recv_many(&mut batch, limit!(RESPONSES_PER_BATCH_MAX));
        let received = timeout(KEEPALIVE_INTERVAL, receiving).await;
        let sent = match received {
            Err(_timed_out) => send_keepalive(&mut sender).await,
            // We receive zero responses only once the queue is closed.
            Ok(0) => return,
            Ok(_) => {
                // A node that joins learns its cluster first, and the revision with its first state.
                if let Some(cluster) = unannounced.as_ref().and_then(|it| it.borrow().cluster)
                    && node.published.borrow().applied > 0
                {
                    unannounced = None;
                    let generation = Generation {
                        cluster,
                        revision: node.published.borrow().machine.revision(),
                    };
                    let Ok(()) = announce_if_restored(&mut sender, generation) else { return };
                    let Ok(()) = announce(&mut sender, TIMING_ID, node.timing_ms) else { return };
                }
                // Deadlines are in log time, so the client needs the lag before it reads them. The
                // connection of a backup tolerates no such extra response.
                let needs_lag = batch.iter().any(|response| response.may_have_deadlines);
                let lag_ms = if needs_lag { node.lag_ms() } else { announced_lag_ms };
                if std::mem::replace(&mut announced_lag_ms, lag_ms) != lag_ms {
                    let response = ClientResponse::Changed(lag_ms.cast_unsigned());
                    let frame = NodeFrame::Response { id: LAG_ID, response };
                    let Ok(()) = sender.push(&frame.encode()) else { return };
                }
                send_batch(&mut sender, &mut batch, &node.metrics).await
            }
        };
        if let Err(CloseConnection) = sent {
            return;
        }
    }
}

fn announce_if_restored(sender: &mut FrameSender, own: Generation) -> Result<(), CloseConnection> {
    if !own.is_restored() {
        return Ok(());
    }
    announce(sender, RESTORED_ID, [own.cluster.0, own.revision])
}

fn announce(sender: &mut FrameSender, id: u64, numbers: [u64; 2]) -> Result<(), CloseConnection> {
    let bytes = numbers.map(u64::to_be_bytes).concat();
    let frame = NodeFrame::Response { id, response: ClientResponse::Chunk(bytes.into()) };
    sender.push(&frame.encode()).map_err(|_| CloseConnection)
}

async fn send_keepalive(sender: &mut FrameSender) -> Result<(), CloseConnection> {
    sender.push(&NodeFrame::Alive.encode()).map_err(|_| CloseConnection)?;
    flush(sender).await
}

/// Empties `batch` into the send buffer, and flushes the buffer.
async fn send_batch(
    sender: &mut FrameSender,
    batch: &mut Vec<QueuedResponse>,
    metrics: &Metrics,
) -> Result<(), CloseConnection> {
    // Each response has a permit for the room that it takes in the size-limited response queue. A
    // buffered response still takes up memory, so we release the permits only after the flush.
    reaches!(batch.len(), RESPONSES_PER_BATCH_MAX);
    let mut permits = Vec::with_capacity(batch.len());
    for QueuedResponse { bytes, permit, .. } in batch.drain(..) {
        sender.push(&bytes).map_err(|_| CloseConnection)?;
        metrics.sent(ConnectionKind::FromClient).add(bytes.len() as u64);
        permits.push(permit);
    }
    flush(sender).await?;
    drop(permits);
    Ok(())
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
    // Each `acquire` uses up the task's turn a little, which would split a batch.
    if let Ok(permit) = Arc::clone(free_bytes).try_acquire_many_owned(size_bytes as u32) {
        return Ok(permit);
    }
    Arc::clone(free_bytes).acquire_many_owned(size_bytes as u32).await.map_err(|_| CloseConnection)
}
