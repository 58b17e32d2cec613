//! Task that owns a client's connection and all requests that wait for a response.
//!
//! The task connects to one node at a time. When the connection breaks, it connects to the next
//! address and sends the unanswered requests again.
//!
//! Invariants:
//! 1. Each request ends once: with a response, at its deadline, or because no node can be reached.
//! 2. Writes to CRDT replicas are sent only once. If the connection breaks, their outcome is
//!    unknown, unless the node has said goodbye.
//! 3. If the connection breaks, watches end without an error. Their reader starts them again.
//! 4. A slow connection never delays a deadline.
//!
//! A node that fails requests is *drained*: the client sends it no further requests, waits for the
//! responses to those that are not safe to repeat, and then connects to the next address. While a
//! node leaves requests unanswered, a `search` looks for a better one. A long CRDT write first
//! waits for a `path_test`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::attempts::{ConnectAttempts, Dialer, Found, is_success, probe};
use super::own_cluster::FIRST_OWN_ID;
use super::path_test::PathTest;
use super::pending::{PendingRequest, PendingRequests, ResponseSender};
use super::search::Search;
use super::{Announced, BACKOFF_MAX, BACKOFF_MIN, KEEPALIVE_PERIOD, SILENCE_MAX};
use crate::adapters::transport::{Arrival, Connection, FrameSender, TransportError};
use crate::core::kv::NEWEST_FORMAT;
use crate::core::raft::{ClusterId, Failure, FailureReason};
use crate::core::types::error::{Cause, Outcome};
use crate::core::types::limits::{CLIENT_WATCH_BYTES_MAX, crossed, exceeds, reaches};
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, GOODBYE_ID, LAG_ID, NodeFrame, Phase, RECEIVING_ID,
    RESTORED_ID, StoresQuery, TIMING_ID, time_left,
};

/// Maximum size of the requests that wait in the buffer of a connection, in bytes.
const SEND_BUFFER_BYTES_MAX: usize = 1 << 20;
/// Time for which the client still accepts a response after the deadline of the request.
const RESPONSE_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Minimum time that the client keeps a new connection, even if its requests fail.
///
/// Switching nodes sooner would be useless during an election, when requests fail on every node.
const CONNECTION_TIME_MIN: Duration = Duration::from_secs(1);

/// Time that the requests of a patient client have on a new connection.
const TIME_ON_NEW_NODE: Duration = Duration::from_secs(3);
/// Time that they have after a sign of slow progress, and the most that they gain in this way.
const TIME_AFTER_PROGRESS: Duration = Duration::from_secs(5);
const SLOW_EXTENSION_MAX: Duration = Duration::from_secs(60);

/// Sleep time of the connection task while no request is waiting with a deadline.
const IDLE_SLEEP: Duration = Duration::from_secs(3_600);

/// Message from a [`Client`](super::Client) to a [`ConnectionTask`].
pub enum Message {
    /// Send this request to a node. The request times out if no response arrives by `deadline`.
    Request { id: u64, request: ClientRequest, deadline: Instant, response_sender: ResponseSender },
    /// The caller no longer needs the response to the request with this id.
    Cancel(u64),
}

/// Background task that sends the requests of a client and passes the responses to their callers.
pub struct ConnectionTask {
    dialer: Dialer,
    /// True if deadlines move while the requests make progress.
    is_patient: bool,
    messages: mpsc::UnboundedReceiver<Message>,
    pending: PendingRequests,
    /// Ids of the pending requests that were not yet sent on the current connection, the oldest
    /// first.
    unsent_requests: VecDeque<u64>,
    /// Ids of canceled requests. The client still has to notify the node of these cancellations.
    cancellations_to_send: Vec<u64>,
    /// Address of the current or the last connection.
    address: Option<String>,
    node_count: usize,
    search: Search,
    /// Connection that the search has found, and that the task uses next.
    better: Option<Found>,
    /// Id of the last probe that the task has sent.
    probe_id: u64,
    path_test: PathTest,
    /// Errors from the latest attempts to connect. They explain why a request could not be sent.
    connect_errors: String,
    is_connected: bool,
    /// Time that each request gets in addition, until a node shows that it has loaded its data.
    load_time: Duration,
    /// Format version of the connection.
    format: u8,
    /// Lag of log time that the connected node has announced, in milliseconds.
    announced_lag_ms: i64,
    announced: Arc<Announced>,
    /// Cluster of the connected node, if it has named one.
    cluster: Option<ClusterId>,
}

