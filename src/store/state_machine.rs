//! Conversions between the types of [`Store`](super::Store) and those of [`StateMachine`].
//!
//! The memory store and the Raft store both keep their entries in a [`StateMachine`].

use super::WatchQuery;
use super::paging::page_from;
use crate::clock::UnixMillis;
use crate::entry::{
    Change, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Version,
};
use crate::error::{Error, ErrorKind, Result};
use crate::keyspace::Keyspace;
use crate::kv::{
    Action, CommandResult, KeyEvent, MachinePage, QualifiedKey, Record, Rejection, RevisionChange,
    StateMachine, Write, WriteResult,
};
use crate::policy::Rights;
use crate::value::{Encoded, Value};

/// Maximum number of entries that a listing scans on the calling thread, which takes about a
/// millisecond. A longer scan would delay other tasks, so it gets a thread of its own.
const INLINE_SCAN_MAX: usize = 1_000;

/// Converts an operation of a transaction to a write that the state machine can execute.
fn to_write(keyspace: &Keyspace, operation: &Operation) -> Result<Write> {
    let key = QualifiedKey::new(keyspace, operation.key());
    Ok(match operation {
        Operation::Put { key, value, options } => to_put(keyspace, key, value, *options)?,
        Operation::Delete { if_version, .. } => Write::Delete { key, if_version: *if_version },
        Operation::Check { condition, .. } => Write::Check { key, condition: *condition },
    })
}

/// Converts a put to a write for the state machine. Returns an error if the value is invalid.
pub(super) fn to_put(
    keyspace: &Keyspace,
    key: &Key,
    value: &Value,
    options: PutOptions,
) -> Result<Write> {
    let key = QualifiedKey::new(keyspace, key);
    let value = Encoded::new(value)?;
    Ok(Write::Put { key, value, ttl: options.ttl, condition: options.condition })
}

/// Converts the operations of a transaction to one action that the state machine can execute.
/// Returns an error if a value is invalid.
pub(super) fn to_transaction(keyspace: &Keyspace, operations: &[Operation]) -> Result<Action> {
    let writes = operations.iter().map(|operation| to_write(keyspace, operation));
    let writes = writes.collect::<Result<Vec<_>>>()?;
    Ok(Action::Transact { writes, make_room: false })
}

/// Returns the entry that a put has written. The reply contains only its version and deadline.
pub(super) fn put_entry(key: Key, value: Value, reply: CommandResult) -> Result<Entry> {
    match reply {
        CommandResult::Written(WriteResult::Put { version, deadline }) => {
            Ok(Entry { key, value, version, expires_at: deadline })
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
    let CommandResult::Transacted(written) = reply else {
        return Err(unexpected_reply(&reply));
    };
    let results = writes.iter().zip(written);
    Ok(results.map(|(write, written)| write_result(write, written)).collect())
}

/// Returns the result of a write for the caller.
///
/// The reply of the state machine contains no value, so the entry of a put gets the value from the
/// write itself.
pub(super) fn write_result(write: &Write, written: WriteResult) -> OperationResult {
    match (write, written) {
        (Write::Put { key, value, .. }, WriteResult::Put { version, deadline }) => {
            let (key, value) = (key.to_key(), value.decode());
            OperationResult::Put(Entry { key, value, version, expires_at: deadline })
        }
        (_, WriteResult::Deleted(was_present)) => OperationResult::Deleted(was_present),
        (_, WriteResult::Checked | WriteResult::Put { .. }) => OperationResult::Checked,
    }
}

pub(super) fn to_entry(key: Key, record: &Record) -> Entry {
    Entry {
        key,
        value: record.value.decode(),
        version: record.version,
        expires_at: record.deadline,
    }
}

pub(super) fn to_page(page: &MachinePage) -> Page {
    let entries = page.items.iter().map(|(key, record)| to_entry(key.to_key(), record));
    page_from(entries.collect(), page.has_more)
}

/// Returns one page of the entries that `rights` allow to read.
pub(super) async fn list_readable(
    machine: StateMachine,
    keyspace: &Keyspace,
    query: &ListQuery,
    now: UnixMillis,
    rights: &Rights,
) -> Result<Page> {
    // A listing that skips many unreadable keys can be slow. All others skip only expired entries.
    let may_be_slow = rights.are_restricted() && machine.len() > INLINE_SCAN_MAX;
    let (keyspace, query, rights) = (keyspace.clone(), query.clone(), rights.clone());
    let scan =
        move || machine.list_where(keyspace.as_str(), &query, now, |key| rights.may_read(key));
    let page = if may_be_slow { run_listing(scan).await? } else { scan() };
    Ok(to_page(&page))
}

/// Runs a slow listing on a thread for blocking work, or directly if there is no tokio runtime.
pub(super) async fn run_listing<T: Send + 'static>(
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        return Ok(run());
    };

    runtime.spawn_blocking(run).await.map_err(|error| {
        if error.is_panic() {
            Error::internal(format!("the listing panicked: {error}"))
        } else {
            Error::unavailable("the runtime is shutting down")
        }
    })
}

