//! A stream of writes that a crash interrupts. It has each kind of single write that the store offers.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::crowd::{Crowd, key_in, put, put_for};
use super::ledger::KEYS_MAX;
use crate::core::check::history::Request;
use crate::core::types::entry::{Condition, Key};
use crate::core::types::error::Result;
use crate::tools::fuzz::client::{Exchange, LONG_TTL_MS};
use crate::tools::fuzz::driver::Capabilities;
use crate::tools::fuzz::promise::{Promise, Promises};
use crate::tools::fuzz::values::LARGE;

/// Time after which a slow store has got enough writes.
const WAIT_TIME_MAX: Duration = Duration::from_secs(3);
/// Number of new keys after which a stream only changes the existing ones.
const NEW_KEYS_MAX: usize = 60;

pub struct Stream {
    store: Capabilities,
    trusted: Promises,
    key_prefix: String,
    /// For each writer, the keys from earlier rounds that it alone may change.
    old_keys: Vec<Vec<Key>>,
    /// The next value, which also names a new key.
    number: AtomicUsize,
    keys_left: AtomicUsize,
    acknowledged: AtomicUsize,
    /// Selects the kind of write after which the stream ends.
    ending: OnceLock<usize>,
    is_over: AtomicBool,
}

impl Stream {
    /// Lets some clients write until `crash` ends, and enters their writes into the ledger.
    /// Returns the acknowledged ones.
    pub async fn run<T>(
        crowd: &mut Crowd,
        writers: usize,
        crash: impl AsyncFnOnce(&Self) -> Result<T>,
    ) -> Result<(Vec<Exchange>, T)> {
        let mut old_keys = vec![Vec::new(); writers];
        for (index, key) in crowd.ledger.0.keys().filter(|key| may_change(key)).enumerate() {
            old_keys[index % writers].push(key.clone());
        }
        let stream = Arc::new(Self {
            store: crowd.store,
            trusted: crowd.trusted,
            key_prefix: crowd.key_prefix.clone(),
            old_keys,
            // Each earlier value has taken a call.
            number: (crowd.totals.calls.load(Ordering::Relaxed) as usize + 1).into(),
            keys_left: NEW_KEYS_MAX.min(KEYS_MAX.saturating_sub(crowd.ledger.0.len())).into(),
            acknowledged: 0.into(),
            ending: OnceLock::new(),
            is_over: false.into(),
        });
        let shared = Arc::clone(&stream);
        let writes = crowd
            .together_with_pauses(stagger, move |turn, calls| shared.next_request(turn, calls));
        let crash = async {
            let crashed = crash(&stream).await;
            stream.stop();
            crashed
        };
        // The crash comes first, so that it can aim at the first write.
        let (crashed, writes) = tokio::join!(biased; crash, writes);
        let (crashed, mut writes) = (crashed?, writes?.concat());
        crowd.ledger.extend(writes.iter().cloned());
        writes.retain(Exchange::is_ok);
        Ok((writes, crashed))
    }

    /// Waits until the store has acknowledged this many further writes, or has had its time.
    pub async fn await_writes(&self, count: usize) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + count;
        let deadline = Instant::now() + WAIT_TIME_MAX;
        while self.acknowledged.load(Ordering::Relaxed) < goal
            && !self.is_over.load(Ordering::Relaxed)
            && Instant::now() < deadline
        {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Ends the stream at the answer to one kind of write. The kinds take turns, because a store may forget to sync only one.
    pub fn end_with_kind(&self, turn: usize) {
        _ = self.ending.set(turn);
    }

    fn is_last(&self, write: &Exchange) -> bool {
        let Some(turn) = self.ending.get() else { return false };
        let put = if let Request::Put(put) = &write.request { Some(put) } else { None };
        let has = |promise| self.trusted.has(promise);
        match (turn % 6, put.map(|put| (put.condition, put.ttl))) {
            (2, put) if has(Promise::CompareAndSet) => {
                matches!(put, Some((Condition::Version(_), _)))
            }
            (4, put) if has(Promise::Create) => put == Some((Condition::Absent, None)),
            (5, put) if has(Promise::LongTtl) => matches!(put, Some((_, Some(_)))),
            (0 | 3 | 5, put) if self.store.deletes => {
                put.is_none() && write.finds_key() == Some(true)
            }
            (_, put) => put == Some((Condition::None, None)),
        }
    }

    pub fn stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    fn next_request(&self, turn: usize, calls: &[Exchange]) -> Option<Request> {
        match calls {
            [.., last] if last.is_ok() && self.is_last(last) => self.stop(),
            [.., last] if last.is_ok() => _ = self.acknowledged.fetch_add(1, Ordering::Relaxed),
            // The first error may come from a connection to the server before its restart.
            [.., before, _] if !before.is_ok() => return None,
            _ => {}
        }
        let old_keys = self.old_keys.get(turn).filter(|_| !self.is_over.load(Ordering::Relaxed))?;
        let number = self.number.fetch_add(1, Ordering::Relaxed) % (LARGE as usize - 1) + 1;
        let value = sized(number, &self.store);
        let own_key = match fastrand::choice(old_keys).filter(|_| fastrand::u8(..4) > 0) {
            Some(key) => Some(key),
            None => calls.iter().rev().filter_map(Exchange::key).find(|key| may_change(key)),
        };
        let take_key = || {
            self.keys_left
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1))
        };
        let Some(key) =
            own_key.or(old_keys.first()).filter(|_| fastrand::bool() || take_key().is_err())
        else {
            return Some(self.first_write(number, value));
        };
        // A store without versions compares values, but only small ones.
        let latest = calls.last().and_then(|call| call.key().zip(call.entry()));
        let latest = latest.filter(|(key, (value, _))| may_change(key) && *value < LARGE);
        Some(match (fastrand::u8(..8), latest) {
            (0..3, Some((key, (_, version)))) if self.trusted.has(Promise::CompareAndSet) => {
                put(key, value, Condition::Version(version))
            }
            (3, Some((key, (_, version)))) if self.trusted.has(Promise::ConditionalDelete) => {
                Request::delete(key.clone(), Some(version))
            }
            (3 | 4, _) if self.store.deletes => Request::delete(key.clone(), None),
            _ => put(key, value, Condition::None),
        })
    }

    fn first_write(&self, number: usize, value: usize) -> Request {
        let key = |ending| key_in(&self.key_prefix, format_args!("{number}{ending}"));
        let create =
            if self.trusted.has(Promise::Create) { Condition::Absent } else { Condition::None };
        match number % 4 {
            0 if self.trusted.has(Promise::LongTtl) => {
                put_for(&key("-lock"), number, create, LONG_TTL_MS)
            }
            0 | 2 => put(&key("-0"), value, Condition::None),
            _ => put(&key("-1"), value, create),
        }
    }
}

/// Returns the pause that brings a writer out of step with the others.
///
/// Writers in step leave a distant server idle whenever their answers arrive, which is when it crashes.
fn stagger(calls: &[Exchange]) -> Duration {
    // The first call also connects.
    let [_, call] = calls else { return Duration::ZERO };
    let round_trip = Duration::from_micros(call.answered_us.saturating_sub(call.sent_us));
    round_trip.min(WAIT_TIME_MAX / 3).mul_f64(fastrand::f64())
}

/// Half of the keys are written only once, so that the store has old data.
fn may_change(key: &Key) -> bool {
    key.as_str().ends_with("-1")
}

/// Makes one value in four a large one.
pub fn sized(number: usize, store: &Capabilities) -> usize {
    if store.has_large_values && fastrand::u8(..4) == 0 { number + LARGE as usize } else { number }
}
