//! The workload that kills the servers in the middle of a stream of writes, and reads each key again.
//!
//! It decides three promises: the writes survive, so do the locks among them, and versions continue
//! to grow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::crowd::{Crowd, Round, Stop, get, key_in, put, put_for};
use crate::core::check::history::Request;
use crate::core::types::entry::{Condition, Key};
use crate::tools::fuzz::client::{Exchange, LONG_TTL_MS};
use crate::tools::fuzz::driver::{Capabilities, version_number};
use crate::tools::fuzz::faults::Injector;
use crate::tools::fuzz::promise::{Promise, Promises};

/// Number of calls after which the kill comes. Each key costs a read and a delete afterwards.
const CALLS_BEFORE_KILL: std::ops::Range<u64> = 100..300;
/// Time after which the kill comes in a slow store.
const STREAM_TIME_MAX: Duration = Duration::from_secs(3);
const ACKNOWLEDGED_MIN: usize = 10;
/// Time for which a key that seems lost may still come back, as a store loads its data.
const RECOVERY_TIME: Duration = Duration::from_millis(500);
/// Greater than the value of any write in a stream.
const VALUE_AFTER_KILL: usize = 1 << 30;

pub async fn kill_during_writes(crowd: &mut Crowd, faults: &mut Injector) -> Round {
    let (driver, totals) = (Arc::clone(&crowd.driver), Arc::clone(&crowd.totals));
    let is_killed = Arc::new(AtomicBool::new(false));
    let (store, trusted, prefix) = (crowd.store, crowd.trusted, crowd.key_prefix.clone());
    let script = {
        let is_killed = Arc::clone(&is_killed);
        move |turn, calls: &[Exchange]| {
            let may_write =
                !is_killed.load(Ordering::Relaxed) && calls.last().is_none_or(Exchange::is_ok);
            may_write.then(|| next_write(&store, trusted, &format!("{prefix}{turn}-"), calls))
        }
    };
    // The replicas of a cluster must survive the loss of one of them, and of all at once.
    let kills_all = crowd.round.is_multiple_of(2);
    let goal = totals.calls.load(Ordering::Relaxed) + fastrand::u64(CALLS_BEFORE_KILL);
    let kill = async {
        let deadline = Instant::now() + STREAM_TIME_MAX;
        while totals.calls.load(Ordering::Relaxed) < goal && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        let on_kill = || is_killed.store(true, Ordering::Relaxed);
        faults.kill(kills_all, on_kill, &*driver, &totals).await
    };
    let (streams, killed) = tokio::join!(crowd.together(script), kill);
    killed?;

    let mut writes: BTreeMap<Key, Vec<Exchange>> = BTreeMap::new();
    for write in streams?.into_iter().flatten() {
        writes.entry(write.key().expect("a write has a key").clone()).or_default().push(write);
    }
    writes.retain(|_, writes| writes[0].is_ok());
    let acknowledged = writes.values().flatten().filter(|write| write.is_ok()).count();
    if acknowledged < ACKNOWLEDGED_MIN {
        return Err(Stop::Undecided(format!("only {acknowledged} writes came before the kill")));
    }
    let mut reads = crowd.spread_until_answered(writes.keys().map(get).collect()).await?;
    if writes.values().zip(&reads).any(|(writes, read)| is_lost(writes, read)) {
        reads = read_again(crowd, &writes, reads).await?;
    }
    judge(crowd, &writes, &reads);
    compare_versions(crowd, &writes).await
}

/// Returns the next write of a stream, which has every kind of write that the store offers.
fn next_write(
    store: &Capabilities,
    trusted: Promises,
    prefix: &str,
    calls: &[Exchange],
) -> Request {
    let (value, step) = (calls.len() + 1, calls.len() % 6);
    let key = key_in(prefix, calls.len() / 2);
    let create = if trusted.has(Promise::Create) { Condition::Absent } else { Condition::None };
    match (step, calls.last().and_then(Exchange::entry)) {
        (0, _) => put(&key, value, create),
        (1, Some((_, version))) if trusted.has(Promise::CompareAndSet) => {
            put(&key, value, Condition::Version(version))
        }
        (2, _) if store.promises.has(Promise::LongTtl) => {
            put_for(&key_in(key.as_str(), "-lock"), value, create, LONG_TTL_MS)
        }
        (5, _) if store.deletes => Request::delete(key, None),
        _ => put(&key, value, Condition::None),
    }
}

