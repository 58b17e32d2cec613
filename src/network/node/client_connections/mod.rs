//! Serves the requests of one client connection.
//!
//! A client may send many requests at once. One task reads the connection. It serves writes and
//! reads of one key itself (`quick`), and starts a task for any other request. `responses` queues
//! and sends the responses; `watching` sends the changes of a watch, `backups` the parts of a
//! backup, and `scans` the pages of one moment.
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

mod backups;
mod quick;
mod responses;
mod scans;
mod watching;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::driver_inbox::Ticket;
use super::handle::{NodeHandle, PublishedState};
use super::metrics::ConnectionKind;
use super::owned_task::OwnedTask;
use super::presence::Presence;
use super::replica_driver::ClusterMembers;
use super::replica_requests;
use crate::adapters::transport::{Arrival, FrameReceiver, FrameSender, TransportError};
use crate::core::crdt::MemberId;
use crate::core::kv::{Command, KeyRef, OLDEST_PEER_FORMAT, QualifiedKey, Record, StateMachine};
use crate::core::raft::{Failure, FailureReason, Request, Success};
use crate::core::types::error::{Error, ErrorKind};
use crate::core::types::limits::{
    CLIENT_REQUEST_BYTES_MAX, CLIENT_REQUESTS_MAX, CLIENT_TIMEOUT_MS_MAX, CLIENT_WATCHES_MAX,
    crossed, limit,
};
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, GOODBYE_ID, RECEIVING_ID, Read, ReadPosition,
    rejection_for, time_left,
};
use quick::{QuickRequests, is_quick};
use responses::{CloseConnection, ResponseQueue, reserve_bytes, send_responses};
use scans::Moment;
use watching::watch;

/// Time without a message from the client after which the connection is closed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves a client until the connection ends. After `closing`, it starts no further request.
///
/// The output of `closing` is dropped as soon as the connection no longer needs the node.
///
/// With `members`, the client may reach other clusters too, so it learns if this one was restored.
/// It may also lack the configuration, so it learns the timing that its locks need.
pub(super) async fn serve(
    node: NodeHandle,
    members: Option<tokio::sync::watch::Receiver<ClusterMembers>>,
    sender: FrameSender,
    mut receiver: FrameReceiver,
    closing: impl Future,
) {
    let socket = receiver.mark.as_ref().map_or(-1, |mark| mark.0);
    let Some(visit) = node.presences.enter(socket) else { return };
    // The metrics count this connection as open until we return.
    let metrics = Arc::clone(&node.metrics);
    let _gauge_guard = metrics.track_open_connection(ConnectionKind::FromClient);

    // We receive requests and send responses concurrently, with a queue of responses in between.
    let (response_queue, queued_responses) = ResponseQueue::new();
    let (quick, results) = QuickRequests::new(&node);
    let connection = ClientConnection::new(node.clone(), &quick, response_queue.clone(), &visit.0);

    // As soon as either direction ends, we drop the other one. That closes the connection and
    // aborts all requests that are still running.
    tokio::select! {
        biased;
        () = connection.receive_requests(&mut receiver, closing) => {}
        () = quick.respond(results, response_queue) => {}
        () = send_responses(sender, queued_responses, &node, members) => {}
    }
}

/// Semaphore permits that a request holds while it runs. They limit the load of one connection.
struct RequestPermits {
    _count: OwnedSemaphorePermit,
    _size: OwnedSemaphorePermit,
}

/// Receiving side of a client connection. It limits the number and size of the running requests.
struct ClientConnection<'a, 'node> {
    quick: &'a QuickRequests<'node>,
    quick_count: u64,
    presence: &'a Arc<Presence>,
    node: Arc<NodeHandle>,
    responses: ResponseQueue,
    /// Limits the number of concurrent requests, not counting watches.
    request_permits: Arc<Semaphore>,
    /// Limits the total size of the requests that run at the same time, in bytes.
    byte_permits: Arc<Semaphore>,
    /// Limits the number of watches that run at the same time.
    watch_permits: Arc<Semaphore>,
    /// Channel on which the task of each request reports its end.
    finished_sender: mpsc::UnboundedSender<FinishedRequest>,
    finished_receiver: mpsc::UnboundedReceiver<FinishedRequest>,
    /// Tasks of the running requests, by request id.
    tasks: BTreeMap<u64, OwnedTask>,
    moment: Arc<Mutex<Moment>>,
}

