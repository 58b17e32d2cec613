//! The cluster switches to format version 2 when all members know it, and not before.
//!
//! An older node stops at an entry that it cannot read, and drops such a forwarded write. Checked for
//! each message to an older node, when the first node applies a command, and at the end of a run.

use std::collections::BTreeSet;

use plimsoll::kv::{Command, LogEntry, NEWEST_FORMAT, SessionId, Write, decode_command};
use plimsoll::raft::{AppliedCommand, Body, Envelope, Node, RaftId};
use plimsoll::value::{Encoded, Shape};

use super::{Promise, Violation};
use crate::names::MemberName;

pub(crate) const KNOWN_FORMAT: Promise = Promise {
    name: "known format",
    sentence: "the cluster switches its format when all members know the new one; values have \
               shapes from then on, and not before",
};

/// Checks which writes keep their shapes.
#[derive(Debug, Default)]
pub(crate) struct ShapeChecker {
    has_switched: bool,
    /// Writes that some node has received before it had applied the switch.
    early_writes: BTreeSet<(SessionId, u64)>,
}

impl ShapeChecker {
    pub fn record_request(&mut self, node: Option<&Node>, command: &Command) {
        if node.is_none_or(|node| node.machine().format() < NEWEST_FORMAT) {
            self.early_writes.extend(command.session.map(|stamp| (stamp.session, stamp.seq)));
        }
    }

    /// Returns true if the command is the switch. `older` is a member of an older release.
    pub fn check_applied(
        &mut self,
        node: &Node,
        applied: &AppliedCommand,
        older: Option<RaftId>,
    ) -> Result<bool, Violation> {
        let AppliedCommand { index, command, .. } = applied;
        let is_switch = node.log().entry(*index).is_some_and(|entry| is_switch(&entry.data));
        self.has_switched |= is_switch;
        let is_early =
            command.session.is_none_or(|it| self.early_writes.contains(&(it.session, it.seq)));
        let lacks_shape =
            |value: &Encoded| value.decode().as_str().is_some() && value.shape() == Shape::Implied;

        let problem = match older {
            // A member that was added after the switch does not count.
            Some(RaftId(id)) if is_switch && node.members_changed_at() < *index => {
                format!("switches the format, but {} runs the older release", MemberName(id))
            }
            _ if !self.has_switched && has_shape(command) => "has a shape before the switch".into(),
            _ if !is_early && values(command).any(lacks_shape) => "has lost its shape".into(),
            _ => return Ok(is_switch),
        };
        Err(KNOWN_FORMAT.broken(format!("the command at index {index} {problem}")))
    }
}

pub(crate) fn check_readable_by_older_node(envelope: &Envelope) -> Result<(), Violation> {
    let is_unreadable = match &envelope.body {
        Body::Raft(message) => message.entries.iter().any(|entry| {
            is_switch(&entry.data)
                || LogEntry::decode(entry.data.clone()).is_ok_and(|it| has_shape(&it.command))
        }),
        Body::Forward { command, .. } => {
            decode_command(command.clone()).is_ok_and(|it| has_shape(&it))
        }
        _ => false,
    };
    if !is_unreadable {
        return Ok(());
    }
    Err(KNOWN_FORMAT.broken(format!(
        "{} runs the older release, and cannot read the message `{}` from {}",
        MemberName(envelope.to.0),
        envelope.body.kind(),
        MemberName(envelope.from.0)
    )))
}

pub(crate) fn check_switched(leader: &Node) -> Result<(), Violation> {
    if leader.machine().format() == NEWEST_FORMAT {
        return Ok(());
    }
    Err(KNOWN_FORMAT.broken("all members know the new format, but the cluster has not switched"))
}

/// Returns true if the data of a log entry starts with the newest format version.
fn is_switch(data: &[u8]) -> bool {
    data.first() == Some(&NEWEST_FORMAT)
}

fn has_shape(command: &Command) -> bool {
    values(command).any(|value| value.shape() != Shape::Implied)
}

fn values(command: &Command) -> impl Iterator<Item = &Encoded> {
    command.action.writes().iter().filter_map(|write| match write {
        Write::Put { value, .. } => Some(value),
        Write::Delete { .. } | Write::Check { .. } => None,
    })
}
