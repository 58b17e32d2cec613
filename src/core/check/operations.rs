//! One form for the operations of all commands, so that checkers treat a single put or delete like
//! a transaction with one operation.

use super::history::Request;
use super::spec::Rejection;
use crate::core::types::entry::{Condition, Key, Operation, Ttl, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::value::Value;

/// An operation on one key, which borrows its key and value from a [`Request`].
#[derive(Clone, Copy)]
pub(super) struct OperationRef<'a> {
    pub key: &'a Key,
    pub condition: Condition,
    pub effect: Effect<'a>,
}

/// The change that an operation makes if the conditions of its whole command hold.
#[derive(Clone, Copy)]
pub(super) enum Effect<'a> {
    Put {
        value: &'a Value,
        ttl: Option<Ttl>,
    },
    Delete,
    /// No change. The operation only has a condition.
    Check,
}

impl OperationRef<'_> {
    /// Returns the error of the operation if its condition fails, or None if it holds.
    ///
    /// `current` is the version of the key, or None if the key is absent. The specification has
    /// separate code for conditions on purpose, so that each implementation checks the other.
    pub fn condition_error(&self, current: Option<Version>) -> Option<ErrorKind> {
        match (self.condition, current) {
            (Condition::None, _) | (Condition::Absent, None) => None,
            (Condition::Absent, Some(_)) => Some(ErrorKind::AlreadyExists),
            (Condition::Version(_), None) => Some(ErrorKind::NotFound),
            (Condition::Version(required), Some(current)) if required == current => None,
            (Condition::Version(_), Some(_)) => Some(ErrorKind::Conflict),
        }
    }
}

/// Returns the operations of a put, delete or transaction in order. A read has none.
pub(super) fn operations_of(request: &Request) -> impl Iterator<Item = OperationRef<'_>> {
    // At most one of the two is filled. Chaining them gives all requests the same iterator type.
    let mut single = None;
    let mut transaction: &[Operation] = &[];
    match request {
        Request::Put(put) => {
            let effect = Effect::Put { value: &put.value, ttl: put.ttl };
            // The value of an increment is its step.
            let condition = request.increment().map_or(put.condition, |_| Condition::None);
            single = Some(OperationRef { key: &put.key, condition, effect });
        }
        Request::Delete(delete) => {
            let condition = delete.if_version.map_or(Condition::None, Condition::Version);
            single = Some(OperationRef { key: &delete.key, condition, effect: Effect::Delete });
        }
        Request::Transact(operations) => transaction = operations,
        Request::Get(_) | Request::Entry(_) | Request::Has(_) | Request::List(_) => {}
    }
    single.into_iter().chain(transaction.iter().map(OperationRef::from))
}

/// Returns the index of the operation that made a write fail, counted from 0.
pub(super) fn failed_operation_index(rejection: &Rejection) -> usize {
    // The error of a transaction counts from 1. Other writes have only one operation.
    rejection.index.map_or(0, |number| number.saturating_sub(1))
}

impl<'a> From<&'a Operation> for OperationRef<'a> {
    fn from(operation: &'a Operation) -> Self {
        let effect = match operation {
            Operation::Put { value, options, .. } => Effect::Put { value, ttl: options.ttl },
            Operation::Delete { .. } => Effect::Delete,
            Operation::Check { .. } => Effect::Check,
        };
        Self { key: operation.key(), condition: operation.condition(), effect }
    }
}
