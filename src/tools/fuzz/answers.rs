//! Counts the answers for each kind of request.
//!
//! A request without an answer violates nothing. A store that never answers one kind of request
//! would therefore pass, although that kind is untested.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::core::check::history::Request;
use crate::core::types::entry::Condition;

/// Minimum number of unanswered requests before their kind counts as untested.
const UNANSWERED_MIN: u64 = 5;

#[derive(Debug, Default)]
pub struct Answers {
    kinds: Mutex<BTreeMap<&'static str, Kind>>,
}

#[derive(Debug, Default)]
struct Kind {
    has_answer: bool,
    unanswered_count: u64,
    last_error: String,
}

impl Answers {
    pub(super) fn record_answer(&self, request: &Request) {
        self.lock().entry(kind_name(request)).or_default().has_answer = true;
    }

    pub(super) fn record_error(&self, request: &Request, message: &str) {
        let mut kinds = self.lock();
        let kind = kinds.entry(kind_name(request)).or_default();
        kind.unanswered_count += 1;
        message.clone_into(&mut kind.last_error);
    }

    /// Describes a kind of request that the store has never answered, if there is one.
    pub fn untested_kind(&self) -> Option<String> {
        let kinds = self.lock();
        let (name, Kind { unanswered_count, last_error, .. }) = kinds
            .iter()
            .find(|(_, kind)| !kind.has_answer && kind.unanswered_count >= UNANSWERED_MIN)?;
        Some(format!("the store answered none of {unanswered_count} {name}: {last_error}"))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Kind>> {
        self.kinds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn kind_name(request: &Request) -> &'static str {
    match request {
        Request::Get(_) | Request::Entry(_) | Request::Has(_) => "gets",
        Request::List(_) => "lists",
        Request::Transact(_) => "transactions",
        Request::Delete(delete) if delete.if_version.is_some() => "deletes with if_version",
        Request::Delete(_) => "deletes",
        Request::Put(put) => match put.condition {
            Condition::None if put.ttl.is_some() => "puts with a TTL",
            Condition::None => "puts",
            Condition::Absent => "puts with if_absent",
            Condition::Version(_) => "puts with if_version",
        },
    }
}
