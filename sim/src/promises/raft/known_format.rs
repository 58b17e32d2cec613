//! The cluster switches to a format version when all members know it, and not before.
//!
//! An older node stops at an entry that it cannot read, and drops such a forwarded write. Checked for
//! each message to an older node, when the first node applies a command, and at the end of a run.

use std::collections::BTreeMap;

use plimsoll::kv::{Command, LogEntry, NEWEST_FORMAT, SessionId, Write, decode_command};
use plimsoll::raft::{AppliedCommand, Body, Envelope, Node, RaftId};
use plimsoll::value::Shape;

use super::{Promise, Violation};
use crate::names::MemberName;

pub(crate) const KNOWN_FORMAT: Promise = Promise {
    name: "known format",
    sentence: "the cluster switches its format when all members know the new one; writes use \
               it from then on, and not before",
};

/// Checks which writes keep their shapes and deadlines.
#[derive(Debug, Default)]
pub(crate) struct ShapeChecker {
    /// Newest format to which an entry has switched, or 0.
    format: u8,
    /// Format that each write must keep: as much of its own as its node had applied.
    kept: BTreeMap<(SessionId, u64), u8>,
}

impl ShapeChecker {
    pub fn record_request(&mut self, node: Option<&Node>, command: &Command) {
        let Some(stamp) = command.session else { return };
        let format = format_of(command, node.map_or(1, |node| node.machine().format()));
        let kept = self.kept.entry((stamp.session, stamp.seq)).or_insert(format);
        // Copies that differ may each have lost another part.
        *kept = if *kept == format { format } else { 1 };
    }

    /// Returns the format to which the command switches, if any. `oldest` is the member that knows the least.
    pub fn check_applied(
        &mut self,
        node: &Node,
        applied: &AppliedCommand,
        oldest: Option<(u8, RaftId)>,
    ) -> Result<Option<u8>, Violation> {
        let AppliedCommand { index, command, .. } = applied;
        let switch = node.log().entry(*index).map(|entry| entry.data[0]).filter(|it| *it > 1);
        self.format = self.format.max(switch.unwrap_or(1));
        let format = format_of(command, NEWEST_FORMAT);
        let kept = command.session.and_then(|it| self.kept.get(&(it.session, it.seq)));
        let problem = match oldest {
            // A member that was added after the switch does not count.
            Some((known, RaftId(id)))
                if Some(known) < switch && node.members_changed_at() < *index =>
            {
                format!("switches the format, but {} runs the older release", MemberName(id))
            }
            _ if format > self.format => format!("needs the format {format} before the switch"),
            _ if Some(&format) < kept => "has lost its shape, its deadline or its increment".into(),
            _ => return Ok(switch),
        };
        Err(KNOWN_FORMAT.broken(format!("the command at index {index} {problem}")))
    }
}

pub(crate) fn check_readable_by_older_node(
    envelope: &Envelope,
    known: u8,
) -> Result<(), Violation> {
    let is_newer = |command: &Command| format_of(command, NEWEST_FORMAT) > known;
    let is_unreadable = match &envelope.body {
        Body::Raft(message) => message.entries.iter().any(|entry| {
            LogEntry::decode(entry.data.clone())
                .is_ok_and(|it| entry.data[0] > known || is_newer(&it.command))
        }),
        Body::Forward { command, .. } => {
            decode_command(command.clone()).is_ok_and(|it| is_newer(&it))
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
    if leader.machine().format() > 1 {
        return Ok(());
    }
    Err(KNOWN_FORMAT.broken("all members know the new format, but the cluster has not switched"))
}

/// Returns the newest format up to `most` that a part of the command needs.
fn format_of(command: &Command, most: u8) -> u8 {
    if most >= 4 && command.action.increment().is_some() {
        return 4;
    }
    let formats = command.action.writes().iter().map(|write| match write {
        Write::Put { ttl: Some(ttl), .. } if most >= 3 && ttl.deadline().is_some() => 3,
        Write::Put { value, .. } if most >= 2 && value.shape() != Shape::Implied => 2,
        _ => 1,
    });
    formats.max().unwrap_or(1)
}
