//! Executes requests on the CRDT replicas of this node, for clients and for the same process.
//!
//! Nothing here repeats a write. If the response is lost, the write may have been made, and a
//! second copy would overwrite everything that was written since.

use std::time::Duration;

use tokio::task::spawn_blocking;

use super::old_entries::{
    members_ahead_error, move_state_error, old_data_error, unused_replica_error,
};
use super::replica_driver::{CrdtHandle, rejection_error};
use crate::core::crdt::{LeftBehind, Replica, VisibleValue, WriteResult};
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
    let request = match request {
        ReplicaRequest::OfOperator(request) => {
            check_request_of_operator(replicas, kind, &request).await?;
            *request
        }
        request => {
            check_call(replicas, kind, request.keyspace())?;
            request
        }
    };
    Ok(match request {
        ReplicaRequest::Get(key) => ClientResponse::ReplicaEntry(get(replicas, kind, &key)?),
        ReplicaRequest::Has(key) => ClientResponse::Has(has(replicas, kind, &key)?),
        ReplicaRequest::Page(keyspace, query) => {
            let filter = None::<fn(&str) -> bool>;
            ClientResponse::ReplicaPage(read_page(replicas, kind, keyspace, query, filter).await?)
        }
        ReplicaRequest::Put { key, value, ttl } => {
            // The value is a slice of the received frame. Copy it, to free the frame.
            let written = put(replicas, kind, key, value.detached(), ttl, timeout).await?;
            ClientResponse::ReplicaWritten(written)
        }
        ReplicaRequest::Delete(key) => {
            ClientResponse::ReplicaWritten(delete(replicas, kind, key, timeout).await?)
        }
        ReplicaRequest::OfOperator(_) => unreachable!("the decoder accepts no nested request"),
    })
}

/// Checks that a store uses the replica `kind`, and has no entries in the other one.
pub(crate) fn check_call(replicas: &CrdtHandle, kind: ReplicaKind, namespace: &str) -> Result<()> {
    if let Err(wrong_setting) = replicas.check_durability(kind, namespace) {
        // A replica that is still joining would hide the old entries from an operator.
        let live_count = |replica: &Replica| replica.map().live_count(namespace, replicas.wall());
        return match replicas.with_replica(kind, live_count)? {
            0 => Err(wrong_setting),
            _ => Err(unused_replica_error(kind, namespace)),
        };
    }
    match replicas.left_behind(kind, namespace)? {
        Some(left) => Err(old_data_error(kind, namespace, &left)),
        None => Ok(()),
    }
}

/// Admits what an operator needs to move or drop the entries that a store has left behind.
async fn check_request_of_operator(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    request: &ReplicaRequest,
) -> Result<()> {
    let namespace = request.keyspace();
    if let Err(wrong_setting) = replicas.check_durability(kind, namespace) {
        // The old entries can be read and deleted, but must not grow.
        let is_put = matches!(request, ReplicaRequest::Put { .. });
        return if is_put { Err(wrong_setting) } else { Ok(()) };
    }
    let Some(left) = replicas.left_behind(kind, namespace)? else { return Ok(()) };
    let is_copy = match request {
        ReplicaRequest::Put { key, value, .. } => left.has(key, value),
        // `plimsoll copy` verifies each entry that it has written.
        ReplicaRequest::Get(key) => {
            get(replicas, kind, key)?.is_some_and(|found| left.has(key, &found.value))
        }
        ReplicaRequest::Page(..) => {
            // The deletions of a move would win over durable writes that arrive later.
            if kind == ReplicaKind::Volatile
                && let Some(members) = replicas.members_ahead().await?
            {
                return Err(members_ahead_error(namespace, &members));
            }
            return Err(compare_replicas(kind, namespace, left).await);
        }
        _ => false,
    };
    if is_copy { Ok(()) } else { Err(old_data_error(kind, namespace, &left)) }
}

/// Returns the error that tells how far a move has come. The comparison would stall the async runtime.
async fn compare_replicas(kind: ReplicaKind, namespace: &str, left: LeftBehind) -> Error {
    let namespace = namespace.to_owned();
    let compared = spawn_blocking(move || move_state_error(kind, &namespace, &left)).await;
    compared.unwrap_or_else(|error| Error::internal(format!("the comparison failed: {error}")))
}

/// Writes a value. Like the following functions, it relies on an earlier [`check_call`].
pub(crate) async fn put(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: QualifiedKey,
    value: Encoded,
    ttl: Option<Ttl>,
    timeout: Duration,
) -> Result<ReplicaWriteResult> {
    Ok(to_client_result(&replicas.put(kind, key, value, ttl, timeout).await?))
}

/// Deletes a key.
pub(crate) async fn delete(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: QualifiedKey,
    timeout: Duration,
) -> Result<ReplicaWriteResult> {
    Ok(to_client_result(&replicas.delete(kind, key, timeout).await?))
}

/// Returns the entry of a key, or None if the key is absent or expired.
pub(crate) fn get(
    replicas: &CrdtHandle,
    kind: ReplicaKind,
    key: &QualifiedKey,
) -> Result<Option<VisibleValue>> {
    let look_up = |replica: &Replica| replica.visible_value(key, replicas.wall());
    replicas.with_replica(kind, look_up)?.map_err(rejection_error)
}

/// Returns true if a key is present.
pub(crate) fn has(replicas: &CrdtHandle, kind: ReplicaKind, key: &QualifiedKey) -> Result<bool> {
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
