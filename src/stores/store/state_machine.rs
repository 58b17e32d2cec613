//! Conversions between the types of [`Store`](super::Store) and those of [`StateMachine`].
//!
//! The memory store and the Raft store both keep their entries in a [`StateMachine`].

use super::paging::page_from;
use crate::core::kv::{
    Action, CommandResult, PageQuery, QualifiedKey, Rejection, SessionId, StateMachine, Unpacked,
    Write, WriteResult,
};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read,
};
use crate::core::types::error::{Cause, Error, Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};

/// Maximum number of entries that a listing scans on the calling thread, which takes about a
/// millisecond. A longer scan would delay other tasks, so it gets a thread of its own.
const QUICK_SCAN_ENTRIES_MAX: usize = 1_000;

/// Converts an operation of a transaction to a write that the state machine can execute.
fn to_write(keyspace: &Keyspace, operation: &Operation) -> Result<Write> {
    let key = QualifiedKey::new(keyspace, operation.key());
    Ok(match operation {
        Operation::Put { key, value, options } => to_put_write(keyspace, key, value, *options)?,
        Operation::Delete { if_version, .. } => Write::Delete { key, if_version: *if_version },
        Operation::Check { condition, .. } => Write::Check { key, condition: *condition },
    })
}

/// Creates a [`Write::Put`] for the state machine. Returns an error if the value cannot be encoded.
pub(super) fn to_put_write(
    keyspace: &Keyspace,
    key: &Key,
    value: &Value,
    options: PutOptions,
) -> Result<Write> {
    let key = QualifiedKey::new(keyspace, key);
    let value = Encoded::new(value)?;
    Ok(Write::Put { key, value, ttl: options.ttl, condition: options.condition })
}

/// Converts a caller's transaction to an `Action::Transact`, which the state machine can execute.
///
/// Fails if a value cannot be encoded.
pub(super) fn to_transaction(keyspace: &Keyspace, operations: &[Operation]) -> Result<Action> {
    let writes = operations.iter().map(|operation| to_write(keyspace, operation));
    let writes = writes.collect::<Result<Vec<_>>>()?;
    Ok(Action::Transact { writes, make_room: false })
}

/// Builds the entry that a successful put returns. `reply` supplies its version and expiry time.
pub(super) fn entry_from_put_reply(key: Key, value: Value, reply: CommandResult) -> Result<Entry> {
    match reply {
        CommandResult::Written(WriteResult::Put { version, deadline }) => {
            Ok(Entry { key, value, version, expires_at: deadline })
        }
        _ if let Some((put, sum)) = reply.sum() => {
            entry_from_put_reply(key, sum.into(), CommandResult::Written(put))
        }
        reply => Err(unexpected_reply(&reply)),
    }
}

/// Returns the result of a delete: true if the key was present.
pub(super) fn was_deleted(reply: CommandResult) -> Result<bool> {
    match reply {
        CommandResult::Written(WriteResult::Deleted(was_present)) => Ok(was_present),
        reply => Err(unexpected_reply(&reply)),
    }
}

/// Returns the results of a transaction, one for each write.
pub(super) fn transaction_results(
    writes: &[Write],
    reply: CommandResult,
) -> Result<Vec<OperationResult>> {
    let CommandResult::Transacted(results) = reply else {
        return Err(unexpected_reply(&reply));
    };
    let pairs = writes.iter().zip(results);
    Ok(pairs.map(|(write, result)| to_operation_result(write, result)).collect())
}

/// Returns the results of a transaction that a client may have sent before with the same stamp.
pub(super) fn repeatable_transaction_results(
    action: &Action,
    reply: CommandResult,
) -> Result<Vec<OperationResult>> {
    // A result from format version 1 has no hash of its writes. It shows only some kinds of misuse.
    let other_writes = Rejection::NUMBER_OF_OTHER_WRITES;
    let is_number_reused = match &reply {
        CommandResult::Transacted(results) => !results_fit(action.writes(), results),
        reply => *reply == CommandResult::Refused(other_writes),
    };
    if is_number_reused {
        return Err(other_writes.to_error(""));
    }
    if reply.is_session_rejection() {
        let message = "the store no longer knows whether it has executed this request id; read \
                       the key, and open a new session";
        let error = Error::unavailable(message).with_cause(Cause::Forgotten);
        return Err(error.with_retryable(false).with_outcome(Outcome::Unknown));
    }
    match reply {
        CommandResult::Refused(rejection) => Err(rejection_error(&rejection, action)),
        reply => transaction_results(action.writes(), reply),
    }
}

