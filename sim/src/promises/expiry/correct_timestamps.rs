//! One wrong clock never puts a timestamp into the future, unless the cluster has a single voter.
//!
//! Otherwise, one node could expire all entries at once. A leader takes its time from the median of
//! a majority, so at least two clocks have reached that time. Checked after each step of a node, in
//! `sim/src/world/raft/expiry.rs`.

use plimsoll::clock::UnixMillis;
use plimsoll::raft::Node;

use super::{DRIFT_PERCENT_MAX, Promise, Violation};
use crate::names::MemberName;
use crate::trace::WALL_START_MS;

pub(crate) const CORRECT_TIMESTAMPS: Promise = Promise {
    name: "correct timestamps",
    sentence: "one wrong clock never puts a timestamp into the future, unless the cluster has a \
               single voter",
};

/// Tolerance for rounding, in milliseconds. Each election can add a millisecond or two.
const ROUNDING_MS: u64 = 100;

/// Checks the newest timestamp in a node's log.
///
/// `leads_ms` has one number for each wall clock: the farthest that jumps have ever put it ahead.
pub(crate) fn check_newest_timestamp(
    node: &Node,
    now_us: u64,
    leads_ms: impl Iterator<Item = u64>,
) -> Result<(), Violation> {
    let (mut highest_lead_ms, mut second_lead_ms) = (0, 0);
    for lead_ms in leads_ms {
        second_lead_ms = second_lead_ms.max(lead_ms.min(highest_lead_ms));
        highest_lead_ms = highest_lead_ms.max(lead_ms);
    }

    let now_ms = now_us / 1_000;
    let allowed_ms = second_lead_ms + now_ms * DRIFT_PERCENT_MAX / 100 + ROUNDING_MS;
    let UnixMillis(timestamp_ms) = node.log().newest_stamp();
    let ahead_ms = timestamp_ms.saturating_sub(WALL_START_MS + now_ms);
    if ahead_ms <= allowed_ms {
        return Ok(());
    }
    Err(CORRECT_TIMESTAMPS.broken(format!(
        "the newest timestamp in the log of {} is {ahead_ms} ms ahead of the true time, but no two \
         clocks have been more than {allowed_ms} ms ahead",
        MemberName(node.id().0)
    ))
        .witness(format_args!("becomes the leader of term {}", node.term())))
}
