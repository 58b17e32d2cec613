//! Compares the recorded results of a history with those of its replay.
//!
//! `replay` is built on this module, and stores its entries as [`StoredEntry`].

use crate::check::history::{
    Call, CallResult, Observation, Request, ReturnValue, ShortVersion, Step, is_same_value,
};
use crate::clock::UnixMillis;
use crate::entry::{Entry, Key, OperationResult, Page, Version};
use crate::value::Value;

/// An entry of the replayed store. It borrows its key and value from the history.
#[derive(Clone, Copy)]
pub(super) struct StoredEntry<'a> {
    pub key: &'a Key,
    pub value: &'a Value,
    pub version: Version,
    /// Time from which the entry counts as absent. None if it never expires.
    pub deadline: Option<UnixMillis>,
    /// The step of the recorded order that wrote the entry.
    pub written_by: Step,
}

impl StoredEntry<'_> {
    /// Returns true if the entry has not expired at `now`.
    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.deadline.is_none_or(|deadline| now < deadline)
    }
}

/// A difference between the recorded result of a call and the replayed one.
pub(super) struct Mismatch {
    pub explanation: String,
    /// The step that wrote the entry that the call should have observed.
    pub expected_writer: Option<Step>,
    /// The version that the call returned instead.
    pub returned_version: Option<Version>,
    /// True if the returned version is newer than all versions that the replay has created.
    pub is_future_version: bool,
}

impl Mismatch {
    pub const fn new(explanation: String) -> Self {
        Self {
            explanation,
            expected_writer: None,
            returned_version: None,
            is_future_version: false,
        }
    }
}

/// Success if a recorded result equals the replayed one.
pub(super) type Comparison = Result<(), Mismatch>;

/// The replayed result of one operation.
#[derive(Clone, Copy)]
pub(super) enum Replayed<'a> {
    /// A put wrote this entry.
    Put(StoredEntry<'a>),
    /// A delete was executed. True if the key was present.
    Deleted(bool),
    /// The condition of a check holds.
    Checked,
}

/// Returns true if the recorded result of an operation equals the replayed one, or is unknown.
pub(super) fn is_recorded_result(call: &Call, position: usize, replayed: Replayed<'_>) -> bool {
    // To check a recorded call, the replay has executed its operations again. `position` is the
    // index of the operation in its transaction.
    match (&call.outcome, &call.request) {
        (CallResult::Unknown, _) => true,
        (CallResult::Ok(ReturnValue::Transacted(results)), Request::Transact(_)) => {
            match (&results[position], replayed) {
                (OperationResult::Put(entry), Replayed::Put(written)) => {
                    entry_matches(entry, written)
                }
                (OperationResult::Deleted(recorded), Replayed::Deleted(replayed)) => {
                    *recorded == replayed
                }
                (OperationResult::Checked, Replayed::Checked) => true,
                _ => false,
            }
        }
        (CallResult::Ok(ReturnValue::Entry(returned)), Request::Put(_)) => {
            matches!(replayed, Replayed::Put(written) if observation_matches(returned, written))
        }
        (CallResult::Ok(ReturnValue::Present(recorded)), Request::Delete(_)) => {
            matches!(replayed, Replayed::Deleted(replayed) if *recorded == replayed)
        }
        _ => false,
    }
}

/// Returns true unless a successful transaction returned too few or too many results.
pub(super) fn has_result_of_each_operation(call: &Call) -> bool {
    match (&call.request, &call.outcome) {
        (Request::Transact(operations), CallResult::Ok(ReturnValue::Transacted(results))) => {
            operations.len() == results.len()
        }
        _ => true,
    }
}

/// Checks `has_more` and the cursor of a returned page. `has_more` is the expected value.
pub(super) fn check_page_end(call: &Call, page: &Page, has_more: bool) -> Comparison {
    let cursor = page.items.last().map_or("", |last| last.key.as_str());
    if page.has_more == has_more && page.cursor == cursor {
        return Ok(());
    }
    Err(Mismatch::new(format!(
        "call {} returned a page with has_more {} and cursor {:?}; expected has_more {has_more} \
         and cursor {cursor:?}",
        call.id, page.has_more, page.cursor,
    )))
}

/// Returns true if a call returned the value, version and deadline of a stored entry.
pub(super) fn observation_matches(returned: &Observation, stored: StoredEntry<'_>) -> bool {
    returned.version == stored.version
        && returned.expires_at == stored.deadline
        && is_same_value(&returned.value, stored.value)
}

/// Returns true if an entry in the result of a list or transaction equals a stored entry.
pub(super) fn entry_matches(entry: &Entry, stored: StoredEntry<'_>) -> bool {
    entry.key == *stored.key
        && entry.version == stored.version
        && entry.expires_at == stored.deadline
        && is_same_value(&entry.value, stored.value)
}

/// Describes the state of a key, for example `at v3 with the value 7`, or `absent`.
pub(super) fn describe(stored: Option<StoredEntry<'_>>) -> String {
    match stored {
        Some(stored) => {
            format!("at {} with the value {:?}", ShortVersion(stored.version), stored.value)
        }
        None => "absent".to_owned(),
    }
}
