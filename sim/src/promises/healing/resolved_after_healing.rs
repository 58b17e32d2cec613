//! Every pending operation gets a known outcome after all faults are repaired.
//!
//! Otherwise, a client could never learn whether its write took effect. Checked once the clients
//! have had time for their retries.

use crate::promises::{Promise, Violation};
use crate::world::Workload;

pub(crate) const RESOLVED_AFTER_HEALING: Promise = Promise {
    name: "resolved after healing",
    sentence: "every pending operation gets a known outcome after all faults are repaired",
};

/// Maximum number of unfinished operations that a failure report lists.
const LISTED_OPERATIONS_MAX: usize = 5;

pub(crate) fn check_operations_resolved(workload: &dyn Workload) -> Result<(), Violation> {
    let pending_count = workload.pending();
    if pending_count == 0 {
        return Ok(());
    }
    let mut details = format!("{pending_count} operations have no outcome");
    for operation in workload.describe_pending().iter().take(LISTED_OPERATIONS_MAX) {
        details += &format!("\n  {operation}");
    }
    Err(RESOLVED_AFTER_HEALING.broken(details))
}
