//! The cluster elects a leader soon after all faults are repaired.
//!
//! Otherwise, a passing fault would cause a lasting outage. Checked in
//! `sim/src/world/raft/heal.rs`, ten election timeouts after the repair and in the last check of
//! Raft.

use crate::promises::Promise;

pub(crate) const LEADER_AFTER_HEALING: Promise = Promise {
    name: "leader after healing",
    sentence: "the cluster elects a leader within ten election timeouts after all faults are repaired",
};
