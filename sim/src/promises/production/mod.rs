//! Promises that only `cargo madsim` checks. Paths in this folder are relative to
//! `sim/src/production`.

mod answered_in_time;
mod applied_once;
mod calls_survive_broken_connections;
mod membership_rules;
mod stays_unknown;
mod valid_response;
mod waits_for_the_deadline;
mod watches_catch_up;

pub(crate) use answered_in_time::{ANSWERED_IN_TIME, is_overdue};
pub(crate) use applied_once::AppliedCommands;
pub(crate) use calls_survive_broken_connections::CALLS_SURVIVE_BROKEN_CONNECTIONS;
pub(crate) use membership_rules::MEMBERSHIP_RULES;
pub(crate) use stays_unknown::FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN;
pub(crate) use valid_response::VALID_RESPONSE;
pub(crate) use waits_for_the_deadline::check_timeout_is_not_early;
pub(crate) use watches_catch_up::WATCHES_CATCH_UP;

use super::{Promise, Violation};
