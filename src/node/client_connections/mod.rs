//! Serves the requests of one client connection.
//!
//! A client may send many requests at once. One task reads the connection and starts a task for
//! each request. Their responses go into one queue, and all waiting responses are sent together.
//! `watching` sends the changes of a watch.
//!
//! Invariants:
//! 1. The connection is closed if the client sends an invalid frame, sends nothing for some time,
//!    or does not read its responses.
//! 2. Each connection has limits for the number and size of its requests, the size of its
//!    responses, and the number of its watches. While a limit is reached, the node does not read
//!    from the connection.
//! 3. A read returns every write that was acknowledged before it: by any node for the state
//!    machine, by this node for a CRDT replica.
//! 4. The node proposes no command that would have another effect if it were applied twice.
//!
//! The node never repeats a request. The client may do so, on any node.

mod watching;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::Xxh3;

use super::handle::{NodeHandle, PublishedState};
use super::metrics::{ConnectionKind, Metrics};
use super::owned_task::OwnedTask;
use super::replica_requests;
use crate::error::{Error, ErrorKind};
use crate::kv::{Command, KeyRef, QualifiedKey, Record, StateMachine};
use crate::limits::{
    BACKUP_CHUNK_BYTES, CLIENT_ANSWER_BYTES_MAX, CLIENT_BACKUPS_MAX, CLIENT_REQUEST_BYTES_MAX,
    CLIENT_REQUESTS_MAX, CLIENT_TIMEOUT_MS_MAX, CLIENT_WATCHES_MAX,
};
use crate::protocol::{
    ClientFrame, ClientRequest, ClientResponse, NodeFrame, Read, ReadPosition, rejection_for,
    time_left,
};
use crate::raft::{Failure, FailureReason, Request, Success};
use crate::transport::{FrameReceiver, FrameSender};
use watching::watch;

/// Maximum number of responses that the node sends together.
const FLUSH_FRAMES_MAX: usize = 256;
/// Time after which the connection is closed if the client reads none of the waiting responses.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a message from the client after which the connection is closed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time without a response after which the node sends a keepalive.
pub(super) const NODE_ALIVE_PERIOD: Duration = Duration::from_secs(2);

/// Serves a client until the connection ends.
pub(super) async fn serve(node: NodeHandle, sender: FrameSender, receiver: FrameReceiver) {
    let metrics = Arc::clone(&node.metrics);
    let _open_connection = metrics.connections(ConnectionKind::FromClient).hold();
    let (responses, queued_responses) = mpsc::unbounded_channel();
    let (finished_sender, finished_requests) = mpsc::unbounded_channel();
    let connection = ClientConnection {
        node,
        responses: ResponseQueue {
            sender: responses,
            free_bytes: Arc::new(Semaphore::new(CLIENT_ANSWER_BYTES_MAX)),
        },
        request_permits: Arc::new(Semaphore::new(CLIENT_REQUESTS_MAX)),
        request_bytes: Arc::new(Semaphore::new(CLIENT_REQUEST_BYTES_MAX)),
        watch_permits: Arc::new(Semaphore::new(CLIENT_WATCHES_MAX)),
        finished_sender,
        finished_requests,
        tasks: BTreeMap::new(),
    };

    // When either future ends, the other one is dropped, and all running requests are aborted.
    tokio::select! {
        biased;
        () = connection.run(receiver) => {}
        () = send_responses(sender, queued_responses, &metrics) => {}
    }
}

/// Error after which the node closes the connection to the client, if it is still open.
struct CloseConnection;

/// Receiving side of a client connection.
///
/// The semaphores enforce its limits: each running request holds permits until it ends.
struct ClientConnection {
    node: NodeHandle,
    responses: ResponseQueue,
    /// Limits the number of requests that run at the same time, without watches.
    request_permits: Arc<Semaphore>,
    /// Limits the total size of the requests that run at the same time, in bytes.
    request_bytes: Arc<Semaphore>,
    /// Limits the number of watches that run at the same time.
    watch_permits: Arc<Semaphore>,
    /// Channel on which the task of each request reports its end.
    finished_sender: mpsc::UnboundedSender<FinishedRequest>,
    finished_requests: mpsc::UnboundedReceiver<FinishedRequest>,
    /// Tasks of the running requests, by request id.
    tasks: BTreeMap<u64, OwnedTask>,
}

