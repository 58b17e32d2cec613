//! Entries expire only once log time has reached their deadlines, earliest deadlines first.
//!
//! Otherwise, a lease could end before its deadline, or watchers could see expiries in the wrong
//! order. Checked for every key that a command expires.

use plimsoll::clock::UnixMillis;
use plimsoll::kv::{Action, QualifiedKey};
use plimsoll::raft::AppliedCommand;

use super::{ExpiringEntry, Promise, Violation};

pub(crate) const EXPIRY_ORDER: Promise = Promise {
    name: "expiry order",
    sentence: "entries expire once log time has reached their deadlines, earliest deadlines first",
};

/// Checks that an expired key had a deadline and that the deadline has passed. Returns its entry.
pub(super) fn check_deadline_has_passed<'a>(
    key: &QualifiedKey,
    entry: Option<&'a ExpiringEntry>,
    applied: &AppliedCommand,
) -> Result<&'a ExpiringEntry, Violation> {
    let Some(entry) = entry else {
        let index = applied.index;
        let details = format!("at index {index}, {key:?} expires, but it has no deadline");
        return Err(EXPIRY_ORDER.broken(details));
    };

    // Log time is the state machine's clock: the timestamp of the newest command.
    if applied.log_time < entry.deadline {
        return Err(EXPIRY_ORDER.broken(format!(
            "at index {} and log time {:?}, {key:?} expires before its deadline {:?}",
            applied.index, applied.log_time, entry.deadline
        )));
    }
    Ok(entry)
}

/// Checks that one command expires its keys in the order of their deadlines.
pub(super) fn check_order(
    key: &QualifiedKey,
    deadline: UnixMillis,
    previous_deadline: Option<UnixMillis>,
    applied: &AppliedCommand,
) -> Result<(), Violation> {
    // The leader proposes `Advance` commands to remove expired entries, earliest deadline first.
    // Other commands may expire the keys that they touch in any order, so we don't check those.
    if applied.command.action != Action::Advance {
        return Ok(());
    }
    if let Some(previous_deadline) = previous_deadline
        && deadline < previous_deadline
    {
        return Err(EXPIRY_ORDER.broken(format!(
            "at index {}, {key:?} with the deadline {deadline:?} expires after an entry with the \
             deadline {previous_deadline:?}",
            applied.index
        )));
    }
    Ok(())
}