/// Decision whether the client stays connected to its current node or switches to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionVerdict {
    /// The client keeps its current connection, and continues to send requests on it.
    Keep,
    /// Requests fail on the current node. The client stops sending, waits for the responses to
    /// requests that are unsafe to resend, and then switches to the next node.
    SwitchNodeAfterDraining,
    /// The node can't serve a call that another node may. The client drains it, however new the connection is.
    LeaveRefusingNode,
    /// The client switches nodes at once, because the current node has stopped or sends invalid
    /// data.
    SwitchNodeNow,
}

/// Error that ends a [`ConnectionTask`]: the client and all its clones were dropped.
struct ClientDropped;

impl ConnectionTask {
    /// Starts the task of a client's connection, and returns the sender for messages to it. The
    /// task ends when all clones of the sender are dropped.
    pub fn spawn(
        dialer: Dialer,
        is_patient: bool,
        announced: Arc<Announced>,
    ) -> mpsc::UnboundedSender<Message> {
        let (sender, messages) = mpsc::unbounded_channel();
        let task = Self { announced, is_patient, ..Self::new(dialer, messages) };
        tokio::spawn(async move {
            let Err(ClientDropped) = task.run().await;
        });
        sender
    }

    fn new(dialer: Dialer, messages: mpsc::UnboundedReceiver<Message>) -> Self {
        Self {
            load_time: dialer.load_time(),
            dialer,
            is_patient: false,
            messages,
            pending: PendingRequests::default(),
            unsent_requests: VecDeque::new(),
            cancellations_to_send: Vec::new(),
            address: None,
            node_count: 0,
            search: Search::new(Duration::ZERO),
            better: None,
            probe_id: FIRST_OWN_ID + 1,
            path_test: PathTest::default(),
            connect_errors: String::new(),
            is_connected: false,
            format: NEWEST_FORMAT,
            announced_lag_ms: 0,
            announced: Arc::default(),
            cluster: None,
        }
    }

    async fn run(mut self) -> Result<Infallible, ClientDropped> {
        // This task runs until the client is dropped. It connects only when it has a request.
        let mut pause = BACKOFF_MIN;
        loop {
            if self.pending.is_empty() && self.better.is_none() {
                let first_message = self.messages.recv().await.ok_or(ClientDropped)?;
                self.handle_message_batch(first_message);
                continue;
            }
            let Some(Found { address, connection, handshake }) = self.connect_if_needed().await?
            else {
                // All requests failed or were canceled before we could connect.
                continue;
            };

            let connected_at = Instant::now();
            self.is_connected = true;
            self.format = connection.receiver.format;
            self.cluster = connection.peer.cluster;
            (self.address, self.node_count) = (Some(address), self.dialer.nodes().len());
            self.search.latency = handshake;
            if self.is_patient {
                self.pending.extend_deadlines(TIME_ON_NEW_NODE, TIME_ON_NEW_NODE);
            }
            self.use_connection(connection).await?;
            self.is_connected = false;
            self.handle_disconnect();

            // Back off if nodes accept connections but drop them soon.
            let was_short = connected_at.elapsed() < CONNECTION_TIME_MIN;
            if was_short && self.better.is_none() {
                pause = (2 * pause).min(BACKOFF_MAX);
                self.accept_requests_during(sleep(self.dialer.pause(pause))).await?;
            } else {
                pause = BACKOFF_MIN;
            }
        }
    }