/// Returns true if each write has a result of its own kind.
fn results_fit(writes: &[Write], results: &[WriteResult]) -> bool {
    let fits = |pair| {
        matches!(
            pair,
            (&Write::Put { .. }, &WriteResult::Put { .. })
                | (&Write::Delete { .. }, &WriteResult::Deleted(_))
                | (&Write::Check { .. }, &WriteResult::Checked)
        )
    };
    writes.len() == results.len() && writes.iter().zip(results).all(fits)
}

/// Returns the id of the session from the reply to [`Action::OpenSession`].
pub(super) fn opened_session(reply: CommandResult) -> Result<SessionId> {
    match reply {
        CommandResult::SessionOpened(id) => Ok(id),
        reply => Err(unexpected_reply(&reply)),
    }
}

/// Converts the state machine's [`WriteResult`] to the caller's [`OperationResult`].
pub(super) fn to_operation_result(write: &Write, result: WriteResult) -> OperationResult {
    match (write, result) {
        (Write::Put { key, value, .. }, WriteResult::Put { version, deadline }) => {
            let key = key.to_key();
            let value = value.decode();
            OperationResult::Put(Entry { key, value, version, expires_at: deadline })
        }
        (_, WriteResult::Deleted(was_present)) => OperationResult::Deleted(was_present),
        // A transaction's step may also just check a condition, without writing.
        (_, WriteResult::Checked) => OperationResult::Checked,
        // Unreachable: only a put has a put's result. Any harmless value will do.
        (_, WriteResult::Put { .. }) => OperationResult::Checked,
    }
}

pub(super) fn to_entry(key: Key, Unpacked { value, version, deadline }: Unpacked) -> Entry {
    Entry { key, value: value.decode(), version, expires_at: deadline }
}

/// Returns one page of the entries that the caller may read.
pub(super) async fn list_readable(
    machine: StateMachine,
    keyspace: &Keyspace,
    query: &ListQuery,
    now: UnixMillis,
    rights: &Rights,
) -> Result<Read<Page>> {
    let position = Some(machine.position());

    // We skip keys that the caller may not read, so filling one page can take a long scan.
    let may_be_slow = rights.are_restricted() && machine.len() > QUICK_SCAN_ENTRIES_MAX;

    // The scan may run on another thread, so it needs its own copies.
    let (keyspace, own_query, rights) = (keyspace.clone(), query.clone(), rights.clone());
    let scan = move || {
        let page_query = PageQuery { keyspace: keyspace.as_str(), query: &own_query };
        machine.unpack_page(page_query, now, |key| rights.may_read(key))
    };
    let page = if may_be_slow { list_on_blocking_thread(scan).await? } else { scan() };
    let entries = page.items.into_iter().map(|(key, unpacked)| to_entry(key, unpacked));
    Ok(page_from(query, entries, page.has_more, position))
}

/// Runs a slow listing on a thread for blocking work, or directly if there is no tokio runtime.
pub(super) async fn list_on_blocking_thread<T: Send + 'static>(
    run_listing: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    // A browser has no threads, and its module is smaller without the code that starts them.
    if cfg!(all(target_family = "wasm", target_os = "unknown")) {
        return Ok(run_listing());
    }
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        // Without a tokio runtime, there are no other tasks that we could stall.
        return Ok(run_listing());
    };

    runtime.spawn_blocking(run_listing).await.map_err(|error| {
        if error.is_panic() {
            Error::internal(format!("the listing panicked: {error}"))
        } else {
            Error::unavailable("the runtime is shutting down")
        }
    })
}

/// Converts a rejection by the state machine to an error that names the affected key.
pub(super) fn rejection_error(rejection: &Rejection, action: &Action) -> Error {
    // In a transaction, `index` counts the writes from 1. Other actions have only one write.
    let position = rejection.index.unwrap_or(1).checked_sub(1);
    match position.and_then(|position| action.writes().get(position)) {
        Some(write) => rejection.to_error(write.key().key()),
        None => unexpected_reply(&CommandResult::Refused(*rejection)),
    }
}

/// Returns the error for a reply that does not fit the command. It indicates a bug.
pub(super) fn unexpected_reply(reply: &CommandResult) -> Error {
    Error::internal(format!("the state machine returned {reply:?} for another kind of command"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::RejectionReason;
    use crate::core::types::error::ErrorKind;

    #[test]
    fn rejection_of_a_write_that_the_command_lacks_is_an_internal_error() {
        let delete = Operation::Delete { key: Key::new("a").unwrap(), if_version: None };
        let action = to_transaction(&Keyspace::new("test").unwrap(), &[delete]).unwrap();
        let kinds = [0, 1, 2].map(|index| {
            let rejection = Rejection { reason: RejectionReason::Absent, index: Some(index) };
            rejection_error(&rejection, &action).kind()
        });
        assert_eq!(kinds, [ErrorKind::Internal, ErrorKind::NotFound, ErrorKind::Internal]);
    }
}
