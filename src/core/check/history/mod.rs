//! Histories: recordings of the calls that clients made, with their times and results.
//!
//! A [`History`] contains three lists:
//!
//! 1. [`Call`]s, one for each operation of a client. If a client repeats a write under the same
//!    [`CommandId`], all attempts are one call: from the start of the first attempt to the last
//!    answer.
//! 2. [`Delivery`]s, one for each revision (the changes of one command) that a watch returned.
//! 3. [`Maintenance`]: expired entries that the store removed, and restores from a backup.
//!    Files and public fields call it `upkeep`.
//!
//! All times come from one clock, in any unit, for example in nanoseconds or in steps of a
//! simulation. One call precedes another if it returned before the other started. Calls that share
//! an instant are concurrent.
//!
//! A [`LogPosition`] is the place in the log at which a write was executed, or which a read
//! observed. Files and public fields call it `label`. Only tests record log positions, because
//! normal clients do not receive them. A recorder that records the position of one write must do so
//! for all executed writes, including those with an unknown outcome. Log positions make a check
//! fast and complete. The checkers do not trust them: a wrong position is a violation.
//!
//! A history shares its values and observations, so that a million calls fit into memory. The
//! module `history::file` reads and writes histories as files.

mod display;

use std::sync::Arc;

use super::session::SessionName;
use super::spec::Rejection;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Change, Condition, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Ttl, Version,
};
use crate::core::types::error::ErrorKind;
use crate::core::types::increment::Increment;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Value;

pub(crate) use display::ShortVersion;

/// A recording of client calls to a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The calls of all clients, in any order.
    pub calls: Vec<Call>,
    /// The changes that watches delivered to clients, oldest first for each watch.
    pub deliveries: Vec<Delivery>,
    /// Work that the store did on its own, such as removing expired entries, in any order.
    pub maintenance: Vec<Maintenance>,
}

impl History {
    /// Returns true if there is nothing to check: no watch delivered a change, and no call returned
    /// a result that depends on the stored data.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && !self.calls.iter().any(Call::depends_on_state)
    }

    /// Returns the client call that a step refers to, or None if the step is maintenance.
    pub(super) fn call_for(&self, step: Step) -> Option<&Call> {
        match step {
            Step::Call(index) => Some(&self.calls[index as usize]),
            Step::Upkeep(_) => None,
        }
    }
}

/// One operation of a client, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Unique id of the call.
    pub id: u64,
    /// The client that made the call.
    pub client: u32,
    /// The node that received the call.
    pub node: u32,
    /// The keyspace that the call uses.
    pub keyspace: Keyspace,
    /// The operation and its arguments.
    pub request: Request,
    /// The id of a write, with which the client can repeat it safely.
    pub command: Option<Box<CommandId>>,
    /// Time at which the call started.
    pub called_at: u64,
    /// Time at which the client received the answer, or gave up. None if neither happened.
    pub returned_at: Option<u64>,
    /// The result of the call.
    pub outcome: CallResult,
    /// The log position at which the call took effect, or None if the position was not recorded.
    pub log_position: Option<LogPosition>,
}

impl Call {
    /// Returns the time after which the call can no longer take effect, or None for a call with an
    /// unknown outcome, because the store may still execute it.
    #[must_use]
    pub fn ended_at(&self) -> Option<u64> {
        match self.outcome {
            CallResult::Ok(_) | CallResult::Failed(_) => self.returned_at,
            CallResult::Unknown => None,
        }
    }

    /// Returns the latest time at which the call can take effect, or `u64::MAX` if it never ended.
    pub(super) fn latest_effect_time(&self) -> u64 {
        self.ended_at().unwrap_or(u64::MAX)
    }

    /// Returns true if the result depends on the state of the store: the call succeeded, or failed
    /// because a key was not in the required state.
    #[must_use]
    pub fn depends_on_state(&self) -> bool {
        match &self.outcome {
            CallResult::Ok(_) => true,
            CallResult::Failed(rejection) => matches!(
                rejection.kind,
                ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::Conflict
            ),
            CallResult::Unknown => false,
        }
    }

    /// Returns the version that the call created, or None if it wrote no entry.
    #[must_use]
    pub fn created_version(&self) -> Option<Version> {
        match (&self.request, &self.outcome) {
            (Request::Put(_), CallResult::Ok(ReturnValue::Entry(observation))) => {
                Some(observation.version)
            }
            (Request::Transact(_), CallResult::Ok(ReturnValue::Transacted(results))) => {
                // All entries that a transaction writes have the same version.
                results.iter().find_map(|result| match result {
                    OperationResult::Put(entry) => Some(entry.version),
                    OperationResult::Deleted(_) | OperationResult::Checked => None,
                })
            }
            _ => None,
        }
    }
}

/// The id of a write. The store executes a write with the same id at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId {
    /// The client session that sent the write.
    pub session: SessionName,
    /// The number of the write in its session.
    pub seq: u64,
}

/// An operation and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Reads the value of a key.
    Get(Key),
    /// Reads the entry of a key.
    Entry(Key),
    /// Checks whether a key exists.
    Has(Key),
    /// Writes an entry. A `set` is a put without a condition.
    Put(Box<PutRequest>),
    /// Deletes an entry.
    Delete(Box<DeleteRequest>),
    /// Reads one page of the keyspace.
    List(Box<ListQuery>),
    /// Executes several operations in one atomic step.
    Transact(Box<[Operation]>),
}

/// The arguments of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutRequest {
    /// The key.
    pub key: Key,
    /// The value to write.
    pub value: Arc<Value>,
    /// Time to live, counted from the timestamp of the put's log entry.
    pub ttl: Option<Ttl>,
    /// The condition for the write.
    pub condition: Condition,
}

