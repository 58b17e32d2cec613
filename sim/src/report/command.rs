//! Describes replicated commands and changes for traces and violations.

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::entry::Condition;
use plimsoll::kv::{Action, KeyEvent, LogEntry, StateMachine, Write};
use plimsoll::raft::Node;

/// Returns a readable text for the command in the Raft log entry at `index`.
///
/// Returns None if the entry is missing, empty or not a command.
pub(crate) fn command_at(node: &Node, index: u64) -> Option<String> {
    let entry = node.log().entry(index).filter(|entry| !entry.data.is_empty())?;
    let decoded = LogEntry::decode(Bytes::copy_from_slice(&entry.data)).ok()?;
    Some(action_text(&decoded.command.action))
}

/// Describes a command, for example `put left/a0 = 17 for 200 ms if absent`.
pub(crate) fn action_text(action: &Action) -> String {
    match action {
        Action::Advance => "remove expired entries".to_owned(),
        Action::OpenSession => "open a client session".to_owned(),
        _ if let Some((key, increment)) = action.increment() => {
            format!("add {} to {key:?}", increment.by)
        }
        Action::Write { .. } | Action::Transact { .. } => {
            action.writes().iter().map(describe_write).collect::<Vec<_>>().join("; ")
        }
    }
}

fn describe_write(write: &Write) -> String {
    let key = write.key();
    let text = match write {
        Write::Put { value, ttl, .. } => {
            let ttl = ttl.map_or(String::new(), |ttl| format!(" for {} ms", ttl.as_ms()));
            format!("put {key:?} = {:?}{ttl}", value.decode())
        }
        Write::Delete { .. } => format!("delete {key:?}"),
        Write::Check { .. } => format!("check {key:?}"),
    };
    match write.condition() {
        Condition::None => text,
        Condition::Absent => format!("{text} if absent"),
        Condition::Version(version) => format!("{text} if version {version}"),
    }
}

/// Describes the latest change of a state machine: its revision and its changed keys.
///
/// The text ends with the log time, the clock that the state machine derives from the Raft log.
pub(crate) fn last_change(machine: &StateMachine) -> String {
    let revision = machine.revision();
    let previous_revision = revision.saturating_sub(1);
    let last_change =
        machine.changes_after(previous_revision).and_then(|mut changes| changes.next());
    let key_events = match last_change {
        Some(change) => change.events.iter().map(describe_key_event).collect(),
        None => Vec::new(),
    };
    format!("revision {revision} ({}), log time {:?}", key_events.join("; "), machine.log_time())
}

fn describe_key_event(event: &KeyEvent) -> String {
    let deadline = event.record.as_ref().and_then(|record| record.deadline);
    let deadline = deadline.map_or(String::new(), |UnixMillis(ms)| format!(" until {ms}ms"));
    format!("{} {:?}{deadline}", event.kind.as_str(), event.key)
}
