//! Workloads for conditions and versions. Each function is one round, with keys of its own.

use super::crowd::{Crowd, Round, Stop, get, put};
use crate::core::check::history::Request;
use crate::core::check::search::SearchResult;
use crate::core::types::entry::{Condition, Key, Operation, PutOptions};
use crate::tools::fuzz::client::Exchange;
use crate::tools::fuzz::driver::version_number;
use crate::tools::fuzz::linearize::linearize;
use crate::tools::fuzz::promise::Promise;

// All values of a key have the same length, which reveals a version that consists of the size and
// a coarse time.
pub const FIRST_RACER: usize = 20;
pub const OLD: usize = 11;
const NEW: usize = 12;
/// Value of a write that the store must reject.
const REJECTED: usize = 13;

pub async fn require_old_version(crowd: &mut Crowd) -> Round {
    let key = crowd.key("a");
    let create =
        if crowd.trusted.has(Promise::Create) { Condition::Absent } else { Condition::None };
    let (first, version) = crowd.prepare(0, put(&key, OLD, create)).await?;
    let mut calls = vec![first];
    let (condition, how) = match crowd.round % 3 {
        0 if crowd.store.deletes => {
            calls.push(crowd.prepare(1, Request::delete(key.clone(), None)).await?.0);
            (create, "deleted and created again")
        }
        1 => (Condition::Version(version), "replaced"),
        _ => (Condition::None, "replaced"),
    };
    calls.push(crowd.prepare(1, put(&key, NEW, condition)).await?.0);
    let what = format!("a write with the version of an entry that was {how}");
    let stale = put(&key, REJECTED, Condition::Version(version));
    expect_rejection(crowd, Promise::OldVersion, &what, calls, stale).await
}

pub async fn require_version_of_absent_key(crowd: &mut Crowd) -> Round {
    let key = crowd.key("a");
    let (first, version) = crowd.prepare(0, put(&key, OLD, Condition::None)).await?;
    let (delete, _) = crowd.prepare(1, Request::delete(key.clone(), None)).await?;
    // A store that does not report whether a delete has found its key may accept that it is gone.
    let can_delete =
        crowd.store.reports_deletes && crowd.store.promises.has(Promise::ConditionalDelete);
    let can_put = crowd.store.promises.has(Promise::CompareAndSet);
    let (what, stale) = if can_delete && (crowd.round % 2 == 1 || !can_put) {
        ("a delete with the version of a deleted entry", Request::delete(key, Some(version)))
    } else {
        let stale = put(&key, REJECTED, Condition::Version(version));
        ("a write with the version of a deleted entry", stale)
    };
    expect_rejection(crowd, Promise::AbsentKey, what, vec![first, delete], stale).await
}

/// Sends a write to the key `a` that the store must reject, after the given calls.
async fn expect_rejection(
    crowd: &mut Crowd,
    promise: Promise,
    what: &str,
    mut calls: Vec<Exchange>,
    write: Request,
) -> Round {
    let write = crowd.call(2, write).await?;
    let read = crowd.call(2, get(&crowd.key("a"))).await?;
    let problem = if write.is_ok() {
        "succeeded"
    } else if read.entry().is_some_and(|(value, _)| value as usize == REJECTED) {
        "was rejected, but has written its value"
    } else {
        crowd.keeps(promise);
        return Ok(());
    };
    calls.extend([write, read]);
    crowd.violates(promise, format!("{what} {problem}"), &calls);
    Ok(())
}

