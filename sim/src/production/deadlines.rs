//! Checks that everything that a client starts ends in time, and that nothing times out too early.
//!
//! A *request* runs in the process of a node and ends with the process. A *call* is an operation of
//! a remote client, which runs in a process of its own and connects to nodes over the network.

use std::collections::BTreeMap;
use std::time::Duration;

use plimsoll::raft::RequestId;

use super::hosts::Host;
use super::runtime::{now, now_us};
use crate::names::NodeName;
use crate::promises::{ANSWERED_IN_TIME, Violation, check_timeout_is_not_early, is_overdue};
use crate::report::text::numbers_after;
use crate::trace::Seconds;

/// Start times and timeouts of all unfinished operations in the simulation.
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
    Request(RequestId),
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

impl Deadlines {
    /// Checks that no request to a running node is overdue, and no call.
    pub fn check_none_is_overdue(&self, hosts: &[Host]) -> Result<(), Violation> {
        for (RequestId(id), request) in &self.requests {
            // A paused node cannot respond, so skip it, and later count from the end of its pause.
            let host = &hosts[usize::from(request.node)];
            if host.is_paused {
                continue;
            }
            let waiting_since_us = request.started_us.max(host.last_resumed_at_us);
            let waited = now().saturating_sub(Duration::from_micros(waiting_since_us));
            if is_overdue(waited, request.timeout) {
                let violation = ANSWERED_IN_TIME.broken(format!(
                    "{} received request {id} at {} and has not responded; the timeout was {:?}",
                    NodeName(request.node),
                    Seconds(request.started_us),
                    request.timeout
                ));
                return Err(violation.last_event_of(request.node));
            }
        }
        for PendingCall { description, started, timeout } in self.calls.values() {
            let elapsed = now() - *started;
            if is_overdue(elapsed, *timeout) {
                let details =
                    format!("{description} has lasted {elapsed:?}; the timeout was {timeout:?}");
                return Err(with_last_event_of_client(ANSWERED_IN_TIME.broken(details)));
            }
        }
        Ok(())
    }

    /// Describes the request or call that has been pending for the longest time.
    pub fn describe_oldest(&self) -> Option<String> {
        let requests = self.requests.iter().map(|(RequestId(id), request)| {
            (request.started_us, format!("request {id} to {}", NodeName(request.node)))
        });
        let calls = self
            .calls
            .values()
            .map(|call| (call.started.as_micros() as u64, call.description.clone()));
        let (started_us, description) = requests.chain(calls).min()?;
        Some(format!("{description}, begun at {}", Seconds(started_us)))
    }

    /// Starts tracking the deadline of a remote client's call.
    pub fn add_call(&mut self, description: String, timeout: Duration) -> DeadlineId {
        self.last_call_id += 1;
        let id = self.last_call_id;
        self.calls.insert(id, PendingCall { description, started: now(), timeout });
        DeadlineId::Call(id)
    }

    /// Stops tracking an operation. Returns an error if it has timed out before its deadline.
    pub fn remove(&mut self, id: DeadlineId, has_timed_out: bool) -> Result<(), Violation> {
        match id {
            DeadlineId::Request(id) => {
                let request = self.requests.remove(&id).filter(|_| has_timed_out);
                let Some(request) = request else { return Ok(()) };
                let description = format!("request {} to {}", id.0, NodeName(request.node));
                let waited = now() - Duration::from_micros(request.started_us);
                check_timeout_is_not_early(&description, waited, request.timeout)
            }
            DeadlineId::Call(id) => {
                let call = self.calls.remove(&id).filter(|_| has_timed_out);
                let Some(call) = call else { return Ok(()) };
                check_timeout_is_not_early(&call.description, now() - call.started, call.timeout)
            }
        }
    }

    /// Starts tracking the deadline of a request that a node receives now.
    pub fn add_request(&mut self, id: RequestId, node: u8, timeout: Duration) {
        self.requests.insert(id, PendingRequest { node, started_us: now_us(), timeout });
    }

    /// Stops tracking all requests to a node. Call this when the node's process ends.
    pub fn remove_requests_to(&mut self, node: u8) {
        self.requests.retain(|_, request| request.node != node);
    }
}

/// Adds the last event of the client whose call a violation describes.
pub(super) fn with_last_event_of_client(violation: Violation) -> Violation {
    // The two kinds of clients are numbered separately.
    let mut kinds = ["replica client", "client"].into_iter();
    let client =
        kinds.find_map(|kind| Some((kind, *numbers_after(&violation.details, kind).first()?)));
    match client {
        Some((kind, number)) => violation.last_event_about(format_args!("{kind} {number}")),
        None => violation,
    }
}
