//! Certificates: an order of calls that shows that a history is linearizable, and its verifier.
//!
//! A history is linearizable if its calls can be put into an order with three properties:
//! 1. The order contains each call with a result that depends on the state exactly once. It
//!    contains no call that had no effect, and each call with an unknown outcome at most once.
//! 2. If a call returned before another call started, it comes first in the order.
//! 3. The [specification](super::spec) produces the recorded results in this order.
//!
//! (Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects", 1990.)
//!
//! [`verify`] checks these properties. It also checks that watches delivered the revisions that the
//! calls created. It depends on the specification only, not on the code that found the order, so
//! a bug in that code cannot hide a violation. The verifier favors simple code over speed.

use std::sync::Arc;

use super::deliveries::{self, CreatedRevision};
use super::history::{
    Call, CallResult, History, LogPosition, Maintenance, MaintenanceKind, Observation, Request,
    ReturnValue,
};
use super::spec::{FullKey, Profile, Rejection, Spec};
use crate::clock::UnixMillis;
use crate::entry::{Entry, Key, Operation, OperationResult, PutOptions, Version};
use crate::error::ErrorKind;

pub use super::history::Step;

/// A proof that a history is linearizable: an order in which its calls give the recorded results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The steps, first to last.
    pub order: Vec<Step>,
}

/// Checks that a certificate is valid for a history.
///
/// # Errors
/// A description of the first problem.
pub fn verify(history: &History, certificate: &Certificate) -> Result<(), String> {
    // The certificate is an order of the calls that must explain all recorded results.
    check_completeness(history, &certificate.order)?;

    // Execute the steps with the specification, which starts in the epoch of the first step.
    let first_label = certificate.order.first().and_then(|step| label_of(history, *step));
    let epoch = first_label.map_or(0, |label| label.epoch);
    let mut verifier = Verifier {
        history,
        spec: Spec::new(Profile::MACHINE, epoch),
        latest_call_start: 0,
        revisions: Vec::new(),
    };
    for step in &certificate.order {
        verifier.verify_step(*step)?;
    }

    // Watches must have delivered the revisions that these steps created.
    deliveries::check(history, &verifier.revisions).map_err(|violation| violation.to_string())
}

/// Checks that the order contains each call that it must contain, and no step twice.
fn check_completeness(history: &History, order: &[Step]) -> Result<(), String> {
    let mut sorted = order.to_vec();
    sorted.sort_unstable();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("the order contains {:?} twice", pair[0]));
    }

    // The order must contain each call whose result depends on the state of the store, and no call
    // without effect. A call with an unknown outcome may have been executed or not.
    for (position, call) in (0..).zip(&history.calls) {
        if call.outcome == CallResult::Unknown {
            continue;
        }
        let depends_on_state = call.is_observation();
        let is_in_order = sorted.binary_search(&Step::Call(position)).is_ok();
        if is_in_order && !depends_on_state {
            return Err(format!("the order contains a call without effect: {call}"));
        }
        if !is_in_order && depends_on_state {
            return Err(format!("the order lacks a call: {call}"));
        }
    }
    Ok(())
}

/// Returns the recorded position of a step in the log, or None if it was not recorded.
fn label_of(history: &History, step: Step) -> Option<LogPosition> {
    match step {
        Step::Call(position) => history.calls.get(position as usize)?.label,
        Step::Upkeep(position) => Some(history.upkeep.get(position as usize)?.label),
    }
}

/// Executes the steps of an order with the specification, and compares the results.
struct Verifier<'a> {
    history: &'a History,
    spec: Spec,
    /// Latest start time among the verified calls.
    latest_call_start: u64,
    /// The revisions that the verified steps created. Empty if the history contains no deliveries.
    revisions: Vec<CreatedRevision>,
}

