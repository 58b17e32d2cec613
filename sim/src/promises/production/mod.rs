//! Promises that only `cargo madsim` checks. Paths in this folder are relative to
//! `sim/src/production`.

mod answered_in_time;
mod applied_once;
mod operations;
mod programs;
mod resources;
mod service;
mod waits_for_the_deadline;

pub(crate) use answered_in_time::{ANSWERED_IN_TIME, is_overdue};
pub(crate) use applied_once::AppliedCommands;
pub(crate) use operations::{
    CONFIRMED_WRITES_HAVE_ARRIVED, DURABLE_BEFORE_VISIBLE, LEADER_HANDS_OVER, READY_AFTER_COPYING,
    READY_WITHOUT_A_SOURCE, REMOVAL_KEEPS_DURABLE_WRITES, STOP_PASSES_WRITES_ON,
    TOKENS_OUTLIVE_A_RESTORE, WATCHES_LEAVE_A_STALLED_NODE, WRITES_NEED_NO_TIMER,
};
pub(crate) use programs::*;
pub(crate) use resources::{MEMORY_IS_RESPECTED, QUIET_NODE_HOLDS_NOTHING};
pub(crate) use service::*;
pub(crate) use waits_for_the_deadline::check_timeout_is_not_early;

use super::{Promise, Violation};

/// Other checks tolerate failed calls, so they would miss a client that gives up. Checked in
/// `run/small_faults.rs`.
pub(crate) const CALLS_SURVIVE_BROKEN_CONNECTIONS: Promise = Promise {
    name: "calls survive broken connections",
    sentence: "while all hosts work, a call succeeds even if its connection breaks",
};

/// Without it, a replacement could cost the cluster its majority. Checked for each membership change
/// in `run/membership_rules.rs`.
pub(crate) const MEMBERSHIP_RULES: Promise = Promise {
    name: "membership rules",
    sentence: "a leader removes no member by itself, takes the vote only of unreachable members while a \
               majority of the old and new voters is reachable, promotes a standby at once, and keeps \
               to the configured number and eligibility of voters",
};

/// Without it, a client could repeat a write that has happened. Checked in `remote_clients.rs`.
pub(crate) const FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN: Promise = Promise {
    name: "stays unknown",
    sentence: "a failed attempt to resolve a write leaves its outcome unknown, and the write \
               keeps its name",
};

/// The injected faults justify no other error. Checked for every response in `remote_clients.rs`,
/// `remote_clients/watches.rs` and `replica_calls.rs`.
pub(crate) const VALID_RESPONSE: Promise = Promise {
    name: "valid response",
    sentence: "a response matches its request, or gives a valid reason for the failure: no node, \
               no leader, no time or no room",
};

/// The check of the history would miss a watch that has stalled. Checked in `run/recovery.rs`.
pub(crate) const WATCHES_CATCH_UP: Promise = Promise {
    name: "watches catch up",
    sentence: "every watch receives all changes soon after all faults are repaired",
};
