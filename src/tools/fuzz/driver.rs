//! The interface to a store under test.
//!
//! Requests and answers have the types of [`crate::check::history`]. All values are integers, and no
//! program writes a value twice. A store without versions can therefore use the value as the version.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

use super::promise::{Promise, Promises};
use crate::core::check::history::{Observation, Request, ReturnValue};
use crate::core::types::entry::{
    Condition, Entry, Key, Operation, OperationResult, Page, PutOptions, Version,
};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};
use crate::core::types::value::Value;

/// Time after which a client normally gives up a call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a server gets to start, or to recover from a fault.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a client tries again to reach a store.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Largest difference between two real clocks that is due to rounding and drift, in milliseconds.
pub const CLOCK_ERROR_MS: u64 = 5;

/// Access to a store under test.
#[async_trait]
pub trait Driver: Send + Sync {
    fn capabilities(&self) -> Capabilities;

    /// Connects a client. Its number, modulo the number of endpoints, selects the endpoint.
    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>>;

    /// Connects a client that shares the fate of its server in a partition, and moves to no other.
    async fn connect_beside_server(&self, client: usize) -> Result<Box<dyn Connection>> {
        self.connect(client).await
    }

    /// Names the kind of reads that the driver sends, if the store has several.
    fn reads(&self) -> Option<&'static str> {
        None
    }

    /// Creates what the run needs in the store, such as a bucket, unless it exists.
    ///
    /// It is called at the start, and again after each restart of a server.
    async fn prepare(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the name and the version of the server, if it tells them.
    async fn server_version(&self) -> Option<String> {
        None
    }

    /// Returns a number that changes with the store's leader, if a new leader renews all TTLs.
    fn leader_changes(&self) -> u64 {
        0
    }

    /// Frees what the driver remembers about a key that no client uses any more.
    fn forget(&self, _key: &Key) {}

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

    /// Returns the messages of the latest request, as they were sent and received.
    fn take_transcript(&mut self) -> String {
        String::new()
    }

    /// Returns `HOST:PORT` of the server that got the latest request, if it may not be the client's endpoint.
    fn redirected_to(&self) -> Option<Arc<str>> {
        None
    }

    /// Returns true if the connection can be used again after its latest request has failed.
    fn is_reusable(&self) -> bool {
        false
    }
}

/// Operations and guarantees that a store claims, in addition to get and put.
#[derive(Clone, Copy, Debug)]
pub struct Capabilities {
    /// The promises for which the store has the operations.
    pub promises: Promises,
    /// Reason why the other promises are not tested.
    pub why_lacking: &'static str,
    pub deletes: bool,
    /// True if the answer to a delete says whether the key existed. Otherwise the driver always
    /// reports that it did, and a conditional delete of an absent key may succeed.
    pub reports_deletes: bool,
    /// True if a page of a list shows the keys of one moment.
    pub has_atomic_lists: bool,
    /// True if the driver stores the long texts of [large values](super::values).
    pub has_large_values: bool,
    /// Behavior of entries with a time to live (TTL), or None if the store has no TTL.
    pub expiry: Option<Expiry>,
    /// True if a version also identifies its store, which must reject the versions of other stores.
    pub rejects_foreign_versions: bool,
    /// Number of programs that run at the same time.
    pub parallel_programs: usize,
    pub endpoints: usize,
    pub call_timeout: Duration,
}

impl Capabilities {
    pub const STORE_LACKS: &str = "the store lacks the operation";

    /// The promises of every linearizable store.
    pub const LINEARIZABLE: Promises =
        Promises::of(&[Promise::Durability, Promise::FreshReads, Promise::Programs]);

    /// A linearizable store that has conditions, and no other optional operation.
    pub const CONDITIONS_ONLY: Self = Self {
        promises: Self::LINEARIZABLE.and(Promises::CONDITIONS),
        why_lacking: "the driver lacks the operation",
        deletes: true,
        reports_deletes: true,
        has_atomic_lists: true,
        has_large_values: true,
        expiry: None,
        rejects_foreign_versions: false,
        parallel_programs: 4,
        endpoints: 1,
        call_timeout: CALL_TIMEOUT,
    };

