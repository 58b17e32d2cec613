//! Workloads for entries with a TTL.
//!
//! A client knows only that the TTL has started during its put, and that a read has happened
//! between its request and its answer. A violation must hold for every such moment.

use std::time::Duration;

use super::crowd::{Crowd, Round, Stop, get, put, put_for};
use super::losses;
use crate::core::check::history::Request;
use crate::core::types::entry::{Condition, Key};
use crate::core::types::limits::TTL_MS_MAX;
use crate::tools::fuzz::client::{Exchange, LONG_TTL_MS};
use crate::tools::fuzz::driver::{CLOCK_ERROR_MS, Expiry, let_pass};
use crate::tools::fuzz::promise::Promise;

const ENTRIES: usize = 16;
const READS_PER_LIFE: u64 = 20;
/// Longest time between the first put and the last. A second covers every phase of a coarse clock.
const STAGGER_MS_MAX: u64 = 1_000;
/// Real time for which the locks with a long TTL are held.
const HOLD_MS: u64 = 1_100;

/// A call, with its times in milliseconds on the clock that the store follows.
struct Timed {
    call: Exchange,
    sent_ms: u64,
    answered_ms: u64,
}

struct Watched {
    key: Key,
    /// Time after the start of the round at which the entry is written, in milliseconds.
    starts_ms: u64,
    /// True if clients try to create the key instead of reading it, as rivals for a lock do.
    is_contended: bool,
    put: Option<Timed>,
    last_sighting: Option<Timed>,
    has_ended: bool,
}

/// Writes entries at different moments, and looks at each until it is gone.
pub async fn watch_entries(crowd: &mut Crowd, undecided_rounds: u32, time_left: Duration) -> Round {
    let mut expiry = crowd.store.expiry.expect("the store claims a TTL");
    // A slow store needs a longer life to be read in the last part of it.
    expiry.ttl_ms = (expiry.ttl_ms << undecided_rounds.min(4)).min(TTL_MS_MAX);
    let stagger_ms = expiry.ttl_ms.min(STAGGER_MS_MAX);
    check_time(&expiry, stagger_ms + expiry.ttl_ms, time_left)?;

    let watched = |index: usize| Watched {
        key: crowd.key(index),
        starts_ms: stagger_ms * index as u64 / ENTRIES as u64,
        is_contended: index % 2 == 1 && crowd.trusted.has(Promise::Create),
        put: None,
        last_sighting: None,
        has_ended: false,
    };
    let mut entries: Vec<_> = (0..ENTRIES).map(watched).collect();
    let (started_us, leader_changes) = (crowd.totals.now_us(), crowd.driver.leader_changes());
    let tick_ms = expiry.ttl_ms.div_ceil(READS_PER_LIFE).min(STAGGER_MS_MAX / 10);
    for tick in 0_u64.. {
        let as_ms = |time_us: u64| {
            if expiry.has_simulated_clock { tick * tick_ms } else { (time_us - started_us) / 1_000 }
        };
        let now_ms = as_ms(crowd.totals.now_us());
        let due: Vec<_> = entries.iter_mut().filter(|entry| entry.starts_ms <= now_ms).collect();
        let calls = crowd.spread(due.iter().map(|it| it.next_request(&expiry)).collect()).await?;
        for (entry, call) in due.into_iter().zip(calls) {
            if !call.is_answered() {
                return Err(crowd.unanswered());
            }
            if crowd.driver.leader_changes() != leader_changes {
                return Err(Stop::Undecided("a new leader has renewed all TTLs".to_owned()));
            }
            let (sent_ms, answered_ms) = (as_ms(call.sent_us), as_ms(call.answered_us));
            entry.judge(crowd, &expiry, Timed { call, sent_ms, answered_ms }).await?;
        }
        entries.retain(|entry| !entry.has_ended);
        if entries.is_empty() {
            break;
        }
        let_pass(&*crowd.driver, tick_ms).await;
    }

    let seen = crowd.situations.iter().filter(|(promise, _)| *promise == Promise::NoEarlyExpiry);
    if seen.count() < ENTRIES / 2 {
        return Err(Stop::Undecided("the store answers too slowly for its TTL".to_owned()));
    }
    Ok(())
}

impl Watched {
    fn next_request(&self, expiry: &Expiry) -> Request {
        match self.put {
            None => put_for(&self.key, 1, Condition::None, expiry.ttl_ms),
            Some(_) if self.is_contended => put(&self.key, 2, Condition::Absent),
            Some(_) => get(&self.key),
        }
    }

