//! An entry is gone after its time to live, plus the error of the leaders' clocks.
//!
//! Otherwise, the lock of a crashed client could block others for too long. Checked in simulator
//! time. Time without a leader delays only the removal: it counts towards the time to live, so the
//! first command of the next leader must find the entry expired.

use super::{Lifetime, Promise, Violation};

pub(crate) const NOT_LATE: Promise = Promise {
    name: "not late",
    sentence: "an entry is gone after its time to live, plus the error of the leaders' clocks; time \
               without a leader counts, and delays only the removal",
};

/// A longer gap between two applied commands counts as time without a leader. In microseconds.
const LEADERLESS_GAP_US: u64 = 300_000;
/// Tolerance for entries that expire late even though all clocks are right, in microseconds.
///
/// Expiry takes time: the leader proposes the removal at its next tick, may have to retry, and
/// needs a majority to commit it.
const LATE_TOLERANCE_US: u64 = 3_000_000;
/// Tolerated delay of expiry for each election at which the clocks disagreed, in microseconds.
pub(super) const CLOCK_DISAGREEMENT_DELAY_US: u64 = 10_000_000;

/// Estimated total time that the cluster has spent without a leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderlessTime {
    total_us: u64,
}

impl LeaderlessTime {
    /// Counts the gap between two applied commands as leaderless time, if the gap is long.
    pub const fn record_gap(&mut self, gap_us: u64) {
        if gap_us > LEADERLESS_GAP_US {
            self.total_us += gap_us;
        }
    }
}

pub(super) fn check(lifetime: &Lifetime<'_>, leaderless: LeaderlessTime) -> Result<(), Violation> {
    let Lifetime { entry, conditions, clock_errors_us, .. } = *lifetime;
    // Wrong clocks, time without a leader and elections with disagreeing clocks all delay expiry.
    let leaderless_us = leaderless.total_us - entry.leaderless_at_write.total_us;
    let elections_us = conditions.elections_without_agreed_time * CLOCK_DISAGREEMENT_DELAY_US;
    let allowed_late_us =
        clock_errors_us + lifetime.drift_us() + leaderless_us + elections_us + LATE_TOLERANCE_US;
    if lifetime.elapsed_us() > entry.ttl_us + allowed_late_us {
        return Err(NOT_LATE
            .broken(lifetime.describe(allowed_late_us))
            .witness(format_args!("applies index {}", lifetime.entry.index))
            .witness(format_args!("applies index {}", lifetime.index)));
    }
    Ok(())
}

/// Checks an entry that is still alive at the first command of a leader.
pub(super) fn check_survivor(lifetime: &Lifetime<'_>) -> Result<(), Violation> {
    let Lifetime { key, entry, index, conditions, clock_errors_us } = *lifetime;
    let age_us = conditions.proposed_us.saturating_sub(entry.written_at_us);
    let allowed_us =
        clock_errors_us + lifetime.drift_us() + conditions.clocks_stopped_us + LATE_TOLERANCE_US;
    if age_us <= entry.ttl_us + allowed_us {
        return Ok(());
    }
    let [ttl_ms, age_ms, allowed_ms] = [entry.ttl_us, age_us, allowed_us].map(|us| us / 1_000);
    let violation = NOT_LATE.broken(format!(
        "{key:?} has a time to live of {ttl_ms} ms, and is alive after {age_ms} ms, at index {index}; the \
         allowed error is {allowed_ms} ms"
    ));
    let election = format!("becomes the leader of term {}", conditions.term);
    Err(violation.witness(format_args!("applies index {}", entry.index)).witness(election))
}