    /// Tries the node addresses in turn, and returns the first connection that succeeds.
    ///
    /// Gives up and returns None once all pending requests have failed or were canceled.
    async fn connect_if_needed(&mut self) -> Result<Option<Found>, ClientDropped> {
        if self.dialer.options.addresses.is_empty() {
            self.fail_all_pending("the client has no address of a node");
        }
        let mut found = self.better.take();
        let mut attempts = ConnectAttempts::new(&self.dialer, self.address.clone(), false);
        while found.is_none() && !self.pending.is_empty() {
            // Connecting can take a while, so we keep accepting new requests in the meantime.
            found = self.accept_requests_during(attempts.next()).await?;
            self.connect_errors = attempts.describe_failures();
            if found.is_none() && attempts.is_hopeless() {
                self.fail_all_pending(&attempts.describe_failures());
            }
        }
        Ok(found)
    }

    /// Awaits `future`, while continuing to accept new requests and to enforce request timeouts.
    async fn accept_requests_during<T>(
        &mut self,
        future: impl Future<Output = T>,
    ) -> Result<T, ClientDropped> {
        let mut future = pin!(future);
        loop {
            let next_timeout = self.next_timeout();
            // Poll in this order, so that a flood of messages can't starve the future.
            tokio::select! {
                biased;
                output = &mut future => return Ok(output),
                message = self.messages.recv() => {
                    self.handle_message_batch(message.ok_or(ClientDropped)?);
                }
                () = sleep_until(next_timeout) => {
                    self.expire_requests();
                }
            }
        }
    }

    /// Sends requests and receives responses on a connection.
    ///
    /// Returns when the connection breaks, or when the client should try another node.
    async fn use_connection(&mut self, connection: Connection) -> Result<(), ClientDropped> {
        let Connection { mut sender, mut receiver, .. } = connection;
        let _escort = self.dialer.direct.escort(self.format);
        let connected_at = Instant::now();
        let mut silence = pin!(sleep(SILENCE_MAX));
        let mut keepalive = pin!(sleep(KEEPALIVE_PERIOD));
        let mut expiry = pin!(sleep(IDLE_SLEEP));

        // Resend the requests that the previous connection left unanswered.
        self.unsent_requests = self.pending.ids().into();
        self.cancellations_to_send.clear();
        self.announced_lag_ms = 0;
        let mut is_draining = false;
        loop {
            // The client's other connection may have moved on to a restored cluster.
            if is_draining || self.dialer.own_cluster.excludes(self.cluster) {
                // Wait only for requests that the client cannot repeat on another node.
                if !self.pending.has_sent_unrepeatable() {
                    return Ok(());
                }
            } else {
                let Ok(()) = self.send_requests(&mut sender) else { return Ok(()) };
            }

            // A new or earlier timer is expensive, and one that fires too early does no harm.
            let next_timeout = self.next_timeout();
            if next_timeout < expiry.deadline() || expiry.is_elapsed() {
                expiry.as_mut().reset(next_timeout);
            }
            let verdict = tokio::select! {
                biased;
                arrival = receiver.next_arrival() => {
                    silence.as_mut().reset(Instant::now() + SILENCE_MAX);
                    match arrival {
                        Arrival::Frame(frame) => self.handle_frame(frame),
                        Arrival::Slow => self.handle_slow_progress(),
                        Arrival::Closed => return Ok(()),
                    }
                }
                flushed = sender.flush(), if sender.buffered() > 0 => {
                    let Ok(()) = flushed else { return Ok(()) };
                    ConnectionVerdict::Keep
                }
                message = self.messages.recv() => {
                    self.handle_message_batch(message.ok_or(ClientDropped)?);
                    ConnectionVerdict::Keep
                }
                () = &mut expiry => self.expire_requests(),
                better = self.search.next() => self.continue_search(better, &mut sender),
                () = &mut keepalive => {
                    keepalive.as_mut().reset(Instant::now() + KEEPALIVE_PERIOD);
                    let Ok(()) = sender.push(&ClientFrame::Alive.encode()) else { return Ok(()) };
                    ConnectionVerdict::Keep
                }
                () = &mut silence => {
                    crossed!(SILENCE_MAX, true);
                    ConnectionVerdict::SwitchNodeNow
                }
            };

            match verdict {
                ConnectionVerdict::Keep => {}
                ConnectionVerdict::SwitchNodeAfterDraining => {
                    // Give a new connection some time, for example to outlast an election.
                    let is_old = connected_at.elapsed() >= CONNECTION_TIME_MIN;
                    is_draining |= is_old && !self.pending.has_sent_long_write();
                }
                ConnectionVerdict::LeaveRefusingNode => is_draining = true,
                ConnectionVerdict::SwitchNodeNow => return Ok(()),
            }
        }
    }