/// Report that the task of a request has ended.
struct FinishedRequest {
    id: u64,
    has_panicked: bool,
}

/// Reports the end of a request when it is dropped, even if the task of the request has panicked.
struct FinishGuard {
    id: u64,
    sender: mpsc::UnboundedSender<FinishedRequest>,
}

impl Drop for FinishGuard {
    fn drop(&mut self) {
        let has_panicked = std::thread::panicking();
        // If the connection has ended, nothing receives the report.
        let _ = self.sender.send(FinishedRequest { id: self.id, has_panicked });
    }
}

impl ClientConnection {
    async fn run(mut self, mut receiver: FrameReceiver) {
        // Receive the requests of one client. Each runs in a task of its own.
        let mut last_received = Instant::now();
        loop {
            let received = tokio::select! {
                biased;
                Some(finished) = self.finished_requests.recv() => {
                    self.tasks.remove(&finished.id);
                    // The client must not wait for a response that will never come.
                    if finished.has_panicked {
                        return;
                    }
                    continue;
                }
                received = receiver.receive() => received,
                () = sleep_until(last_received + SILENCE_TIMEOUT) => return,
            };

            let Ok(Some(bytes)) = received else { return };
            if let Err(CloseConnection) = self.handle_frame(bytes).await {
                return;
            }
            // While a request waits for the limits of the connection, the node reads no further
            // messages. This time does not count as silence of the client.
            last_received = Instant::now();
        }
    }

    /// Handles a message from the client.
    async fn handle_frame(&mut self, bytes: Bytes) -> Result<(), CloseConnection> {
        let length = bytes.len();
        self.node.metrics.received(ConnectionKind::FromClient).add(length as u64);
        match ClientFrame::decode(bytes).map_err(|_| CloseConnection)? {
            ClientFrame::Alive => {}
            ClientFrame::Cancel(id) => {
                if let Some(task) = self.tasks.get(&id) {
                    task.0.abort();
                }
            }
            ClientFrame::Request { id, timeout_ms, request } => {
                let timeout_ms = timeout_ms.min(CLIENT_TIMEOUT_MS_MAX);
                let deadline = Instant::now() + Duration::from_millis(timeout_ms);
                self.start(id, request, deadline, length).await?;
            }
        }
        Ok(())
    }

    /// Starts a request. Waits first if the connection has reached a limit. `length` is the encoded
    /// size of the request in bytes.
    async fn start(
        &mut self,
        id: u64,
        request: ClientRequest,
        deadline: Instant,
        length: usize,
    ) -> Result<(), CloseConnection> {
        let is_id_in_use = self.tasks.contains_key(&id);
        if is_id_in_use {
            return Err(CloseConnection);
        }

        // Wait until the limits permit the request. Watches do not end by themselves, so the node
        // rejects a further one instead of waiting.
        let request_permit = if matches!(request, ClientRequest::Watch { .. }) {
            let Ok(permit) = Arc::clone(&self.watch_permits).try_acquire_owned() else {
                let message = format!("this client already has {CLIENT_WATCHES_MAX} watches");
                return self.responses.send(id, rate_limited(message)).await;
            };
            permit
        } else {
            let request_permits = Arc::clone(&self.request_permits);
            request_permits.acquire_owned().await.map_err(|_| CloseConnection)?
        };
        let length = length.min(CLIENT_REQUEST_BYTES_MAX) as u32;
        let request_bytes = Arc::clone(&self.request_bytes);
        let byte_permits =
            request_bytes.acquire_many_owned(length).await.map_err(|_| CloseConnection)?;

        let (node, responses) = (self.node.clone(), self.responses.clone());
        let work = Work { node, responses, id, deadline };
        let guard = FinishGuard { id, sender: self.finished_sender.clone() };
        let task = OwnedTask::spawn(async move {
            let response = work.execute(request).await.unwrap_or_else(ClientResponse::Failed);
            // If the connection has ended, the response is not needed.
            let _ = work.respond(response).await;
            // The request counts towards the limits until its response is queued. The guard then
            // reports its end, also after a panic.
            drop((request_permit, byte_permits, guard));
        });
        self.tasks.insert(id, task);
        Ok(())
    }
}

