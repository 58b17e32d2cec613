//! Every request and every call ends soon after its deadline.
//!
//! Otherwise, a client could wait forever. `deadlines.rs` checks all pending operations.

use std::time::Duration;

use super::Promise;

/// Extra time that an operation gets after its timeout, before it counts as overdue.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

pub(crate) const ANSWERED_IN_TIME: Promise = Promise {
    name: "answered in time",
    sentence: "a request to a running process, and a call of a client, ends within one second \
               after its deadline",
};

pub(crate) fn is_overdue(waited: Duration, timeout: Duration) -> bool {
    waited > timeout + GRACE_PERIOD
}
