//! Every member accepts writes soon after all faults are repaired.
//!
//! Otherwise, a passing fault would cause a lasting outage. This file checks at the end of a run
//! that each replica has joined. `sim/src/world/replicas/heal.rs` and
//! `sim/src/production/run/convergence.rs` check the time limit.

use plimsoll::crdt::Replica;

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const AVAILABLE_AFTER_HEALING: Promise = Promise {
    name: "serves after healing",
    sentence: "every member accepts writes within a time limit after all faults are repaired",
};

pub(super) fn check_has_joined(node: u8, replica: &Replica) -> Result<(), Violation> {
    if !replica.status().has_joined {
        let details = format!("the replica of {} has not joined", NodeName(node));
        return Err(AVAILABLE_AFTER_HEALING.broken(details).last_event_of(node));
    }
    Ok(())
}