    /// Handles a sign that a long request or response is on its way.
    fn handle_slow_progress(&mut self) -> ConnectionVerdict {
        self.search.handle_progress();
        self.path_test.handle_slow_progress();
        if self.is_patient {
            self.pending.extend_deadlines(TIME_AFTER_PROGRESS, SLOW_EXTENSION_MAX);
        }
        ConnectionVerdict::Keep
    }

    fn continue_search(
        &mut self,
        better: Option<Found>,
        sender: &mut FrameSender,
    ) -> ConnectionVerdict {
        if better.is_some() {
            self.better = better;
            return ConnectionVerdict::SwitchNodeNow;
        }
        let attempts = || ConnectAttempts::new(&self.dialer, self.address.clone(), true);
        if self.search.review(self.pending.oldest_question(), attempts) {
            self.probe_id += 1;
            let timeout_ms = TIME_AFTER_PROGRESS.as_millis() as u64;
            let frame = ClientFrame::Request { id: self.probe_id, timeout_ms, request: probe() };
            _ = sender.push(&frame.encode());
        }
        ConnectionVerdict::Keep
    }

    /// Handles the message `first`, and then every message that is already waiting in the channel.
    ///
    /// This lets the client send several requests to the node at once.
    fn handle_message_batch(&mut self, first: Message) {
        self.handle_message(first);
        while let Ok(message) = self.messages.try_recv() {
            self.handle_message(message);
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Request { id, request, deadline, response_sender } => {
                // While disconnected, skip the queue: a new connection sends all pending requests.
                if self.is_connected {
                    self.unsent_requests.push_back(id);
                }
                let deadline = deadline + self.load_time;
                self.pending.insert(id, PendingRequest::new(request, deadline, response_sender));
            }
            Message::Cancel(id) => {
                let Some(canceled) = self.pending.remove(id) else { return };
                if canceled.was_sent() {
                    self.cancellations_to_send.push(id);
                }
            }
        }
    }

    /// Returns the time at which the next request or the test of the path times out, or else a time
    /// in the far future.
    fn next_timeout(&self) -> Instant {
        let of_request = self.pending.next_timeout().map(|(timeout_at, _)| timeout_at);
        let earliest = of_request.into_iter().chain(self.path_test.fails_at()).min();
        earliest.unwrap_or_else(|| Instant::now() + IDLE_SLEEP)
    }

