//! A client of a program: it turns steps into requests, sends them, and remembers versions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::driver::{
    Capabilities, Connection, Driver, Patience, RETRY_PAUSE, is_answer, is_fatal, is_lost_race,
    value_number, within,
};
use super::program::{Action, Requirement, Step, Write};
use super::promise::Promise;
use super::totals::Totals;
use crate::core::check::history::{CallResult, Request, ReturnValue};
use crate::core::check::spec::Rejection;
use crate::core::types::entry::{
    Condition, Key, ListQuery, Operation, OperationResult, PutOptions, Ttl, Version,
};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};

pub const LONG_TTL_MS: u64 = 600_000;
/// Distance between the first values of two clients. A client writes fewer values in one program.
const VALUES_PER_CLIENT: i64 = 1_000;

/// A request and its result.
#[derive(Clone, Debug)]
pub struct Exchange {
    pub client: usize,
    /// `HOST:PORT` of the server that got the request, if that is known.
    pub endpoint: Option<Arc<str>>,
    /// True if the store has refused the request because another one was under way.
    pub has_lost_race: bool,
    /// Times since the start of the run, in microseconds.
    pub sent_us: u64,
    pub answered_us: u64,
    pub request: Request,
    pub result: CallResult,
    /// The messages between the driver and the store.
    pub transcript: String,
}

impl Exchange {
    pub const fn is_ok(&self) -> bool {
        matches!(self.result, CallResult::Ok(_))
    }

    /// Returns true if the store has answered, with a success or with a failed condition.
    pub fn is_answered(&self) -> bool {
        match &self.result {
            CallResult::Ok(_) => true,
            CallResult::Failed(rejection) => rejection.kind != ErrorKind::Unavailable,
            CallResult::Unknown => false,
        }
    }

    pub const fn overlaps(&self, other: &Self) -> bool {
        self.sent_us <= other.answered_us && other.sent_us <= self.answered_us
    }

    /// Returns the key of a get, a put or a delete.
    pub fn key(&self) -> Option<&Key> {
        match &self.request {
            Request::Get(key) => Some(key),
            Request::Put(put) => Some(&put.key),
            Request::Delete(delete) => Some(&delete.key),
            _ => None,
        }
    }

    /// Returns the value and the version that a get has read, or that a put has written.
    pub fn entry(&self) -> Option<(i64, Version)> {
        let CallResult::Ok(ReturnValue::Entry(entry)) = &self.result else { return None };
        Some((value_number(&entry.value), entry.version))
    }

    /// Returns the value of a put, whatever its result.
    pub fn written_value(&self) -> Option<i64> {
        let Request::Put(put) = &self.request else { return None };
        Some(value_number(&put.value))
    }

    /// Returns whether the answer shows the key as present or as absent, if it shows either.
    pub fn finds_key(&self) -> Option<bool> {
        match (&self.request, &self.result) {
            _ if !self.is_answered() => None,
            (Request::Get(_), _) => Some(self.is_ok()),
            (_, CallResult::Ok(ReturnValue::Present(existed))) => Some(*existed),
            (Request::Put(put), _) => match put.condition {
                Condition::None => None,
                Condition::Absent => Some(!self.is_ok()),
                Condition::Version(_) => self.is_ok().then_some(true),
            },
            _ => None,
        }
    }

    /// Describes the call without its versions, whose real form only the transcript has.
    pub fn summary(&self) -> String {
        let request = self.request.to_string();
        let what = match request.split_once(" if version ") {
            Some((start, _)) if self.key().is_some() => format!("{start} if it has a version"),
            Some(_) => "transact".to_owned(),
            None => request,
        };
        let result = match (&self.result, self.entry()) {
            (CallResult::Unknown, _) => "may or may not have happened".to_owned(),
            _ if !self.is_answered() => "got no answer".to_owned(),
            (CallResult::Ok(_), Some((value, _))) if !self.request.is_write() => {
                format!("returned {value}")
            }
            (CallResult::Ok(_), _) => "succeeded".to_owned(),
            _ if self.request.is_write() => "was rejected".to_owned(),
            _ => "found no entry".to_owned(),
        };
        format!("{what}: {result}")
    }

    /// Names the client and its endpoint.
    pub fn sender(&self) -> String {
        let at = self.endpoint.as_ref().map(|endpoint| format!(" at {endpoint}"));
        format!("client {}{}", self.client, at.unwrap_or_default())
    }

    /// Describes one of some calls, with its times since the first one.
    pub fn line(calls: &[Self], index: usize) -> String {
        let call @ Self { sent_us, answered_us, request, result, .. } = &calls[index];
        let (from, to) = (sent_us - calls[0].sent_us, answered_us - calls[0].sent_us);
        format!("call {}, {}, {from} to {to} µs: {request} -> {result}", index + 1, call.sender())
    }
}