pub async fn delete_conditionally(crowd: &mut Crowd) -> Round {
    let (key, promise) = (crowd.key("a"), Promise::ConditionalDelete);
    let (first, old) = crowd.prepare(0, put(&key, OLD, Condition::None)).await?;
    let (second, new) = crowd.prepare(1, put(&key, NEW, Condition::None)).await?;
    let stale = crowd.call(2, Request::delete(key.clone(), Some(old))).await?;
    if stale.is_ok() {
        let read = crowd.call(2, get(&key)).await?;
        let sentence = "a delete with the version of a replaced entry succeeded".to_owned();
        crowd.violates(promise, sentence, [&first, &second, &stale, &read]);
        return Ok(());
    }

    // The current version must still be there, for exactly one of the clients.
    let has_rivals = crowd.round % 4 == 3 && crowd.trusted.has(Promise::CompareAndSet);
    let request = |turn: usize| match turn % 2 {
        0 => Request::delete(key.clone(), Some(new)),
        _ => put(&key, FIRST_RACER + turn, Condition::Version(new)),
    };
    let count = if has_rivals { crowd.clients.len() } else { 1 };
    let calls = crowd.spread((0..count).map(request).collect()).await?;
    let (deletes, puts): (Vec<_>, Vec<_>) =
        calls.iter().filter(|call| call.is_ok()).partition(|call| call.entry().is_none());
    if !calls.iter().all(Exchange::is_answered) && deletes.is_empty() && puts.is_empty() {
        return Err(crowd.unanswered());
    }
    let read = crowd.call(0, get(&key)).await?;
    let is_kept = read.entry().is_some_and(|(value, _)| value as usize == NEW);
    // Further deletes that succeed may have met an absent key, which is another promise.
    let problem = match (deletes.len(), puts.len()) {
        (0, 0) => "a delete with the current version was rejected",
        (1.., 1..) => "a delete and a write that required the same version both succeeded",
        (1.., 0) if is_kept && crowd.trusted.has(Promise::FreshReads) => {
            "a delete with the current version succeeded, but has left the entry"
        }
        _ => {
            crowd.keeps(promise);
            return Ok(());
        }
    };
    let shown = [&second, &stale, deletes.first().copied().unwrap_or(&calls[0]), &read];
    crowd.violates(promise, problem.to_owned(), shown.into_iter().chain(puts.first().copied()));
    Ok(())
}

pub async fn compare_versions(crowd: &mut Crowd) -> Round {
    let key = crowd.key("a");
    let (first, mut version) = crowd.prepare(0, put(&key, OLD, Condition::None)).await?;
    let mut calls = vec![first];
    for turn in 1..=4 {
        if turn % 2 == 0 && crowd.store.deletes {
            calls.push(crowd.prepare(turn, Request::delete(key.clone(), None)).await?.0);
        }
        let (write, next) = crowd.prepare(turn, put(&key, OLD + turn, Condition::None)).await?;
        calls.push(write);
        let (before, after) = (version_number(version), version_number(next));
        if after > before {
            crowd.keeps(Promise::Fencing);
        } else {
            let sentence = format!("a key got the version {after} after the version {before}");
            crowd.violates(Promise::Fencing, sentence, &calls);
        }
        version = next;
        calls.drain(..calls.len() - 1);
    }
    Ok(())
}

/// Lets half of the clients write the keys `a` and `b` in transactions, while the others read them.
pub async fn race_transactions(crowd: &mut Crowd) -> Round {
    let keys = [crowd.key("a"), crowd.key("b")];
    let (first, a) = crowd.prepare(0, put(&keys[0], OLD, Condition::None)).await?;
    let (second, b) = crowd.prepare(1, put(&keys[1], NEW, Condition::None)).await?;
    let is_conditional = crowd.round % 3 != 2 && crowd.trusted.has(Promise::CompareAndSet);
    let can_create = crowd.trusted.has(Promise::Create);
    let may_read = crowd.trusted.has(Promise::FreshReads);

    let final_reads = keys.iter().filter(|_| may_read).map(get).collect();
    let write = |key: &Key, value: usize, condition| Operation::Put {
        key: key.clone(),
        value: (value as i64).into(),
        options: PutOptions { ttl: None, condition },
    };
    let script = move |turn: usize, calls: &[Exchange]| {
        if turn % 2 == 1 {
            return (may_read && calls.len() < 3).then(|| get(&keys[(turn / 2 + calls.len()) % 2]));
        }
        let conditions = match turn {
            // The second condition fails, so the first write must not happen.
            0 if can_create => [Condition::None, Condition::Absent],
            _ if is_conditional => [Condition::Version(a), Condition::Version(b)],
            _ => [Condition::None; 2],
        };
        let writes = (0..2).map(|i| write(&keys[i], FIRST_RACER + turn + i, conditions[i]));
        calls.is_empty().then(|| Request::transact(writes.collect()))
    };
    let mut calls = vec![first, second];
    calls.extend(crowd.together(script).await?.into_iter().flatten());
    calls.extend(crowd.spread(final_reads).await?);

    match linearize(&calls, true) {
        SearchResult::Linearizable if calls.iter().all(Exchange::is_answered) => {
            crowd.keeps(Promise::Transactions);
        }
        SearchResult::Linearizable => return Err(crowd.unanswered()),
        SearchResult::Undecided(reason) => return Err(Stop::Undecided(reason)),
        SearchResult::Violated(violation) => {
            let sentence = "no order of these transactions and reads explains their results";
            let shown = violation.calls.iter().map(|call| &calls[call.id as usize - 1]);
            crowd.violates(Promise::Transactions, sentence.to_owned(), shown);
        }
    }
    Ok(())
}
