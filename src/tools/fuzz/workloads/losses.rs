//! Reads keys again after a fault, and tells a lost write from a replica that lags.
//!
//! A write is lost only if no endpoint has it, although all of them show newer writes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::crowd::{Crowd, Round, Stop, put};
use crate::core::check::history::CallResult;
use crate::core::types::entry::{Condition, Key};
use crate::tools::fuzz::client::Exchange;
use crate::tools::fuzz::promise::Promise;

/// Time that the endpoints get to agree.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// Time for which a key that seems lost may still come back, as a store loads its data.
const RECOVERY_TIME: Duration = Duration::from_millis(250);
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// The writes of each key in their order. One client has sent all of them.
pub type Writes = BTreeMap<Key, Vec<Exchange>>;

/// Groups writes by their keys, and leaves out the keys without an acknowledged write.
pub fn by_key(calls: impl IntoIterator<Item = Exchange>) -> Writes {
    let mut writes = Writes::new();
    for write in calls {
        writes.entry(write.key().expect("a write has a key").clone()).or_default().push(write);
    }
    writes.retain(|_, writes| writes.iter().any(Exchange::is_ok));
    writes
}

/// An acknowledged write, and a later read that does not see it.
pub struct Miss<'a> {
    pub write: &'a Exchange,
    pub read: Exchange,
    /// The older write that the read shows instead, if any.
    older: Option<&'a Exchange>,
}

impl<'a> Miss<'a> {
    /// Compares a read with the writes of its key. A write without an answer may happen at any time.
    pub fn of(writes: &'a [Exchange], read: &Exchange) -> Option<Self> {
        let last = writes.iter().rposition(|it| it.is_ok() && it.answered_us < read.sent_us)?;
        let stored = read.entry().map(|(value, _)| value);
        let shown = writes.iter().rposition(|write| write.written_value() == stored);
        let is_right =
            shown.is_some_and(|at| at >= last || matches!(writes[at].result, CallResult::Unknown));
        let older = shown.map(|at| &writes[at]);
        (!is_right).then(|| Self { write: &writes[last], read: read.clone(), older })
    }

    pub fn calls(&self) -> impl Iterator<Item = &Exchange> {
        self.older.into_iter().chain([self.write, &self.read])
    }
}

#[derive(Default)]
pub struct Losses<'a> {
    pub lost: Vec<Miss<'a>>,
    /// Reads that have missed a write which another read has found.
    pub stale: Vec<Miss<'a>>,
}

/// Reads all keys on all endpoints.
pub async fn read_back<'a>(crowd: &mut Crowd, writes: &'a Writes) -> Round<Losses<'a>> {
    let reads = crowd.read_everywhere(&writes.keys().collect::<Vec<_>>()).await?;
    let first_miss = |(writes, reads): (&'a Vec<_>, Vec<_>)| {
        reads.iter().find_map(|read| Miss::of(writes, read))
    };
    let lost = writes.values().zip(reads).filter_map(first_miss).collect();
    let mut losses = Losses { lost, stale: Vec::new() };
    if losses.lost.is_empty() {
        return Ok(losses);
    }

    // What no endpoint has after that time is lost, even if they still disagree.
    if let Err(Stop::Failed(error)) = settle(crowd).await {
        return Err(error.into());
    }
    // Any replica may answer on an endpoint, so one more read would be too few.
    for _ in 0..2 {
        sleep(RECOVERY_TIME).await;
        let suspects = std::mem::take(&mut losses.lost);
        let keys: Vec<_> = suspects.iter().filter_map(|miss| miss.write.key()).collect();
        let reads = crowd.read_everywhere(&keys).await?;
        for ((earlier, key), reads) in suspects.into_iter().zip(keys).zip(reads) {
            let misses: Option<Vec<_>> =
                reads.iter().map(|it| Miss::of(&writes[key], it)).collect();
            match misses {
                Some(mut misses) => losses.lost.extend(misses.pop()),
                None => losses.stale.push(earlier),
            }
        }
    }
    Ok(losses)
}

/// Counts a fault after which `total` keys were read. `fault` names it, as in "a kill".
pub fn judge(crowd: &mut Crowd, promise: Promise, lost: &[Miss<'_>], total: usize, fault: &str) {
    // The oldest write shows for how long the store leaves an acknowledged write at risk.
    match lost.iter().min_by_key(|miss| miss.write.answered_us) {
        Some(oldest) => {
            let sentence =
                format!("{} of {total} keys lost an acknowledged write in {fault}", lost.len());
            crowd.violates(promise, sentence, oldest.calls());
        }
        None => crowd.keeps(promise),
    }
}

/// Waits until the store accepts writes, and each endpoint shows the writes of all endpoints.
///
/// A deposed primary that has not noticed it accepts writes which the others never show.
pub async fn settle(crowd: &mut Crowd) -> Round {
    let started = Instant::now();
    loop {
        let attempt = crowd.totals.now_us();
        let marker =
            |turn| put(&crowd.key(format!("settled-{attempt}-{turn}-")), 1, Condition::None);
        let markers = crowd.spread((0..crowd.clients.len()).map(marker).collect()).await?;
        let keys: Vec<_> =
            markers.iter().filter(|it| it.is_ok()).filter_map(Exchange::key).collect();

        // The patience grows, for a replica that always lags.
        let end_of_attempt = Instant::now() + POLL_PAUSE + started.elapsed() / 3;
        while Instant::now() < end_of_attempt {
            let reads = crowd.read_everywhere(&keys).await?;
            if !keys.is_empty() && reads.iter().flatten().all(Exchange::is_ok) {
                return Ok(());
            }
            sleep(POLL_PAUSE).await;
        }
        if started.elapsed() >= SETTLE_TIME {
            return Err(match keys.is_empty() {
                true => crowd.unanswered(),
                false => Stop::Undecided(
                    "for a minute, the endpoints did not show each other's writes".to_owned(),
                ),
            });
        }
    }
}
