//! Compares the recorded results of a history with those of its replay.
//!
//! `replay` is built on this module, and stores its entries as [`StoredEntry`].

use std::borrow::Cow;

use crate::core::check::history::{
    Call, CallResult, Observation, Request, ReturnValue, ShortVersion, Step, is_same_value,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Key, OperationResult, Page, Version};
use crate::core::types::value::Value;

/// An entry in the checker's copy of the store. It borrows its key and value from the history.
#[derive(Clone, Copy)]
pub(super) struct StoredEntry<'a> {
    pub key: &'a Key,
    pub content: Content<'a>,
    pub version: Version,
    /// Time from which the entry counts as absent. None if it never expires.
    pub deadline: Option<UnixMillis>,
    /// The call that wrote the entry.
    pub written_by: Step,
}

#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Written(&'a Value),
    /// The result of an increment, which the history may lack.
    Sum(i64),
}

impl StoredEntry<'_> {
    pub fn value(&self) -> Cow<'_, Value> {
        match self.content {
            Content::Written(value) => Cow::Borrowed(value),
            Content::Sum(sum) => Cow::Owned(sum.into()),
        }
    }

    /// Returns true if the entry has not expired at `now`.
    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.deadline.is_none_or(|deadline| now < deadline)
    }
}

/// A difference between the recorded result of a call and the result that the checker expects.
pub(super) struct Mismatch {
    pub explanation: String,
    /// The call that wrote the expected entry.
    pub expected_writer: Option<Step>,
    /// The version that the call returned, if it differs from the expected version.
    pub returned_version: Option<Version>,
    /// True if the returned version is newer than every version that the checker has created.
    pub is_newer_than_replay: bool,
}

impl Mismatch {
    pub const fn new(explanation: String) -> Self {
        Self {
            explanation,
            expected_writer: None,
            returned_version: None,
            is_newer_than_replay: false,
        }
    }
}

/// The result that a correct store returns for one operation of a write.
#[derive(Clone, Copy)]
pub(super) enum ExpectedResult<'a> {
    /// A put wrote this entry.
    Put(StoredEntry<'a>),
    /// A delete was executed. True if the key was present.
    Deleted(bool),
    /// An operation that only checks a condition has succeeded.
    Checked,
}

/// Returns true if the operation at `index` of a write returned the expected result.
///
/// A write with an unknown outcome matches any result.
pub(super) fn result_matches(call: &Call, index: usize, expected: ExpectedResult<'_>) -> bool {
    let returned = match &call.outcome {
        CallResult::Ok(returned) => returned,
        CallResult::Failed(_) => return false,
        CallResult::Unknown => return true,
    };
    match (&call.request, returned, expected) {
        (Request::Put(_), ReturnValue::Entry(observation), ExpectedResult::Put(stored)) => {
            observation_matches(observation, stored)
        }
        (Request::Delete(_), ReturnValue::Present(found), ExpectedResult::Deleted(existed)) => {
            *found == existed
        }
        (Request::Transact(_), ReturnValue::Transacted(results), _) => {
            transaction_result_matches(&results[index], expected)
        }
        _ => false,
    }
}

fn transaction_result_matches(returned: &OperationResult, expected: ExpectedResult<'_>) -> bool {
    match (returned, expected) {
        (OperationResult::Put(entry), ExpectedResult::Put(stored)) => entry_matches(entry, stored),
        (OperationResult::Deleted(found), ExpectedResult::Deleted(existed)) => *found == existed,
        (OperationResult::Checked, ExpectedResult::Checked) => true,
        _ => false,
    }
}

/// Returns true if the call is a transaction that returned too few or too many results.
pub(super) fn has_wrong_result_count(call: &Call) -> bool {
    match (&call.request, &call.outcome) {
        (Request::Transact(operations), CallResult::Ok(ReturnValue::Transacted(results))) => {
            operations.len() != results.len()
        }
        _ => false,
    }
}

/// Checks the `has_more` flag and the cursor of a page that `list` returned.
pub(super) fn check_page_end(
    call: &Call,
    page: &Page,
    expected_has_more: bool,
) -> Result<(), Mismatch> {
    let expected_cursor = page.items.last().map_or("", |last| last.key.as_str());
    if page.has_more == expected_has_more && page.cursor == expected_cursor {
        return Ok(());
    }
    Err(Mismatch::new(format!(
        "call {} returned a page with has_more {} and cursor {:?}; expected has_more \
         {expected_has_more} and cursor {expected_cursor:?}",
        call.id, page.has_more, page.cursor,
    )))
}

/// Returns true if a call returned the value, version and deadline of a stored entry.
pub(super) fn observation_matches(returned: &Observation, stored: StoredEntry<'_>) -> bool {
    returned.version == stored.version
        && returned.expires_at == stored.deadline
        && is_same_value(&returned.value, &stored.value())
}

/// Returns true if an entry in the result of a list or transaction equals a stored entry.
pub(super) fn entry_matches(entry: &Entry, stored: StoredEntry<'_>) -> bool {
    entry.key == *stored.key
        && entry.version == stored.version
        && entry.expires_at == stored.deadline
        && is_same_value(&entry.value, &stored.value())
}

/// Describes the state of a key, for example `at v3 with the value 7`, or `absent`.
pub(super) fn describe_key_state(stored: Option<StoredEntry<'_>>) -> String {
    match stored {
        Some(stored) => {
            format!("at {} with the value {:?}", ShortVersion(stored.version), stored.value())
        }
        None => "absent".to_owned(),
    }
}
