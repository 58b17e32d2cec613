//! Executes requests on the CRDT replicas of this node, for clients and for the same process.
//!
//! Nothing here repeats a write. If the response is lost, the write may have been made, and a
//! second copy would overwrite everything that was written since.

use std::time::Duration;

use tokio::task::spawn_blocking;

use super::replica_driver::{CrdtHandle, mixed_data_error, old_data_error, rejection_error};
use crate::core::crdt::{PutRefusal, Replica, VisibleValue, WriteResult};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::{KeyPage, PageQuery, QualifiedKey};
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::entry::{ListQuery, Ttl};
use crate::core::types::error::{Cause, Error, ErrorKind, Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::exceeds;
use crate::core::types::value::Encoded;
use crate::network::protocol::{ClientResponse, ReplicaRequest, ReplicaWriteResult};

/// Threshold above which a key scan moves to a separate thread, so as not to stall the async
/// runtime.
///
/// It counts the deleted or filtered-out keys that the scan may have to skip. Skipping this many
/// keys takes about a millisecond.
const INLINE_SKIPPED_KEYS_MAX: usize = 1_000;

/// Executes a client's request on one of this node's CRDT replicas, and returns the response.
///
/// `kind` selects the replica: durable (stored on disk) or volatile (only in memory).
pub(super) async fn respond(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    request: ReplicaRequest,
    timeout: Duration,
) -> ClientResponse {
    match execute(replicas, kind, request, timeout).await {
        Ok(response) => response,
        // With this reason, a client tries another node. A caller in this process has no other.
        Err(error) if error.kind() == ErrorKind::Unavailable && replicas.is_closed() => {
            error_response(error.with_cause(Cause::Stopping))
        }
        // An `Error` would keep released clients on this node, unless it had a reason that is untrue.
        Err(error)
            if error.kind() == ErrorKind::Unavailable && error.outcome() == Some(Outcome::None) =>
        {
            replicas.check_disks().map_or_else(ClientResponse::Failed, |()| error_response(error))
        }
        Err(error) => error_response(error),
    }
}

/// Executes a client's request on one of this node's CRDT replicas.
///
/// # Errors
/// Fails if the replica rejects the request or times out. Fails with `INVALID` if the client and
/// the cluster disagree on whether the keyspace is stored on disk.
async fn execute(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    request: ReplicaRequest,
    timeout: Duration,
) -> Result<ClientResponse> {
    // `check_durability` rejects requests to the wrong replica (durable or volatile). Entries left
    // there by an earlier configuration stay readable, so reads check only if they find nothing.
    match request {
        ReplicaRequest::Get(key) => {
            let entry = get(replicas, kind, &key)?;
            if entry.is_none() {
                replicas.check_durability(kind, key.keyspace())?;
            }
            Ok(ClientResponse::ReplicaEntry(entry))
        }
        ReplicaRequest::Has(key) => {
            let is_present = has(replicas, kind, &key)?;
            if !is_present {
                replicas.check_durability(kind, key.keyspace())?;
            }
            Ok(ClientResponse::Has(is_present))
        }
        ReplicaRequest::Page(keyspace, query) => {
            let is_first_page = query.after.is_empty();
            let filter = None::<fn(&str) -> bool>;
            let page = read_page(replicas, kind, keyspace.clone(), query, filter).await?;
            if is_first_page && page.items.is_empty() {
                replicas.check_durability(kind, keyspace.as_str())?;
            }
            Ok(ClientResponse::ReplicaPage(page))
        }
        ReplicaRequest::Put { key, value, ttl } => {
            replicas.check_durability(kind, key.keyspace())?;
            // The value is a slice of the received frame. Copy it, to free the frame.
            let written = put(replicas, kind, key, value.detached(), ttl, timeout).await?;
            Ok(ClientResponse::ReplicaWritten(written))
        }
        ReplicaRequest::Delete(key) => {
            // In the wrong replica, only a key that is present can be deleted.
            if let Err(error) = replicas.check_durability(kind, key.keyspace()) {
                let is_present = has(replicas, kind, &key).unwrap_or(false);
                if !is_present {
                    return Err(error);
                }
            }
            Ok(ClientResponse::ReplicaWritten(delete(replicas, kind, key, timeout).await?))
        }
    }
}

/// Fails while the entries of a namespace are still in the other replica.
fn check_old_data(replicas: &CrdtHandle, kind: ReplicaKind, namespace: &str) -> Result<()> {
    let refusal = replicas.with_left_behind(kind, namespace, |_| old_data_error(kind, namespace));
    refusal.map_or(Ok(()), Err)
}

/// Writes a value. A store that has left entries behind accepts only their copies.
pub(crate) async fn put(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: QualifiedKey,
    value: Encoded,
    ttl: Option<Ttl>,
    timeout: Duration,
) -> Result<ReplicaWriteResult> {
    let namespace = key.keyspace();
    let checked = replicas.with_left_behind(kind, namespace, |old| old.check_put(&key, &value));
    if let Some(Err(refusal)) = checked {
        let error = match refusal {
            PutRefusal::IsNoCopy => old_data_error(kind, namespace),
            PutRefusal::StoreHasOwnEntries => mixed_data_error(kind, namespace),
        };
        return Err(error.with_outcome(Outcome::None));
    }
    Ok(to_client_result(&replicas.put(kind, key, value, ttl, timeout).await?))
}

/// Deletes a key.
pub(crate) async fn delete(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: QualifiedKey,
    timeout: Duration,
) -> Result<ReplicaWriteResult> {
    check_old_data(replicas, kind, key.keyspace())
        .map_err(|error| error.with_outcome(Outcome::None))?;
    Ok(to_client_result(&replicas.delete(kind, key, timeout).await?))
}

/// Returns the entry of a key, or None if the key is absent or expired.
pub(crate) fn get(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: &QualifiedKey,
) -> Result<Option<VisibleValue>> {
    let look_up = |replica: &Replica| replica.visible_value(key, replicas.wall());
    let found = replicas.with_replica(kind, look_up)?.map_err(rejection_error)?;
    // `plimsoll copy` verifies each entry that it has written.
    let is_copy = replicas.with_left_behind(kind, key.keyspace(), |old| {
        found.as_ref().is_some_and(|found| old.has(key, &found.value))
    });
    if is_copy == Some(false) {
        return Err(old_data_error(kind, key.keyspace()));
    }
    Ok(found)
}

/// Returns true if a key is present.
pub(crate) fn has(replicas: &CrdtHandle, kind: ReplicaKind, key: &QualifiedKey) -> Result<bool> {
    check_old_data(replicas, kind, key.keyspace())?;
    let is_present = |replica: &Replica| Ok(replica.get(key, replicas.wall())?.is_some());
    replicas.with_replica(kind, is_present)?.map_err(rejection_error)
}

/// Returns one page of a keyspace. It contains only keys for which `filter` returns true.
pub(crate) async fn read_page(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    keyspace: Keyspace,
    query: ListQuery,
    filter: Option<impl Fn(&str) -> bool + Send + 'static>,
) -> Result<KeyPage<VisibleValue>> {
    check_old_data(replicas, kind, keyspace.as_str())?;
    let replica = replicas.replica(kind).await?;
    let now = replicas.wall(); // The wall-clock time, which decides which keys have expired.

    // A scan is slow if it skips many keys. It skips tombstones, and a filter may reject any key.
    let map = replica.map();
    let worst_case_skipped_keys = if filter.is_some() { map.len() } else { map.tombstones_len() };
    let is_scan_short = !exceeds!(worst_case_skipped_keys, INLINE_SKIPPED_KEYS_MAX);

    let passes_filter = move |key: &str| match &filter {
        Some(accepts_key) => accepts_key(key),
        None => true,
    };
    let scan = move || {
        let page_query = PageQuery { keyspace: keyspace.as_str(), query: &query };
        replica.page(page_query, now, passes_filter).map_err(rejection_error)
    };

    // Run a short scan right here. A long one would stall the async runtime, so it gets a thread.
    if is_scan_short {
        return scan();
    }
    let task_result = spawn_blocking(scan).await;
    task_result.map_err(|error| Error::internal(format!("the listing failed: {error}")))?
}

/// Converts the result of a write to the form that is sent to clients.
fn to_client_result(written: &WriteResult) -> ReplicaWriteResult {
    let WriteResult { stamp, deadline, was_shown, .. } = *written;
    ReplicaWriteResult { stamp, deadline, was_shown }
}

/// Converts an error to the response for the client.
fn error_response(error: Error) -> ClientResponse {
    let may_have_executed = error.outcome() == Some(Outcome::Unknown);
    if !may_have_executed {
        return ClientResponse::Error(error);
    }

    // Only a `Failed` response can tell the client that its write may have been executed.
    let reason = match error.kind() {
        ErrorKind::Timeout => FailureReason::Timeout,
        // The only other cause is that this node has stopped during the write.
        _ => FailureReason::NoNode(error.message().to_owned()),
    };
    ClientResponse::Failed(Failure { reason, outcome: Outcome::Unknown })
}