/// Running request of a client.
struct Work {
    node: NodeHandle,
    responses: ResponseQueue,
    id: u64,
    deadline: Instant,
}

impl Work {
    /// Executes the request and returns its last response. Watches and backups send their other
    /// responses themselves.
    async fn execute(&self, request: ClientRequest) -> Result<ClientResponse, Failure> {
        match request {
            ClientRequest::Write(command) => self.write(command).await,
            ClientRequest::Read(read) => {
                let published = self.read_published().await?;
                Ok(read_from(&published.machine, read))
            }
            ClientRequest::ReadWithPosition(read) => {
                let published = self.read_published().await?;
                Ok(read_with_position(&published, read))
            }
            ClientRequest::Watch { keyspace, prefix, after } => {
                Ok(watch(self, &keyspace, &prefix, after).await)
            }
            ClientRequest::Status => self.status().await,
            ClientRequest::Change(changes) => self.change_cluster(Request::Change(changes)).await,
            ClientRequest::Transfer(to) => self.change_cluster(Request::Transfer(to)).await,
            ClientRequest::Backup => self.backup().await,
            ClientRequest::Replica(space, request) => {
                let (replicas, timeout) = (self.node.crdt(), time_left(self.deadline));
                Ok(replica_requests::respond(replicas, space, request, timeout).await)
            }
        }
    }

    async fn write(&self, command: Command) -> Result<ClientResponse, Failure> {
        if let Some(failure) = rejection_for(&command) {
            return Err(failure);
        }
        let (applied, was_repeated) = self.node.write(command, time_left(self.deadline)).await;
        Ok(ClientResponse::Applied { applied: applied?, was_repeated })
    }

    /// Changes the membership, or starts to transfer leadership.
    async fn change_cluster(&self, request: Request) -> Result<ClientResponse, Failure> {
        match self.node.request(request, time_left(self.deadline)).await? {
            Success::Changed { index } => Ok(ClientResponse::Changed(index)),
            Success::TransferStarted => Ok(ClientResponse::TransferStarted),
            other => unreachable!("unexpected answer to a change: {other:?}"),
        }
    }

    async fn status(&self) -> Result<ClientResponse, Failure> {
        match timeout(time_left(self.deadline), self.node.status()).await {
            Ok(Some(status)) => Ok(ClientResponse::Status(Box::new(status))),
            Ok(None) => Err(Failure::without_effect(FailureReason::Stopped)),
            Err(_) => Err(Failure::without_effect(FailureReason::Timeout)),
        }
    }

    /// Returns the state of this node with every write that was acknowledged before the call.
    async fn read_published(&self) -> Result<PublishedState, Failure> {
        self.node.read_published(time_left(self.deadline)).await
    }

    /// Sends a snapshot of the state machine in chunks. Returns the last response, which contains
    /// the length and the digest of the snapshot.
    async fn backup(&self) -> Result<ClientResponse, Failure> {
        let Ok(_permit) = self.node.backup_permits.try_acquire() else {
            let message = format!("this node already sends {CLIENT_BACKUPS_MAX} backups");
            return Ok(rate_limited(message));
        };
        // This state contains every write that was acknowledged before the backup.
        let PublishedState { machine, .. } = self.read_published().await?;

        // The parts are small enough to be encoded in a thread of the async runtime.
        let mut digest = Xxh3::new();
        let mut bytes = 0;
        'parts: for part in machine.snapshot_parts() {
            digest.update(&part);
            bytes += part.len() as u64;
            for start in (0..part.len()).step_by(BACKUP_CHUNK_BYTES) {
                let end = part.len().min(start + BACKUP_CHUNK_BYTES);
                let chunk = ClientResponse::Chunk(part.slice(start..end));
                if let Err(CloseConnection) = self.respond(chunk).await {
                    // The client will not receive the last response either.
                    break 'parts;
                }
            }
        }
        Ok(ClientResponse::BackupEnd { bytes, digest: digest.digest() })
    }

    /// Queues a response to the client. Waits while the queue is full.
    async fn respond(&self, response: ClientResponse) -> Result<(), CloseConnection> {
        self.responses.send(self.id, response).await
    }
}