    /// Queues cancellations and unsent requests for sending. Stops when the send buffer is full.
    fn send_requests(&mut self, sender: &mut FrameSender) -> Result<(), TransportError> {
        for id in self.cancellations_to_send.drain(..) {
            sender.push(&ClientFrame::Cancel(id).encode())?;
        }

        // All requests wait for a test of the path, so that they keep their order.
        while self.path_test.fails_at().is_none()
            && !reaches!(sender.buffered(), SEND_BUFFER_BYTES_MAX)
            && let Some(id) = self.unsent_requests.pop_front()
        {
            // The request may have been canceled, or may have timed out.
            let Some(pending) = self.pending.get(id) else { continue };
            let timeout_ms = time_left(pending.deadline).as_millis() as u64;
            let request = pending.request.clone();
            let frame = ClientFrame::Request { id, timeout_ms, request }.encode();

            // The last node needs no test, because the client has no better one to go to.
            let has_other_node = pending.refusals + 1 < self.node_count;
            if has_other_node && self.path_test.must_precede(&pending.request, frame.len()) {
                self.unsent_requests.push_front(id);
                return self.start_path_test(sender);
            }
            match sender.push(&frame) {
                Ok(()) => self.mark_as_sent(id),
                Err(error @ TransportError::FrameTooLong { .. }) => {
                    self.fail(id, FailureReason::Refused(error.to_string()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn start_path_test(&mut self, sender: &mut FrameSender) -> Result<(), TransportError> {
        self.probe_id += 1;
        self.path_test = PathTest::start(sender, self.probe_id, self.search.latency)?;

        // The waiting requests need time for the next node if this one fails the test.
        if let Some(fails_at) = self.path_test.fails_at().filter(|_| self.is_patient) {
            let time = time_left(fails_at) + TIME_ON_NEW_NODE;
            self.pending.extend_deadlines(time, SLOW_EXTENSION_MAX);
        }
        Ok(())
    }

    fn mark_as_sent(&mut self, id: u64) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        pending.times_sent += 1;
        let needs_leader = !matches!(
            pending.request,
            ClientRequest::Replica(..)
                | ClientRequest::Status
                | ClientRequest::Stores(StoresQuery::Named(_))
        );
        if needs_leader && self.node_count > 1 {
            pending.asked_at = Some(Instant::now());
            self.search.handle_request();
        }

        // A response that the node sends just before the deadline reaches us after the deadline.
        // We wait a little longer, so that we don't miss such a response.
        let timeout_at = pending.deadline + RESPONSE_GRACE_PERIOD;
        self.pending.set_timeout(id, Some(timeout_at));
    }

    fn handle_frame(&mut self, frame: Bytes) -> ConnectionVerdict {
        match NodeFrame::decode(frame) {
            Ok(NodeFrame::Alive) => ConnectionVerdict::Keep,
            Ok(NodeFrame::Response { id: GOODBYE_ID, .. }) => {
                self.pending.mark_unrepeatable_as_unsent();
                ConnectionVerdict::SwitchNodeNow
            }
            Ok(NodeFrame::Response { id: LAG_ID, response: ClientResponse::Changed(lag_ms) }) => {
                self.announced_lag_ms = lag_ms.cast_signed();
                ConnectionVerdict::Keep
            }
            Ok(NodeFrame::Response { id: RESTORED_ID, response: ClientResponse::Chunk(bytes) }) => {
                self.cluster = self.dialer.own_cluster.handle_announcement(bytes);
                ConnectionVerdict::Keep
            }
            Ok(NodeFrame::Response { id: TIMING_ID, response: ClientResponse::Chunk(bytes) }) => {
                for (known, ms) in self.announced.timing_ms.iter().zip(bytes.as_chunks().0) {
                    known.store(u64::from_be_bytes(*ms), Ordering::Release);
                }
                ConnectionVerdict::Keep
            }
            Ok(NodeFrame::Response { id: RECEIVING_ID, .. }) => self.handle_slow_progress(),
            Ok(NodeFrame::Response { id, response }) => self.handle_response(id, response),
            Err(_invalid_frame) => ConnectionVerdict::SwitchNodeNow,
        }
    }

    fn handle_response(&mut self, id: u64, response: ClientResponse) -> ConnectionVerdict {
        // A new connection learns the lag only with such a response, and callers may still read earlier responses.
        if response.may_have_deadlines() {
            self.announced.lag_ms.store(self.announced_lag_ms, Ordering::Relaxed);
        }
        self.path_test.handle_response(id);
        if id == self.probe_id && is_success(&response) {
            self.search.handle_progress();
        }

        // Ignore the response if its request was canceled or has timed out.
        let Some(pending) = self.pending.get_mut(id) else { return ConnectionVerdict::Keep };
        if let Some(asked_at) = pending.asked_at.take_if(|_| is_success(&response)) {
            self.search.latency = asked_at.elapsed();
            self.search.handle_progress();
        }

        if is_success(&response) {
            self.load_time = Duration::ZERO;
        }

        // A refused request had no effect. The caller sees the refusal if no address does better.
        let has_time = time_left(pending.deadline) > BACKOFF_MAX;
        let is_refused = is_refusal(&response) || has_time && is_local_problem(&response);
        if is_refused && pending.refusals + 1 < self.node_count {
            pending.refusals += 1;
            pending.times_sent = pending.times_sent.saturating_sub(1);
            return ConnectionVerdict::LeaveRefusingNode;
        }

        // If the node has stopped and the request is safe to repeat, the caller needn't see the
        // failure. We keep the request pending, and resend it to the next node.
        if is_node_stopped(&response) && pending.request.is_repeatable() {
            return ConnectionVerdict::SwitchNodeNow;
        }

        // If the node has trouble serving requests, later requests should go to another node. We
        // drain the connection first, since the node may still answer requests that we've sent.
        let verdict = if self.might_another_node_do_better(&response) {
            ConnectionVerdict::SwitchNodeAfterDraining
        } else {
            ConnectionVerdict::Keep
        };

        // Pass the response to the caller. A watch receives a stream of responses, so it stays
        // pending while more follow. Any other request is complete after a single response.
        let has_more_responses = !response.is_last();
        if has_more_responses {
            self.forward_to_watch(id, response);
        } else if let Some(pending) = self.pending.remove(id) {
            pending.complete(response);
        }
        verdict
    }

    /// Returns true if a response reports a problem that may affect only the connected node.
    fn might_another_node_do_better(&self, response: &ClientResponse) -> bool {
        // The node may be cut off from the cluster. Reconnect, even if we know only one address.
        if let ClientResponse::Failed(failure) = response {
            return matches!(failure.reason, FailureReason::Timeout | FailureReason::NoLeader);
        }

        // If the node's CRDT replica is unavailable, only a different address can help.
        let has_other_address = self.node_count > 1;
        has_other_address && is_replica_unavailable(response)
    }

    /// Passes a node's response to the caller that is watching for changes.
    ///
    /// Cancels the watch request if the caller has gone away or has too many unread responses. A
    /// slow caller later resumes the watch with a new request.
    fn forward_to_watch(&mut self, id: u64, response: ClientResponse) {
        let Some(pending) = self.pending.get(id) else { return };
        let ResponseSender::Watch { responses, unread_bytes } = &pending.response_sender else {
            // The node sent the wrong kind of response. Let the request time out.
            return;
        };

        // Queue the response for the watch's reader, and count the bytes that it has yet to read.
        let response_bytes = response.approximate_bytes();
        let unread_before = unread_bytes.fetch_add(response_bytes, Ordering::Relaxed);
        let is_reader_too_slow = exceeds!(unread_before + response_bytes, CLIENT_WATCH_BYTES_MAX);
        let is_reader_gone = responses.send(response).is_err();

        if is_reader_gone || is_reader_too_slow {
            // Cancel the request, so that unread responses can't pile up in memory.
            self.pending.remove(id);
            self.cancellations_to_send.push(id);
        } else {
            // The watch is running. It may wait for its next response without a time limit.
            self.pending.set_timeout(id, None);
        }
    }

    /// Fails all requests that have timed out.
    ///
    /// Returns a verdict to switch nodes if the connected node has left a request unanswered.
    fn expire_requests(&mut self) -> ConnectionVerdict {
        let now = Instant::now();
        let mut verdict = ConnectionVerdict::Keep;
        while let Some((timeout_at, id)) = self.pending.next_timeout()
            && timeout_at <= now
        {
            // Fail the request. If we couldn't even send it for lack of a connection, we report
            // that instead of a plain timeout.
            let was_sent = self.pending.get(id).is_some_and(|pending| pending.was_sent());
            let found_no_node = !was_sent && !self.is_connected;
            let reason = if found_no_node {
                FailureReason::NoNode(self.dialer.options.unreachable_message(&self.connect_errors))
            } else {
                FailureReason::Timeout
            };
            self.fail(id, reason);

            // If the connected node got the request but didn't respond in time, we ask it to
            // cancel the request, and switch to another node for later requests.
            let is_node_too_slow = was_sent && self.is_connected;
            if crossed!(RESPONSE_GRACE_PERIOD, is_node_too_slow) {
                self.cancellations_to_send.push(id);
                verdict = ConnectionVerdict::SwitchNodeAfterDraining;
            }
        }

        // A node that has failed the test counts as having refused the requests that wait for it.
        if self.path_test.fails_at().is_some_and(|fails_at| fails_at <= now) {
            self.path_test = PathTest::NotStarted;
            for id in &self.unsent_requests {
                if let Some(pending) = self.pending.get_mut(*id) {
                    pending.refusals += 1;
                }
            }
            return ConnectionVerdict::LeaveRefusingNode;
        }
        verdict
    }

    /// Fails a pending request. If it was already sent, the caller learns that it may have been executed.
    fn fail(&mut self, id: u64, reason: FailureReason) {
        let Some(pending) = self.pending.remove(id) else { return };
        let outcome = if pending.was_sent() { Outcome::Unknown } else { Outcome::None };
        pending.complete(ClientResponse::Failed(Failure { reason, outcome }));
    }

    fn fail_all_pending(&mut self, message: &str) {
        for id in self.pending.ids() {
            self.fail(id, FailureReason::NoNode(message.to_owned()));
        }
    }

    /// Handles a closed connection: keeps the requests that are safe to resend, and ends the others.
    fn handle_disconnect(&mut self) {
        // The next connection goes to the next node, and starts with empty send queues.
        self.search = Search::new(Duration::ZERO);
        self.path_test = PathTest::NotStarted;
        self.unsent_requests.clear();
        self.cancellations_to_send.clear();
        if self.load_time.is_zero() {
            self.load_time = self.dialer.load_time();
            self.pending.extend_deadlines(IDLE_SLEEP, self.load_time);
        }

        for id in self.pending.ids() {
            let Some(pending) = self.pending.get(id) else { continue };
            if pending.was_sent() && !pending.request.is_repeatable() {
                // The node may have executed the request, so resending it could execute it twice.
                let message = "the connection ended before the node had responded";
                self.fail(id, FailureReason::NoNode(message.to_owned()));
            } else if pending.is_running_watch() {
                // The watch notices the removal, and resumes with a new request.
                self.pending.remove(id);
            } else {
                // The request stays pending, to be resent. No late response can arrive any more.
                self.pending.time_out_at_deadline(id);
            }
        }
    }
}

/// Returns true if a response reports that the node has stopped.
const fn is_node_stopped(response: &ClientResponse) -> bool {
    matches!(response, ClientResponse::Failed(Failure { reason: FailureReason::Stopped, .. }))
}

/// Returns true if a response reports that the node refuses calls because it has met another cluster.
fn is_refusal(response: &ClientResponse) -> bool {
    match response {
        ClientResponse::Failed(Failure { reason: FailureReason::NoNode(_), outcome }) => {
            *outcome == Outcome::None
        }
        ClientResponse::Status(status) => {
            matches!(&status.phase, Phase::Member(member) if member.refuses_calls())
        }
        _ => false,
    }
}

/// Returns true if a request had no effect, for a reason that other nodes need not share.
fn is_local_problem(response: &ClientResponse) -> bool {
    let no_leader = Failure::without_effect(FailureReason::NoLeader);
    matches!(response, ClientResponse::Failed(it) if *it == no_leader)
        || is_replica_unavailable(response)
}

/// Returns true if a response reports that the node's CRDT replica is unavailable, for example
/// because the node's clock is wrong.
fn is_replica_unavailable(response: &ClientResponse) -> bool {
    let ClientResponse::Error(error) = response else { return false };
    matches!(
        error.cause(),
        Some(
            Cause::Clock | Cause::NotJoined | Cause::Removed | Cause::Stopping | Cause::Superseded
        )
    )
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::adapters::transport::Secret;
    use crate::network::client::ClientOptions;

    #[tokio::test]
    async fn request_keeps_its_timeout_after_wrong_kind_of_response() {
        let secret = Secret::from_bytes([7; 32]);
        let (_sender, messages) = mpsc::unbounded_channel();
        let options = ClientOptions { addresses: Vec::new(), secret, name: "client".to_owned() };
        let mut task = ConnectionTask::new(Dialer::new(options), messages);
        task.is_connected = true;

        // A status request expects a single response.
        let id = 1;
        let deadline = Instant::now();
        let (sender, _receiver) = oneshot::channel();
        task.handle_message(Message::Request {
            id,
            request: ClientRequest::Status,
            deadline,
            response_sender: ResponseSender::Single(sender),
        });

        // A backup chunk does not answer the request, so the request must still time out.
        task.handle_response(id, ClientResponse::Chunk(Bytes::new()));

        assert_eq!(task.pending.next_timeout(), Some((deadline, id)));
    }
}