/// Returns true if a read shows neither the last acknowledged write of its key nor a later one.
fn is_lost(writes: &[Exchange], read: &Exchange) -> bool {
    let last_acknowledged = writes.iter().rposition(Exchange::is_ok).unwrap_or(0);
    let stored = read.entry().map(|(value, _)| value);
    !writes[last_acknowledged..].iter().any(|write| write.written_value() == stored)
}

/// Reads all keys once more. A key that comes back was not lost, but its first read was stale.
async fn read_again(
    crowd: &mut Crowd,
    writes: &BTreeMap<Key, Vec<Exchange>>,
    first_reads: Vec<Exchange>,
) -> Round<Vec<Exchange>> {
    sleep(RECOVERY_TIME).await;
    let reads = crowd.spread_until_answered(writes.keys().map(get).collect()).await?;
    for ((writes, first), second) in writes.values().zip(&first_reads).zip(&reads) {
        if is_lost(writes, first) && !is_lost(writes, second) {
            let sentence = "after a restart, a read does not see a write that a later read sees";
            crowd.violates(
                Promise::FreshReads,
                sentence.to_owned(),
                writes.iter().chain([first, second]),
            );
        }
    }
    Ok(reads)
}

fn judge(crowd: &mut Crowd, writes: &BTreeMap<Key, Vec<Exchange>>, reads: &[Exchange]) {
    let is_lock =
        |writes: &[Exchange]| matches!(&writes[0].request, Request::Put(put) if put.ttl.is_some());
    let (locks, others): (Vec<_>, Vec<_>) =
        writes.values().zip(reads).partition(|(writes, _)| is_lock(writes));
    for (writes, read) in locks {
        if is_lost(writes, read) {
            let sentence = "a lock with a TTL of ten minutes was gone after a kill".to_owned();
            crowd.violates(Promise::LongTtl, sentence, writes.iter().chain([read]));
        } else {
            crowd.keeps(Promise::LongTtl);
        }
    }

    let lost: Vec<_> = others.iter().filter(|(writes, read)| is_lost(writes, read)).collect();
    // The oldest write shows for how long the store keeps an acknowledged write only in memory.
    match lost.iter().min_by_key(|(writes, _)| writes[writes.len() - 1].answered_us) {
        Some((writes, read)) => {
            let (lost, all) = (lost.len(), others.len());
            let sentence = format!("{lost} of {all} keys lost an acknowledged write in a kill");
            crowd.violates(Promise::Durability, sentence, writes.iter().chain([*read]));
        }
        None => crowd.keeps(Promise::Durability),
    }
}

/// Writes the keys of the last acknowledged puts again, whose versions are the most likely to return.
async fn compare_versions(crowd: &mut Crowd, writes: &BTreeMap<Key, Vec<Exchange>>) -> Round {
    if !crowd.trusted.has(Promise::Fencing) {
        return Ok(());
    }
    let mut puts: Vec<_> =
        writes.values().flatten().filter(|write| write.entry().is_some()).collect();
    puts.sort_by_key(|put| put.answered_us);
    for (turn, before) in puts.into_iter().rev().take(crowd.clients.len()).enumerate() {
        let key = before.key().expect("a put has a key");
        let (after, new) =
            crowd.prepare(turn, put(key, VALUE_AFTER_KILL + turn, Condition::None)).await?;
        let old = before.entry().map_or(0, |(_, version)| version_number(version));
        let new = version_number(new);
        if new > old {
            crowd.keeps(Promise::Fencing);
        } else {
            let sentence =
                format!("after a kill, a key got the version {new} after the version {old}");
            crowd.violates(Promise::Fencing, sentence, [before, &after]);
        }
    }
    Ok(())
}
