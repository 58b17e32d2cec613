//! Admits a request, reads its body, and passes it to the gRPC service or the JSON API.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, Version};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::budget::{Budget, Reservation, ServerBudget};
use super::caller::Caller;
use super::cors::{self, Origins};
use super::report::Reporter;
use super::tokens::{Callers, bearer_token};
use super::{grpc, json};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{
    SERVER_REQUEST_BYTES_MAX, SERVER_REQUEST_MS_MAX, VALUE_BYTES_MAX,
};
use crate::core::types::value::encoding;

/// Memory that a call needs besides its request and its response.
const CALL_BYTES: usize = 16 << 10;

/// Handler for all requests of a server.
pub(super) struct Router {
    callers: watch::Receiver<Callers>,
    origins: Origins,
    grpc: grpc::Services,
    pub reporter: Arc<Reporter>,
    /// Budget for health checks, reflection and rejected uploads. They need no token, so they must
    /// neither use up the memory for other calls nor keep a connection open.
    public_budget: Arc<Budget>,
}

/// The other end of a connection.
pub(super) struct Peer {
    pub address: SocketAddr,
    pub budget: Arc<Budget>,
    /// Error for all calls, if the server had too many connections when this one arrived.
    pub rejection: Option<Error>,
}

impl Router {
    pub fn new(
        callers: watch::Receiver<Callers>,
        origins: Origins,
        grpc: grpc::Services,
        reporter: Arc<Reporter>,
        memory_bytes: Option<u64>,
    ) -> Self {
        let public_budget = Budget::new(ServerBudget::for_memory(memory_bytes));
        Self { callers, origins, grpc, reporter, public_budget }
    }

