//! The interface to a store under test.
//!
//! Requests and answers have the types of [`crate::check::history`]. All values are integers, and no
//! program writes a value twice. A store without versions can therefore use the value as the version.

use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

use crate::check::history::{Observation, Request, ReturnValue};
use crate::entry::{Condition, Entry, Key, Operation, OperationResult, Page, PutOptions, Version};
use crate::error::{Error, ErrorKind, Result};
use crate::value::Value;

/// Time after which a client normally gives up a call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a server gets to start, or to recover from a fault.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a client tries again to reach a store.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Access to a store under test.
#[async_trait]
pub trait Driver: Send + Sync {
    fn capabilities(&self) -> Capabilities;

    async fn connect(&self) -> Result<Box<dyn Connection>>;

    /// Advances the store's clock, if [`Expiry::has_simulated_clock`] is true.
    fn advance_clock(&self, _milliseconds: u64) {}

    /// Sets a simulated clock back by one TTL, until the next [`Driver::advance_clock`].
    async fn set_clock_back(&self) {}

    /// Replaces the store's own client, if all connections share one.
    fn replace_shared_client(&self) {}

    /// Removes what the driver has created in the store, such as a table.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

/// Connection of one client to a store.
#[async_trait]
pub trait Connection: Send {
    /// Sends a request once, and returns the answer.
    ///
    /// # Errors
    /// - `NOT_FOUND`, `ALREADY_EXISTS` or `CONFLICT` if a key is absent or a condition fails
    /// - `INVALID` or `PERMISSION_DENIED` if the test cannot continue
    /// - any other kind if the store did not answer. A write may then still take effect, unless the
    ///   error has the outcome `none`.
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue>;
}

/// Operations and guarantees that a store claims, in addition to get, put and delete.
#[derive(Clone, Copy, Debug)]
pub struct Capabilities {
    /// True if the store has create-if-absent and compare-and-set.
    pub conditions: bool,
    pub transactions: bool,
    pub listing: bool,
    /// Behavior of entries with a time to live (TTL), or None if the store has no TTL.
    pub expiry: Option<Expiry>,
    /// True if a version also identifies its store, which must reject the versions of other stores.
    pub rejects_foreign_versions: bool,
    pub is_linearizable: bool,
    /// Number of programs that run at the same time.
    pub parallel_programs: usize,
}

impl Capabilities {
    /// A linearizable store that has conditions, and no other optional operation.
    pub const CONDITIONS_ONLY: Self = Self {
        conditions: true,
        transactions: false,
        listing: false,
        expiry: None,
        rejects_foreign_versions: false,
        is_linearizable: true,
        parallel_programs: 4,
    };

    /// Returns the names of the operations that programs use.
    pub fn operation_names(&self) -> Vec<&'static str> {
        let optional = [
            (self.conditions, "conditions"),
            (self.expiry.is_some(), "ttl"),
            (self.transactions, "transactions"),
            (self.listing, "list"),
        ];
        let supported = optional.into_iter().filter_map(|(has, name)| has.then_some(name));
        ["get", "put", "delete"].into_iter().chain(supported).collect()
    }
}

/// Timing of entries that expire.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// TTL of the entries whose expiry a program waits for, in milliseconds.
    pub ttl_ms: u64,
    /// Time for which the store may still return an expired entry, in milliseconds.
    pub late_ms: u64,
    /// True if time passes only in [`Driver::advance_clock`].
    pub has_simulated_clock: bool,
}

impl Expiry {
    pub const fn in_real_time(ttl_ms: u64, late_ms: u64) -> Self {
        Self { ttl_ms, late_ms, has_simulated_clock: false }
    }
}

/// Returns true if the error is the store's answer about a key, such as a failed condition.
pub fn is_answer(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::Conflict)
}

/// Returns true if the error ends the test, because a retry would not help.
pub fn is_fatal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Invalid | ErrorKind::PermissionDenied)
}

