//! Metrics and health probes of a node over HTTP.
//!
//! | request | response |
//! |---|---|
//! | `GET /metrics` | metrics in the OpenMetrics text format, for Prometheus |
//! | `GET /livez` | 200 if the node responds, else 503 |
//! | `GET /readyz` | 200 if a majority confirms that the node can serve reads, else 503 |
//!
//! There is no encryption and no access control. The responses contain names, addresses and counts,
//! but no keys or values. Use a loopback address or a trusted network.
//!
//! Invariants:
//! 1. Each connection serves one request, and closes after at most
//!    [`HTTP_CONNECTION_MS_MAX`](crate::limits::HTTP_CONNECTION_MS_MAX). There are at most
//!    [`HTTP_CONNECTIONS_MAX`](crate::limits::HTTP_CONNECTIONS_MAX) connections.
//! 2. Simultaneous requests to `/readyz` share one confirmation by the cluster.

mod exposition;
mod metric_writer;
mod serve;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::adapters::fork::Marked;
use crate::core::types::error::{Error, Result};
use crate::network::node::NodeHandle;
use crate::network::node::Readiness;
use serve::Service;

/// Reserved address for an [`HttpServer`]. Reserve it before you open the node, so that an address
/// in use is an early error.
#[derive(Debug)]
pub struct HttpListener {
    listener: Marked<TcpListener>,
    address: SocketAddr,
}

/// HTTP server with the metrics and health probes of a node. Dropping it closes it.
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    /// None after the server was closed.
    task: Mutex<Option<JoinHandle<()>>>,
}

impl HttpListener {
    /// Listens on an address. With port 0, the operating system chooses a port.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the address is in use or does not belong to this computer.
    pub async fn bind(address: SocketAddr) -> Result<Self> {
        let failed = |error: std::io::Error| {
            Error::unavailable(format!("cannot listen on {address} for HTTP: {error}"))
                .with_detail("address", address.to_string())
                .with_detail("field", "cluster.http")
        };
        let listener = Marked::bind(TcpListener::bind(address)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, address })
    }

    /// Starts the server. `folder` contains the files of the node; `/metrics` shows their size.
    #[must_use]
    pub fn serve(self, node: NodeHandle, folder: Option<PathBuf>) -> HttpServer {
        let Self { listener, address } = self;
        let readiness = Readiness::new(node.clone());
        let folder_lock = Arc::new(Semaphore::new(1));
        let service = Service { node, readiness, folder: folder.map(Arc::from), folder_lock };
        tracing::info!(target: "plimsoll::http", %address, "serves metrics and probes");
        let task = tokio::spawn(service.run(listener));
        HttpServer { address, task: Mutex::new(Some(task)) }
    }
}

impl HttpServer {
    /// Returns the address of the server.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the server and all connections. The address is free afterwards.
    pub async fn close(&self) {
        if let Some(task) = self.abort() {
            // The result is always the error that the task was aborted.
            _ = task.await;
        }
    }

    /// Ends the server, and returns its task if that was still running.
    pub(crate) fn abort(&self) -> Option<JoinHandle<()>> {
        // The value is valid even after a panic.
        self.task.lock().unwrap_or_else(PoisonError::into_inner).take().inspect(JoinHandle::abort)
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.abort();
    }
}