    pub const fn with(self, promises: &[Promise]) -> Self {
        Self { promises: self.promises.and(Promises::of(promises)), ..self }
    }

    pub const fn with_expiry(self, expiry: Expiry) -> Self {
        Self { promises: self.promises.and(Promises::EXPIRY), expiry: Some(expiry), ..self }
    }

    pub const fn is_linearizable(&self) -> bool {
        self.promises.has(Promise::FreshReads)
    }

    /// Returns the names of the operations that the store has.
    pub fn operation_names(&self) -> Vec<&'static str> {
        let optional = [
            (self.deletes, "delete"),
            (self.promises.without(Promises::CONDITIONS) != self.promises, "conditions"),
            (self.expiry.is_some(), "ttl"),
            (self.promises.has(Promise::Transactions), "transactions"),
            (self.promises.has(Promise::Lists), "list"),
        ];
        let supported = optional.into_iter().filter_map(|(has, name)| has.then_some(name));
        ["get", "put"].into_iter().chain(supported).collect()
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

/// Returns the error for a process that has the store's data, and has ended by itself.
pub fn store_has_ended(message: String) -> Error {
    Error::invalid(message).with_detail("ended", true)
}

/// Returns true if the store has ended or gives no answer. An answer that the driver can't understand is no breakdown.
pub fn is_breakdown(error: &Error) -> bool {
    !is_fatal(error) || error.detail("ended").is_some()
}

/// Waits until each endpoint answers a read. `has_started` says that a server has just started.
///
/// # Errors
/// Returns the last error if the store does not answer within [`START_TIMEOUT`].
pub async fn wait_until_available(driver: &dyn Driver, has_started: bool) -> Result<()> {
    let request = Request::Get(Key::new("fuzz-probe")?);
    let deadline = Instant::now() + START_TIMEOUT;
    let (mut is_prepared, mut endpoint, mut reusable) = (!has_started, 0, None);
    let mut patience = Patience::default();
    while endpoint < driver.capabilities().endpoints {
        let read = async {
            if !is_prepared {
                driver.prepare().await?;
                is_prepared = true;
            }
            let connection = match &mut reusable {
                Some(connection) => connection,
                None => reusable.insert(driver.connect(endpoint).await?),
            };
            connection.execute(&request).await
        };
        match patience.wait(read).await {
            Err(error) if !is_answer(&error) => {
                if is_fatal(&error) || Instant::now() >= deadline {
                    return Err(error);
                }
                reusable.take_if(|connection| !connection.is_reusable());
                sleep(RETRY_PAUSE).await;
            }
            _ => (endpoint, reusable) = (endpoint + 1, None),
        }
    }
    Ok(())
}

/// The time that connecting may take. It grows after a timeout, because a driver program that
/// starts slowly would begin anew each time.
#[derive(Default)]
pub struct Patience {
    pub has_timed_out: bool,
}

impl Patience {
    pub async fn wait<T>(&mut self, connecting: impl Future<Output = Result<T>>) -> Result<T> {
        let time = if self.has_timed_out { START_TIMEOUT } else { CONNECT_TIMEOUT };
        let ended = within(time, async { Ok(connecting.await) }).await;
        self.has_timed_out = ended.is_err();
        ended?
    }
}

/// Lets time pass on the clock that the store follows.
pub async fn let_pass(driver: &dyn Driver, milliseconds: u64) {
    if driver.capabilities().expiry.is_some_and(|expiry| expiry.has_simulated_clock) {
        driver.advance_clock(milliseconds);
    } else {
        sleep(Duration::from_millis(milliseconds)).await;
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

/// Converts the error of a request that has certainly changed nothing.
pub fn without_effect(error: impl std::fmt::Display) -> Error {
    unavailable(error).with_outcome(Outcome::None)
}

/// Converts the error of a write that the store has refused because another one was under way.
pub fn lost_race(error: impl std::fmt::Display) -> Error {
    without_effect(error).with_detail("rival", true)
}

pub fn is_lost_race(error: &Error) -> bool {
    error.detail("rival").is_some()
}
