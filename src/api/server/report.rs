//! Reports what the server does, in the metrics of its node and in the log.
//!
//! No text of a request is reported: a path or an error message can contain a key, and a header a
//! token. Clients cause the warnings, so each kind of warning has a limited rate.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Frame;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use tokio::time::Instant;
use tonic::{Code, body::Body};

use super::grpc;
use crate::core::types::limits::SERVER_WARNING_PAUSE_MS;
use crate::network::node::{CallLabels, ServerMetrics};

/// Names of the status codes of gRPC, by their number.
const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Metrics and log of one server.
pub(super) struct Reporter {
    /// Name of the node; empty without a cluster.
    pub node: String,
    pub metrics: Arc<ServerMetrics>,
    failed_calls: Warnings,
    rejected_tokens: Warnings,
    failed_handshakes: Warnings,
}

/// Time of the last warning of one kind, and the number of those that were skipped since.
#[derive(Default)]
struct Warnings(Mutex<(Option<Instant>, u64)>);

/// Running call. It is reported when this value is dropped.
pub(super) struct Call {
    reporter: Arc<Reporter>,
    labels: CallLabels,
    from: SocketAddr,
    start: Instant,
    /// Time until the response started. The rest of a watch says nothing about the server's speed.
    time: Option<Duration>,
    status: CallStatus,
}

#[derive(Clone, Copy)]
enum CallStatus {
    Grpc(Code),
    Http(StatusCode),
}

impl Reporter {
    pub fn new(node: String, metrics: Arc<ServerMetrics>) -> Arc<Self> {
        let [failed_calls, rejected_tokens, failed_handshakes] = Default::default();
        Arc::new(Self { node, metrics, failed_calls, rejected_tokens, failed_handshakes })
    }

    /// Starts to measure a call. It counts as canceled until it has a status.
    pub fn start<B>(self: &Arc<Self>, request: &Request<B>, from: SocketAddr) -> Call {
        let path = request.uri().path();
        let labels = match grpc::is_call(request) {
            true => CallLabels { api: "grpc", method: grpc_method(path) },
            false => CallLabels { api: "http", method: http_method(request.method(), path) },
        };
        let (start, status) = (Instant::now(), CallStatus::Grpc(Code::Cancelled));
        Call { reporter: Arc::clone(self), labels, from, start, time: None, status }
    }

    pub fn rejected_token(&self, from: SocketAddr, is_missing: bool) {
        let (reason, counter) = match is_missing {
            true => ("missing", &self.metrics.missing_tokens),
            false => ("unknown", &self.metrics.unknown_tokens),
        };
        counter.add(1);
        if let Some(skipped) = self.rejected_tokens.admit() {
            let node = &self.node;
            tracing::warn!(target: "plimsoll::server", node, %from, reason, skipped, "has rejected a token");
        }
    }

    pub fn failed_handshake(&self, from: SocketAddr, why: &std::io::Error) {
        // A probe that only opens and closes a connection causes no error of TLS itself.
        let is_from_tls = why.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
        if is_from_tls && let Some(skipped) = self.failed_handshakes.admit() {
            let node = &self.node;
            tracing::warn!(target: "plimsoll::server", node, %from, %why, skipped, "a TLS handshake has failed");
        }
    }
}

impl Warnings {
    /// Returns the number of warnings that were skipped, or None if this one must be skipped too.
    fn admit(&self) -> Option<u64> {
        let (last, skipped) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|last| last.elapsed() < Duration::from_millis(SERVER_WARNING_PAUSE_MS))
        {
            *skipped += 1;
            return None;
        }
        *last = Some(Instant::now());
        Some(std::mem::take(skipped))
    }
}

impl Call {
    /// Reports the call once its response has a status. In gRPC, that can follow the messages.
    pub fn finish(mut self, response: Response<Body>) -> Response<Body> {
        self.time = Some(self.start.elapsed());
        if self.labels.api == "http" {
            self.status = CallStatus::Http(response.status());
            return response;
        }
        if self.read_grpc_status(response.headers()) {
            return response;
        }
        let read_trailers = move |frame: Frame<_>| {
            if let Some(trailers) = frame.trailers_ref() {
                self.read_grpc_status(trailers);
            }
            frame
        };
        response.map(|body| Body::new(body.map_frame(read_trailers)))
    }

    /// Takes the status from headers or trailers. Returns false if they have none.
    fn read_grpc_status(&mut self, headers: &HeaderMap) -> bool {
        let Some(code) = headers.get(tonic::Status::GRPC_STATUS) else { return false };
        self.status = CallStatus::Grpc(Code::from_bytes(code.as_bytes()));
        true
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        use Code::{DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unknown};
        // Other errors, such as an absent key or a failed condition, are answers to the client.
        let (result, has_server_failed) = match &self.status {
            CallStatus::Grpc(code) => (
                GRPC_CODES[*code as usize],
                [DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unknown]
                    .contains(code),
            ),
            CallStatus::Http(code) => {
                (code.as_str(), code.is_server_error() || *code == StatusCode::TOO_MANY_REQUESTS)
            }
        };
        let time = self.time.unwrap_or_else(|| self.start.elapsed());
        self.reporter.metrics.record_call(self.labels, result, time);

        let (node, from, seconds) = (&self.reporter.node, self.from, time.as_secs_f64());
        let CallLabels { api, method } = self.labels;
        tracing::debug!(target: "plimsoll::server", node, %from, api, method, result, seconds, "a call has ended");
        if has_server_failed && let Some(skipped) = self.reporter.failed_calls.admit() {
            tracing::warn!(target: "plimsoll::server", node, %from, api, method, result, seconds, skipped, "a call has failed");
        }
    }
}

fn grpc_method(path: &str) -> &'static str {
    match path.strip_prefix("/plimsoll.v1.Store/") {
        Some("Get") => "get",
        Some("Has") => "has",
        Some("Put") => "put",
        Some("Delete") => "delete",
        Some("List") => "list",
        Some("Transact") => "transact",
        Some("Watch") => "watch",
        Some("OpenSession") => "open_session",
        Some("Info") => "info",
        Some("Status") => "status",
        None if path.starts_with("/grpc.health.") => "health",
        None if path.starts_with("/grpc.reflection.") => "reflection",
        _ => "other",
    }
}

/// Returns the label of the gRPC method that does the same as a request to the JSON API.
fn http_method(method: &Method, path: &str) -> &'static str {
    let segments: Vec<_> = path.splitn(6, '/').skip(1).collect();
    match (method.as_str(), &segments[..]) {
        ("GET", ["v1", "stores", _, "entries", _]) => "get",
        ("HEAD", ["v1", "stores", _, "entries", _]) => "has",
        ("PUT", ["v1", "stores", _, "entries", _]) => "put",
        ("DELETE", ["v1", "stores", _, "entries", _]) => "delete",
        ("GET" | "HEAD", ["v1", "stores", _, "entries"]) => "list",
        ("POST", ["v1", "stores", _, "transactions"]) => "transact",
        ("GET" | "HEAD", ["v1", "stores", _, "changes"]) => "watch",
        ("POST", ["v1", "stores", _, "sessions"]) => "open_session",
        ("GET" | "HEAD", ["v1", "stores", _]) => "info",
        ("GET" | "HEAD", ["v1", "status"]) => "status",
        _ => "other",
    }
}
