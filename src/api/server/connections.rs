//! Accepts connections, and closes them when they are idle or the server stops.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;

use super::budget::{Budget, ServerBudget};
use super::caller::{Caller, GRACE_TIME, Shared};
use super::executor::{Calls, TURN_BYTES};
use super::router::{Peer, Router};
use super::tokens::Callers;
use super::{Origins, Reporter, StoreHandle, Stores, grpc};
use crate::adapters::fork::Marked;
use crate::core::policy::Actor;
use crate::core::types::error::{Error, ErrorKind};
use crate::core::types::limits::{
    CLIENT_REQUESTS_MAX, HANDSHAKE_MS_MAX, HTTP_HEAD_BYTES_MAX, SERVER_IDLE_MS_MAX,
};
use crate::network::node::spare_files;

/// Number of connections that the server accepts even if the process may open only few files.
const CONNECTIONS_MIN: usize = 64;
/// Number of connections over the limit that receive an error. Further ones are closed at once.
const REJECTIONS_MAX: usize = 16;
/// Time for which a connection over the limit stays open.
const REJECTION_TIME: Duration = Duration::from_millis(500);
/// Time in which a stopping server sends its last answers, after the [`GRACE_TIME`].
const FLUSH_TIME: Duration = Duration::from_millis(500);
/// Pause after the operating system could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Size of the unsent data of an HTTP/2 stream at which hyper stops polling the response.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Accepted connection.
struct Connection {
    router: Arc<Router>,
    peer: Arc<Peer>,
    stopped: watch::Receiver<()>,
}

/// Serves connections until the channel `stopped` closes, and then waits until they have ended.
pub(super) async fn serve(
    listener: Marked<TcpListener>,
    tls: watch::Receiver<Option<TlsAcceptor>>,
    router: Router,
    budget: Arc<ServerBudget>,
    mut stopped: watch::Receiver<()>,
) {
    let limit = spare_files().clamp(CONNECTIONS_MIN, budget.connections_max());
    let router = Arc::new(router);
    let (mut served, mut rejected) = (JoinSet::new(), JoinSet::new());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => break,
        };
        let Ok((stream, address)) = accepted else {
            // For example, the process has too many open files.
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while served.try_join_next().is_some() || rejected.try_join_next().is_some() {}

        let peer = Arc::new(Peer {
            address,
            budget: Budget::new(Arc::clone(&budget)),
            rejection: (served.len() >= limit).then(|| too_many_connections(limit)),
        });
        let connection = Connection { router: Arc::clone(&router), peer, stopped: stopped.clone() };
        if connection.peer.rejection.is_none() {
            served.spawn(connection.run(stream, tls.borrow().clone()));
        } else if rejected.len() < REJECTIONS_MAX {
            rejected.spawn(timeout(REJECTION_TIME, connection.run(stream, tls.borrow().clone())));
        }
    }
    drop(listener);
    let all_ended = async { while served.join_next().await.is_some() {} };
    _ = timeout(GRACE_TIME + FLUSH_TIME, all_ended).await;
    served.shutdown().await;
}

/// Serves one store on one connection, without a socket or tokens. For the fuzz target `http`.
pub async fn serve_stream(store: StoreHandle, stream: DuplexStream) -> Result<(), Error> {
    let (stores, (_running, stopped)) = (Stores::One(store), watch::channel(()));
    let budget = ServerBudget::for_memory(None);
    let shared =
        Arc::new(Shared::new(None, budget.watches_max(), Arc::default(), stopped.clone())?);
    let caller = Arc::new(Caller::new(&stores, Actor::anonymous(), shared));
    let (_, callers) = watch::channel(Callers::Anonymous(caller));
    let (services, _) = grpc::Services::new(stores).await;
    let reporter = Reporter::new(String::new(), Arc::default());
    let router = Arc::new(Router::new(callers, Origins(Vec::new()), services, reporter, None));
    let address = ([127, 0, 0, 1], 0).into();
    let peer = Arc::new(Peer { address, budget: Budget::new(budget), rejection: None });
    Connection { router, peer, stopped }.serve_requests(stream).await;
    Ok(())
}

impl Connection {
    async fn run(self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        let _counted = self.router.reporter.metrics.connections.hold();
        // Without this option, a response can wait for the acknowledgement of the previous one.
        _ = stream.set_nodelay(true);
        let Some(tls) = tls else { return self.serve_requests(stream).await };
        match timeout(Duration::from_millis(HANDSHAKE_MS_MAX), tls.accept(stream)).await {
            Ok(Ok(encrypted)) => self.serve_requests(encrypted).await,
            Ok(Err(error)) => self.router.reporter.failed_handshake(self.peer.address, &error),
            Err(_timed_out) => {}
        }
    }

    async fn serve_requests(self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let Self { router, peer, mut stopped } = self;
        let service = service_fn(|request| {
            let (router, peer) = (Arc::clone(&router), Arc::clone(&peer));
            // hyper and tokio move the future several times, which is cheaper with a box.
            Box::pin(async move { Ok::<_, Infallible>(router.respond(request, &peer).await) })
        });

        let (mut calls, executor) = Calls::new();
        let mut builder = auto::Builder::new(executor);
        builder.http1().max_buf_size(HTTP_HEAD_BYTES_MAX);
        builder
            .http2()
            .auto_date_header(false)
            .max_header_list_size(HTTP_HEAD_BYTES_MAX as u32)
            .max_concurrent_streams(CLIENT_REQUESTS_MAX as u32)
            // h2 ends a connection that has more canceled calls waiting to start. One turn can't
            // bring that many, because each takes several bytes.
            .max_pending_accept_reset_streams(TURN_BYTES)
            .max_send_buf_size(SEND_BUFFER_BYTES);
        let stream = TokioIo::new(calls.read_in_turns(stream));
        let mut connection = pin!(builder.serve_connection(stream, service));

        tokio::select! {
            () = calls.run(&mut connection) => return,
            _ = stopped.changed() => {}
            () = wait_until_idle(&peer.budget, Duration::from_millis(SERVER_IDLE_MS_MAX)) => {}
        }
        // GOAWAY names the last call that started, so the client repeats only those that did not.
        connection.as_mut().graceful_shutdown();
        let last_calls_end = async {
            sleep(GRACE_TIME).await;
            wait_until_idle(&peer.budget, GRACE_TIME).await;
        };
        tokio::select! {
            () = calls.run(connection) => {}
            () = last_calls_end => {}
        }
    }
}

/// Waits until, for some time, no store has executed a call and the client has read no response.
async fn wait_until_idle(budget: &Budget, time: Duration) {
    loop {
        let last_activity = budget.last_activity();
        sleep_until(last_activity + time).await;
        if budget.last_activity() == last_activity {
            return;
        }
    }
}

fn too_many_connections(limit: usize) -> Error {
    let message = format!("the server has {limit} connections; close idle ones, or share one");
    Error::new(ErrorKind::RateLimited, message).with_detail("limit", limit)
}
