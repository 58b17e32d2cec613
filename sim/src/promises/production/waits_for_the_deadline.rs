//! No operation reports a timeout before its deadline.
//!
//! Giving up early wastes the chance to succeed after a short fault. Checked for every timeout.

use std::time::Duration;

use super::{Promise, Violation};

const ROUNDING_TOLERANCE: Duration = Duration::from_millis(1);

const WAITS_FOR_DEADLINE: Promise =
    Promise { name: "waits for the deadline", sentence: "no call times out before its deadline" };

pub(crate) fn check_timeout_is_not_early(
    description: &str,
    waited: Duration,
    timeout: Duration,
) -> Result<(), Violation> {
    if waited + ROUNDING_TOLERANCE >= timeout {
        return Ok(());
    }
    let details =
        format!("{description} timed out after {waited:?}, but its timeout was {timeout:?}");
    Err(WAITS_FOR_DEADLINE.broken(details))
}
