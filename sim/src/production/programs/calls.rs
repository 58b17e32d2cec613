//! The reads and writes of programs in Raft stores. They form the history.

use madsim::time::{sleep, timeout};
use plimsoll::check::history::{CallResult, Observation, Request, ReturnValue};
use plimsoll::check::spec::Rejection;
use plimsoll::clock::UnixMillis;
use plimsoll::raft::RequestId;
use plimsoll::{
    Condition, Entry, Error, Operation, OperationResult, Outcome, PutOptions, ResolvedWrite,
    Result, StoreHandle, Ttl, Value,
};

use super::ledger::{PositionedRead, Put, revision};
use super::program::Program;
use super::state::{Kind, State};
use crate::clients::outside::RemoteOperation;
use crate::production::event_log::EventKind;
use crate::production::meetings::{PLAIN, StoreKind};
use crate::production::remote_clients::{has_reason, is_temporary};
use crate::production::runtime::now;
use crate::promises::{FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN, VALID_RESPONSE};
use crate::scenario::Plan;
use crate::world::Workload as _;

impl Program {
    pub(super) async fn make_calls(self, stores: [StoreHandle; 2]) {
        let mut plan = self.shared.plan.clone();
        plan.read_percent = if self.kind == Kind::Reader { 100 } else { plan.read_percent };
        while !self.is_closing() {
            let operation = self.begin(&plan);
            let store = &stores[usize::from(operation.keyspace.as_str() == "right")];
            let call = self.perform(store, &operation);
            // Programs drop futures, for example at a timeout of their own.
            let result = match operation.request_id.0.is_multiple_of(40) {
                true => timeout(self.up_to(20), call).await.unwrap_or(CallResult::Unknown),
                false => call.await,
            };
            self.finish(&operation, result);
            sleep(self.up_to(self.pick(&[5, 400, 1_200]))).await;
        }
    }

    fn begin(&self, plan: &Plan) -> RemoteOperation {
        let state = &mut *self.shared.lock();
        let request = state.next_number();
        let State { clients, choices, event_log, ledger, .. } = state;
        clients.set_time(event_log.next_time());
        let operation =
            clients.start_remote_operation(self.seat, plan, choices, RequestId(request));
        let description = clients.describe(operation.request_id).unwrap_or_default();
        event_log.add_client_event(
            EventKind::Request(request),
            format_args!("sends request {request}: {description}"),
        );
        for (value, ttl) in puts(&operation.request) {
            let (called_ms, ttl_ms) = (self.shared.computers.true_ms(), ttl.map(Ttl::as_ms));
            *ledger.put(value) = Put { request, called_ms, ttl_ms, ..Put::default() };
        }
        operation
    }

    async fn perform(&self, store: &StoreHandle, operation: &RemoteOperation) -> CallResult {
        let what = format!("request {}", operation.request_id.0);
        let result = match operation.request.is_write() {
            true => self.write(&what, store, &operation.request).await,
            false => self.call(&what, self.read(&what, store, operation)).await,
        };
        match result {
            Ok(value) => CallResult::Ok(value),
            Err(error) if operation.request.is_write() && is_in_doubt(&error) => {
                CallResult::Unknown
            }
            Err(error) => CallResult::failed(Rejection {
                kind: error.kind(),
                current: error
                    .detail("version")
                    .and_then(|it| plimsoll::Version::parse(it.as_str()?).ok()),
                index: error.detail("index").and_then(|it| it.as_integer()?.try_into().ok()),
            }),
        }
    }

    async fn read(
        &self,
        what: &str,
        store: &StoreHandle,
        operation: &RemoteOperation,
    ) -> Result<ReturnValue> {
        let called_ms = self.shared.computers.true_ms();
        let check = |entry: &mut Entry| {
            self.check_and_hide_deadline(what, entry);
            let state = &mut *self.shared.lock();
            state.check(state.ledger.check_may_exist(entry, what, called_ms));
        };
        let check_position = |key: &str, found: Option<&Entry>, position| {
            self.shared.lock().ledger.reads.push(PositionedRead {
                request: operation.request_id.0,
                key: (operation.keyspace.to_string(), key.to_owned()),
                found: found.map(|entry| entry.version),
                position: revision(position),
                returned_ms: self.shared.computers.true_ms(),
            });
        };
        let found = match &operation.request {
            Request::Has(key) => return store.has(key.as_str()).await.map(ReturnValue::Present),
            Request::Get(key) => store.entry(key.as_str()).await?,
            Request::Entry(key) => {
                let read = store.read(key.as_str()).await?;
                check_position(key.as_str(), read.found.as_ref(), read.position);
                read.found
            }
            Request::List(query) => {
                let mut read = store.read_page(query).await?;
                for entry in &mut read.found.items {
                    check_position(entry.key.as_str(), Some(entry), read.position);
                    check(entry);
                }
                return Ok(ReturnValue::page(read.found));
            }
            _ => unreachable!("the request is a read"),
        };
        let mut entry = found.ok_or_else(|| Error::not_found("the key is absent"))?;
        check(&mut entry);
        Ok(returned(entry))
    }

