//! Checks that everything that a client starts ends in time, and that nothing times out too early.
//!
//! A *request* runs in the process of a node and ends with the process. A *call* is an operation of
//! a remote client, which runs in a process of its own and connects to nodes over the network.

use std::collections::BTreeMap;
use std::time::Duration;

use plimsoll::raft::RequestId;

use super::state::{RunState, now, now_us};
use crate::names::NodeName;
use crate::promises::{ANSWERED_IN_TIME, Violation, check_timeout_is_not_early, is_overdue};
use crate::trace::Seconds;

/// Start times and timeouts of all unfinished operations in the simulation.
///
/// A *request* runs inside a node's process. A *call* runs in a remote client's process.
#[derive(Default)]
pub(super) struct Deadlines {
    requests: BTreeMap<RequestId, PendingRequest>,
    /// Pending calls of remote clients, by id.
    calls: BTreeMap<u64, PendingCall>,
    /// Id of the latest call. Ids count up from 1.
    last_call_id: u64,
}

/// Id of an operation whose deadline the simulator tracks.
#[derive(Clone, Copy)]
pub(super) enum DeadlineId {
    /// A request that runs inside a node's process.
    Request(RequestId),
    /// A call that runs in a remote client's process.
    Call(u64),
}

/// Request that a node has received but not yet answered.
#[derive(Clone, Copy)]
struct PendingRequest {
    node: u8,
    /// Simulated time at which the request started, in microseconds.
    started_us: u64,
    timeout: Duration,
}

/// Unfinished call of a client that connects over the simulated network.
struct PendingCall {
    /// Text that names the client and its call in a failure report.
    description: String,
    /// Simulated time at which the call started.
    started: Duration,
    timeout: Duration,
}

impl RunState {
    /// Returns an error if a response is overdue, or if an invariant violation has been recorded.
    pub fn check_violations(&mut self) -> Result<(), Violation> {
        self.check_requests()?;
        self.check_calls()?;
        match self.violation.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        }
    }

    /// Checks that no request to a running node is overdue.
    fn check_requests(&self) -> Result<(), Violation> {
        for (RequestId(id), request) in &self.deadlines.requests {
            // A paused node cannot respond, so skip it, and later count from the end of its pause.
            let host = self.host(request.node);
            if host.is_paused {
                continue;
            }
            let waiting_since_us = request.started_us.max(host.last_resumed_at_us);
            let waited = now().saturating_sub(Duration::from_micros(waiting_since_us));
            if is_overdue(waited, request.timeout) {
                return Err(ANSWERED_IN_TIME.broken(format!(
                    "{} received request {id} at {} and has not responded; the timeout was {:?}",
                    NodeName(request.node),
                    Seconds(request.started_us),
                    request.timeout
                )));
            }
        }
        Ok(())
    }

    /// Checks that no call of a remote client is overdue.
    fn check_calls(&self) -> Result<(), Violation> {
        for PendingCall { description, started, timeout } in self.deadlines.calls.values() {
            let elapsed = now() - *started;
            if is_overdue(elapsed, *timeout) {
                let details =
                    format!("{description} has lasted {elapsed:?}; the timeout was {timeout:?}");
                return Err(ANSWERED_IN_TIME.broken(details));
            }
        }
        Ok(())
    }

    /// Starts tracking the deadline of a remote client's call.
    pub fn track_call_deadline(&mut self, description: String, timeout: Duration) -> DeadlineId {
        self.deadlines.last_call_id += 1;
        let id = self.deadlines.last_call_id;
        self.deadlines.calls.insert(id, PendingCall { description, started: now(), timeout });
        DeadlineId::Call(id)
    }

    /// Stops tracking a remote client's call. If the call has timed out, checks that its deadline
    /// had really passed.
    fn untrack_call_deadline(&mut self, id: u64, has_timed_out: bool) {
        let Some(call) = self.deadlines.calls.remove(&id) else { return };
        if has_timed_out {
            let waited = now() - call.started;
            let result = check_timeout_is_not_early(&call.description, waited, call.timeout);
            self.record_any_violation(result);
        }
    }

    /// Starts tracking the deadline of a request to a node.
    pub fn track_request_deadline(&mut self, node: u8, timeout: Duration) -> DeadlineId {
        let id = self.next_request_id();
        self.deadlines.add_request(id, node, timeout);
        DeadlineId::Request(id)
    }

    /// Stops tracking a finished operation. If the operation has timed out, checks that its
    /// deadline had really passed.
    pub fn untrack_and_check_deadline(&mut self, id: DeadlineId, has_timed_out: bool) {
        match id {
            DeadlineId::Request(id) => self.untrack_request_deadline(id, has_timed_out),
            DeadlineId::Call(id) => self.untrack_call_deadline(id, has_timed_out),
        }
    }

    /// Stops tracking a request to a node. If the request has timed out, checks that its deadline
    /// had really passed.
    pub fn untrack_request_deadline(&mut self, id: RequestId, has_timed_out: bool) {
        let Some(request) = self.deadlines.requests.remove(&id) else { return };
        if has_timed_out {
            let description = format!("request {} to {}", id.0, NodeName(request.node));
            let waited = now() - Duration::from_micros(request.started_us);
            let result = check_timeout_is_not_early(&description, waited, request.timeout);
            self.record_any_violation(result);
        }
    }
}

impl Deadlines {
    /// Starts tracking the deadline of a request that a node receives now.
    pub fn add_request(&mut self, id: RequestId, node: u8, timeout: Duration) {
        self.requests.insert(id, PendingRequest { node, started_us: now_us(), timeout });
    }

    /// Stops tracking all requests to a node. Call this when the node's process ends.
    pub fn remove_requests_to(&mut self, node: u8) {
        self.requests.retain(|_, request| request.node != node);
    }
}