/// Notification that the task for a client request has ended.
struct FinishedRequest {
    id: u64,
    has_panicked: bool,
}

/// Drop guard that notifies the connection when the task for a request ends, even by a panic.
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

impl<'a, 'node> ClientConnection<'a, 'node> {
    fn new(
        node: NodeHandle,
        quick: &'a QuickRequests<'node>,
        responses: ResponseQueue,
        presence: &'a Arc<Presence>,
    ) -> Self {
        let (finished_sender, finished_receiver) = mpsc::unbounded_channel();
        Self {
            quick,
            quick_count: 0,
            presence,
            node: Arc::new(node),
            responses,
            request_permits: Arc::new(Semaphore::new(limit!(CLIENT_REQUESTS_MAX))),
            byte_permits: Arc::new(Semaphore::new(limit!(CLIENT_REQUEST_BYTES_MAX))),
            watch_permits: Arc::new(Semaphore::new(limit!(CLIENT_WATCHES_MAX))),
            finished_sender,
            finished_receiver,
            tasks: BTreeMap::new(),
            moment: Arc::default(),
        }
    }

    /// Receives requests until the connection ends.
    async fn receive_requests(mut self, receiver: &mut FrameReceiver, closing: impl Future) {
        let mut closing = pin!(closing);
        // Returning closes the connection.
        let mut silence = pin!(sleep_until(Instant::now() + SILENCE_TIMEOUT));
        loop {
            let received = tokio::select! {
                biased;
                Some(finished) = self.finished_receiver.recv() => {
                    self.tasks.remove(&finished.id);
                    // A task that has panicked will never respond. Close the connection, so that
                    // the client notices the failure instead of waiting.
                    if finished.has_panicked {
                        return;
                    }
                    continue;
                }
                keeps_node = &mut closing => return self.say_goodbye(receiver, keeps_node).await,
                received = receiver.next_arrival() => received,
                // Even an idle client sends keepalives, so a silent client is gone.
                () = &mut silence => {
                    crossed!(SILENCE_TIMEOUT, true);
                    return;
                }
            };

            let handled = match received {
                Arrival::Frame(frame) => self.handle_frame(frame, receiver.format).await,
                Arrival::Slow => {
                    self.responses.send(RECEIVING_ID, ClientResponse::Chunk(Bytes::new())).await
                }
                Arrival::Closed => Err(CloseConnection),
            };
            if handled.is_err() {
                return;
            }

            // If too many requests are running, `handle_frame` waits for a free slot. That wait
            // must not count as the client's silence, so we restart the timeout only now.
            silence.as_mut().reset(Instant::now() + SILENCE_TIMEOUT);
        }
    }

    /// Answers the running requests, and tells the client that it may send the others elsewhere.
    async fn say_goodbye(&self, receiver: &mut FrameReceiver, keeps_node: impl Sized) {
        let _all_permits =
            self.request_permits.acquire_many(limit!(CLIENT_REQUESTS_MAX) as u32).await;
        drop(keeps_node);
        let stopped = ClientResponse::Failed(Failure::without_effect(FailureReason::Stopped));
        _ = self.responses.send(GOODBYE_ID, stopped).await;
        // Let the client close. A failed write could make it give up before it has read this.
        while let Ok(Some(_)) = receiver.receive().await {}
    }

    /// Handles a message from a client, which has connected in a format version.
    async fn handle_frame(&mut self, bytes: Bytes, format: u8) -> Result<(), CloseConnection> {
        let size_bytes = bytes.len();
        self.node.metrics.received(ConnectionKind::FromClient).add(size_bytes as u64);
        match ClientFrame::decode(bytes).map_err(|_| CloseConnection)? {
            ClientFrame::Alive => {}
            ClientFrame::Cancel(id) => {
                self.quick.cancel(id);
                if let Some(task) = self.tasks.get(&id) {
                    task.abort();
                }
            }
            // A sole member of 0.1.3 asks for the status in version 1, to find other clusters.
            ClientFrame::Request { id, request, .. }
                if format < OLDEST_PEER_FORMAT && !matches!(request, ClientRequest::Status) =>
            {
                let error = Error::invalid(TransportError::Version { peer: format }.to_string());
                self.responses.send(id, ClientResponse::Error(error)).await?;
            }
            ClientFrame::Request { id, timeout_ms, request } => {
                let timeout_ms = timeout_ms.min(CLIENT_TIMEOUT_MS_MAX);
                let deadline = Instant::now() + Duration::from_millis(timeout_ms);
                self.start_request(id, request, deadline, size_bytes).await?;
            }
        }
        Ok(())
    }

