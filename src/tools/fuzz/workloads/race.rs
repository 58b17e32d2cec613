//! The workload that lets clients race for a key. Exactly one of them must win.
//!
//! A store slips if it is interrupted between its check and its write, which may never happen on an
//! idle machine. So in some rounds, busy threads compete for all processors, and the system preempts
//! a server on this machine at random places.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::conditions::{FIRST_RACER, OLD};
use super::crowd::{Crowd, Round, Stop, get, put};
use crate::core::types::entry::Condition;
use crate::tools::fuzz::client::Exchange;
use crate::tools::fuzz::promise::Promise;

const BUSY_THREADS_PER_PROCESSOR: usize = 2;
/// Time for which the busy threads run before a race, so that all of them have started.
const HEAD_START: Duration = Duration::from_millis(10);
/// Busy threads slow a round down. Most of the first rounds have them, and few of the later ones.
const EARLY_ROUNDS: usize = 80;

/// Keeps all processors busy until it is dropped.
struct BusyThreads(Arc<AtomicBool>);

impl BusyThreads {
    async fn start() -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..BUSY_THREADS_PER_PROCESSOR * processors {
            let is_over = Arc::clone(&is_over);
            // The race is still valid if the system has no more threads.
            _ = thread::Builder::new().spawn(move || {
                #[allow(
                    clippy::missing_spin_loop,
                    reason = "a virtual machine would give the processor away"
                )]
                while !is_over.load(Ordering::Relaxed) {}
            });
        }
        let threads = Self(is_over);
        tokio::time::sleep(HEAD_START).await;
        threads
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Lets all clients create a new key, or replace the same version, at the same moment.
pub async fn race(crowd: &mut Crowd, promise: Promise) -> Round {
    let key = crowd.key("a");
    let (mut before, mut condition) = (None, Condition::Absent);
    if promise == Promise::CompareAndSet {
        let (write, version) = crowd.prepare(0, put(&key, OLD, Condition::None)).await?;
        (before, condition) = (Some(write), Condition::Version(version));
    }
    let puts =
        (0..crowd.clients.len()).map(|turn| put(&key, FIRST_RACER + turn, condition)).collect();
    let is_busy = crowd.round.is_multiple_of(8) != (crowd.round < EARLY_ROUNDS);
    let busy_threads = if is_busy { Some(BusyThreads::start().await) } else { None };
    let calls = crowd.spread(puts).await?;
    drop(busy_threads);

    let what = format!("{} concurrent {promise} requests for one key", calls.len());
    let winners: Vec<_> = calls.iter().filter(|call| call.is_ok()).collect();
    let losers =
        || calls.iter().filter(|call| call.has_lost_race || call.is_answered() && !call.is_ok());
    match winners[..] {
        [] if calls.iter().all(Exchange::is_answered) => {
            let sentence = format!("all {what} were rejected, although their condition held");
            crowd.violates(promise, sentence, before.iter().chain(&calls));
        }
        [] => return Err(crowd.unanswered()),
        [winner] => {
            let read = crowd.call(0, get(&key)).await?;
            let stored = read.entry().map(|(value, _)| value);
            if let Some(loser) = losers().find(|loser| loser.written_value() == stored) {
                let sentence = format!("of {what}, one was rejected but has written its value");
                crowd.violates(promise, sentence, before.iter().chain([winner, loser, &read]));
            } else if losers().any(|loser| loser.overlaps(winner)) {
                crowd.keeps(promise);
            } else {
                return Err(Stop::Undecided(
                    "no answered request overlapped the winner".to_owned(),
                ));
            }
        }
        _ => {
            let sentence = format!("{} of {what} succeeded", winners.len());
            crowd.violates(promise, sentence, before.iter().chain(winners.into_iter().take(3)));
        }
    }
    Ok(())
}
