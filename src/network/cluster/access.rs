//! Access to a cluster, either through a node in this process or through a client of remote nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::core::kv::{Command, KeyRef, QualifiedKey, Record};
use crate::core::types::entry::Version;
use crate::core::types::error::Result;
use crate::network::client::{Client, WriteResponse};
use crate::network::node::NodeHandle;
#[cfg(feature = "store")]
use crate::network::{
    client::response_to_error,
    protocol::{ClientRequest, ClientResponse, StoreRow, StoresQuery},
};

/// Access to a cluster, through a node in this process or over the network.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "programs construct the variants")]
pub enum ClusterAccess {
    /// Node in this process. It is a member of the cluster.
    Node(NodeHandle),
    /// Client that connects to the nodes of the cluster.
    Client(Client),
}

impl ClusterAccess {
    /// Sends a command to the cluster and returns its result.
    ///
    /// The cluster may receive several copies. All have the same number in a client session, so the
    /// cluster executes only one.
    pub(crate) async fn write(&self, command: Command, timeout: Duration) -> WriteResponse {
        match self {
            Self::Node(node) => {
                let (answer, was_repeated) = node.write(command, timeout).await;
                WriteResponse { answer, was_repeated }
            }
            Self::Client(client) => client.write(command, timeout).await,
        }
    }

    /// Returns the record of a key, or None if the key is absent or expired.
    ///
    /// # Errors
    /// `UNAVAILABLE` or `TIMEOUT` if no majority confirms in time that the data is current.
    pub async fn record(
        &self,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<Option<Arc<Record>>> {
        Ok(self.record_with_position(key, timeout).await?.0)
    }

    /// Returns the record of a key, and the version of the last change that the read has seen.
    pub(crate) async fn record_with_position(
        &self,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<(Option<Arc<Record>>, Option<Version>)> {
        match self {
            Self::Node(node) => {
                let machine = node.read(timeout).await.map_err(|failure| failure.to_error())?;
                let key = KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() };
                // Expire entries by the log time, which all nodes share, not by this node's clock.
                Ok((machine.record(key, machine.log_time()), Some(machine.position())))
            }
            Self::Client(client) => client.record_with_position(key, timeout).await,
        }
    }

    /// Returns true if a key is present and not expired.
    ///
    /// # Errors
    /// Returns the errors of [`ClusterAccess::record`].
    pub async fn has(&self, key: QualifiedKey, timeout: Duration) -> Result<bool> {
        match self {
            Self::Node(_) => Ok(self.record(key, timeout).await?.is_some()),
            Self::Client(client) => client.has(key, timeout).await,
        }
    }
}

#[cfg(feature = "store")]
impl ClusterAccess {
    /// Returns by how many milliseconds log time is behind the wall clock.
    pub(crate) fn lag_ms(&self) -> i64 {
        match self {
            Self::Node(node) => node.lag_ms(),
            Self::Client(client) => client.lag_ms(),
        }
    }

    /// See `NodeHandle::settle`.
    pub(crate) async fn settle(&self, timeout: Duration) -> Result<bool> {
        match self {
            Self::Node(node) => node.settle(timeout).await.map_err(|failure| failure.to_error()),
            Self::Client(client) => {
                Ok(client.read_only_request(ClientRequest::Settle, timeout).await?
                    == ClientResponse::Has(true))
            }
        }
    }

    pub(crate) async fn stores(
        &self,
        query: StoresQuery,
        timeout: Duration,
    ) -> Result<Vec<StoreRow>> {
        match self {
            Self::Node(node) => node.stores(query, timeout).await,
            Self::Client(client) => {
                match client.read_only_request(ClientRequest::Stores(query), timeout).await? {
                    ClientResponse::Stores(rows) => Ok(rows),
                    response => Err(response_to_error(response)),
                }
            }
        }
    }
}
