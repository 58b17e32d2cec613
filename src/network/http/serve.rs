//! HTTP connections and their requests.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::exposition::{self, NodeMetrics};
use crate::adapters::fork::Marked;
use crate::core::types::limits::{
    HTTP_CONNECTION_MS_MAX, HTTP_CONNECTIONS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_PROBE_MS_MAX,
};
use crate::network::node::Readiness;
use crate::network::node::{DetailedStatus, NodeHandle};

const METRICS: &str = "/metrics";
const LIVEZ: &str = "/livez";
const READYZ: &str = "/readyz";
const PATHS: &[&str] = &[METRICS, LIVEZ, READYZ];

/// Time limit of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(HTTP_CONNECTION_MS_MAX);
/// Time limit for the request line and the headers.
const HEADER_TIMEOUT: Duration = Duration::from_millis(HTTP_CONNECTION_MS_MAX / 2);
/// Maximum time to wait for the node's status, or for the size of its files.
const PROBE_TIMEOUT: Duration = Duration::from_millis(HTTP_PROBE_MS_MAX);
/// Pause after the operating system could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// HTTP service of a node.
#[derive(Clone)]
pub(super) struct Service {
    pub node: NodeHandle,
    pub readiness: Readiness,
    /// Folder with the files of the node.
    pub folder: Option<Arc<Path>>,
    /// Lets only one request at a time measure the data folder, so a hanging disk blocks one
    /// thread.
    pub folder_lock: Arc<Semaphore>,
}

impl Service {
    /// Accepts connections. They all end when the future is dropped.
    pub async fn run(self, listener: Marked<TcpListener>) {
        let permits = Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX));
        let mut connections = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // For example, the process has too many open files.
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            while connections.try_join_next().is_some() {}
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                // There are too many connections; dropping the stream closes this one.
                continue;
            };
            let service = self.clone();
            connections.spawn(async move {
                _ = timeout(CONNECTION_TIMEOUT, service.serve_connection(stream)).await;
                drop(permit);
            });
        }
    }

    /// Serves the only request of a connection.
    async fn serve_connection(self, stream: TcpStream) {
        let service = service_fn(|request| self.respond(request));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_header_size(HTTP_HEAD_BYTES_MAX)
            .max_buf_size(HTTP_HEAD_BYTES_MAX)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        // After an invalid request, hyper has already sent a response.
        _ = connection.await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Result<HttpResponse, Infallible> {
        let path = request.uri().path();
        if !PATHS.contains(&path) {
            let message = format!("unknown path; the paths are {}", PATHS.join(", "));
            return Ok(text_response(StatusCode::NOT_FOUND, &message));
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let status = StatusCode::METHOD_NOT_ALLOWED;
            let mut response = text_response(status, "use GET or HEAD");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return Ok(response);
        }
        Ok(match path {
            METRICS => self.metrics().await,
            LIVEZ => probe_response(self.node_status().await.map(drop)),
            _ => probe_response(self.readiness.check().await),
        })
    }

    async fn metrics(&self) -> HttpResponse {
        let details = self.node_status().await.ok();
        let folder_bytes = self.folder_bytes().await;
        let metrics = NodeMetrics { node: self.node.clone(), details, folder_bytes };
        let mut response = Response::new(Full::from(metrics.encode()));
        let content_type = HeaderValue::from_static(exposition::CONTENT_TYPE);
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
    }

    /// Returns the size of the node's files, or None if the disk does not respond in time.
    async fn folder_bytes(&self) -> Option<u64> {
        let folder = self.folder.clone()?;
        let permit = Arc::clone(&self.folder_lock).try_acquire_owned().ok()?;
        let size = tokio::task::spawn_blocking(move || {
            let size = size_of_files(&folder);
            drop(permit);
            size
        });
        timeout(PROBE_TIMEOUT, size).await.ok()?.ok()?
    }

    /// Returns the status of the node, or the reason why the node does not respond.
    async fn node_status(&self) -> Result<DetailedStatus, String> {
        match timeout(PROBE_TIMEOUT, self.node.detailed_status()).await {
            Ok(Some(details)) => Ok(details),
            Ok(None) => Err(format!("the node has stopped: {}", self.node.stopped().await)),
            Err(_) => Err(format!("the node did not respond within {HTTP_PROBE_MS_MAX} ms")),
        }
    }
}

type HttpResponse = Response<Full<Bytes>>;

fn probe_response(result: Result<(), String>) -> HttpResponse {
    match result {
        Ok(()) => text_response(StatusCode::OK, "ok"),
        Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
    }
}

fn text_response(status: StatusCode, text: &str) -> HttpResponse {
    let mut response = Response::new(Full::from(format!("{text}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns the total size of the files in a folder. Skips files that the node removes meanwhile.
fn size_of_files(folder: &Path) -> Option<u64> {
    let mut size = 0;
    for file in std::fs::read_dir(folder).ok()? {
        if let Ok(metadata) = file.and_then(|file| file.metadata()) {
            size += metadata.len();
        }
    }
    Some(size)
}
