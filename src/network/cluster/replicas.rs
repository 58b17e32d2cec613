//! Access to one keyspace of the CRDT replicas, for `store.kv.crdt`.
//!
//! A node in this process uses its own replica. A client sends requests to one node, and stays with
//! it as long as it responds.
//!
//! Nothing here repeats a write. If the response is lost, the write may have been made, and a
//! second copy would overwrite everything that was written since.

use std::time::Duration;

use super::access::ClusterAccess;
use crate::core::crdt::VisibleValue;
use crate::core::gossip::ReplicaKind;
use crate::core::kv::{KeyPage, QualifiedKey};
use crate::core::types::entry::{ListQuery, Ttl};
use crate::core::types::error::{Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Encoded;
use crate::network::node::replica_requests;
use crate::network::node::{CrdtHandle, NodeHandle};
use crate::network::protocol::ReplicaWriteResult;

/// Access to one keyspace of a CRDT cluster, either of its durable or of its volatile replicas.
#[derive(Clone, Debug)]
pub struct Replicas {
    access: ClusterAccess,
    kind: ReplicaKind,
    keyspace: Keyspace,
}

impl Replicas {
    /// Creates access to a keyspace of the durable or the volatile replicas.
    #[must_use]
    pub const fn new(access: ClusterAccess, kind: ReplicaKind, keyspace: Keyspace) -> Self {
        Self { access, kind, keyspace }
    }

    /// Returns whether the keyspace is durable or volatile.
    #[must_use]
    pub const fn kind(&self) -> ReplicaKind {
        self.kind
    }

    /// Returns the keyspace to which this value gives access.
    #[must_use]
    pub const fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns true if requests go to a node in another process.
    #[must_use]
    pub const fn is_client(&self) -> bool {
        matches!(self.access, ClusterAccess::Client(_))
    }

    /// Waits until the replica in this process accepts requests, or until `timeout` has passed.
    /// Returns immediately for a remote node.
    pub async fn wait_until_ready(&self, timeout: Duration) {
        if let ClusterAccess::Node(node) = &self.access {
            // Ignore a timeout: the first request then reports why the replica is not ready.
            let readable = node.crdt().until_store_is_readable(self.kind, self.keyspace.as_str());
            _ = tokio::time::timeout(timeout, readable).await;
        }
    }

    /// Returns the entry of a key, or None if the key is absent, or expired by the clock of the
    /// node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node can be reached, or if its replica is not ready; `TIMEOUT` if the
    /// node does not respond.
    pub async fn get(&self, key: QualifiedKey, timeout: Duration) -> Result<Option<VisibleValue>> {
        match &self.access {
            ClusterAccess::Node(node) => {
                replica_requests::get(self.local_replicas(node)?, self.kind, &key)
            }
            ClusterAccess::Client(client) => client.replica_get(self.kind, key, timeout).await,
        }
    }

    /// Returns true if a key is present.
    ///
    /// # Errors
    /// Returns the errors of [`Replicas::get`].
    pub async fn has(&self, key: QualifiedKey, timeout: Duration) -> Result<bool> {
        match &self.access {
            ClusterAccess::Node(node) => {
                replica_requests::has(self.local_replicas(node)?, self.kind, &key)
            }
            ClusterAccess::Client(client) => client.replica_has(self.kind, key, timeout).await,
        }
    }

    /// Returns one page of the entries of the keyspace. The node reads the page atomically.
    ///
    /// A node in this process returns only keys for which `filter` returns true. A node in another
    /// process returns all keys, so the caller must apply the filter to the result.
    ///
    /// # Errors
    /// Returns the errors of [`Replicas::get`].
    pub async fn page(
        &self,
        query: &ListQuery,
        filter: Option<impl Fn(&str) -> bool + Send + 'static>,
        timeout: Duration,
    ) -> Result<KeyPage<VisibleValue>> {
        let keyspace = self.keyspace.clone();
        let query = query.clone();
        match &self.access {
            ClusterAccess::Node(node) => {
                let replicas = self.local_replicas(node)?;
                replica_requests::read_page(replicas, self.kind, keyspace, query, filter).await
            }
            // A closure cannot be sent to a remote node, so the caller must filter the page.
            ClusterAccess::Client(client) => {
                client.replica_page(self.kind, keyspace, query, timeout).await
            }
        }
    }

    /// Writes a value. Later reads on the same node return it; other nodes receive it in the
    /// background.
    ///
    /// # Errors
    /// `UNAVAILABLE` with outcome `none` if the node rejects the write; `details.reason` contains
    /// the reason. After other errors the outcome may be unknown.
    pub async fn put(
        &self,
        key: QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        match &self.access {
            ClusterAccess::Node(node) => {
                let replicas = self.local_replicas_for_write(node)?;
                replica_requests::put(replicas, self.kind, key, value, ttl, timeout).await
            }
            ClusterAccess::Client(client) => {
                client.replica_put(self.kind, key, value, ttl, timeout).await
            }
        }
    }

    /// Deletes a key. Other nodes may have the key even if this node does not, so it always writes
    /// a deletion.
    ///
    /// # Errors
    /// Returns the errors of [`Replicas::put`].
    pub async fn delete(&self, key: QualifiedKey, timeout: Duration) -> Result<ReplicaWriteResult> {
        match &self.access {
            ClusterAccess::Node(node) => {
                let replicas = self.local_replicas_for_write(node)?;
                replica_requests::delete(replicas, self.kind, key, timeout).await
            }
            ClusterAccess::Client(client) => client.replica_delete(self.kind, key, timeout).await,
        }
    }

    /// Returns the replicas of a node in this process, for a call on the keyspace.
    ///
    /// # Errors
    /// `INVALID` if the call is for the durable replica but the cluster keeps the keyspace in the
    /// volatile one, or the other way round. Also `INVALID` while both have entries in the keyspace.
    fn local_replicas<'a>(&self, node: &'a NodeHandle) -> Result<&'a CrdtHandle> {
        replica_requests::check_call(node.crdt(), self.kind, self.keyspace.as_str())?;
        Ok(node.crdt())
    }

    /// Returns the replicas of a node in this process, or an error that reports that nothing was
    /// written.
    fn local_replicas_for_write<'a>(&self, node: &'a NodeHandle) -> Result<&'a CrdtHandle> {
        self.local_replicas(node).map_err(|error| error.with_outcome(Outcome::None))
    }
}
