//! Lets the calls that keep a lock pass the other calls of a process.
//!
//! A renewal that waited behind a burst of writes would lose its lock. So each queue in front of a
//! database has lanes. The lane belongs to the caller's task, because the layers between a lock
//! and its table treat a renewal like any other put. So does the *patience* of a lock: the time after which
//! it suspects that a connection is silent.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Ordinary,
    /// Calls that keep a lock. A release can wait, and many at once would delay the renewals.
    Urgent,
    /// Reads with which holders look at their entries. Hundreds of locks keep this lane full.
    Polling,
}

tokio::task_local! {
    static LANE: Lane;
    static PATIENCE: Option<Duration>;
}

/// Runs a future whose statements are checked for silence after this time without an answer.
///
/// The time in a queue does not count. SQLite has no connections that could go silent, and ignores it.
pub(crate) fn with_patience<F: Future>(
    patience: Option<Duration>,
    calls: F,
) -> impl Future<Output = F::Output> {
    PATIENCE.scope(patience, calls)
}

/// Returns the patience of the caller.
#[cfg(feature = "postgres")]
pub(super) fn patience() -> Option<Duration> {
    PATIENCE.try_with(|patience| *patience).ok().flatten()
}

impl Lane {
    /// Runs a future whose calls use this lane.
    pub(crate) fn scope<F: Future>(self, calls: F) -> impl Future<Output = F::Output> {
        LANE.scope(self, calls)
    }

    pub(super) fn current() -> Self {
        LANE.try_with(|lane| *lane).unwrap_or(Self::Ordinary)
    }
}

/// Limit on concurrent calls that applies to each lane separately. Polling gets half of it.
#[derive(Debug)]
pub(super) struct LanePermits([Arc<Semaphore>; 3]);

impl LanePermits {
    pub(super) fn new(permits: usize) -> Self {
        Self([permits, permits, permits.div_ceil(2)].map(|it| Arc::new(Semaphore::new(it))))
    }

    /// Returns the permits of the caller's lane.
    pub(super) fn current(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0[Lane::current() as usize])
    }
}
