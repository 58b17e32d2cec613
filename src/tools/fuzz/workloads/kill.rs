//! The workloads that kill the servers in the middle of a stream of writes, and read each key again.
//!
//! A plain kill decides three promises: the writes survive, so do the locks among them, and versions
//! continue to grow. A power failure also takes what the servers have not synced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::crowd::{Crowd, Round, Stop, key_in, put, put_for};
use super::losses::{self, Losses, Writes};
use crate::core::check::history::Request;
use crate::core::types::entry::Condition;
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::client::{Exchange, LONG_TTL_MS};
use crate::tools::fuzz::driver::{Capabilities, version_number};
use crate::tools::fuzz::faults::{Injector, PowerCut};
use crate::tools::fuzz::promise::{Promise, Promises};

/// Number of calls after which the kill comes. Each key costs a read and a delete afterwards.
const CALLS_BEFORE_KILL: std::ops::Range<u64> = 100..300;
/// Time after which the kill comes in a slow store.
const STREAM_TIME_MAX: Duration = Duration::from_secs(3);
const ACKNOWLEDGED_MIN: usize = 10;
/// Greater than the value of any write in a stream.
const VALUE_AFTER_KILL: usize = 1 << 30;

pub async fn kill_during_writes(crowd: &mut Crowd, faults: &mut Injector) -> Round {
    let (driver, totals) = (Arc::clone(&crowd.driver), Arc::clone(&crowd.totals));
    // The replicas of a cluster must survive the loss of one of them, and of all at once.
    let kills_all = crowd.round.is_multiple_of(2);
    let kill = async |stop: &dyn Fn()| faults.kill(kills_all, stop, &*driver, &totals).await;
    // A store that refuses conditional deletes must still get its verdict on kills.
    crowd.trusted = crowd.trusted.without(Promises::of(&[Promise::ConditionalDelete]));
    let (writes, ()) = write_until(crowd, kill).await?;
    check_count(&writes)?;

    let Losses { lost, stale } = losses::read_back(crowd, &writes).await?;
    for miss in stale {
        let sentence = "after a restart, a read does not see a write that another read sees";
        crowd.violates(Promise::FreshReads, sentence.to_owned(), miss.calls());
    }
    let is_lock =
        |write: &Exchange| matches!(&write.request, Request::Put(put) if put.ttl.is_some());
    let locks = writes.values().filter(|writes| is_lock(&writes[0])).count();
    let (lost_locks, lost): (Vec<_>, Vec<_>) = lost.into_iter().partition(|it| is_lock(it.write));
    (lost_locks.len()..locks).for_each(|_| crowd.keeps(Promise::LongTtl));
    for miss in lost_locks {
        let sentence = "a lock with a TTL of ten minutes was gone after a kill".to_owned();
        crowd.violates(Promise::LongTtl, sentence, miss.calls());
    }
    losses::judge(crowd, Promise::Durability, &lost, writes.len() - locks, "a kill");
    compare_versions(crowd, &writes).await
}

pub async fn cut_power_during_writes(crowd: &mut Crowd, faults: &mut Injector) -> Round {
    let (driver, totals) = (Arc::clone(&crowd.driver), Arc::clone(&crowd.totals));
    totals.progress.send_replace(format!("power failure {}", crowd.round + 1));
    losses::settle(crowd).await?;
    faults.arm_disks()?;
    let cut_us = totals.now_us();
    let cut = async |stop: &dyn Fn()| faults.cut_power(stop, &totals).await;
    let (writes, cuts) = write_until(crowd, cut).await?;

    let blind_spot = cuts.iter().find_map(|cut| cut.blind_spot.clone());
    let recovery = async {
        faults.end_fault(&*driver, &totals, true).await?;
        losses::read_back(crowd, &writes).await
    };
    let Losses { lost, .. } = recovery.await.map_err(|stop| {
        let cause = blind_spot.as_deref().unwrap_or("the imitation may be the cause");
        let (what, problem) = match &stop {
            Stop::Undecided(reason) => ("runs, but can't read acknowledged keys", reason.as_str()),
            Stop::Failed(error) => ("did not come back", error.message()),
        };
        let events = totals.events_during(cut_us..totals.now_us());
        let losses = events
            .iter()
            .filter(|it| it.text.starts_with("disk "))
            .map(|it| format!("{}\n", it.text));
        Error::unavailable(format!(
            "the store {what} after a power failure; {cause}\n{}{problem}",
            String::from_iter(losses)
        ))
    })?;
    if lost.is_empty() {
        check_count(&writes)?;
    }
    let doubt = if lost.is_empty() { doubt_of_survival(&cuts) } else { blind_spot };
    if let Some(doubt) = doubt {
        return Err(Stop::Undecided(doubt));
    }
    losses::judge(crowd, Promise::PowerDurability, &lost, writes.len(), "a power failure");
    Ok(())
}

/// Returns the reason why writes may have survived only because the power failure has missed them.
fn doubt_of_survival(cuts: &[PowerCut]) -> Option<String> {
    if let Some(file) = cuts.iter().find_map(|cut| cut.outside_file.as_ref()) {
        return Some(format!("the store uses {}; keep all its data in {{dir}}", file.display()));
    }
    let has_synced = cuts.iter().any(|cut| cut.syncs > 0);
    (!has_synced)
        .then(|| "the writes survived without any sync; keep the store's data in {dir}".to_owned())
}

/// Lets all clients write, and runs `kill` in the middle. It gets a function that stops the clients.
async fn write_until<T>(
    crowd: &mut Crowd,
    kill: impl AsyncFnOnce(&dyn Fn()) -> Result<T>,
) -> Result<(Writes, T)> {
    let (totals, is_killed) = (Arc::clone(&crowd.totals), Arc::new(AtomicBool::new(false)));
    let (store, trusted, prefix) = (crowd.store, crowd.trusted, crowd.key_prefix.clone());
    let script = {
        let is_killed = Arc::clone(&is_killed);
        move |turn, calls: &[Exchange]| {
            let may_write =
                !is_killed.load(Ordering::Relaxed) && calls.last().is_none_or(Exchange::is_ok);
            may_write.then(|| next_write(&store, trusted, &format!("{prefix}{turn}-"), calls))
        }
    };
    let goal = totals.calls.load(Ordering::Relaxed) + fastrand::u64(CALLS_BEFORE_KILL);
    let kill = async {
        let deadline = Instant::now() + STREAM_TIME_MAX;
        while totals.calls.load(Ordering::Relaxed) < goal && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        let stop = || is_killed.store(true, Ordering::Relaxed);
        let killed = kill(&stop).await;
        stop();
        killed
    };
    let (streams, killed) = tokio::join!(crowd.together(script), kill);
    let killed = killed?;
    Ok((losses::by_key(streams?.into_iter().flatten()), killed))
}

fn check_count(writes: &Writes) -> Round {
    match writes.values().flatten().filter(|write| write.is_ok()).count() {
        ACKNOWLEDGED_MIN.. => Ok(()),
        count => Err(Stop::Undecided(format!("only {count} writes came before the kill"))),
    }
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
        (5, Some((_, version))) if trusted.has(Promise::ConditionalDelete) && fastrand::bool() => {
            Request::delete(key, Some(version))
        }
        (5, _) if store.deletes => Request::delete(key, None),
        _ => put(&key, value, Condition::None),
    }
}

/// Writes the keys of the last acknowledged puts again, whose versions are the most likely to return.
async fn compare_versions(crowd: &mut Crowd, writes: &Writes) -> Round {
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
