//! Requests to the CRDT replicas of the connected node.
//!
//! These requests use a separate connection. It stays with one node, even if that node has no Raft
//! leader, because the other nodes may not have received the client's writes yet.

use std::time::Duration;

use super::{Client, CompletedRequest, failed_read_error, response_to_error};
use crate::core::crdt::VisibleValue;
use crate::core::gossip::ReplicaKind;
use crate::core::kv::{KeyPage, QualifiedKey};
use crate::core::types::entry::{ListQuery, Ttl};
use crate::core::types::error::{Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Encoded;
use crate::network::protocol::{ClientRequest, ClientResponse, ReplicaRequest, ReplicaWriteResult};

impl Client {
    /// Returns a client that may read, move and drop the entries that a store has left in its other replica.
    #[must_use]
    pub fn for_operator(&self) -> Self {
        Self { is_for_operator: true, ..self.clone() }
    }

    /// Reads a key from the CRDT replica of the connected node.
    ///
    /// Returns None if the key is absent, or has expired by that node's clock.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node can be reached, or if its replica is not ready (with
    /// `details.reason`); `TIMEOUT` if the node does not respond.
    pub async fn replica_get(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<Option<VisibleValue>> {
        match self.read_replica(kind, ReplicaRequest::Get(key), timeout).await? {
            ClientResponse::ReplicaEntry(entry) => Ok(entry),
            response => Err(response_to_error(response)),
        }
    }

    /// Returns true if the CRDT replica of the connected node contains a key.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_get`].
    pub async fn replica_has(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<bool> {
        match self.read_replica(kind, ReplicaRequest::Has(key), timeout).await? {
            ClientResponse::Has(is_present) => Ok(is_present),
            response => Err(response_to_error(response)),
        }
    }

    /// Lists one page of a keyspace from the connected node's CRDT replica. The page is read atomically.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_get`].
    pub async fn replica_page(
        &self,
        kind: ReplicaKind,
        keyspace: Keyspace,
        query: ListQuery,
        timeout: Duration,
    ) -> Result<KeyPage<VisibleValue>> {
        match self.read_replica(kind, ReplicaRequest::Page(keyspace, query), timeout).await? {
            ClientResponse::ReplicaPage(page) => Ok(page),
            response => Err(response_to_error(response)),
        }
    }

    /// Writes a value to the CRDT replica of the connected node.
    ///
    /// The client never retries the write. If the connection breaks, the write may or may not have happened.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the node rejects the write, so that nothing was written. After other
    /// errors, [`Error::outcome`](crate::error::Error::outcome) shows whether the write may have
    /// happened.
    pub async fn replica_put(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        value: Encoded,
        ttl: Option<Ttl>,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        self.write_replica(kind, ReplicaRequest::Put { key, value, ttl }, timeout).await
    }

    /// Deletes a key on the CRDT replica of the connected node.
    ///
    /// The node writes a tombstone even if it lacks the key, because other nodes may have the key.
    /// The client never retries the request.
    ///
    /// # Errors
    /// Returns the errors of [`Client::replica_put`].
    pub async fn replica_delete(
        &self,
        kind: ReplicaKind,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        self.write_replica(kind, ReplicaRequest::Delete(key), timeout).await
    }

    async fn read_replica(
        &self,
        kind: ReplicaKind,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> Result<ClientResponse> {
        let completed = self.ask_replica(kind, request, timeout).await;
        completed.result.map_err(|failure| failed_read_error(&failure))
    }

    /// Sends a request, and repeats it as an operator's if the node refuses it because of old entries.
    ///
    /// Nodes of 0.1.3 do not know the requests of operators, and never refuse for that reason.
    async fn ask_replica(
        &self,
        kind: ReplicaKind,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> CompletedRequest {
        let mut repeated = self.is_for_operator.then(|| request.clone());
        let mut request = request;
        loop {
            let completed = self.request(ClientRequest::Replica(kind, request), timeout).await;
            let Ok(ClientResponse::Error(error)) = &completed.result else { return completed };
            let has_old_entries = error.detail("reason") == Some(&"old_data".into());
            match repeated.take() {
                Some(refused) if has_old_entries => {
                    request = ReplicaRequest::OfOperator(Box::new(refused));
                }
                _ => return completed,
            }
        }
    }

    /// Sends a write to the CRDT replica of the connected node.
    ///
    /// On failure, the error's outcome shows whether the write may still have taken effect.
    async fn write_replica(
        &self,
        kind: ReplicaKind,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> Result<ReplicaWriteResult> {
        match self.ask_replica(kind, request, timeout).await.result {
            Ok(ClientResponse::ReplicaWritten(written)) => Ok(written),
            // The node rejected the write, so its outcome is "no effect".
            Ok(ClientResponse::Error(error)) => Err(error.with_outcome(Outcome::None)),
            // An unexpected response leaves open whether the write has happened.
            Ok(other) => Err(response_to_error(other).with_outcome(Outcome::Unknown)),
            Err(failure) => Err(failure.to_error()),
        }
    }
}
