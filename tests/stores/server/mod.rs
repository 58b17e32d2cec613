//! Tests the server for gRPC and JSON. `conformance` also runs through both of its APIs.

mod access;
mod certificates;
mod compression;
mod cors;
mod definitions;
mod documents;
mod examples;
mod faults;
pub mod grpc_client;
mod grpc_input;
mod grpc_programs;
mod http;
pub mod http_client;
mod http_programs;
mod http_reads;
mod http_writes;
mod limits;
mod positions;
mod reports;
mod request_ids;
mod retries;
#[cfg(target_os = "linux")]
mod small_node;

use std::net::SocketAddr;

use plimsoll::config::{GrpcOptions, LoadOptions};
use plimsoll::server::Server;
use plimsoll::store::StoreHandle;
use plimsoll::{Config, Plimsoll};

use grpc_client::{GrpcClient, GrpcStore};
use http_client::Http;

/// Path of the store that every test server has.
const CACHE: &str = "/v1/stores/app:cache";

/// Engine with a server in this process.
struct Served {
    engine: Plimsoll,
    server: Server,
    folder: tempfile::TempDir,
}

impl Served {
    /// Serves the built-in stores: `app:cache`, `app:records`, `app:deployments` and `app:sessions`.
    async fn builtin() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self::start(Config::builtin(folder.path()), folder).await
    }

    /// Serves only the memory store `app:cache`.
    async fn memory() -> Self {
        let yaml = "{version: '1.0', namespace: app, entries: [{name: cache, kind: store.memory}]}";
        let config = Config::parse(yaml, ".", "app.yaml", LoadOptions::default()).unwrap();
        Self::start(config, tempfile::tempdir().unwrap()).await
    }

    /// Starts the server of a configuration on a free port.
    async fn start(config: Config, folder: tempfile::TempDir) -> Self {
        let mut options = config.grpc().cloned().unwrap_or_else(on_free_port);
        options.address.set_port(0);
        let engine = Plimsoll::open(config).await.unwrap();
        Self { server: Server::start(&engine, &options).await.unwrap(), engine, folder }
    }

    fn address(&self) -> SocketAddr {
        self.server.address()
    }

    fn http(&self) -> Http {
        Http::new(self.address())
    }

    async fn grpc(&self) -> GrpcClient {
        grpc_client::connect(self.address()).await.unwrap()
    }

    async fn grpc_store(&self, id: &str) -> GrpcStore {
        GrpcStore::open(self.grpc().await, id).await.unwrap()
    }

    /// Returns the store `app:cache` without the server.
    async fn cache(&self) -> StoreHandle {
        self.engine.store("app:cache").await.unwrap()
    }
}

pub fn on_free_port() -> GrpcOptions {
    GrpcOptions::new(([127, 0, 0, 1], 0).into())
}