    pub async fn respond(&self, request: Request<Incoming>, peer: &Peer) -> Response<Body> {
        let call = self.reporter.start(&request, peer.address);
        let is_head = request.method() == Method::HEAD;
        let response = if grpc::is_call(&request) {
            let response = self.respond_to_grpc(request, peer).await;
            grpc::name_accepted_encodings(response.unwrap_or_else(grpc::error_response))
        } else {
            let errors = json::ErrorFormat::of(&request);
            let origin = self.origins.find(request.headers());
            let deadline = upload_deadline();
            let (head, mut body) = request.into_parts();
            let is_http1 = head.version < Version::HTTP_2;
            let request = Request::from_parts(head, &mut body);
            // This future is large. Without the box, every gRPC call would copy it.
            let result = self.respond_to_json(request, peer, deadline).boxed().await;
            let has_unread_body = result.is_err() && !body.is_end_stream();
            let mut response = result.unwrap_or_else(|error| errors.response(error));
            if has_unread_body {
                self.discard(body, deadline);
                if is_http1 {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
            }
            self.origins.add_headers(origin, response.headers_mut());
            response
        };
        // hyper omits the body of a `HEAD` only in HTTP/1.
        call.finish(if is_head { response.map(|_| Body::empty()) } else { response })
    }

    async fn respond_to_grpc(
        &self,
        request: Request<Incoming>,
        peer: &Peer,
    ) -> Result<Response<Body>> {
        peer.rejection.clone().map_or(Ok(()), Err)?;
        if !grpc::is_for_stores(request.uri().path()) {
            let budget = &self.public_budget;
            let call = budget.reserve(CALL_BYTES)?;
            let response = self.grpc.respond_to_standard_service(request, budget).await?;
            return Ok(keep_until_sent(call, grpc::within_budget(response, Arc::clone(budget))));
        }
        let (caller, budget) = (self.find_caller(request.headers(), peer)?, &peer.budget);
        let call = budget.reserve(CALL_BYTES)?;
        let (head, mut body) = request.into_parts();
        let request = Request::from_parts(head, &mut body);
        let request = read_body(request, budget, upload_deadline()).await?;
        let _execution = budget.start_execution();
        let response = self.grpc.respond(&caller, request, budget).await?;
        Ok(keep_until_sent(call, response))
    }

    async fn respond_to_json(
        &self,
        request: Request<&mut Incoming>,
        peer: &Peer,
        deadline: Instant,
    ) -> Result<Response<Body>> {
        // A page can read an error only after its preflight has succeeded.
        if cors::is_preflight(&request) {
            return self.origins.respond_to_preflight(&request);
        }
        peer.rejection.clone().map_or(Ok(()), Err)?;
        if let Some(page) = json::documentation(&request) {
            return Ok(page);
        }
        if matches!(*self.callers.borrow(), Callers::Anonymous(_)) {
            self.origins.reject_foreign_page(request.headers())?;
        }
        let (caller, budget) = (self.find_caller(request.headers(), peer)?, &peer.budget);
        let call = budget.reserve(CALL_BYTES)?;
        let request = read_body(request, budget, deadline).await?;
        let _execution = budget.start_execution();
        Ok(keep_until_sent(call, json::respond(&caller, &request, budget).await))
    }

    /// Reads the rest of a rejected upload in the background.
    ///
    /// Many clients read the answer only after they have sent the body. If the connection or the
    /// stream ended before, they would report that instead of the error.
    fn discard(&self, mut body: Incoming, deadline: Instant) {
        let Ok(call) = self.public_budget.reserve(CALL_BYTES) else { return };
        tokio::spawn(timeout_at(deadline, async move {
            while let Some(Ok(_)) = body.frame().await {}
            drop(call);
        }));
    }

    fn find_caller(&self, headers: &HeaderMap, peer: &Peer) -> Result<Arc<Caller>> {
        let report =
            |_: &_| self.reporter.rejected_token(peer.address, bearer_token(headers).is_none());
        self.callers.borrow().find(headers).inspect_err(report)
    }
}

/// Moves the reservation of a call into the body of its response, which for a watch lasts long.
fn keep_until_sent(call: Reservation, response: Response<Body>) -> Response<Body> {
    // The closure changes no error. It keeps the reservation until the body is dropped.
    let own_call = move |error| {
        let _call = &call;
        error
    };
    response.map(|body| Body::new(body.map_err(own_call)))
}

/// Returns the time by which the body of a request that arrives now has to be complete.
fn upload_deadline() -> Instant {
    Instant::now() + Duration::from_millis(SERVER_REQUEST_MS_MAX)
}

/// Reads the whole body of a request, within the limits on its size and time.
async fn read_body(
    request: Request<&mut Incoming>,
    budget: &Arc<Budget>,
    deadline: Instant,
) -> Result<Request<Bytes>> {
    let is_one_string = json::is_put_of_bytes(&request);
    let (head, body) = request.into_parts();
    let reading = async {
        let mut buffer = Ok(budget.buffer());
        let mut received = 0;
        loop {
            // The hint is the rest of `Content-Length`, so a large upload fails before it starts.
            let size = body.size_hint().lower().saturating_add(received as u64);
            if size > SERVER_REQUEST_BYTES_MAX as u64 {
                return Err(too_large());
            }
            // A string over the limit needs no memory, and its sender must not hear that a retry can help.
            if is_one_string && size > VALUE_BYTES_MAX as u64 {
                buffer = Err(encoding::too_large(size as usize));
            }
            // An upload takes all its memory at once. Otherwise many could each get a part, and all fail.
            buffer = buffer.and_then(|mut buffer| {
                buffer.make_room(size as usize - received)?;
                Ok(buffer)
            });

            // A body that gets no memory is read to its end too, so that its connection stays open.
            let Some(frame) = body.frame().await else { return Ok(buffer?.finish()) };
            let frame = frame.map_err(|error| Error::invalid(format!("broken body: {error}")))?;
            if let Some(data) = frame.data_ref() {
                received += data.len();
                buffer = buffer.and_then(|mut buffer| {
                    buffer.append(data)?;
                    Ok(buffer)
                });
            }
        }
    };
    let bytes = timeout_at(deadline, reading).await.map_err(|_| too_slow())??;
    Ok(Request::from_parts(head, bytes))
}

fn too_large() -> Error {
    Error::invalid(format!("the request has more than {SERVER_REQUEST_BYTES_MAX} bytes"))
        .with_detail("reason", "too_large")
        .with_detail("limit", SERVER_REQUEST_BYTES_MAX)
}

fn too_slow() -> Error {
    Error::timeout(format!("the request did not arrive within {SERVER_REQUEST_MS_MAX} ms"))
        .with_detail("reason", "too_slow")
        .with_detail("limit", SERVER_REQUEST_MS_MAX as i64)
}
