//! An entry exists for at least its time to live, minus the error of the leaders' clocks.
//!
//! Otherwise, a client could lose a lock while it still relies on it. Checked in simulator time for
//! every key that expires.

use super::{Lifetime, Promise, Violation};

pub(crate) const NOT_EARLY: Promise = Promise {
    name: "not early",
    sentence: "an entry exists for at least its time to live, minus the error of the leaders' clocks",
};

/// Tolerance for entries that expire early even though all clocks are right, in microseconds.
///
/// The time to live starts when a write is proposed, so part of it has passed when the write
/// becomes visible.
const EARLY_TOLERANCE_US: u64 = 1_500_000;

pub(super) fn check(lifetime: &Lifetime<'_>) -> Result<(), Violation> {
    let Lifetime { entry, conditions, clock_errors_us, .. } = *lifetime;

    // If one leader writes and expires the entry, its clock error cancels out. With two leaders,
    // both clocks may be wrong, and the write's timestamp may have lagged behind the true time.
    let has_same_leader = conditions.term == entry.write_term;
    let leader_change_error_us =
        if has_same_leader { 0 } else { clock_errors_us + entry.timestamp_lag_us };
    let allowed_early_us = lifetime.drift_us() + EARLY_TOLERANCE_US + leader_change_error_us;

    // The entry cannot have existed before its write was proposed.
    let longest_lifetime_us = conditions.now_us - entry.proposed_us;
    if longest_lifetime_us + allowed_early_us < entry.ttl_us {
        return Err(NOT_EARLY
            .broken(lifetime.describe(allowed_early_us))
            .witness(format_args!("applies index {}", lifetime.entry.index))
            .witness(format_args!("applies index {}", lifetime.index)));
    }
    Ok(())
}
