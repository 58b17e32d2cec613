//! Lets a thread that waits anyway read from a local node by itself, which saves two changes of thread.
//!
//! The thread uses a second, blocking connection, which the node serves like any other. After any
//! trouble it drops that connection, and the read takes the usual way, with its retries and deadlines.
//!
//! Invariants:
//! 1. The connection has at most one request, so each response belongs to the read that waits.
//! 2. It exists only beside a connection of the client's tasks. They notice a node's goodbye, for
//!    which nobody listens here.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::ClientOptions;
use crate::adapters::transport::local::{self, BlockingConnection};
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, LAG_ID, NodeFrame, Read, ReplicaRequest,
};

/// Longest wait for the node, during which a thread can't be interrupted.
const PATIENCE: Duration = Duration::from_millis(40);
/// Number of reads on the usual way before each handshake, which costs about as much.
const READS_BEFORE_CONNECTING: u32 = 16;
const REQUEST_ID: u64 = 1;

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, whose first request may block the thread briefly. Further ones can then run concurrently.
#[cfg(feature = "blocking")]
pub(crate) fn with_one_blocking_read<T>(work: impl FnOnce() -> T) -> T {
    MAY_BLOCK.set(true);
    let output = work();
    MAY_BLOCK.set(false);
    output
}

#[derive(Clone, Default)]
pub struct DirectReader(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Number of the client's tasks that are connected.
    escorts: usize,
    format: u8,
    usual_reads: u32,
    /// The connection, and the lag that the node has announced on it.
    line: Option<(BlockingConnection, i64)>,
}

/// Stands for the connection of a task.
pub struct Escort(DirectReader);

impl DirectReader {
    pub fn escort(&self, format: u8) -> Escort {
        let mut state = self.state();
        (state.escorts, state.format) = (state.escorts + 1, format);
        Escort(self.clone())
    }

    /// Returns None if the request has to take the usual way.
    pub fn read(
        &self,
        options: &ClientOptions,
        request: &ClientRequest,
        lag_ms: &AtomicI64,
    ) -> Option<ClientResponse> {
        let is_quick = matches!(
            request,
            ClientRequest::Read(Read::Record(_) | Read::Has(_))
                | ClientRequest::Replica(_, ReplicaRequest::Get(_) | ReplicaRequest::Has(_))
        );
        if !MAY_BLOCK.replace(false) || !is_quick {
            return None;
        }
        let mut state = self.0.try_lock().ok().filter(|state| state.escorts > 0)?;
        if state.line.is_none() {
            state.usual_reads = (state.usual_reads + 1) % READS_BEFORE_CONNECTING;
            let ([address], 0) = (&options.addresses[..], state.usual_reads) else { return None };
            let (socket, greeting) = (local::socket_of(address)?, options.greeting());
            let connecting = local::connect_blocking(&socket, state.format, &greeting, PATIENCE);
            state.line = Some((at_once(connecting)?, 0));
        }
        let (connection, announced_lag_ms) = state.line.as_mut()?;
        let response = at_once(exchange(connection, announced_lag_ms, request.clone()));
        match &response {
            Some(it) if it.may_have_deadlines() => {
                lag_ms.store(*announced_lag_ms, Ordering::Relaxed)
            }
            Some(_) => {}
            None => state.line = None,
        }
        response
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Escort {
    fn drop(&mut self) {
        let mut state = self.0.state();
        (state.escorts, state.line) = (state.escorts - 1, None);
    }
}

async fn exchange(
    connection: &mut BlockingConnection,
    lag_ms: &mut i64,
    request: ClientRequest,
) -> Option<ClientResponse> {
    let timeout_ms = PATIENCE.as_millis() as u64;
    connection
        .sender
        .push(&ClientFrame::Request { id: REQUEST_ID, timeout_ms, request }.encode())
        .ok()?;
    connection.sender.flush().await.ok()?;
    loop {
        let frame = NodeFrame::decode(connection.receiver.receive().await.ok()??).ok()?;
        let NodeFrame::Response { id, response } = frame else { continue };
        match (id, response) {
            (_, ClientResponse::Failed(_) | ClientResponse::Error(_)) => return None,
            (LAG_ID, ClientResponse::Changed(ms)) => *lag_ms = ms.cast_signed(),
            (REQUEST_ID, response) => return Some(response),
            _ => {}
        }
    }
}

/// Runs a future on a blocking connection, which is pending only if the node is late.
fn at_once<T>(future: impl Future<Output = Option<T>>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => None,
    }
}