/// Position of a watch in the history of a state machine, and the keys that the watch selects.
pub(crate) struct WatchCursor {
    keyspace: Keyspace,
    prefix: Vec<u8>,
    rights: Rights,
    /// Random number that identifies the state machine since its last restore from a backup. If it
    /// has changed, the watch cannot continue.
    epoch: u64,
    /// Last revision that the watch has examined, whether it contained a selected key or not.
    revision: u64,
    /// Last version that the watch has returned, or the version after which it started.
    delivered: Option<Version>,
}

impl WatchCursor {
    /// Creates the position of a new watch. Returns an error if the state machine no longer has the
    /// changes after `query.after`.
    pub fn new(
        machine: &StateMachine,
        keyspace: &Keyspace,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Self> {
        // `revision` is the last revision that the watch has examined. It also advances with
        // changes that the watch skips, such as those of other keys. `delivered` is the last
        // version that the caller has received, and appears in errors.
        Ok(Self {
            keyspace: keyspace.clone(),
            prefix: query.prefix.clone(),
            rights: rights.clone(),
            epoch: machine.epoch(),
            revision: start_revision(machine, query.after)?,
            delivered: query.after,
        })
    }

    /// Returns a query that continues the watch after the last examined revision.
    #[cfg(feature = "node")]
    pub fn query(&self) -> WatchQuery {
        let after = Some(Version::Numbered { epoch: self.epoch, revision: self.revision });
        WatchQuery { prefix: self.prefix.clone(), after }
    }

    /// Returns the next change for the watch, or None if there is none yet.
    ///
    /// # Errors
    /// `INVALID` if the state machine no longer has the next change, or was restored from a backup.
    pub fn next(&mut self, machine: &StateMachine) -> Result<Option<Change>> {
        // After a restore from a backup, the store has a new epoch and none of the earlier changes.
        if machine.epoch() != self.epoch {
            return Err(compacted_error(self.delivered));
        }
        let Some(changes) = machine.changes_after(self.revision) else {
            return Err(compacted_error(self.delivered));
        };

        // Skip changes without a key that the watch selects.
        for change in changes {
            self.revision = change.revision;
            let change =
                watched_change(change, &self.keyspace, &self.prefix, &self.rights, self.epoch);
            if let Some(change) = change {
                self.delivered = Some(change.revision);
                return Ok(Some(change));
            }
        }
        Ok(None)
    }
}

/// Returns the revision after which a watch starts. `after` is the version in its query.
///
/// # Errors
/// `INVALID` if the version is of another store, or if the changes after it are gone.
fn start_revision(machine: &StateMachine, after: Option<Version>) -> Result<u64> {
    // Without a version, the watch starts with the next change.
    let (epoch, revision) = match after {
        None => return Ok(machine.revision()),
        Some(Version::Numbered { epoch, revision }) => (epoch, revision),
        Some(Version::Unversioned | Version::Stamped { .. }) => {
            return Err(Error::invalid("after must be a version of this store"));
        }
    };

    // After a restore from a backup, the store has a new epoch and none of the earlier changes.
    if epoch != machine.epoch() {
        return Err(compacted_error(None));
    }
    if revision > machine.revision() {
        let version = Version::Numbered { epoch, revision };
        return Err(Error::invalid(format!("{version} is no version of this store yet")));
    }
    if machine.changes_after(revision).is_none() {
        return Err(compacted_error(None));
    }
    Ok(revision)
}

/// Returns a change with only those events that a watch selects and that `rights` allow to read.
/// Returns None if there are no such events.
pub(super) fn watched_change(
    change: &RevisionChange,
    keyspace: &Keyspace,
    prefix: &[u8],
    rights: &Rights,
    epoch: u64,
) -> Option<Change> {
    let is_watched = |event: &&KeyEvent| {
        let key = event.key.key();
        event.key.keyspace() == keyspace.as_str()
            && key.as_bytes().starts_with(prefix)
            && rights.may_read(key)
    };
    let events: Vec<_> = change.events.iter().filter(is_watched).map(KeyEvent::to_event).collect();
    if events.is_empty() {
        return None;
    }
    Some(Change { revision: Version::Numbered { epoch, revision: change.revision }, events })
}

/// Returns the error of a watch that needs changes which the store no longer has. `delivered` is
/// the last version that the watch has returned.
fn compacted_error(delivered: Option<Version>) -> Error {
    let error = Error::invalid(
        "the changes after this version are no longer kept: list the keys and watch from now",
    )
    .with_detail("reason", "compacted");
    match delivered {
        None => error,
        Some(version) => error.with_detail("delivered", version.to_string()),
    }
}

/// Returns the error of a watch whose store has closed.
pub(super) fn closed_error() -> Error {
    Error::new(ErrorKind::Canceled, "the store is closed")
}

/// Returns the error for an action that the state machine has rejected. The error names the key of
/// the write whose condition failed.
pub(super) fn rejection_error(refusal: &Rejection, action: &Action) -> Error {
    // Only the refusal of a transaction has an index, which starts at 1.
    let position = refusal.index.map_or(0, |index| index - 1);
    refusal.to_error(action.writes()[position].key().key())
}

/// Returns the error for a reply that does not fit the command. It indicates a bug.
pub(super) fn unexpected_reply(reply: &CommandResult) -> Error {
    Error::internal(format!("the state machine returned {reply:?} for another kind of command"))
}
