//! Passes the calls of concurrent clients to the checker for histories.
//!
//! The checker has no clock: it accepts that an entry with a TTL expires at any time after its
//! write. So it gets the entries with a long TTL without their TTL.
//!
//! It also needs to know whether a delete has found its key. If the store does not report that,
//! each such delete has either removed an entry or seen none, and one combination must fit.

use super::client::{Exchange, LONG_TTL_MS};
use crate::core::check::history::{Call, CallResult, History, Request};
use crate::core::check::search::{self, Limits, SearchResult};
use crate::core::check::spec::Rejection;
use crate::core::types::entry::{Operation, Ttl};
use crate::core::types::error::ErrorKind;
use crate::core::types::keyspace::Keyspace;

/// A history that needs more is undecided, so that it cannot hold up the run.
const SEARCH_LIMITS: Limits = Limits { states_max: 500_000, steps_max: 10_000_000 };
const BLIND_DELETES_MAX: usize = 8;

/// Returns the calls as a history. The id of a call is its index plus one.
pub fn history_of(calls: &[Exchange]) -> History {
    let as_call = |(id, exchange): (u64, &Exchange)| Call {
        id,
        client: exchange.client as u32,
        node: 0,
        keyspace: Keyspace::new("fuzz").expect("the name is valid"),
        request: exchange.request.clone(),
        command: None,
        called_at: exchange.sent_us,
        returned_at: Some(exchange.answered_us),
        outcome: exchange.result.clone(),
        log_position: None,
    };
    History { calls: (1..).zip(calls).map(as_call).collect(), ..History::default() }
}

/// Searches for an order of the calls. In a violation, the id of a call is its index plus one.
pub fn linearize(calls: &[Exchange], reports_deletes: bool) -> SearchResult {
    let start_us = calls.iter().map(|call| call.sent_us).min().unwrap_or(0);
    let mut history = history_of(calls);
    if calls.iter().all(|call| call.answered_us - start_us < LONG_TTL_MS * 900) {
        history.calls.iter_mut().for_each(|call| remove_long_ttls(&mut call.request));
    }

    let as_reported = search::check_within(&history, SEARCH_LIMITS);
    if reports_deletes || matches!(as_reported, SearchResult::Linearizable) {
        return as_reported;
    }
    let deleted_key = |(index, call): (usize, &Exchange)| match &call.request {
        Request::Delete(delete) if call.is_ok() => Some((index, delete.key.clone())),
        _ => None,
    };
    let deletes: Vec<_> = calls.iter().enumerate().filter_map(deleted_key).collect();
    if deletes.len() > BLIND_DELETES_MAX {
        return SearchResult::Undecided("too many deletes may have found no entry".to_owned());
    }
    // The combination that explains the most calls has the real contradiction.
    let last_id = |result: &SearchResult| match result {
        SearchResult::Violated(violation) => violation.calls.iter().map(|call| call.id).max(),
        _ => Some(u64::MAX),
    };
    let mut best = as_reported;
    for combination in 1..1_u32 << deletes.len() {
        let mut variant = history.clone();
        for (bit, (index, key)) in deletes.iter().enumerate() {
            if combination >> bit & 1 == 1 {
                variant.calls[*index].request = Request::Get(key.clone());
                variant.calls[*index].outcome =
                    CallResult::failed(Rejection::new(ErrorKind::NotFound));
            }
        }
        match search::check_within(&variant, SEARCH_LIMITS) {
            SearchResult::Linearizable => return SearchResult::Linearizable,
            result if last_id(&result) > last_id(&best) => best = result,
            _ => {}
        }
    }
    best
}

fn remove_long_ttls(request: &mut Request) {
    let remove = |ttl: &mut Option<Ttl>| _ = ttl.take_if(|ttl| ttl.as_ms() == LONG_TTL_MS);
    match request {
        Request::Put(put) => remove(&mut put.ttl),
        Request::Transact(operations) => {
            for operation in operations {
                if let Operation::Put { options, .. } = operation {
                    remove(&mut options.ttl);
                }
            }
        }
        _ => {}
    }
}
