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
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Key, Operation, OperationResult, PutOptions, Version};
use crate::core::types::error::ErrorKind;

pub use super::history::Step;

/// A proof that a history is linearizable: an order in which its calls give the recorded results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The client calls and the store's maintenance work, in the order in which they took effect.
    pub order: Vec<Step>,
}

/// Checks that a certificate (a proposed order of the calls) proves a history linearizable.
///
/// # Errors
/// A description of the first problem.
pub fn verify(history: &History, certificate: &Certificate) -> Result<(), String> {
    check_completeness(history, &certificate.order)?;

    // Execute the steps on a model of the store, which starts in the epoch of the first step.
    let first_position = certificate.order.first().and_then(|step| log_position(history, *step));
    let epoch = first_position.map_or(0, |position| position.epoch);
    let mut verifier = Verifier {
        history,
        model: Spec::new(Profile::MACHINE, epoch),
        latest_call_start: 0,
        revisions: Vec::new(),
    };
    for step in &certificate.order {
        verifier.verify_step(*step)?;
    }

    // Watches must have delivered the revisions that these steps created.
    deliveries::check(history, &verifier.revisions).map_err(|violation| violation.to_string())
}

/// Checks that a proposed order of calls has no duplicates, and contains exactly the calls whose
/// results depend on the stored data. Calls with an unknown outcome are optional.
fn check_completeness(history: &History, order: &[Step]) -> Result<(), String> {
    let mut sorted = order.to_vec();
    sorted.sort_unstable();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("the order contains {:?} twice", pair[0]));
    }

    for (index, call) in (0..).zip(&history.calls) {
        // The store may or may not have executed a call with an unknown outcome.
        if call.outcome == CallResult::Unknown {
            continue;
        }
        let depends_on_state = call.depends_on_state();
        let is_in_order = sorted.binary_search(&Step::Call(index)).is_ok();
        if is_in_order && !depends_on_state {
            return Err(format!("the order contains a call without effect: {call}"));
        }
        if !is_in_order && depends_on_state {
            return Err(format!("the order lacks a call: {call}"));
        }
    }
    Ok(())
}

/// Returns the log position of a call or of maintenance work, or None if it was not recorded.
fn log_position(history: &History, step: Step) -> Option<LogPosition> {
    match step {
        Step::Call(index) => history.calls.get(index as usize)?.log_position,
        Step::Upkeep(index) => Some(history.maintenance.get(index as usize)?.log_position),
    }
}

/// Executes recorded calls on a simple model of the store, and compares the results.
struct Verifier<'a> {
    history: &'a History,
    model: Spec,
    /// Latest start time among the verified calls.
    latest_call_start: u64,
    /// The changes made so far. Collected only if the history has watch results to compare.
    revisions: Vec<CreatedRevision>,
}

impl Verifier<'_> {
    /// Executes a call or maintenance work on the model, and checks it against the recording.
    fn verify_step(&mut self, step: Step) -> Result<(), String> {
        let history = self.history;
        let Some(LogPosition { log_time, epoch, .. }) = log_position(history, step) else {
            return Err(format!("{step:?} has no label"));
        };
        if log_time < self.model.time() {
            return Err(format!("log time goes back at {step:?}"));
        }

        let previous_revision = self.model.revision();
        match step {
            Step::Call(index) => self.verify_call(&history.calls[index as usize], log_time)?,
            Step::Upkeep(index) => {
                self.execute_maintenance(&history.maintenance[index as usize])?
            }
        }

        // Compare the epochs only now, because the step may be a restore, which changes the epoch.
        if epoch != self.model.epoch() {
            return Err(format!("the epoch of {step:?} never began"));
        }

        self.model.advance_time(log_time);
        self.collect_revisions_after(previous_revision, step);
        Ok(())
    }

    /// Checks that a call respects real-time order, and returned the same result as the model.
    fn verify_call(&mut self, call: &Call, log_time: UnixMillis) -> Result<(), String> {
        // A call that returned before another one started must come first in the order.
        if call.ended_at().is_some_and(|ended_at| ended_at < self.latest_call_start) {
            return Err(format!("an earlier step started after this call returned: {call}"));
        }
        self.latest_call_start = self.latest_call_start.max(call.called_at);

        let expected = execute(&mut self.model, call, log_time);
        if call.outcome != CallResult::Unknown && call.outcome != expected {
            return Err(format!("expected the result {expected}: {call}"));
        }
        Ok(())
    }

    /// Applies an expiry or a restore from a backup to the model.
    fn execute_maintenance(&mut self, maintenance: &Maintenance) -> Result<(), String> {
        let LogPosition { log_time, epoch, .. } = maintenance.log_position;
        match maintenance.work {
            MaintenanceKind::Advance => {
                self.model.remove_expired(log_time);
            }
            MaintenanceKind::Restore => self.model.restore(epoch),
            MaintenanceKind::Execute(_) => {
                return Err("the order contains a command without its call".into());
            }
        }
        Ok(())
    }

    /// Saves the model's changes since `previous_revision`, to compare them with watch results.
    fn collect_revisions_after(&mut self, previous_revision: u64, step: Step) {
        let has_watches = !self.history.deliveries.is_empty();
        let has_changed = self.model.revision() != previous_revision;
        if !has_watches || !has_changed {
            return;
        }

        let epoch = self.model.epoch();
        let previous = Version::Numbered { epoch, revision: previous_revision };
        let revisions = self.model.changes_after(previous).expect("the newest revision is kept");
        let earliest_creation = self.latest_call_start;
        for revision in revisions {
            self.revisions.push(CreatedRevision { epoch, revision, step, earliest_creation });
        }
    }
}

