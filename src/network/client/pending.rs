//! Requests of a client that wait for a response, indexed by id and by the time of their timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::core::raft::Failure;
use crate::core::types::error::Outcome;
use crate::network::protocol::{ClientRequest, ClientResponse};

/// Channel that passes the responses of a node to the caller of a request.
pub enum ResponseSender {
    /// Channel for a request that has exactly one response.
    Single(oneshot::Sender<CompletedRequest>),
    /// Channel for the many responses of a watch.
    Watch {
        responses: mpsc::UnboundedSender<ClientResponse>,
        /// Total size of the unread responses in the channel in bytes, to detect a slow reader.
        unread_bytes: Arc<AtomicUsize>,
    },
}

/// Final state of a client's request, as it is returned to the caller.
#[derive(Debug)]
pub struct CompletedRequest {
    /// Response of the node, or the reason why the request has failed.
    ///
    /// `Ok` never contains a [`ClientResponse::Failed`], because that response is converted to
    /// `Err`.
    pub result: Result<ClientResponse, Failure>,
    /// True if the client has sent the request more than once.
    pub was_repeated: bool,
}

impl CompletedRequest {
    fn from_response(response: ClientResponse, was_repeated: bool) -> Self {
        let ClientResponse::Failed(mut failure) = response else {
            return Self { result: Ok(response), was_repeated };
        };

        // The failure only describes the last attempt. If we sent the request more than once, an
        // earlier attempt may have been executed, so we can't claim that it had no effect.
        if was_repeated {
            failure.outcome = Outcome::Unknown;
        }
        Self { result: Err(failure), was_repeated }
    }

    /// Creates the result of a request that has failed inside the client.
    pub const fn failed(failure: Failure) -> Self {
        Self { result: Err(failure), was_repeated: false }
    }
}

/// Request that waits for a response.
pub struct PendingRequest {
    pub request: ClientRequest,
    /// Time by which the node must respond. For a watch, only the first response must meet it.
    pub deadline: Instant,
    /// The deadline before any extension.
    first_deadline: Instant,
    /// Time at which the request was last sent, if it needs the leader.
    pub asked_at: Option<Instant>,
    pub response_sender: ResponseSender,
    /// Number of times that the client has sent the request.
    pub times_sent: u32,
    /// Number of times that a node has refused the request for a reason of its own.
    pub refusals: usize,
    /// Time at which the request times out, or None for a running watch, which has no time limit.
    timeout_at: Option<Instant>,
}

/// Pending requests of a client, by id.
#[derive(Default)]
pub struct PendingRequests {
    requests: BTreeMap<u64, PendingRequest>,
    /// `(timeout time, request id)` for each request that can time out, the earliest first.
    timeouts: BTreeSet<(Instant, u64)>,
}

impl PendingRequests {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the ids of all requests, the oldest first.
    pub fn ids(&self) -> Vec<u64> {
        self.requests.keys().copied().collect()
    }

    pub fn get(&self, id: u64) -> Option<&PendingRequest> {
        self.requests.get(&id)
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut PendingRequest> {
        self.requests.get_mut(&id)
    }

    /// Returns true if the client has sent a request that is not safe to send again.
    pub fn has_sent_unrepeatable(&self) -> bool {
        self.requests.values().any(|pending| pending.was_sent() && !pending.request.is_repeatable())
    }

    /// Returns true if a new connection would have to carry a long write again.
    pub fn has_sent_long_write(&self) -> bool {
        const LONG_WRITE_BYTES: u64 = 32 << 10;
        self.requests.values().filter(|it| it.was_sent()).any(|pending| {
            matches!(&pending.request, ClientRequest::Write(it) if it.action.put_bytes() >= LONG_WRITE_BYTES)
        })
    }

    /// Returns the time since which a request has been waiting for the leader.
    pub fn oldest_question(&self) -> Option<Instant> {
        self.requests.values().filter(|it| it.timeout_at.is_some()).find_map(|it| it.asked_at)
    }

    /// Gives each request at least `time` from now, but at most `extension_max` more than it had at first.
    pub fn extend_deadlines(&mut self, time: Duration, extension_max: Duration) {
        let until = Instant::now() + time;
        for (timeout_at, id) in Vec::from_iter(self.timeouts.range(..(until, 0)).copied()) {
            let Some(pending) = self.requests.get_mut(&id) else { continue };
            let latest = until.min(pending.first_deadline + extension_max);
            let extension = latest.saturating_duration_since(pending.deadline);
            pending.deadline += extension;
            self.set_timeout(id, Some(timeout_at + extension));
        }
    }

    /// Records that the node has executed none of the requests that are not safe to send again.
    pub fn mark_unrepeatable_as_unsent(&mut self) {
        for pending in self.requests.values_mut().filter(|it| !it.request.is_repeatable()) {
            pending.times_sent = 0;
        }
    }

    pub fn insert(&mut self, id: u64, pending: PendingRequest) {
        self.timeouts.insert((pending.deadline, id));
        self.requests.insert(id, pending);
    }

    pub fn remove(&mut self, id: u64) -> Option<PendingRequest> {
        let pending = self.requests.remove(&id)?;
        if let Some(timeout_at) = pending.timeout_at {
            self.timeouts.remove(&(timeout_at, id));
        }
        Some(pending)
    }

    /// Changes the time at which a request times out. None removes the time limit.
    pub fn set_timeout(&mut self, id: u64, timeout_at: Option<Instant>) {
        let Some(pending) = self.requests.get_mut(&id) else { return };
        if let Some(previous) = std::mem::replace(&mut pending.timeout_at, timeout_at) {
            self.timeouts.remove(&(previous, id));
        }
        if let Some(timeout_at) = timeout_at {
            self.timeouts.insert((timeout_at, id));
        }
    }

    /// Makes a request time out exactly at its deadline.
    ///
    /// This removes the short grace period that a sent request gets for a late response.
    pub fn time_out_at_deadline(&mut self, id: u64) {
        if let Some(pending) = self.requests.get(&id) {
            self.set_timeout(id, Some(pending.deadline));
        }
    }

    /// Returns the time of the earliest timeout and the id of its request, or None if no request
    /// has a time limit.
    pub fn next_timeout(&self) -> Option<(Instant, u64)> {
        self.timeouts.first().copied()
    }
}

impl PendingRequest {
    pub const fn new(
        request: ClientRequest,
        deadline: Instant,
        response_sender: ResponseSender,
    ) -> Self {
        Self {
            request,
            deadline,
            first_deadline: deadline,
            asked_at: None,
            response_sender,
            times_sent: 0,
            refusals: 0,
            timeout_at: Some(deadline),
        }
    }

    /// Returns true if a node may have received the request.
    pub const fn was_sent(&self) -> bool {
        self.times_sent > 0
    }

    /// Returns true if this is a watch request that has received its first response.
    pub const fn is_running_watch(&self) -> bool {
        matches!(self.response_sender, ResponseSender::Watch { .. }) && self.timeout_at.is_none()
    }

    /// Ends the request, and passes its final response to the waiting caller.
    pub fn complete(self, response: ClientResponse) {
        // Sending only fails if the caller has gone away, so we can ignore the error.
        match self.response_sender {
            ResponseSender::Single(sender) => {
                let was_repeated = self.times_sent > 1;
                _ = sender.send(CompletedRequest::from_response(response, was_repeated));
            }
            ResponseSender::Watch { responses, .. } => _ = responses.send(response),
        }
    }
}