    /// Starts a request. Waits first if the running requests are too many or too large.
    async fn start_request(
        &mut self,
        id: u64,
        request: ClientRequest,
        deadline: Instant,
        size_bytes: usize,
    ) -> Result<(), CloseConnection> {
        // The client matches responses to requests by id, so it must not reuse a running one's id.
        let is_id_in_use = self.tasks.contains_key(&id) || self.quick.contains(id);
        if is_id_in_use {
            return Err(CloseConnection);
        }

        // Limit the number of running requests. An ordinary request waits for another one to end.
        // Watches never end by themselves, so we reject a watch over the limit instead.
        let count_permit = if matches!(request, ClientRequest::Watch { .. }) {
            let Ok(permit) = Arc::clone(&self.watch_permits).try_acquire_owned() else {
                crossed!(CLIENT_WATCHES_MAX, true);
                let message = format!("this client already has {CLIENT_WATCHES_MAX} watches");
                return self.responses.send(id, rate_limited(message)).await;
            };
            permit
        } else {
            Arc::clone(&self.request_permits).acquire_owned().await.map_err(|_| CloseConnection)?
        };

        // Also limit the total size of the running requests. We never reserve more than the whole
        // limit, because such a reservation would wait forever.
        let bytes_to_reserve = size_bytes.min(limit!(CLIENT_REQUEST_BYTES_MAX));
        crossed!(
            CLIENT_REQUEST_BYTES_MAX,
            bytes_to_reserve > self.byte_permits.available_permits()
        );
        let size_permit = reserve_bytes(&self.byte_permits, bytes_to_reserve).await?;

        let permits = RequestPermits { _count: count_permit, _size: size_permit };
        // While the driver's inbox is full, a task waits for room until the deadline. While the
        // node has no cluster, the end of that task tells the driver to drop a canceled request.
        if is_quick(&request)
            && self.node.published.borrow().applied > 0
            && let Ok(room) = self.node.inbox.try_reserve()
        {
            self.quick_count += 1;
            let ticket = Ticket { id, serial: self.quick_count };
            let deadline_ms = self.node.deadline_ms(time_left(deadline));
            if let Some(input) = self.quick.start(ticket, request, deadline_ms, permits) {
                room.send(input);
            }
        } else {
            self.spawn_request(id, request, deadline, permits);
        }
        Ok(())
    }

    fn spawn_request(
        &mut self,
        id: u64,
        request: ClientRequest,
        deadline: Instant,
        permits: RequestPermits,
    ) {
        let running = RunningRequest {
            node: self.node.clone(),
            responses: self.responses.clone(),
            id,
            deadline,
            moment: Arc::clone(&self.moment),
            _presence: Arc::clone(self.presence),
        };

        // When dropped, this guard notifies the connection that the task has ended.
        let finish_guard = FinishGuard { id, sender: self.finished_sender.clone() };
        let task = OwnedTask::spawn(async move {
            let response = running.execute(request).await.unwrap_or_else(ClientResponse::Failed);
            // If the connection has ended, the response is not needed.
            let _ = running.respond(response).await;
            drop(permits); // Make room for the next request.
            drop(finish_guard);
        });
        self.tasks.insert(id, task);
    }
}

/// Running request of a client.
struct RunningRequest {
    node: Arc<NodeHandle>,
    responses: ResponseQueue,
    id: u64,
    deadline: Instant,
    moment: Arc<Mutex<Moment>>,
    _presence: Arc<Presence>,
}

