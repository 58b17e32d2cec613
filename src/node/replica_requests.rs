//! Executes requests on the CRDT replicas of this node, for clients and for the same process.
//!
//! Nothing here repeats a write. If the response is lost, the write may have been made, and a
//! second copy would overwrite everything that was written since.

use std::time::Duration;

use tokio::task::spawn_blocking;

use super::replica_driver::{CrdtHandle, refusal_error};
use crate::crdt::{VisibleValue, WriteResult};
use crate::entry::ListQuery;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::kv::{KeyPage, PageQuery, QualifiedKey};
use crate::protocol::{ClientResponse, ReplicaRequest, ReplicaWriteResult};
use crate::raft::{Failure, FailureReason};

/// Maximum number of keys that a listing may skip without a separate thread. This takes about a
/// millisecond.
const INLINE_SCAN_MAX: usize = 1_000;

/// Executes a client's request on the durable or the volatile replica of this node, and returns the
/// response.
pub(super) async fn respond(
    replicas: &CrdtHandle,
    space: ReplicaKind,
    request: ReplicaRequest,
    timeout: Duration,
) -> ClientResponse {
    execute(replicas, space, request, timeout).await.unwrap_or_else(error_response)
}

/// Executes a client's request.
///
/// # Errors
/// Returns the errors of the replica, and `INVALID` if the request is for the durable replica but
/// the cluster keeps the keyspace in the volatile one, or the other way round.
async fn execute(
    replicas: &CrdtHandle,
    space: ReplicaKind,
    request: ReplicaRequest,
    timeout: Duration,
) -> Result<ClientResponse> {
    // A keyspace belongs to either the durable or the volatile replica, and `check_durability`
    // returns an error for the wrong one. After a change of the configuration, the wrong one may
    // still have entries. Clients may read and delete them, so reads call `check_durability` only
    // if they find none.
    match request {
        ReplicaRequest::Get(key) => {
            let shown = get(replicas, space, &key).await?;
            if shown.is_none() {
                replicas.check_durability(space, key.keyspace())?;
            }
            Ok(ClientResponse::ReplicaEntry(shown))
        }
        ReplicaRequest::Has(key) => {
            let has = has(replicas, space, &key).await?;
            if !has {
                replicas.check_durability(space, key.keyspace())?;
            }
            Ok(ClientResponse::Has(has))
        }
        ReplicaRequest::Page(keyspace, query) => {
            let is_first_page = query.after.is_empty();
            let filter = None::<fn(&str) -> bool>;
            let page = page(replicas, space, keyspace.clone(), query, filter).await?;
            if is_first_page && page.items.is_empty() {
                replicas.check_durability(space, keyspace.as_str())?;
            }
            Ok(ClientResponse::ReplicaPage(page))
        }
        ReplicaRequest::Put { key, value, ttl } => {
            replicas.check_durability(space, key.keyspace())?;
            // The value is a slice of the received frame. Copy it, to free the frame.
            let written = replicas.put(space, key, value.detached(), ttl, timeout).await?;
            Ok(ClientResponse::ReplicaWritten(to_stamped(&written)))
        }
        ReplicaRequest::Delete(key) => {
            // In the wrong replica, only a key that is present can be deleted.
            if let Err(error) = replicas.check_durability(space, key.keyspace()) {
                let is_present = has(replicas, space, &key).await.unwrap_or(false);
                if !is_present {
                    return Err(error);
                }
            }
            let written = replicas.delete(space, key, timeout).await?;
            Ok(ClientResponse::ReplicaWritten(to_stamped(&written)))
        }
    }
}

/// Returns the entry of a key, or None if the key is absent or expired.
pub(crate) async fn get(
    replicas: &CrdtHandle,
    space: ReplicaKind,
    key: &QualifiedKey,
) -> Result<Option<VisibleValue>> {
    replicas.replica(space).await?.shown(key, replicas.wall()).map_err(refusal_error)
}

/// Returns true if a key is present.
pub(crate) async fn has(
    replicas: &CrdtHandle,
    space: ReplicaKind,
    key: &QualifiedKey,
) -> Result<bool> {
    let replica = replicas.replica(space).await?;
    Ok(replica.get(key, replicas.wall()).map_err(refusal_error)?.is_some())
}

/// Returns one page of a keyspace. It contains only keys for which `filter` returns true.
pub(crate) async fn page(
    replicas: &CrdtHandle,
    space: ReplicaKind,
    keyspace: Keyspace,
    query: ListQuery,
    filter: Option<impl Fn(&str) -> bool + Send + 'static>,
) -> Result<KeyPage<VisibleValue>> {
    // `space` selects the durable or the volatile replica of this node.
    let replica = replicas.replica(space).await?;
    let now = replicas.wall();

    // A listing skips deleted keys, and keys that do not pass the filter.
    let map = replica.map();
    let skipped_max = if filter.is_some() { map.len() } else { map.tombstones_len() };
    let passes_filter = move |key: &str| filter.as_ref().is_none_or(|filter| filter(key));
    let scan = move || {
        let query = PageQuery { keyspace: keyspace.as_str(), query: &query };
        replica.page(query, now, passes_filter)
    };

    // A long scan would delay the other tasks of the async runtime, so it has a thread of its own.
    let page = if skipped_max > INLINE_SCAN_MAX {
        let scanned = spawn_blocking(scan).await;
        scanned.map_err(|error| Error::internal(format!("the listing failed: {error}")))?
    } else {
        scan()
    };
    page.map_err(refusal_error)
}

/// Returns the part of a write's result that clients receive.
pub(crate) fn to_stamped(written: &WriteResult) -> ReplicaWriteResult {
    let WriteResult { stamp, deadline, was_shown, .. } = *written;
    ReplicaWriteResult { stamp, deadline, was_shown }
}

/// Converts an error to the response for the client.
fn error_response(error: Error) -> ClientResponse {
    if error.outcome() != Some(Outcome::Unknown) {
        return ClientResponse::Error(error);
    }

    // The write may have been executed. Only `ClientResponse::Failed` can tell the client that, so
    // the error becomes a failure. Most errors have no failure reason of their own. They use
    // `NoNode`, which the client converts to an `UNAVAILABLE` error with the same message.
    let reason = match error.kind() {
        ErrorKind::Timeout => FailureReason::Timeout,
        _ => FailureReason::NoNode(error.message().to_owned()),
    };
    ClientResponse::Failed(Failure { reason, outcome: Outcome::Unknown })
}