/// Executes a read on a state machine.
fn read_from(machine: &StateMachine, read: Read) -> ClientResponse {
    match read {
        Read::Record(key) => {
            let record = find(machine, &key).map(Arc::clone);
            ClientResponse::Record(record.map(|record| (key, record)))
        }
        Read::Has(key) => ClientResponse::Has(find(machine, &key).is_some()),
        Read::Page(keyspace, query) => {
            ClientResponse::Page(machine.list(keyspace.as_str(), &query, machine.log_time()))
        }
    }
}

/// Executes a read, and adds the log position of the state machine to the response.
fn read_with_position(published: &PublishedState, read: Read) -> ClientResponse {
    let machine = &published.machine;
    let index = published.applied;
    let position = ReadPosition { index, log_time: machine.log_time(), epoch: machine.epoch() };
    ClientResponse::ReadWithPosition { position, response: Box::new(read_from(machine, read)) }
}

/// Returns the record of a key, or None if the key is absent or expired.
fn find<'a>(machine: &'a StateMachine, key: &QualifiedKey) -> Option<&'a Arc<Record>> {
    let key = KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() };
    machine.get(key, machine.log_time())
}

fn rate_limited(message: String) -> ClientResponse {
    ClientResponse::Error(Error::new(ErrorKind::RateLimited, message))
}

/// Queue of encoded responses. A semaphore limits its size in bytes.
#[derive(Clone)]
struct ResponseQueue {
    sender: mpsc::UnboundedSender<QueuedResponse>,
    free_bytes: Arc<Semaphore>,
}

/// Encoded response. It counts towards the limit of the queue until its permit is dropped.
struct QueuedResponse {
    bytes: Bytes,
    permit: OwnedSemaphorePermit,
}

impl ResponseQueue {
    /// Encodes and queues a response. Waits while the queue is full.
    async fn send(&self, id: u64, response: ClientResponse) -> Result<(), CloseConnection> {
        let length = response.approximate_bytes().min(CLIENT_ANSWER_BYTES_MAX) as u32;
        let free_bytes = Arc::clone(&self.free_bytes);
        let permit = free_bytes.acquire_many_owned(length).await.map_err(|_| CloseConnection)?;

        // Until now, the response shares its values with the state machine. Encoding copies them,
        // so it happens only when the queue has room.
        let bytes = NodeFrame::Response { id, response }.encode();
        self.sender.send(QueuedResponse { bytes, permit }).map_err(|_| CloseConnection)
    }
}

/// Sends queued responses until the connection fails or the client does not read them.
async fn send_responses(
    mut sender: FrameSender,
    mut queue: mpsc::UnboundedReceiver<QueuedResponse>,
    metrics: &Metrics,
) {
    let sent_bytes = metrics.sent(ConnectionKind::FromClient);
    let mut responses = Vec::with_capacity(FLUSH_FRAMES_MAX);
    loop {
        // Take all waiting responses. If there is none for a while, send a keepalive.
        let receiving = queue.recv_many(&mut responses, FLUSH_FRAMES_MAX);
        match timeout(NODE_ALIVE_PERIOD, receiving).await {
            Ok(0) => return,
            Ok(_) => {}
            Err(_) => {
                if sender.push(&NodeFrame::Alive.encode()).is_err() {
                    return;
                }
            }
        }

        // The responses count towards the limit of the queue until they have been sent.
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
