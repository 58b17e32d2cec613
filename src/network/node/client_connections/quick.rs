//! Serves writes, and reads of one key, without a task for each.
//!
//! Such a request only waits for the Raft node. The connection passes all that have arrived to the
//! driver, and all responses return on one channel. So requests that arrive together stay together:
//! in one append, one sync and one write to the socket.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;

use super::responses::ResponseQueue;
use super::{RequestPermits, at_version, execute_read, execute_read_with_log_position};
use crate::core::raft::{Failure, Request, Success};
use crate::network::node::driver_inbox::{
    Input, PendingRequest, ResponseSender, TaggedResult, Ticket,
};
use crate::network::node::handle::{NodeHandle, to_applied_write};
use crate::network::node::metrics::RequestTimer;
use crate::network::protocol::{ClientRequest, ClientResponse, Read, rejection_for};

/// Requests of one connection that wait for the Raft node.
pub(super) struct QuickRequests<'a> {
    node: &'a NodeHandle,
    results: mpsc::UnboundedSender<TaggedResult>,
    waiting: Mutex<BTreeMap<u64, Waiting<'a>>>,
}

struct Waiting<'a> {
    ticket: Ticket,
    kind: Kind,
    timer: RequestTimer<'a>,
    permits: RequestPermits,
}

enum Kind {
    Write { snapshots_before: u64 },
    Read(Read),
    ReadWithPosition(Read),
}

/// Returns true for a valid write, and for a read that takes no time.
pub(super) fn is_quick(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Write(command) => rejection_for(command).is_none(),
        ClientRequest::Read(read) | ClientRequest::ReadWithPosition(read) => {
            !matches!(read, Read::Page(..))
        }
        _ => false,
    }
}

impl<'a> QuickRequests<'a> {
    pub fn new(node: &'a NodeHandle) -> (Self, mpsc::UnboundedReceiver<TaggedResult>) {
        let (results, receiver) = mpsc::unbounded_channel();
        (Self { node, results, waiting: Mutex::default() }, receiver)
    }

    pub fn contains(&self, id: u64) -> bool {
        self.waiting().contains_key(&id)
    }

    pub fn cancel(&self, id: u64) {
        self.waiting().remove(&id);
    }

    /// Registers a quick request, and returns it as an input if it needs the driver.
    pub fn start(
        &self,
        ticket: Ticket,
        request: ClientRequest,
        deadline_ms: u64,
        permits: RequestPermits,
    ) -> Option<Input> {
        let (request, kind) = match request {
            ClientRequest::Write(command) => {
                let snapshots_before = self.node.installed_snapshots();
                (Request::Write(command), Kind::Write { snapshots_before })
            }
            ClientRequest::Read(read) => (Request::Read, Kind::Read(read)),
            ClientRequest::ReadWithPosition(read) => (Request::Read, Kind::ReadWithPosition(read)),
            other => unreachable!("not a quick request: {other:?}"),
        };
        let timer = self.node.metrics.start_request(&request);
        self.waiting().insert(ticket.id, Waiting { ticket, kind, timer, permits });
        let mut response_sender = ResponseSender::to_connection(ticket, self.results.clone());
        if let Some(success) = self.node.confirm_directly(&request) {
            response_sender.send(Ok(success));
            return None;
        }
        Some(Input::Request(PendingRequest { request, deadline_ms, response_sender }))
    }

    /// Turns the results of the Raft node into responses, until the connection ends.
    pub async fn respond(
        &self,
        mut results: mpsc::UnboundedReceiver<TaggedResult>,
        responses: ResponseQueue,
    ) {
        let mut batch = Vec::new();
        while results.recv_many(&mut batch, usize::MAX).await > 0 {
            for (ticket, result) in std::mem::take(&mut batch) {
                let is_same = |_: &u64, it: &mut Waiting<'_>| it.ticket == ticket;
                let waiting = self.waiting().extract_if(ticket.id..=ticket.id, is_same).next();
                let Some((id, Waiting { kind, timer, permits, .. })) = waiting else { continue };
                timer.stop(&result);
                let response = result.and_then(|success| self.to_response(kind, success));
                _ = responses.send(id, response.unwrap_or_else(ClientResponse::Failed)).await;
                // A goodbye waits for the permits, and must not overtake the response.
                drop(permits);
            }
        }
    }

    fn to_response(&self, kind: Kind, success: Success) -> Result<ClientResponse, Failure> {
        match kind {
            Kind::Write { snapshots_before } => Ok(ClientResponse::Applied {
                applied: to_applied_write(success),
                was_repeated: self.node.installed_snapshots() != snapshots_before,
            }),
            Kind::Read(read) => {
                self.node.with_state(|it| at_version(&it.machine, execute_read(&it.machine, read)))
            }
            Kind::ReadWithPosition(read) => self
                .node
                .with_state(|it| at_version(&it.machine, execute_read_with_log_position(it, read))),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, Waiting<'a>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