impl RunningRequest {
    /// Executes the client's request, and returns the final response.
    ///
    /// Watches and backups stream further responses to the client before that.
    async fn execute(&self, request: ClientRequest) -> Result<ClientResponse, Failure> {
        match request {
            ClientRequest::Write(command) => self.write(command).await,
            ClientRequest::Read(read) => {
                let state = self.linearizable_state().await?;
                Ok(at_version(&state.machine, execute_read(&state.machine, read)))
            }
            ClientRequest::ReadWithPosition(read) => {
                let state = self.linearizable_state().await?;
                Ok(at_version(&state.machine, execute_read_with_log_position(&state, read)))
            }
            ClientRequest::PageOfMoment(keyspace, query) => {
                Box::pin(self.read_page_of_moment(keyspace, query)).await
            }
            ClientRequest::Watch { keyspace, prefix, after } => {
                Ok(watch(self, &keyspace, &prefix, after).await)
            }
            ClientRequest::Status => self.status().await,
            ClientRequest::Settle => {
                Box::pin(self.node.settle(time_left(self.deadline))).await.map(ClientResponse::Has)
            }
            ClientRequest::HasWritesOf(member) => {
                let answer = self.node.crdt().has_all_writes_of(MemberId(member.0));
                let answer = timeout(time_left(self.deadline), answer).await;
                Ok(ClientResponse::Has(answer.unwrap_or(false)))
            }
            ClientRequest::Stores(query) => {
                let rows = Box::pin(self.node.stores(query, time_left(self.deadline))).await;
                Ok(rows.map_or_else(ClientResponse::Error, ClientResponse::Stores))
            }
            ClientRequest::Change(member_changes) => {
                self.change_cluster(Request::Change(member_changes)).await
            }
            ClientRequest::AcceptLoss(member) => {
                self.node.crdt().accept_loss(member);
                Ok(ClientResponse::Has(true))
            }
            ClientRequest::Transfer(new_leader) => {
                self.change_cluster(Request::Transfer(new_leader)).await
            }
            ClientRequest::Backup => Box::pin(self.limit_backups(self.stream_machine())).await,
            ClientRequest::ReplicaBackup => {
                Box::pin(self.limit_backups(self.stream_replica())).await
            }
            // Requests for a CRDT replica bypass Raft.
            ClientRequest::Replica(replica_kind, request) => {
                let crdt = self.node.crdt();
                crdt.until_served(time_left(self.deadline)).await?;
                let timeout = time_left(self.deadline);
                Ok(replica_requests::respond(crdt, replica_kind, request, timeout).await)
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

    /// Waits until this node has applied all acknowledged writes, then returns a copy of its state.
    async fn linearizable_state(&self) -> Result<PublishedState, Failure> {
        self.node.linearizable_state(time_left(self.deadline)).await
    }

    /// Queues a response to the client. Waits while the queue is full.
    async fn respond(&self, response: ClientResponse) -> Result<(), CloseConnection> {
        self.responses.send(self.id, response).await
    }
}

/// Adds the version from which a watch continues a read.
fn at_version(machine: &StateMachine, response: ClientResponse) -> ClientResponse {
    ClientResponse::ReadAtVersion { version: machine.position(), response: Box::new(response) }
}

/// Executes a read on a state machine.
fn execute_read(machine: &StateMachine, read: Read) -> ClientResponse {
    match read {
        Read::Record(key) => {
            let Some(record) = unexpired_record(machine, &key) else {
                return ClientResponse::Record(None);
            };
            ClientResponse::Record(Some((key, record)))
        }
        Read::Has(key) => ClientResponse::Has(unexpired_record(machine, &key).is_some()),
        Read::Page(keyspace, query) => {
            let now = machine.log_time(); // Keys expire by the timestamps in the Raft log.
            ClientResponse::Page(machine.list(keyspace.as_str(), &query, now))
        }
    }
}

/// Executes a read. The response also has the index of the last log entry applied before the read.
fn execute_read_with_log_position(published: &PublishedState, read: Read) -> ClientResponse {
    let machine = &published.machine;
    let index = published.applied;
    let position = ReadPosition { index, log_time: machine.log_time(), epoch: machine.epoch() };
    ClientResponse::ReadWithPosition { position, response: Box::new(execute_read(machine, read)) }
}

fn unexpired_record(machine: &StateMachine, key: &QualifiedKey) -> Option<Arc<Record>> {
    let key = KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() };
    machine.record(key, machine.log_time())
}

fn rate_limited(message: String) -> ClientResponse {
    ClientResponse::Error(Error::new(ErrorKind::RateLimited, message))
}
