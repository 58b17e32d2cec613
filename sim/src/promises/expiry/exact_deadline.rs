//! The deadline of a new value is the time of its write plus its time to live.
//!
//! The other checks of expiry trust the deadline, so they would miss a value that lives too long or
//! too briefly. Checked for every value that a Raft command or a CRDT replica writes.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Ttl;
use plimsoll::kv::{KeyEvent, QualifiedKey, Write};
use plimsoll::raft::AppliedCommand;

use super::{Promise, Violation};

pub(crate) const EXACT_DEADLINE: Promise = Promise {
    name: "exact deadline",
    sentence: "the deadline of a new value is the time of its write plus its time to live, to the \
               millisecond",
};

/// Checks that a value's deadline is its write time plus its TTL, or None if it has no TTL.
pub(crate) fn check_deadline(
    key: &QualifiedKey,
    deadline: Option<UnixMillis>,
    ttl: Option<Ttl>,
    written_at: UnixMillis,
) -> Result<(), Violation> {
    let expected = ttl.map(|ttl| written_at.after(ttl.as_ms()));
    if deadline == expected {
        return Ok(());
    }

    let ttl_text = match ttl {
        Some(ttl) => format!("with a time to live of {} ms", ttl.as_ms()),
        None => "without a time to live".to_owned(),
    };
    let deadline_text = match deadline {
        Some(deadline) => format!("its deadline is {deadline:?}"),
        None => "it has no deadline".to_owned(),
    };
    let details = format!("{key:?} was written at {written_at:?} {ttl_text}, but {deadline_text}");
    Err(EXACT_DEADLINE.broken(details))
}

pub(super) fn check_event(event: &KeyEvent, applied: &AppliedCommand) -> Result<(), Violation> {
    let Some(record) = &event.record else { return Ok(()) };
    let written_at = applied.log_time;
    let ttl = find_ttl(applied, &event.key);
    check_deadline(&event.key, record.deadline, ttl, written_at)
        .map_err(|violation| violation.witness(format_args!("applies index {}", applied.index)))
}

fn find_ttl(applied: &AppliedCommand, key: &QualifiedKey) -> Option<Ttl> {
    applied.command.action.writes().iter().find_map(|write| match write {
        Write::Put { key: written, ttl, .. } if written == key => *ttl,
        _ => None,
    })
}
