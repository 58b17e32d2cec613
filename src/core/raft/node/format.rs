//! Switches the cluster to the newest [format version](crate::kv::NEWEST_FORMAT), once all members
//! know it.
//!
//! 1. The driver reports which format this node knows, and which one each node knows that connects.
//! 2. When all voters and learners know version 2, the leader appends the entry that switches.
//! 3. Until its log has that entry, the leader removes the shapes from all values. So does a
//!    follower that forwards a write to an older leader.
//!
//! A member receives an entry only after all earlier ones, so nothing of version 2 reaches it before
//! the switch. A member that returns to an older release in the meantime stops at the switch, and
//! cannot diverge. Without step 1, a node never proposes the switch.

use bytes::Bytes;

use super::Node;
use crate::core::kv::{LogEntry, NEWEST_FORMAT, decode_command, encode_command};
use crate::core::raft::message::ForwardRejection;
use crate::core::raft::{Now, RaftId};
use crate::core::types::limits::RAFT_MEMBERS_MAX;

impl Node {
    /// Reports the newest format version that a node knows: this one, or one that has connected.
    pub fn handle_known_format(&mut self, id: RaftId, format: u8) {
        // Nodes that never become members must not fill the memory.
        if self.upgraded.len() > 4 * RAFT_MEMBERS_MAX {
            self.upgraded.retain(|id| *id == self.id || self.members.contains_key(id));
        }
        if format >= NEWEST_FORMAT {
            self.upgraded.insert(id);
        } else {
            self.upgraded.remove(&id);
        }
    }

    /// Returns true if this node knows that all members know the newest format.
    pub(crate) fn are_all_members_upgraded(&self) -> bool {
        self.members.keys().all(|id| self.upgraded.contains(id))
    }

    /// Returns true if the state machine has switched, or an unapplied entry of the log switches it.
    pub(super) fn has_switch_in_log(&self) -> bool {
        let unapplied = self.applied_index + 1..=self.log().last_index();
        self.machine.format() == NEWEST_FORMAT
            || unapplied
                .filter_map(|index| self.log().entry(index))
                .any(|entry| LogEntry::is_format_switch(&entry.data))
    }

    pub(super) fn propose_switch_if_due(&mut self, now: Now) {
        let Some(mut leadership) = self.leadership else { return };
        // A change in the log may add a member that is not in `members` yet.
        let is_due = !leadership.has_switched
            && self.is_leader()
            && self.are_all_members_upgraded()
            && !self.has_unapplied_membership_change();
        if is_due {
            let entry = LogEntry::format_switch(leadership.timestamp(now));
            leadership.has_switched = self.raw_node.propose(Vec::new(), entry).is_ok();
            self.leadership = Some(leadership);
        }
    }

    /// Returns a command as the leader may append it now.
    pub(super) fn in_format_of_log(
        &mut self,
        command: &Bytes,
        now: Now,
    ) -> Result<Bytes, ForwardRejection> {
        self.propose_switch_if_due(now);
        if self.leadership.is_none_or(|leadership| leadership.has_switched) {
            return Ok(command.clone());
        }
        match self.without_shapes(command) {
            None => Ok(command.clone()),
            // The switch is about to follow, so the write waits for it.
            Some(_) if self.are_all_members_upgraded() => Err(ForwardRejection::Busy),
            Some(plain) => Ok(plain),
        }
    }

    /// Returns a command as a follower may forward it to this leader.
    pub(super) fn in_format_of_leader(&self, command: Bytes, leader: RaftId) -> Bytes {
        if self.machine.format() == NEWEST_FORMAT || self.upgraded.contains(&leader) {
            return command;
        }
        self.without_shapes(&command).unwrap_or(command)
    }

    /// Returns a command without the shapes of its values, or None if there is nothing to remove.
    fn without_shapes(&self, command: &Bytes) -> Option<Bytes> {
        // A driver that reports no formats has no older members, and saves the decoding.
        if !self.upgraded.contains(&self.id) {
            return None;
        }
        let mut command = decode_command(command.clone()).ok()?;
        command.action.remove_shapes().then(|| encode_command(&command))
    }
}
