//! Timeouts of a fetch: when to repeat a request for missing writes, and when to give up.
//!
//! The timeout adapts to the round-trip time. A response to a repeated request is not measured,
//! because it may belong to any of the attempts (Karn and Partridge: "Improving round-trip time
//! estimates in reliable transport protocols", 1987).

use crate::core::crdt::{MemberId, WriteIdSet};
use crate::core::types::limits::{crossed, limit, reaches};

const TIMEOUT_MS_MIN: u64 = 500;
const TIMEOUT_MS_MAX: u64 = 8_000;

/// Longest wait for a response while other data arrives, after which the request may be lost after all.
const SLOW_RESPONSE_MS_MAX: u64 = 120_000;

/// Timeout of a request, as a multiple of the measured round-trip time.
const TIMEOUT_ROUND_TRIPS: u64 = 3;

/// Maximum number of retries of a request to a member that has not responded yet.
const RETRIES_MAX: u32 = 3;

/// Maximum number of retries of a request once the other member has responded at least once.
///
/// That member is probably just slow, so it gets more retries than a silent member.
const RETRIES_MAX_AFTER_RESPONSE: u32 = 6;

/// An unfinished fetch of missing writes from another member.
#[derive(Debug)]
pub(super) struct PendingFetch {
    pub source: MemberId,
    /// Ids of the writes that this replica already had when it started to fetch.
    pub write_ids_at_start: WriteIdSet,
    /// Time at which the current request for missing writes was last sent.
    sent_ms: u64,
    /// Time at which a long message of the other member was last seen on its way.
    progress_ms: u64,
    /// Number of times that the current request for missing writes was repeated.
    retries: u32,
    timeout_ms: u64,
    /// True if the other member has answered at least one request of this fetch.
    has_responded: bool,
}

impl PendingFetch {
    pub const fn new(source: MemberId, write_ids_at_start: WriteIdSet, now_ms: u64) -> Self {
        Self {
            source,
            write_ids_at_start,
            sent_ms: now_ms,
            progress_ms: now_ms,
            retries: 0,
            timeout_ms: TIMEOUT_MS_MIN,
            has_responded: false,
        }
    }

    /// Adapts the timeout to the round-trip time of a response, and restarts the timer.
    pub fn record_response(&mut self, now_ms: u64) {
        // Adapt the timeout to the measured round-trip time. If we had to retry the request, we
        // can't measure it, because the response may belong to any of the attempts.
        if self.retries == 0 {
            let round_trip_ms = now_ms - self.sent_ms;
            self.timeout_ms =
                (TIMEOUT_ROUND_TRIPS * round_trip_ms).clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX);
        }
        self.has_responded = true;

        // A fetch is a series of requests, and our caller sends the next one right after each
        // response. So we restart the timer and the retry count for that next request.
        self.sent_ms = now_ms;
        self.retries = 0;
    }

    pub fn record_progress(&mut self, now_ms: u64) {
        self.progress_ms = now_ms.min(self.sent_ms + SLOW_RESPONSE_MS_MAX);
    }

    pub fn has_timed_out(&self, now_ms: u64) -> bool {
        crossed!(TIMEOUT_MS_MIN, now_ms >= self.sent_ms.max(self.progress_ms) + self.timeout_ms)
    }

    pub fn may_retry(&self) -> bool {
        if self.has_responded {
            !reaches!(self.retries, RETRIES_MAX_AFTER_RESPONSE)
        } else {
            !reaches!(self.retries, RETRIES_MAX)
        }
    }

    /// Records that the request was sent again, and increases the timeout by half.
    pub fn record_retry(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
        self.retries += 1;
        self.timeout_ms = (self.timeout_ms + self.timeout_ms / 2).min(limit!(TIMEOUT_MS_MAX));
        reaches!(self.timeout_ms, TIMEOUT_MS_MAX);
    }
}
