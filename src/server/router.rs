//! Admits a request, reads its body, and passes it to the gRPC service or the JSON API.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{Method, Request, Response, Version};
use tonic::body::Body;

use super::budget::{Budget, Reservation};
use super::tokens::Callers;
use super::{grpc, json};
use crate::error::{Error, Result};
use crate::limits::{SERVER_REQUEST_BYTES_MAX, SERVER_REQUEST_MS_MAX};

/// Memory that a call needs besides its request and its response.
const CALL_BYTES: usize = 16 << 10;

/// Handler for all requests of a server.
pub(super) struct Router {
    callers: Callers,
    grpc: grpc::Services,
    /// Budget for health checks and reflection. They need no token, so they must neither use up the
    /// memory for other calls nor keep a connection open.
    public_budget: Arc<Budget>,
}

impl Router {
    pub fn new(callers: Callers, grpc: grpc::Services) -> Self {
        Self { callers, grpc, public_budget: Budget::new(Arc::default()) }
    }

    /// Responds to a request. `budget` is that of its connection.
    pub async fn respond(&self, request: Request<Incoming>, budget: Arc<Budget>) -> Response<Body> {
        let (is_grpc, is_head) = (is_grpc(&request), request.method() == Method::HEAD);
        let response = match is_grpc {
            true => {
                self.respond_to_grpc(request, budget).await.unwrap_or_else(grpc::error_response)
            }
            false => {
                // This future is large. Without the box, every gRPC call would copy it.
                let response = self.respond_to_json(request, budget).boxed().await;
                response.unwrap_or_else(|error| json::error_response(&error.into()))
            }
        };
        // hyper omits the body of a `HEAD` only in HTTP/1.
        if is_head { response.map(|_| Body::empty()) } else { response }
    }

    async fn respond_to_grpc(
        &self,
        request: Request<Incoming>,
        budget: Arc<Budget>,
    ) -> Result<Response<Body>> {
        if !grpc::is_for_stores(request.uri().path()) {
            let call = self.public_budget.reserve(CALL_BYTES)?;
            let response = self.grpc.respond_to_standard_service(request).await;
            let response = grpc::within_budget(response, Arc::clone(&self.public_budget));
            return Ok(keep_until_sent(call, response));
        }
        let caller = self.callers.find(request.headers())?;
        let call = budget.reserve(CALL_BYTES)?;
        let (request, _body) = read_body(request, &budget).await?;
        let response = self.grpc.respond(caller, request, &budget).await?;
        Ok(keep_until_sent(call, grpc::within_budget(response, budget)))
    }

    async fn respond_to_json(
        &self,
        request: Request<Incoming>,
        budget: Arc<Budget>,
    ) -> Result<Response<Body>> {
        if let Some(page) = json::documentation(request.uri().path()) {
            return Ok(page);
        }
        if matches!(self.callers, Callers::Anonymous(_)) && may_come_from_web_page(&request) {
            return Err(Error::permission_denied(
                "a server without tokens rejects requests of web pages; use localhost or an IP \
                 address as the host, and send no Origin",
            ));
        }
        let caller = self.callers.find(request.headers())?;
        let call = budget.reserve(CALL_BYTES)?;
        let (request, _body) = read_body(request, &budget).await?;
        Ok(keep_until_sent(call, json::respond(&caller, &request, &budget).await))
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

/// Returns an error response in the protocol of the request.
pub(super) fn reject(request: &Request<Incoming>, error: Error) -> Response<Body> {
    if is_grpc(request) { grpc::error_response(error) } else { json::error_response(&error.into()) }
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Returns true if a foreign web page may have made a browser send this request to loopback.
///
/// A browser names the page in `Origin`. If the page's own domain resolves to loopback (DNS
/// rebinding), the browser sends that domain as the host.
fn may_come_from_web_page(request: &Request<Incoming>) -> bool {
    let is_local = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    };
    let has_local_host = request.headers().get(HOST).is_none_or(|host| {
        Authority::try_from(host.as_bytes()).is_ok_and(|authority| is_local(authority.host()))
    });
    request.headers().contains_key(ORIGIN) || !has_local_host
}

/// Reads the whole body of a request, within the limits on its size and time.
async fn read_body(
    request: Request<Incoming>,
    budget: &Arc<Budget>,
) -> Result<(Request<Bytes>, Reservation)> {
    let (head, mut body) = request.into_parts();
    let mut reservation = budget.reserve(0)?;
    let reading = async {
        let mut bytes = BytesMut::new();
        loop {
            // The hint is the rest of `Content-Length`, so a large upload fails before it starts.
            let size = body.size_hint().lower().saturating_add(bytes.len() as u64);
            if size > SERVER_REQUEST_BYTES_MAX as u64 {
                return Err(too_large());
            }
            let Some(frame) = body.frame().await else { return Ok(bytes.freeze()) };
            let frame = frame.map_err(|error| Error::invalid(format!("broken body: {error}")))?;
            if let Some(data) = frame.data_ref() {
                reservation.grow(data.len())?;
                bytes.extend_from_slice(data);
            }
        }
    };
    let time_limit = Duration::from_millis(SERVER_REQUEST_MS_MAX);
    let bytes = tokio::time::timeout(time_limit, reading).await.map_err(|_| too_slow())??;
    Ok((Request::from_parts(head, bytes), reservation))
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