/// The arguments of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRequest {
    /// The key.
    pub key: Key,
    /// The version that the key must have, or None for an unconditional delete.
    ///
    /// An unconditional delete succeeds even if the key is absent.
    pub if_version: Option<Version>,
}

impl Request {
    /// Creates a put.
    #[must_use]
    pub fn put(key: Key, value: impl Into<Arc<Value>>, options: PutOptions) -> Self {
        let PutOptions { ttl, condition } = options;
        Self::Put(Box::new(PutRequest { key, value: value.into(), ttl, condition }))
    }

    /// Creates a delete.
    #[must_use]
    pub fn delete(key: Key, if_version: Option<Version>) -> Self {
        Self::Delete(Box::new(DeleteRequest { key, if_version }))
    }

    /// Creates a list request.
    #[must_use]
    pub fn list(query: ListQuery) -> Self {
        Self::List(Box::new(query))
    }

    /// Creates a transaction.
    #[must_use]
    pub fn transact(operations: Vec<Operation>) -> Self {
        Self::Transact(operations.into())
    }

    /// Returns the key and the increment, if this request is one.
    pub(crate) fn increment(&self) -> Option<(&Key, Increment)> {
        let Self::Put(put) = self else { return None };
        let options = PutOptions { ttl: put.ttl, condition: put.condition };
        Some((&put.key, Increment::of_put(options, || &*put.value)?))
    }

    /// Returns true for a put, a delete or a transaction.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Put(_) | Self::Delete(_) | Self::Transact(_))
    }
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallResult {
    /// The call succeeded.
    Ok(ReturnValue),
    /// The call failed and changed nothing.
    ///
    /// `NOT_FOUND`, `ALREADY_EXISTS` and `CONFLICT` describe the state of the key. Other kinds
    /// contain no information about the state.
    Failed(Box<Rejection>),
    /// The call may have taken effect, or may still do so.
    Unknown,
}

impl CallResult {
    /// Creates the result of a call that the store rejected.
    #[must_use]
    pub fn failed(rejection: Rejection) -> Self {
        Self::Failed(Box::new(rejection))
    }
}

/// The return value of a successful call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReturnValue {
    /// The entry that the call read or wrote.
    Entry(Arc<Observation>),
    /// Whether the key existed. Returned by `has` and `delete`.
    Present(bool),
    /// The page of entries that `list` returned.
    Page(Box<Page>),
    /// Results of the operations in a transaction.
    Transacted(Box<[OperationResult]>),
}

impl ReturnValue {
    /// Creates the return value of a call that read or wrote one entry.
    #[must_use]
    pub fn entry(observation: impl Into<Arc<Observation>>) -> Self {
        Self::Entry(observation.into())
    }

    /// Creates the return value of a `list` call.
    #[must_use]
    pub fn page(page: Page) -> Self {
        Self::Page(Box::new(page))
    }

    /// Creates the return value of a transaction.
    #[must_use]
    pub fn transacted(results: Vec<OperationResult>) -> Self {
        Self::Transacted(results.into())
    }
}

/// The value, version and expiry time of a key, as a client observed them.
///
/// A `get` records all three, although it returns only the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The value.
    pub value: Arc<Value>,
    /// The version.
    pub version: Version,
    /// The time from which the entry counts as absent.
    pub expires_at: Option<UnixMillis>,
}

/// Returns true if two values are equal. Compares the pointers first, because values are often
/// shared.
pub(super) fn is_same_value(a: &Value, b: &Value) -> bool {
    std::ptr::eq(a, b) || a == b
}

/// A position in the replicated log, at which a command was executed or a read took place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogPosition {
    /// For a write, the log index at which it was executed; retries do not count. For a read, the
    /// index of the last command before the read, or 0.
    pub index: u64,
    /// Timestamp of the log entry. The store compares it with the deadlines of entries.
    pub log_time: UnixMillis,
    /// The epoch of the store, which changes when the store is restored from a backup.
    pub epoch: u64,
}

/// A change that a watch delivered to its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Unique id of the watch.
    pub watch: u64,
    /// The client that owns the watch.
    pub client: u32,
    /// The node that serves the watch.
    pub node: u32,
    /// The keyspace that is watched.
    pub keyspace: Keyspace,
    /// The watch returns only keys with this prefix.
    pub prefix: Vec<u8>,
    /// The version after which the watch continued: that of its previous change, or its start
    /// version. None for the first change of a watch without a start version.
    pub after: Option<Version>,
    /// Time of the delivery.
    pub delivered_at: u64,
    /// The delivered change.
    pub change: Change,
}

/// Work that the store did without a client request, such as removing expired entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// The log position at which the store did the work.
    pub log_position: LogPosition,
    /// The kind of maintenance work.
    pub work: MaintenanceKind,
}

/// The kind of work that a store did without a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaintenanceKind {
    /// The store advanced its clock and removed the entries that had expired.
    Advance,
    /// The store was restored from a backup, which began a new epoch.
    Restore,
    /// The store executed the command with this id.
    ///
    /// Recording executions is optional. It reveals commands that the store executed twice.
    Execute(CommandId),
}

/// A reference to a client call or to maintenance work in a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Index into [`History::calls`].
    Call(u32),
    /// Index into [`History::maintenance`], the list of the store's maintenance work.
    Upkeep(u32),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn million_calls_fit_into_memory() {
        assert!(size_of::<Call>() <= 144, "a call has {} bytes", size_of::<Call>());
        assert!(size_of::<PutRequest>() <= 64, "a put has {} bytes", size_of::<PutRequest>());
        assert!(size_of::<Observation>() <= 48);
    }
}
