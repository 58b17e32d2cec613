//! Requests to the CRDT replicas of the connected node.
//!
//! These requests use a separate connection. It stays with one node, even if that node has no Raft
//! leader, because the other nodes may not have received the client's writes yet.

use std::time::Duration;

use super::{Client, unexpected};
use crate::crdt::VisibleValue;
use crate::entry::{ListQuery, Ttl};
use crate::error::{Outcome, Result};
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::kv::{KeyPage, QualifiedKey};
use crate::protocol::{ClientRequest, ClientResponse, ReplicaRequest, ReplicaWriteResult};
use crate::value::Encoded;

impl Client {
    /// Returns the entry of a key, or None if the key is absent, or expired by the clock of the
    /// node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node can be reached, or if its replica is not ready (with
    /// `details.reason`); `TIMEOUT` if the node does not respond.
    pub async fn replica_get(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<Option<VisibleValue>> {
        // Each node has two CRDT replicas: one on disk and one in memory. `space` selects one.
        let request = ClientRequest::Replica(space, ReplicaRequest::Get(key));
        match self.request_read(request, timeout).await? {
            ClientResponse::ReplicaEntry(entry) => Ok(entry),
            response => Err(unexpected(response)),
        }
    }

    /// Returns true if a key is present.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_get`].
    pub async fn replica_has(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<bool> {
        let request = ClientRequest::Replica(space, ReplicaRequest::Has(key));
        match self.request_read(request, timeout).await? {
            ClientResponse::Has(has) => Ok(has),
            response => Err(unexpected(response)),
        }
    }

    /// Returns one page of a keyspace, from one state of the replica.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_get`].
    pub async fn replica_page(
        &self,
        space: ReplicaKind,
        keyspace: Keyspace,
        query: ListQuery,
        timeout: Duration,
    ) -> Result<KeyPage<VisibleValue>> {
        // `space` selects the replica on disk or in memory. The page contains keys with values.
        let request = ClientRequest::Replica(space, ReplicaRequest::Page(keyspace, query));
        match self.request_read(request, timeout).await? {
            ClientResponse::ReplicaPage(page) => Ok(page),
            response => Err(unexpected(response)),
        }
    }

    /// Writes a value. The client never sends the write twice: if the connection breaks, its
    /// outcome is unknown.
    ///
    /// # Errors
    /// `UNAVAILABLE` with outcome `none` and `details.reason` if the node rejects the write. After
    /// other errors the outcome may be unknown.
    pub async fn replica_put(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        self.write_replica(space, ReplicaRequest::Put { key, value, ttl }, timeout).await
    }

    /// Deletes a key. Other nodes may have the key even if the connected one does not, so the node
    /// always writes a deletion. The client never sends the request twice.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_put`].
    pub async fn replica_delete(
        &self,
        space: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        self.write_replica(space, ReplicaRequest::Delete(key), timeout).await
    }

    /// Sends a write to the connected node. Every error contains the outcome: whether the write may
    /// have been executed.
    async fn write_replica(
        &self,
        space: ReplicaKind,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        match self.request(ClientRequest::Replica(space, request), timeout).await.result {
            Ok(ClientResponse::ReplicaWritten(stamped)) => Ok(stamped),
            // A node sends this response only if it has written nothing.
            Ok(ClientResponse::Error(error)) => Err(error.with_outcome(Outcome::None)),
            Ok(response) => Err(unexpected(response).with_outcome(Outcome::Unknown)),
            Err(failure) => Err(failure.to_error()),
        }
    }
}
