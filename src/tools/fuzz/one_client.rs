//! Runs a program with one client, and compares each answer with the specification.
//!
//! The store names its versions as it likes. Each of its versions of a key must correspond to exactly
//! one version in the specification.
//!
//! A client cannot know the exact moment at which an entry expires in a real store. It sends no
//! request while an entry may or may not have expired, so each answer has only one correct value.

use std::ops::Range;

use tokio::time::Instant;

use super::client::{Client, Exchange, RequestBuilder, revealed_versions};
use super::driver::{
    CLOCK_ERROR_MS, Capabilities, Driver, Expiry, entry_answer, let_pass, operations_of,
};
use super::program::Step;
use super::results::{Contradiction, Verdict};
use crate::core::check::history::{CallResult, Request, ReturnValue};
use crate::core::check::spec::{Profile, Rejection, Spec};
use crate::core::check::violation::CALLS_MAX;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Key, Operation, OperationResult, PutOptions, Version};
use crate::core::types::error::{ErrorKind, Result};
use crate::core::types::keyspace::Keyspace;

/// Id of the store in the specification.
const SPEC_EPOCH: u64 = 1;
/// A version that no key has in the specification.
const NEVER_ISSUED: Version = Version::Numbered { epoch: SPEC_EPOCH, revision: 0 };

/// Runs the steps. `store` has the operations that they may use.
pub async fn run(
    driver: &dyn Driver,
    store: &Capabilities,
    client: &mut Client,
    steps: &[Step],
    key_prefix: &str,
) -> Result<Verdict> {
    let mut clock = ProgramClock::new(driver);
    let mut requests = RequestBuilder::new(key_prefix, 0, store);
    let mut expected_store = ExpectedStore::new();
    let leader_changes = driver.leader_changes();
    let (mut calls, mut times_ms) = (Vec::new(), Vec::new());
    for step in steps {
        clock.wait_before(step).await;
        let Some(request) = requests.request_for(step) else { continue };

        let sent_ms = clock.now_ms();
        let call = client.call(request).await?;
        let (request, result, now) = (&call.request, &call.result, UnixMillis(sent_ms));
        if !call.is_answered() {
            return Ok(Verdict::Undecided("the store did not answer a request".to_owned()));
        }
        if !clock.record_call(request, sent_ms) {
            return Ok(Verdict::Undecided("an entry expired during a request".to_owned()));
        }
        if !clock.expiry_periods.is_empty() && driver.leader_changes() != leader_changes {
            return Ok(Verdict::Undecided("a new leader has renewed all TTLs".to_owned()));
        }
        requests.remember_versions(request, result);

        let is_key_absent = call.key().is_some_and(|key| expected_store.lacks(key, now));
        let is_blind = !store.reports_deletes && matches!(request, Request::Delete(_));
        let is_excused = is_blind && is_key_absent && call.is_ok();
        let mismatch = if is_excused { None } else { expected_store.compare(request, result, now) };
        calls.push(call);
        times_ms.push(sent_ms);
        if let Some(mismatch) = mismatch {
            let line = |(ms, call): (_, &Exchange)| {
                let to = call.endpoint.as_ref().map(|it| format!(", to {it}")).unwrap_or_default();
                format!("at {ms} ms{to}: {} -> {}", call.request, call.result)
            };
            return Ok(Verdict::Violated(Contradiction {
                sentence: format!("`{step}` {mismatch}"),
                lines: times_ms.into_iter().zip(&calls).map(line).collect(),
                wrong_call: calls.len() - 1,
                // A shrunk program needs all its calls. Of a longer one, the wrong call leads to the others.
                decisive_calls: (if calls.len() <= CALLS_MAX { 0 } else { calls.len() - 1 }
                    ..calls.len())
                    .collect(),
                key_prefix: String::new(),
                calls,
                is_key_absent,
            }));
        }
    }
    Ok(Verdict::Passed)
}

/// Time since the start of a program, and the periods in which its entries expire.
struct ProgramClock<'a> {
    driver: &'a dyn Driver,
    expiry: Expiry,
    started: Instant,
    simulated_ms: u64,
    /// For each write with a TTL, the period in which the store may remove the entry.
    expiry_periods: Vec<Range<u64>>,
}