    async fn write(
        &self,
        what: &str,
        store: &StoreHandle,
        request: &Request,
    ) -> Result<ReturnValue> {
        let (method, condition) = match request {
            Request::Put(put) => (self.pick(&["put", "put_as"]), put.condition),
            Request::Delete(it) => {
                ("delete", it.if_version.map_or(Condition::None, Condition::Version))
            }
            Request::Transact(it) => ("transact", it[0].condition()),
            _ => unreachable!("the request is a write"),
        };
        let option = match condition {
            Condition::None => PLAIN,
            Condition::Absent => "if_absent",
            Condition::Version(_) => "if_version",
        };
        let (start, result) = (now(), self.call(what, send(store, method, request)).await);
        self.meet(StoreKind::Raft, method, option, start);
        let written = match result {
            Err(error) if is_in_doubt(&error) => self.resolve(what, store, error).await,
            result => result,
        };
        Ok(match written? {
            ResolvedWrite::Put(mut entry) => {
                self.check_and_hide_deadline(what, &mut entry);
                returned(entry)
            }
            ResolvedWrite::Deleted(was_present) => ReturnValue::Present(was_present),
            ResolvedWrite::Transacted(mut results) => {
                for result in &mut results {
                    if let OperationResult::Put(entry) = result {
                        self.check_and_hide_deadline(what, entry);
                    }
                }
                ReturnValue::transacted(results)
            }
            ResolvedWrite::Set => unreachable!("no request is a set"),
        })
    }

    /// Asks for the outcome of a write until it is known, or its session has expired.
    pub(super) async fn resolve(
        &self,
        what: &str,
        store: &StoreHandle,
        mut error: Error,
    ) -> Result<ResolvedWrite> {
        while !has_reason(&error, "session_expired") && !self.is_closing() {
            sleep(self.up_to(1_000)).await;
            // An empty founder leaves no write in doubt, so only an older one can meet it.
            while self.shared.lock().expects_founder && !self.is_closing() {
                sleep(self.up_to(3_000)).await;
            }
            let (start, result) = (now(), self.call(what, store.resolve(&error)).await);
            self.meet(StoreKind::Raft, "resolve", PLAIN, start);
            error = match result {
                Err(error) if is_in_doubt(&error) || is_temporary(&error) => error,
                result => return result,
            };
            let details =
                format!("resolving {what} fails with the outcome {:?}: {error}", error.outcome());
            if has_reason(&error, "forgotten") {
                // A session keeps far more writes than a program has in doubt.
                if !self.shared.lock().has_evicted_session {
                    self.fail(VALID_RESPONSE.broken(details));
                }
                break;
            } else if !is_in_doubt(&error) {
                self.fail(FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN.broken(details));
            }
        }
        Err(error)
    }

    /// The checkers expect one deadline for each version, but `expires_at` follows the clocks.
    fn check_and_hide_deadline(&self, what: &str, entry: &mut Entry) {
        self.check_deadline(what, entry);
        entry.expires_at = entry.expires_at.map(|_| UnixMillis(0));
    }

    fn finish(&self, operation: &RemoteOperation, result: CallResult) {
        let (state, request) = (&mut *self.shared.lock(), operation.request_id.0);
        let description = state.clients.describe_result(operation, &result);
        let text = format_args!(
            "client {} receives the result of request {request}: {description}",
            self.seat
        );
        state.event_log.add_client_event(EventKind::Request(request), text);
        for (value, _) in puts(&operation.request).iter().filter(|_| result != CallResult::Unknown)
        {
            let result = state.ledger.settle(value, matches!(result, CallResult::Failed(_)));
            state.check(result);
        }
        state.clients.set_time(state.event_log.last_time());
        state.clients.finish_remote_operation(operation, result, None);
    }
}

async fn send(store: &StoreHandle, method: &str, request: &Request) -> Result<ResolvedWrite> {
    Ok(match request {
        Request::Put(put) => {
            let (key, value) = (put.key.as_str(), Value::clone(&put.value));
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            ResolvedWrite::Put(match method {
                "put_as" => store.put_as(key, &value, options).await?,
                _ => store.put(key, value, options).await?,
            })
        }
        Request::Delete(it) => {
            ResolvedWrite::Deleted(store.delete(it.key.as_str(), it.if_version).await?)
        }
        Request::Transact(operations) => {
            ResolvedWrite::Transacted(store.transact(operations).await?)
        }
        _ => unreachable!("the request is a write"),
    })
}

pub(super) fn is_in_doubt(error: &Error) -> bool {
    error.outcome() == Some(Outcome::Unknown)
}

fn returned(Entry { value, version, expires_at, .. }: Entry) -> ReturnValue {
    ReturnValue::entry(Observation { value: value.into(), version, expires_at })
}

fn puts(request: &Request) -> Vec<(&Value, Option<Ttl>)> {
    match request {
        Request::Put(put) => vec![(&put.value, put.ttl)],
        Request::Transact(operations) => {
            Vec::from_iter(operations.iter().filter_map(|it| match it {
                Operation::Put { value, options, .. } => Some((value, options.ttl)),
                _ => None,
            }))
        }
        _ => Vec::new(),
    }
}
