//! Decides when to repeat a request for missing writes, and when to ask another member instead.
//!
//! An *exchange* transfers all missing writes from another member, the *server*, in several requests.

use crate::crdt::{MemberId, WriteIdSet};

/// Minimum time to wait for an answer before the request is repeated.
const ANSWER_MS_MIN: u64 = 500;

/// Maximum time to wait for an answer before the request is repeated.
const ANSWER_MS_MAX: u64 = 8_000;

/// A transfer of missing writes from another member that is not complete yet.
#[derive(Debug)]
pub(super) struct PendingExchange {
    pub server: MemberId,
    /// Set of writes that the replica had when the transfer began.
    pub coverage_before: WriteIdSet,
    /// Time at which the current request was last sent.
    sent_ms: u64,
    /// Number of times that the current request was repeated.
    repeats: u32,
    /// Time to wait for an answer.
    wait_ms: u64,
    /// True if the other member has answered an earlier request of this transfer.
    has_answered: bool,
}

impl PendingExchange {
    pub const fn new(server: MemberId, coverage_before: WriteIdSet, now_ms: u64) -> Self {
        Self {
            server,
            coverage_before,
            sent_ms: now_ms,
            repeats: 0,
            wait_ms: ANSWER_MS_MIN,
            has_answered: false,
        }
    }

    /// Records that the other member has answered, and that the next request was sent.
    ///
    /// On slow connections, later requests wait longer. An answer to a repeated request is not measured,
    /// because it may belong to any of the repetitions (Karn and Partridge: "Improving round-trip time
    /// estimates in reliable transport protocols", 1987).
    pub fn handle_answer(&mut self, now_ms: u64) {
        if self.repeats == 0 {
            let round_trip_ms = now_ms - self.sent_ms;
            self.wait_ms = (3 * round_trip_ms).clamp(ANSWER_MS_MIN, ANSWER_MS_MAX);
        }
        self.sent_ms = now_ms;
        self.repeats = 0;
        self.has_answered = true;
    }

    /// Returns true if the current request should have been answered by now.
    pub const fn is_late(&self, now_ms: u64) -> bool {
        now_ms >= self.sent_ms + self.wait_ms
    }

    /// Returns true if the request should be repeated rather than sent to another member.
    ///
    /// A member that has answered before gets more time, because it may only be slow.
    pub const fn may_repeat(&self) -> bool {
        let repeats_max = if self.has_answered { 6 } else { 3 };
        self.repeats < repeats_max
    }

    /// Records that the request was repeated. The next repetition waits longer.
    pub fn repeat(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
        self.repeats += 1;
        self.wait_ms = (3 * self.wait_ms / 2).min(ANSWER_MS_MAX);
    }
}
