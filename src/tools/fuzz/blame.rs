//! Names the promise that a wrong answer in a program violates.
//!
//! The request and the write before it decide. Shrinking accepts only programs with the same
//! promise, so that it does not drift from one bug of a store to another.

use super::client::LONG_TTL_MS;
use super::driver::operations_of;
use super::faults::Fault;
use super::promise::Promise;
use super::results::Contradiction;
use crate::core::check::history::Request;
use crate::core::types::entry::{Condition, Operation, PutOptions};

/// Returns the promise that the calls of a program violate under these faults.
pub fn blame(contradiction: &Contradiction, faults: &[Fault]) -> Promise {
    let Contradiction { calls, wrong_call, is_key_absent, .. } = contradiction;
    let wrong = &calls[*wrong_call];
    let (key, condition) = match &wrong.request {
        Request::Get(key) => (key, Condition::None),
        Request::Put(put) => (&put.key, put.condition),
        Request::Delete(delete) => {
            (&delete.key, delete.if_version.map_or(Condition::None, Condition::Version))
        }
        // A fault can make any request wrong, for example if a client sends it twice.
        _ if !faults.is_empty() => return Promise::Programs,
        Request::Transact(_) => return Promise::Transactions,
        _ => return Promise::Lists,
    };
    let writes = calls.iter().filter(|call| call.is_ok() && call.sent_us <= wrong.answered_us);
    let last_write = writes
        .filter(|call| !std::ptr::eq(*call, wrong))
        .flat_map(|call| operations_of(&call.request).into_iter().map(move |it| (call, it)))
        .filter(|(_, it)| it.key() == key && !matches!(it, Operation::Check { .. }))
        .max_by_key(|(call, _)| call.answered_us);
    let (is_present, ttl_ms) = match &last_write {
        Some((_, Operation::Put { options: PutOptions { ttl, .. }, .. })) => {
            (true, ttl.map(|ttl| ttl.as_ms()))
        }
        _ => (false, None),
    };
    // A store may also keep the deadline of an entry that was replaced.
    let has_ttl =
        |it: &Operation| matches!(it, Operation::Put { options, .. } if options.ttl.is_some());
    let had_ttl = calls
        .iter()
        .flat_map(|call| operations_of(&call.request))
        .any(|it| it.key() == key && has_ttl(&it));
    // A read may only reveal that concurrent writes went wrong.
    let all_writes = || calls.iter().filter(|call| call.request.is_write());
    let have_writes_raced =
        all_writes().any(|a| all_writes().any(|b| a.client != b.client && a.overlaps(b)));
    let is_race = last_write.is_some_and(|(call, _)| call.answered_us > wrong.sent_us);

    match (ttl_ms, wrong.finds_key(), condition, &wrong.request) {
        (Some(LONG_TTL_MS), Some(false), ..) => Promise::LongTtl,
        (_, Some(false), ..) | (.., Request::Get(_)) if faults.contains(&Fault::Kill) => {
            Promise::Durability
        }
        _ if !faults.is_empty() => Promise::Programs,
        (_, Some(false), ..) if had_ttl && is_present && !is_race && !is_key_absent => {
            Promise::NoEarlyExpiry
        }
        (Some(_), Some(true), ..) if *is_key_absent => Promise::NoLateExpiry,
        (_, _, Condition::Absent, _) => Promise::Create,
        (_, _, Condition::Version(_), _) if wrong.is_ok() && !is_present && !is_race => {
            Promise::AbsentKey
        }
        (_, _, Condition::Version(_), Request::Delete(_)) => Promise::ConditionalDelete,
        (_, _, Condition::Version(_), _) if wrong.is_ok() && !is_race => Promise::OldVersion,
        (_, _, Condition::Version(_), _) => Promise::CompareAndSet,
        (.., Request::Get(_)) if !have_writes_raced => Promise::FreshReads,
        _ => Promise::Programs,
    }
}