impl<'a> ProgramClock<'a> {
    fn new(driver: &'a dyn Driver) -> Self {
        let expiry = driver.capabilities().expiry.unwrap_or(Expiry::in_real_time(0, 0));
        Self {
            driver,
            expiry,
            started: Instant::now(),
            simulated_ms: 0,
            expiry_periods: Vec::new(),
        }
    }

    fn now_ms(&self) -> u64 {
        if self.expiry.has_simulated_clock {
            return self.simulated_ms;
        }
        self.started.elapsed().as_millis() as u64
    }

    /// Lets the time of a waiting step pass. Then waits until no entry is about to expire.
    async fn wait_before(&mut self, step: &Step) {
        match step {
            Step::Wait => self.let_pass(self.expiry.ttl_ms).await,
            Step::WaitHalf => self.let_pass(self.expiry.ttl_ms / 2).await,
            Step::ClockBack => self.driver.set_clock_back().await,
            _ => {}
        }
        while let Some(end_ms) = self.end_of_expiry_period_since(self.now_ms()) {
            self.let_pass(end_ms.saturating_sub(self.now_ms())).await;
        }
    }

    async fn let_pass(&mut self, milliseconds: u64) {
        self.simulated_ms += milliseconds;
        let_pass(self.driver, milliseconds).await;
    }

    /// Records a call that has just returned. Returns false if an entry may have expired meanwhile.
    fn record_call(&mut self, request: &Request, sent_ms: u64) -> bool {
        let is_answer_determined = self.end_of_expiry_period_since(sent_ms).is_none();
        if self.expiry.has_simulated_clock {
            return is_answer_determined;
        }
        // The TTL has started at some moment during the call.
        for ttl_ms in ttls_ms(request) {
            let earliest_ms = (sent_ms + ttl_ms).saturating_sub(CLOCK_ERROR_MS);
            let latest_ms = self.now_ms() + ttl_ms + self.expiry.late_ms + CLOCK_ERROR_MS;
            self.expiry_periods.push(earliest_ms..latest_ms);
        }
        is_answer_determined
    }

    /// Returns the end of an expiry period that overlaps the time from `since_ms` until now.
    fn end_of_expiry_period_since(&self, since_ms: u64) -> Option<u64> {
        let now_ms = self.now_ms();
        let overlaps = |period: &&Range<u64>| period.start <= now_ms && since_ms < period.end;
        self.expiry_periods.iter().find(overlaps).map(|period| period.end)
    }
}

fn ttls_ms(request: &Request) -> Vec<u64> {
    let ttl_ms = |operation| match operation {
        Operation::Put { options, .. } => options.ttl.map(|ttl| ttl.as_ms()),
        Operation::Delete { .. } | Operation::Check { .. } => None,
    };
    operations_of(request).into_iter().filter_map(ttl_ms).collect()
}

/// The specification, and the correspondence between its versions and those of the store.
struct ExpectedStore {
    spec: Spec,
    keyspace: Keyspace,
    versions: Vec<VersionPair>,
}

struct VersionPair {
    key: Key,
    in_store: Version,
    in_spec: Version,
}

impl ExpectedStore {
    fn new() -> Self {
        let keyspace = Keyspace::new("fuzz").expect("the name is valid");
        Self { spec: Spec::new(Profile::MACHINE, SPEC_EPOCH), keyspace, versions: Vec::new() }
    }

    fn lacks(&self, key: &Key, now: UnixMillis) -> bool {
        self.spec.entry(now, &(self.keyspace.clone(), key.clone())).is_none()
    }

    /// Executes a request in the specification. Describes how the store's result differs, if it does.
    fn compare(
        &mut self,
        request: &Request,
        result: &CallResult,
        now: UnixMillis,
    ) -> Option<String> {
        let expected = self.execute(request, now).map_or_else(CallResult::failed, CallResult::Ok);
        let (actual_text, expected_text) =
            (describe(request, result), describe(request, &expected));
        if actual_text != expected_text {
            return Some(format!("{actual_text}, but in the specification it {expected_text}"));
        }

        let actual_versions = revealed_versions(request, result).into_iter();
        let pairs = actual_versions.zip(revealed_versions(request, &expected));
        pairs.into_iter().find_map(|((key, in_store), (_, in_spec))| {
            self.pair_versions(VersionPair { key, in_store, in_spec })
        })
    }