/// Sends requests to a store. It opens a new connection after a call without an answer.
pub struct Client {
    driver: Arc<dyn Driver>,
    totals: Arc<Totals>,
    connection: Option<Box<dyn Connection>>,
    /// Number that no other client of the run has.
    pub number: usize,
    /// Number of writes of this client that may still take effect.
    pub unknown_outcomes: u64,
    pub call_timeout: Duration,
    pub patience: Patience,
    /// True if other clients start their calls at the same moment.
    pub is_racing: bool,
    /// `HOST:PORT` of the client's endpoint, if it has a fixed one.
    pub endpoint: Option<Arc<str>>,
    /// True if the client connects with [`Driver::connect_beside_server`].
    pub is_beside_server: bool,
}

impl Client {
    pub fn new(driver: Arc<dyn Driver>, totals: Arc<Totals>, number: usize) -> Self {
        let call_timeout = driver.capabilities().call_timeout;
        Self {
            driver,
            totals,
            connection: None,
            number,
            unknown_outcomes: 0,
            call_timeout,
            patience: Patience::default(),
            is_racing: false,
            endpoint: None,
            is_beside_server: false,
        }
    }

    /// Sends a request, and returns it with its result.
    ///
    /// # Errors
    /// Fails if the test cannot continue, for example because the store denies access.
    pub async fn call(&mut self, request: Request) -> Result<Exchange> {
        self.totals.calls.fetch_add(1, Ordering::Relaxed);
        let sent_us = self.totals.now_us();
        if self.is_racing
            && self.driver.capabilities().expiry.is_some_and(|it| it.has_simulated_clock)
        {
            // A memory store never blocks, so this call would end before the next one starts.
            tokio::task::yield_now().await;
        }
        let totals = Arc::clone(&self.totals);
        let answer = tokio::select! {
            biased;
            answer = self.execute(&request) => answer,
            () = totals.power_failures.notified() => Err(Error::unavailable("the power has failed")),
        };
        let answered_us = self.totals.now_us();
        let mut transcript =
            self.connection.as_mut().map(|it| it.take_transcript()).unwrap_or_default();
        let redirected_to = self.connection.as_ref().and_then(|it| it.redirected_to());
        let endpoint = redirected_to.or_else(|| self.endpoint.clone());
        let has_lost_race = answer.as_ref().is_err_and(is_lost_race);
        let result = match answer {
            Ok(returned) => CallResult::Ok(returned),
            Err(error) if is_answer(&error) => failed(error.kind()),
            Err(error) if is_fatal(&error) => {
                self.connection = None;
                return Err(error);
            }
            Err(error) => {
                transcript += &format!("error: {}\n", error.message());
                self.give_up(&request, &error).await
            }
        };
        let call = Exchange {
            client: self.number,
            endpoint,
            has_lost_race,
            sent_us,
            answered_us,
            request,
            result,
            transcript,
        };
        if call.is_answered() {
            self.totals.answers.record_answer(&call.request);
        }
        Ok(call)
    }

    /// Returns the result of a request that the store has not answered.
    async fn give_up(&mut self, request: &Request, error: &Error) -> CallResult {
        // A late answer on the old connection must not count as the answer to the next request.
        self.connection.take_if(|connection| !connection.is_reusable() && !is_lost_race(error));
        self.totals.record_problem(error.message());
        self.totals.answers.record_error(request, error.message());
        sleep(RETRY_PAUSE).await;

        let may_take_effect = request.is_write() && error.outcome() != Some(Outcome::None);
        if !may_take_effect {
            return failed(ErrorKind::Unavailable);
        }
        self.unknown_outcomes += 1;
        self.totals.unknown_outcomes.fetch_add(1, Ordering::Relaxed);
        CallResult::Unknown
    }

    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let connecting = match self.is_beside_server {
                    true => self.driver.connect_beside_server(self.number),
                    false => self.driver.connect(self.number),
                };
                let connected = self.patience.wait(connecting).await;
                self.connection
                    .insert(connected.map_err(|error| error.with_outcome(Outcome::None))?)
            }
        };
        within(self.call_timeout, connection.execute(request)).await
    }
}

fn failed(kind: ErrorKind) -> CallResult {
    CallResult::failed(Rejection::new(kind))
}

/// Returns the key in the store for a key of a program.
pub fn full_key(key_prefix: &str, key: char) -> Key {
    Key::new(&format!("{key_prefix}{key}")).expect("the keys of programs are short")
}

/// Returns each key and version that the answer to a request reveals.
pub fn revealed_versions(request: &Request, result: &CallResult) -> Vec<(Key, Version)> {
    let CallResult::Ok(returned) = result else { return Vec::new() };
    match (request, returned) {
        (Request::Get(key), ReturnValue::Entry(entry)) => vec![(key.clone(), entry.version)],
        (Request::Put(put), ReturnValue::Entry(entry)) => vec![(put.key.clone(), entry.version)],
        (_, ReturnValue::Page(page)) => {
            page.items.iter().map(|entry| (entry.key.clone(), entry.version)).collect()
        }
        (_, ReturnValue::Transacted(results)) => {
            let written_version = |result: &OperationResult| match result {
                OperationResult::Put(entry) => Some((entry.key.clone(), entry.version)),
                OperationResult::Deleted(_) | OperationResult::Checked => None,
            };
            results.iter().filter_map(written_version).collect()
        }
        _ => Vec::new(),
    }
}