impl Verifier<'_> {
    /// Executes the next step of the order, and compares its result with the recorded one.
    fn verify_step(&mut self, step: Step) -> Result<(), String> {
        // A step is a call, or upkeep: a change that the store made without a call. Its label is
        // the position in the log at which the store executed it.
        let history = self.history;
        let label = label_of(history, step).ok_or_else(|| format!("{step:?} has no label"))?;
        let log_time = label.log_time;
        if log_time < self.spec.time() {
            return Err(format!("log time goes back at {step:?}"));
        }

        let previous_revision = self.spec.revision();
        match step {
            Step::Call(position) => {
                self.verify_call(&history.calls[position as usize], log_time)?
            }
            Step::Upkeep(position) => self.execute_upkeep(&history.upkeep[position as usize])?,
        }

        // Only a restore from a backup begins a new epoch, so this check follows the execution.
        if label.epoch != self.spec.epoch() {
            return Err(format!("the epoch of {step:?} never began"));
        }

        // The next step must not have an earlier log time.
        self.spec.pass(log_time);
        self.record_revision(step, previous_revision);
        Ok(())
    }

    /// Checks the time and the result of the next call of the order.
    fn verify_call(&mut self, call: &Call, log_time: UnixMillis) -> Result<(), String> {
        // A call that returned before another one started must come first in the order.
        if call.ended_at().is_some_and(|ended_at| ended_at < self.latest_call_start) {
            return Err(format!("an earlier step started after this call returned: {call}"));
        }
        self.latest_call_start = self.latest_call_start.max(call.called_at);

        // The specification is a simple model of the store, which gives the expected result.
        let expected = execute(&mut self.spec, call, log_time);
        if call.outcome != CallResult::Unknown && call.outcome != expected {
            return Err(format!("expected the result {expected}: {call}"));
        }
        Ok(())
    }

    /// Repeats a change that the store made without a call.
    fn execute_upkeep(&mut self, upkeep: &Maintenance) -> Result<(), String> {
        match upkeep.work {
            MaintenanceKind::Advance => {
                self.spec.advance(upkeep.label.log_time);
            }
            MaintenanceKind::Restore => self.spec.restore(upkeep.label.epoch),
            MaintenanceKind::Execute(_) => {
                return Err("the order contains a command without its call".into());
            }
        }
        Ok(())
    }

    /// Records the revision that a step created.
    fn record_revision(&mut self, step: Step, previous_revision: u64) {
        // Revisions are only needed to check what watches delivered. A step that changed nothing
        // created none.
        if self.history.deliveries.is_empty() || self.spec.revision() == previous_revision {
            return;
        }

        let epoch = self.spec.epoch();
        let previous = Version::Numbered { epoch, revision: previous_revision };
        let created = self.spec.changes_after(previous).expect("the newest revision is kept");
        for revision in created {
            // It did not exist before all calls up to this step had started.
            let created_after = self.latest_call_start;
            self.revisions.push(CreatedRevision { epoch, revision, step, created_after });
        }
    }
}

/// Executes a call with the specification, and returns the outcome that the store must return.
fn execute(spec: &mut Spec, call: &Call, now: UnixMillis) -> CallResult {
    // The specification is a simple model of the store. `now` is the log time of the call, because
    // entries do not expire by the clock of the client.
    let name = |key: &Key| -> FullKey { (call.keyspace.clone(), key.clone()) };
    match &call.request {
        Request::Get(key) | Request::Entry(key) => match spec.entry(now, &name(key)) {
            Some(entry) => CallResult::Ok(entry_answer(entry)),
            None => {
                let kind = ErrorKind::NotFound;
                CallResult::failed(Rejection { kind, current: None, index: None })
            }
        },
        Request::Has(key) => {
            let is_present = spec.entry(now, &name(key)).is_some();
            CallResult::Ok(ReturnValue::Present(is_present))
        }
        Request::List(query) => {
            CallResult::Ok(ReturnValue::page(spec.list(now, &call.keyspace, query)))
        }
        Request::Put(put) => {
            let (key, value) = (put.key.clone(), put.value.as_ref().clone());
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            execute_single(spec, call, now, Operation::Put { key, value, options })
        }
        Request::Delete(delete) => {
            let (key, if_version) = (delete.key.clone(), delete.if_version);
            execute_single(spec, call, now, Operation::Delete { key, if_version })
        }
        Request::Transact(operations) => {
            let remove_expired = false;
            match spec.commit(now, &call.keyspace, operations, remove_expired) {
                Ok(results) => CallResult::Ok(ReturnValue::transacted(results)),
                Err(refusal) => CallResult::failed(refusal),
            }
        }
    }
}

/// Executes a put or delete that is not part of a transaction.
fn execute_single(
    spec: &mut Spec,
    call: &Call,
    now: UnixMillis,
    operation: Operation,
) -> CallResult {
    // A replicated store removes expired entries in steps of their own. Only a full store in memory
    // also does so with a write.
    let remove_expired = false;
    let mut results = match spec.commit(now, &call.keyspace, &[operation], remove_expired) {
        Ok(results) => results,
        // Only the error of a transaction contains the index of the failed operation.
        Err(refusal) => return CallResult::failed(Rejection { index: None, ..refusal }),
    };
    CallResult::Ok(match results.remove(0) {
        OperationResult::Put(entry) => entry_answer(entry),
        OperationResult::Deleted(was_present) => ReturnValue::Present(was_present),
        OperationResult::Checked => unreachable!("only a transaction contains checks"),
    })
}

/// Returns the answer of a call that read or wrote an entry.
fn entry_answer(entry: Entry) -> ReturnValue {
    let Entry { value, version, expires_at, .. } = entry;
    ReturnValue::entry(Observation { value: Arc::new(value), version, expires_at })
}