    /// Records that two versions correspond. Describes the contradiction to an earlier pair, if any.
    fn pair_versions(&mut self, new: VersionPair) -> Option<String> {
        for old in self.versions.iter().filter(|old| old.key == new.key) {
            let VersionPair { key, in_store: version, .. } = &new;
            match (old.in_store == new.in_store, old.in_spec == new.in_spec) {
                (true, true) => return None,
                (false, false) => {}
                (true, false) => {
                    return Some(format!("returns the version {version}, which {key} had before"));
                }
                (false, true) => {
                    return Some(format!(
                        "returns a new version of {key}, although nothing wrote it"
                    ));
                }
            }
        }
        self.versions.push(new);
        None
    }

    fn execute(&mut self, request: &Request, now: UnixMillis) -> Result<ReturnValue, Rejection> {
        let full_key = |key: &Key| (self.keyspace.clone(), key.clone());
        match request {
            Request::Get(key) | Request::Entry(key) | Request::Has(key) => {
                let entry = self.spec.entry(now, &full_key(key));
                entry.map(entry_answer).ok_or(Rejection::new(ErrorKind::NotFound))
            }
            Request::List(query) => {
                Ok(ReturnValue::page(self.spec.list(now, &self.keyspace, query)))
            }
            Request::Put(put) => {
                let condition = self.condition_in_spec(&put.key, put.condition);
                let options = PutOptions { ttl: put.ttl, condition };
                let value = put.value.as_ref().clone();
                self.spec.put(now, &full_key(&put.key), value, options).map(entry_answer)
            }
            Request::Delete(delete) => {
                let version = delete.if_version.map(|it| self.version_in_spec(&delete.key, it));
                self.spec.delete(now, &full_key(&delete.key), version).map(ReturnValue::Present)
            }
            Request::Transact(operations) => {
                let operations: Vec<_> =
                    operations.iter().map(|it| self.operation_in_spec(it.clone())).collect();
                self.spec.transact(now, &self.keyspace, &operations).map(ReturnValue::transacted)
            }
        }
    }

    fn operation_in_spec(&self, mut operation: Operation) -> Operation {
        match &mut operation {
            Operation::Put { key, options: PutOptions { condition, .. }, .. }
            | Operation::Check { key, condition } => {
                *condition = self.condition_in_spec(key, *condition);
            }
            Operation::Delete { key, if_version } => {
                *if_version = if_version.map(|version| self.version_in_spec(key, version));
            }
        }
        operation
    }

    fn condition_in_spec(&self, key: &Key, condition: Condition) -> Condition {
        match condition {
            Condition::Version(version) => Condition::Version(self.version_in_spec(key, version)),
            Condition::None | Condition::Absent => condition,
        }
    }

    fn version_in_spec(&self, key: &Key, in_store: Version) -> Version {
        let pair = self.versions.iter().find(|pair| pair.key == *key && pair.in_store == in_store);
        pair.map_or(NEVER_ISSUED, |pair| pair.in_spec)
    }
}

/// Describes a result without its versions, such as `returns 3` or `is rejected`.
fn describe(request: &Request, result: &CallResult) -> String {
    let CallResult::Ok(returned) = result else {
        return if request.is_write() { "is rejected" } else { "finds no entry" }.to_owned();
    };
    match returned {
        ReturnValue::Entry(entry) if request.is_write() => format!("writes {:?}", entry.value),
        ReturnValue::Entry(entry) => format!("returns {:?}", entry.value),
        ReturnValue::Present(true) => "deletes an entry".to_owned(),
        ReturnValue::Present(false) => "finds no entry".to_owned(),
        ReturnValue::Page(page) => {
            let items: Vec<_> = page
                .items
                .iter()
                .map(|entry| format!("{} = {:?}", entry.key, entry.value))
                .collect();
            let more = if page.has_more { " and has more" } else { "" };
            format!("returns [{}]{more}", items.join(", "))
        }
        ReturnValue::Transacted(results) => {
            let deleted_count = results.iter().filter(|it| **it == OperationResult::Deleted(true));
            format!("commits with {} keys deleted", deleted_count.count())
        }
    }
}