    async fn judge(&mut self, crowd: &mut Crowd, expiry: &Expiry, look: Timed) -> Round {
        let Some(write) = &self.put else {
            self.put = Some(look);
            return Ok(());
        };
        let Expiry { ttl_ms, late_ms, has_simulated_clock } = *expiry;
        let error_ms = if has_simulated_clock { 0 } else { CLOCK_ERROR_MS };
        let latest_ms = write.answered_ms + ttl_ms + late_ms + error_ms;
        let is_present = look.call.finds_key() == Some(true);
        if is_present && look.sent_ms < latest_ms {
            self.last_sighting = Some(look);
            return Ok(());
        }
        self.has_ended = true;

        let sighting = self.last_sighting.as_ref();
        let calls = [write].into_iter().chain(sighting).chain([&look]).map(|timed| &timed.call);
        let entry = format!("an entry with a TTL of {ttl_ms} ms");
        if is_present {
            let age_ms = look.sent_ms - write.answered_ms;
            let sentence = format!("{entry} still existed {age_ms} ms after the answer to its put");
            crowd.violates(Promise::NoLateExpiry, sentence, calls);
            crowd.keeps(Promise::NoEarlyExpiry);
            return Ok(());
        }
        // A stale read may miss an entry that was only just written.
        let is_credible = sighting.is_some() || crowd.trusted.has(Promise::FreshReads);
        let age_ms = look.answered_ms - write.sent_ms;
        if age_ms + error_ms < ttl_ms && is_credible {
            let sentence = format!("{entry} was gone {age_ms} ms after its put was sent");
            crowd.violates(Promise::NoEarlyExpiry, sentence, calls);
        } else if sighting.is_some_and(|seen| seen.sent_ms >= write.answered_ms + ttl_ms * 2 / 3) {
            crowd.keeps(Promise::NoEarlyExpiry);
        }

        // A store may hide an expired entry from reads, and still accept its version.
        let may_require_version =
            [Promise::AbsentKey, Promise::CompareAndSet].map(|it| crowd.trusted.has(it));
        if let Some((_, version)) = write.call.entry()
            && may_require_version == [true; 2]
            && !self.is_contended
            && is_credible
        {
            let renewal = crowd.call(0, put(&self.key, 3, Condition::Version(version))).await?;
            if renewal.is_ok() {
                let sentence = "a write with the version of an expired entry succeeded".to_owned();
                crowd.violates(
                    Promise::NoLateExpiry,
                    sentence,
                    [&write.call, &look.call, &renewal],
                );
                return Ok(());
            }
        }
        if look.answered_ms <= latest_ms + ttl_ms / 2 {
            crowd.keeps(Promise::NoLateExpiry);
        }
        Ok(())
    }
}

/// Takes locks with a long TTL, lets some time pass, and reads them.
pub async fn hold_locks(crowd: &mut Crowd, time_left: Duration) -> Round {
    let expiry = crowd.store.expiry.expect("the store claims a TTL");
    let hold_ms = if expiry.has_simulated_clock { LONG_TTL_MS - 1 } else { HOLD_MS };
    check_time(&expiry, hold_ms, time_left)?;
    let keys: Vec<_> = (0..ENTRIES).map(|index| crowd.key(index)).collect();
    let create =
        if crowd.trusted.has(Promise::Create) { Condition::Absent } else { Condition::None };
    let locks = keys.iter().map(|key| put_for(key, 1, create, LONG_TTL_MS)).collect();
    let locks = crowd.spread(locks).await?;
    let_pass(&*crowd.driver, hold_ms).await;
    let has_all_locks = locks.iter().all(Exchange::is_ok);
    // A run with this workload has no kills, so nothing else uses the ledger.
    crowd.ledger.extend(locks.into_iter().filter(Exchange::is_ok));
    let losses = losses::read_back(crowd).await;
    let (locks, lost) = (std::mem::take(&mut crowd.ledger.0), losses?.lost);
    (lost.len()..locks.len()).for_each(|_| crowd.keeps(Promise::LongTtl));
    for miss in lost {
        let sentence = format!("a lock with a TTL of ten minutes was gone after {hold_ms} ms");
        crowd.violates(Promise::LongTtl, sentence, miss.calls());
    }
    if has_all_locks { Ok(()) } else { Err(crowd.unanswered()) }
}

fn check_time(expiry: &Expiry, needed_ms: u64, time_left: Duration) -> Round {
    if expiry.has_simulated_clock || Duration::from_millis(needed_ms) <= time_left {
        return Ok(());
    }
    Err(Stop::Undecided(format!("a round takes {needed_ms} ms; raise --for")))
}
