//! `PUT`, `DELETE` and transactions.
//!
//! A store can require that a key is absent, or has one version. For other conditions, such as
//! `If-Match: *`, the server reads the version and then compares and sets:
//! 1. Every attempt goes to the store, even if the version fails the conditions. It then requires a
//!    version that no entry has. So the store checks permissions and input first, and the repetition
//!    of a request id gets the first result, whatever the key has become since.
//! 2. A rejection by the store names the state of the key at that moment. Only this state decides
//!    about 412, never the read.
//! 3. If that state passes the conditions, another write came in between, and the server tries again.
//!    With a request id it cannot, because the store has recorded the rejection. It answers 409.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::conditions::{Conditions, Etag, with_etag};
use super::{Call, Reply, failure_response, output};
use crate::api::server::caller::{CallError, WriteFields};
use crate::core::types::entry::{Condition, Operation, OperationResult, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::limits::SERVER_CONDITION_MS_MAX;
use crate::core::types::value::Value;

impl Call<'_> {
    /// Executes a `PUT` or a `DELETE`.
    pub(super) async fn write(&self, store: &str, key: &str) -> Reply {
        let conditions = self.conditions()?;
        let mut fields = WriteFields { key, ..WriteFields::default() };
        let is_put = self.input.0.method() == Method::PUT;
        let mut memory = self.budget.reserve_for_write(self.input.0.body().len()).await?;
        let operation = if is_put {
            let [ttl] = self.input.parameters(["ttl"])?;
            fields.ttl_seconds = ttl.not_empty()?.number()?;
            fields.value = Some(self.input.value()?);
            fields.into_put()?
        } else {
            let [] = self.input.parameters([])?;
            fields.into_delete()?
        };
        memory.end_parsing();

        // A delete cannot require that its key is absent.
        let Some(condition) =
            conditions.for_store().filter(|it| is_put || *it != Condition::Absent)
        else {
            return self.compare_and_set(store, operation, &conditions).await;
        };
        match self.caller.write(store, under(condition, operation), self.input.request_id()?).await
        {
            Ok(result) => self.written(&result, condition),
            Err(failure) if is_failed_condition(&failure.error) => {
                Ok(failure_response(StatusCode::PRECONDITION_FAILED, &failure))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn compare_and_set(
        &self,
        store: &str,
        write: Operation,
        conditions: &Conditions,
    ) -> Reply {
        let (key, request_id) = (write.key().as_str(), self.input.request_id()?);
        let may_create = matches!(write, Operation::Put { .. }) && conditions.allow(None);
        if may_create && request_id.is_some() {
            // One copy could require absence and the next a version. The store would see two writes.
            return Err(Error::invalid(
                "a PUT with Idempotency-Key and ETags in If-None-Match also needs If-Match; to \
                 create a key, send If-None-Match: *",
            )
            .into());
        }

        let handle = self.caller.store(store).await?;
        let time_limit = Duration::from_millis(SERVER_CONDITION_MS_MAX);
        let deadline = Instant::now() + time_limit;
        // If the queue is stuck, for example without a leader, go on to get the store's own answer.
        let _turn = timeout(time_limit / 2, self.caller.key_queues.wait_for_turn(store, key)).await;
        let read = handle.entry(key).await;
        let read = read.map_err(|error| unread(error, request_id.is_some()))?;
        let mut current = read.map(|entry| entry.version);
        loop {
            let condition = match current {
                None if may_create => Condition::Absent,
                Some(version) if conditions.allow(current) => Condition::Version(version),
                _ => Condition::Version(Version::BEGINNING),
            };
            let attempt = |it| self.caller.write(store, under(it, write.clone()), request_id);
            let mut result = attempt(condition).await;
            if result.as_ref().is_err_and(|failure| failure.reason() == Some("reused")) {
                // The first copy of this request may have read another version. This one matches any.
                result = attempt(Condition::Version(Version::BEGINNING)).await;
            }
            let failure = match result {
                Ok(result) => return self.written(&result, condition),
                Err(failure) if is_failed_condition(&failure.error) => failure,
                Err(failure) => return Err(failure),
            };

            current = version_at(&failure.error)?;
            if !conditions.allow(current) {
                let failure = current.map_or(failure, |it| excluded(key, it).into());
                return Ok(failure_response(StatusCode::PRECONDITION_FAILED, &failure));
            }
            if current.is_none() && !may_create {
                // This is a delete, and its conditions allow that there is nothing to delete.
                return self.written(&OperationResult::Deleted(false), condition);
            }
            if request_id.is_some() {
                let error = Error::conflict(format!(
                    "another write of the key {key:?} came in between; repeat this one with a new \
                     number in Idempotency-Key"
                ));
                return Err(error.with_retryable(false).with_outcome(Outcome::None).into());
            }
            if Instant::now() >= deadline {
                let error = Error::timeout(format!(
                    "other writes keep changing the key {key:?}; retry later"
                ));
                let error = error.with_detail("limit", SERVER_CONDITION_MS_MAX as i64);
                return Err(error.with_outcome(Outcome::None).into());
            }
        }
    }

    fn written(&self, result: &OperationResult, condition: Condition) -> Reply {
        let mut response = self.ok(output::result(result).to_string())?;
        if condition == Condition::Absent {
            *response.status_mut() = StatusCode::CREATED;
        }
        Ok(match result {
            OperationResult::Put(entry) => with_etag(response, Etag::new(entry.version, false)),
            _ => response,
        })
    }

    pub(super) async fn transact(&self, store: &str) -> Reply {
        let [] = self.input.parameters([])?;
        if !self.conditions()?.are_absent() {
            return Err(Error::invalid("a transaction has its conditions in the body").into());
        }
        let mut memory = self.budget.reserve_for_write(self.input.0.body().len()).await?;
        let operations = self.input.operations()?;
        memory.end_parsing();
        match self.caller.transact(store, &operations, self.input.request_id()?).await {
            Ok(results) => {
                let results: Vec<_> = results.iter().map(output::result).collect();
                self.ok(json!({ "results": results }).to_string())
            }
            Err(failure) if is_failed_condition(&failure.error) => {
                Ok(failure_response(StatusCode::CONFLICT, &failure))
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Gives a put or a delete its condition.
fn under(condition: Condition, mut write: Operation) -> Operation {
    match (&mut write, condition) {
        (_, Condition::None) => {}
        (Operation::Put { options, .. }, _) => options.condition = condition,
        (Operation::Delete { if_version, .. }, Condition::Version(version)) => {
            *if_version = Some(version);
        }
        _ => unreachable!("only a put requires absence, and a check is no write"),
    }
    write
}

/// Turns the error of the read before a write into the error of that write.
fn unread(error: Error, has_request_id: bool) -> CallError {
    use ErrorKind::{Canceled, Internal, Timeout, Unavailable};
    // If the store did not answer, it may have executed an earlier copy of the request.
    let is_unknown =
        has_request_id && matches!(error.kind(), Canceled | Internal | Timeout | Unavailable);
    let error = error.with_outcome(Outcome::None);
    let is_retryable = error.retryable();
    CallError {
        error: if is_unknown { error.with_outcome(Outcome::Unknown) } else { error },
        is_retryable,
    }
}

/// Returns the version that a key had when its condition failed, or None if it was absent.
fn version_at(failure: &Error) -> Result<Option<Version>, Error> {
    if failure.kind() == ErrorKind::NotFound {
        return Ok(None);
    }
    let version = failure.detail("version").and_then(Value::as_str).unwrap_or_default();
    Version::parse(version).map(Some).map_err(|_| failure.clone())
}

/// Returns the error for a write whose conditions do not allow the current version.
fn excluded(key: &str, current: Version) -> Error {
    Error::conflict(format!("the conditions exclude the current version of the key {key:?}"))
        .with_detail("version", current.to_string())
        .with_outcome(Outcome::None)
}

/// Returns true for the error of a write whose key was not in the required state.
fn is_failed_condition(error: &Error) -> bool {
    use ErrorKind::{AlreadyExists, Conflict, NotFound};
    matches!(error.kind(), AlreadyExists | Conflict | NotFound) && error.detail("store").is_none()
}