/// Builds the requests of one client during one program.
pub struct RequestBuilder {
    key_prefix: String,
    short_ttl_ms: u64,
    can_create: bool,
    last_value: i64,
    /// Each key and version that the client has seen, oldest first.
    seen_versions: Vec<(Key, Version)>,
    last_write: Option<Request>,
}

impl RequestBuilder {
    pub fn new(key_prefix: &str, client_index: usize, store: &Capabilities) -> Self {
        Self {
            key_prefix: key_prefix.to_owned(),
            short_ttl_ms: store.expiry.map_or(0, |expiry| expiry.ttl_ms),
            can_create: store.promises.has(Promise::Create),
            last_value: client_index as i64 * VALUES_PER_CLIENT,
            seen_versions: Vec::new(),
            last_write: None,
        }
    }

    /// Returns the request for a step. Returns None for a step that only changes the time, and for
    /// one that needs a version or an earlier write which the client does not have.
    pub fn request_for(&mut self, step: &Step) -> Option<Request> {
        let write = match step {
            Step::Wait | Step::WaitHalf | Step::ClockBack => return None,
            Step::Get(key) => return Some(Request::Get(full_key(&self.key_prefix, *key))),
            Step::List { limit, after } => return Some(self.list_request(*limit, *after)),
            Step::Write(write) => match self.operation_for(*write)? {
                Operation::Put { key, value, options } => Request::put(key, value, options),
                Operation::Delete { key, if_version } => Request::delete(key, if_version),
                Operation::Check { .. } => unreachable!("only transactions contain checks"),
            },
            Step::Transact(writes) => {
                let operations = writes.iter().map(|write| self.operation_for(*write));
                Request::transact(operations.collect::<Option<_>>()?)
            }
            Step::Retry => self.last_write.take().map(|write| self.with_new_values(write))?,
        };
        self.last_write = Some(write.clone());
        Some(write)
    }

    pub fn remember_versions(&mut self, request: &Request, result: &CallResult) {
        for key_and_version in revealed_versions(request, result) {
            if !self.seen_versions.contains(&key_and_version) {
                self.seen_versions.push(key_and_version);
            }
        }
    }

    fn list_request(&self, limit: usize, after: Option<char>) -> Request {
        let query = ListQuery::new().prefix(self.key_prefix.as_str()).limit(limit);
        Request::list(match after {
            Some(key) => query.after(full_key(&self.key_prefix, key).as_str()),
            None => query,
        })
    }

    fn operation_for(&mut self, write: Write) -> Option<Operation> {
        let key = full_key(&self.key_prefix, write.key);
        let condition = self.condition_for(&key, write.condition);
        let ttl_ms = match (write.action, condition) {
            (_, Condition::Absent) if !self.can_create => return None,
            (Action::Check, _) => return Some(Operation::Check { key, condition }),
            (Action::Delete, Condition::Absent) => return None,
            (Action::Delete, Condition::None) => {
                return Some(Operation::Delete { key, if_version: None });
            }
            (Action::Delete, Condition::Version(version)) => {
                return Some(Operation::Delete { key, if_version: Some(version) });
            }
            (Action::Put, _) => None,
            (Action::PutWithTtl, _) => Some(self.short_ttl_ms),
            (Action::PutWithLongTtl, _) => Some(LONG_TTL_MS),
        };
        let ttl = ttl_ms.and_then(|ttl_ms| Ttl::from_ms(ttl_ms).expect("the TTL is short"));
        let value = self.next_value().into();
        Some(Operation::Put { key, value, options: PutOptions { ttl, condition } })
    }

    /// Resolves a requirement. A client that lacks the required version expects the key to be absent.
    fn condition_for(&self, key: &Key, requirement: Option<Requirement>) -> Condition {
        let seen_for_key = self.seen_versions.iter().filter(|(seen_key, _)| seen_key == key);
        let mut newest_first = seen_for_key.rev().map(|(_, version)| *version);
        let version = match requirement {
            None => return Condition::None,
            Some(Requirement::Absent) => None,
            Some(Requirement::LatestVersion) => newest_first.next(),
            Some(Requirement::OlderVersion) => newest_first.nth(1),
            Some(Requirement::ForeignVersion) => newest_first.next().map(from_another_store),
        };
        version.map_or(Condition::Absent, Condition::Version)
    }

    /// Replaces the values of a write, because each value must identify its write.
    fn with_new_values(&mut self, mut write: Request) -> Request {
        match &mut write {
            Request::Put(put) => put.value = Arc::new(self.next_value().into()),
            Request::Transact(operations) => {
                for operation in operations {
                    if let Operation::Put { value, .. } = operation {
                        *value = self.next_value().into();
                    }
                }
            }
            _ => {}
        }
        write
    }

    const fn next_value(&mut self) -> i64 {
        self.last_value += 1;
        self.last_value
    }
}

/// Returns a version with the same revision, but from a store with another id (epoch).
const fn from_another_store(version: Version) -> Version {
    match version {
        Version::Numbered { epoch, revision } => Version::Numbered { epoch: !epoch, revision },
        Version::Unversioned | Version::Stamped(_) => version,
    }
}