/// Executes a call on the model of the store, and returns the result that the store must return.
///
/// `now` is the timestamp of the log entry, because entries do not expire by the client's clock.
fn execute(model: &mut Spec, call: &Call, now: UnixMillis) -> CallResult {
    let full_key = |key: &Key| -> FullKey { (call.keyspace.clone(), key.clone()) };
    match &call.request {
        Request::Get(key) | Request::Entry(key) => match model.entry(now, &full_key(key)) {
            Some(entry) => CallResult::Ok(entry_return_value(entry)),
            None => CallResult::failed(Rejection::new(ErrorKind::NotFound)),
        },
        Request::Has(key) => {
            let is_present = model.entry(now, &full_key(key)).is_some();
            CallResult::Ok(ReturnValue::Present(is_present))
        }
        Request::List(query) => {
            CallResult::Ok(ReturnValue::page(model.list(now, &call.keyspace, query)))
        }
        Request::Put(_) if let Some((key, increment)) = call.request.increment() => {
            let written = model.increment(now, &full_key(key), increment);
            written.map(entry_return_value).map_or_else(CallResult::failed, CallResult::Ok)
        }
        Request::Put(put) => {
            let (key, value) = (put.key.clone(), put.value.as_ref().clone());
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            execute_single_write(model, call, now, Operation::Put { key, value, options })
        }
        Request::Delete(delete) => {
            let (key, if_version) = (delete.key.clone(), delete.if_version);
            execute_single_write(model, call, now, Operation::Delete { key, if_version })
        }
        Request::Transact(operations) => {
            let remove_expired = false;
            match model.commit(now, &call.keyspace, operations, remove_expired) {
                Ok(results) => CallResult::Ok(ReturnValue::transacted(results)),
                Err(rejection) => CallResult::failed(rejection),
            }
        }
    }
}

/// Executes a put or delete that is not part of a transaction.
fn execute_single_write(
    model: &mut Spec,
    call: &Call,
    now: UnixMillis,
    operation: Operation,
) -> CallResult {
    // A replicated store removes expired entries with a separate command, never during a write.
    let remove_expired = false;
    let mut results = match model.commit(now, &call.keyspace, &[operation], remove_expired) {
        Ok(results) => results,
        // Only the error of a transaction contains the index of the failed operation.
        Err(rejection) => return CallResult::failed(Rejection { index: None, ..rejection }),
    };
    CallResult::Ok(match results.remove(0) {
        OperationResult::Put(entry) => entry_return_value(entry),
        OperationResult::Deleted(was_present) => ReturnValue::Present(was_present),
        OperationResult::Checked => unreachable!("only a transaction contains checks"),
    })
}

/// Converts an entry to the return value of the call that read or wrote it.
fn entry_return_value(entry: Entry) -> ReturnValue {
    let Entry { value, version, expires_at, .. } = entry;
    ReturnValue::entry(Observation { value: Arc::new(value), version, expires_at })
}