/// Waits until the store answers a read.
///
/// # Errors
/// Returns the last error if the store does not answer within [`START_TIMEOUT`].
pub async fn wait_until_available(driver: &dyn Driver) -> Result<()> {
    let request = Request::Get(Key::new("fuzz-probe")?);
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let read = async { driver.connect().await?.execute(&request).await };
        match within(CONNECT_TIMEOUT, read).await {
            Ok(_) => return Ok(()),
            Err(error) if is_answer(&error) => return Ok(()),
            Err(error) if is_fatal(&error) || Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Waits for an answer of the store, at most for the given time.
pub async fn within<T>(time: Duration, answer: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = timeout(time, answer).await;
    answer.unwrap_or_else(|_| Err(Error::timeout("the store did not answer in time")))
}

/// Converts the error of a library or of the system, after which a write may have taken effect.
pub fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::unavailable(error.to_string())
}

/// Returns the operations of a write: one for a put or a delete. A read has none.
pub fn operations_of(request: &Request) -> Vec<Operation> {
    match request {
        Request::Put(put) => {
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            let value = put.value.as_ref().clone();
            vec![Operation::Put { key: put.key.clone(), value, options }]
        }
        Request::Delete(delete) => {
            vec![Operation::Delete { key: delete.key.clone(), if_version: delete.if_version }]
        }
        Request::Transact(operations) => operations.to_vec(),
        Request::Get(_) | Request::Entry(_) | Request::Has(_) | Request::List(_) => Vec::new(),
    }
}

/// Returns the answer to a write, given a result for each of [`operations_of`].
pub fn write_answer(request: &Request, results: Vec<OperationResult>) -> ReturnValue {
    match (request, &results[..]) {
        (Request::Put(_), [OperationResult::Put(entry)]) => entry_answer(entry.clone()),
        (Request::Delete(_), [OperationResult::Deleted(existed)]) => ReturnValue::Present(*existed),
        _ => ReturnValue::transacted(results),
    }
}

/// Returns the answer of a store that rejects a request because a condition does not hold.
pub fn condition_failed(request: &Request) -> Error {
    match request {
        Request::Put(put) if put.condition == Condition::Absent => {
            Error::already_exists("the key exists")
        }
        _ => Error::conflict("the condition does not hold"),
    }
}

/// Converts the version number of another store.
pub const fn version_from_number(number: i64) -> Version {
    Version::Numbered { epoch: 0, revision: number.cast_unsigned() }
}

/// Returns the number that [`version_from_number`] has converted.
pub const fn version_number(version: Version) -> i64 {
    match version {
        Version::Numbered { revision, .. } => revision.cast_signed(),
        Version::Unversioned | Version::Stamped(_) => 0,
    }
}

/// Returns the integer in a value, or 0, which no program writes.
pub const fn value_number(value: &Value) -> i64 {
    match value {
        Value::Integer(number) => *number,
        _ => 0,
    }
}

pub fn new_entry(key: Key, value: i64, version: i64) -> Entry {
    Entry { key, value: value.into(), version: version_from_number(version), expires_at: None }
}

/// Returns the answer to a get or a put.
pub fn entry_answer(entry: Entry) -> ReturnValue {
    let Entry { value, version, .. } = entry;
    ReturnValue::entry(Observation { value: value.into(), version, expires_at: None })
}

/// Returns the answer to a list request.
pub fn page_answer(items: Vec<Entry>, has_more: bool) -> ReturnValue {
    let cursor = items.last().map_or_else(String::new, |last| last.key.to_string());
    ReturnValue::page(Page { items, cursor, has_more })
}

/// Returns the answer of a store that compares values instead of versions.
///
/// `value` is the value that the request has read, written or deleted, or None if there was none.
pub fn answer_from_value(request: &Request, value: Option<i64>) -> Result<ReturnValue> {
    let entry = |key: &Key, value| Ok(entry_answer(new_entry(key.clone(), value, value)));
    match (request, value) {
        (Request::Get(key), Some(value)) => entry(key, value),
        (Request::Get(key), None) => Err(Error::absent(key.as_str())),
        (Request::Put(put), Some(value)) => entry(&put.key, value),
        (Request::Delete(_), Some(_)) => Ok(ReturnValue::Present(true)),
        (Request::Delete(delete), None) if delete.if_version.is_none() => {
            Ok(ReturnValue::Present(false))
        }
        _ => Err(condition_failed(request)),
    }
}

pub fn unsupported(request: &Request) -> Error {
    Error::invalid(format!("the driver does not support this request: {request}"))
}
