//! Switches the cluster to a newer [format version](crate::kv::NEWEST_FORMAT), once all members
//! know it.
//!
//! 1. The driver reports which format this node knows, and which one each node knows that connects.
//! 2. When all voters and learners know version 2, the leader appends the entry that switches. It
//!    switches to a later version only for a command that needs it, because there is no way back.
//! 3. Until its log has that entry, the leader removes from each command what the format can't
//!    express. So does a follower that forwards a write to an older leader. In version 1, a write with
//!    a shape waits instead, unless a member is known to be older. So does an update, as long as
//!    the loss of its deadline would end the entry early.
//!
//! A member receives an entry only after all earlier ones, so nothing new reaches it before the
//! switch. A member that returns to an older release in the meantime stops at the switch, and
//! cannot diverge. Without step 1, a node never proposes a switch.

use bytes::Bytes;

use super::Node;
use super::writes::EncodedCommand;
use crate::core::kv::{
    DEADLINES_FORMAT, FIRST_FORMAT, INCREMENTS_FORMAT, LogEntry, SHAPES_FORMAT, encode_command,
};
use crate::core::raft::message::ForwardRejection;
use crate::core::raft::{Now, RaftId};
use crate::core::types::limits::RAFT_MEMBERS_MAX;

impl Node {
    /// Reports the newest format version that a node knows: this one, or one that has connected.
    pub fn handle_known_format(&mut self, id: RaftId, format: u8) {
        // Nodes that never become members must not fill the memory.
        if self.known_formats.len() > 4 * RAFT_MEMBERS_MAX {
            self.known_formats.retain(|id, _| *id == self.id || self.members.contains_key(id));
        }
        self.known_formats.insert(id, format);
    }

    fn known_format(&self, id: &RaftId) -> u8 {
        self.known_formats.get(id).copied().unwrap_or(FIRST_FORMAT)
    }

    /// Returns the newest format of which this node knows that all members know it.
    fn common_format(&self) -> u8 {
        self.members.keys().map(|id| self.known_format(id)).fold(u8::MAX, u8::min)
    }

    /// Returns true if a member is known to lack a format. One that has not connected may well have it.
    pub(crate) fn has_member_without(&self, format: u8) -> bool {
        self.known_format(&self.id) < format
            || self
                .members
                .keys()
                .filter_map(|id| self.known_formats.get(id))
                .any(|it| *it < format)
    }

    /// Returns true if the leader removes deadlines only because a member has not connected.
    pub(super) fn expects_deadlines(&self) -> bool {
        self.leadership.is_some_and(|it| it.format.max(self.common_format()) < DEADLINES_FORMAT)
            && !self.has_member_without(DEADLINES_FORMAT)
    }

    /// Returns the format of the state machine after all entries of the log.
    pub(super) fn format_of_log(&self) -> u8 {
        let unapplied = self.applied_index + 1..=self.log().last_index();
        unapplied
            .filter_map(|index| LogEntry::switches_to(&self.log().entry(index)?.data))
            .fold(self.machine.format(), u8::max)
    }

    /// On the leader, switches to the `wanted` format, or as far towards it as all members allow.
    pub(super) fn propose_switch_if_due(&mut self, wanted: u8, now: Now) {
        let Some(mut leadership) = self.leadership.filter(|it| it.format < wanted) else { return };
        let format = wanted.min(self.common_format());
        // A change in the log may add a member that is not in `members` yet.
        if leadership.format < format && self.is_leader() && !self.has_unapplied_membership_change()
        {
            let entry = LogEntry::format_switch(leadership.timestamp(now), format);
            if self.raw_node.propose(Vec::new(), entry).is_ok() {
                leadership.format = format;
                self.leadership = Some(leadership);
            }
        }
    }

    /// Returns a command as the leader may append it now.
    pub(super) fn in_format_of_log(
        &mut self,
        command: &EncodedCommand,
        now: Now,
    ) -> Result<Bytes, ForwardRejection> {
        // A switch only part of the way would not help an increment.
        if command.format == INCREMENTS_FORMAT
            && self.known_formats.contains_key(&self.id)
            && self.leadership.is_some_and(|it| it.format < command.format)
            && self.common_format() < command.format
        {
            return Ok(self.in_format(command, self.machine.format()));
        }
        self.propose_switch_if_due(command.format.max(SHAPES_FORMAT), now);
        let format = self.leadership.map_or(command.format, |leadership| leadership.format);
        let expects_shapes = || {
            format == FIRST_FORMAT
                && !self.has_member_without(SHAPES_FORMAT)
                && command.decode().action.has_shape()
        };
        if format < command.format && (expects_shapes() || format < self.common_format()) {
            // The switch follows once all members have connected, so the write waits for it.
            return Err(ForwardRejection::Busy);
        }
        Ok(self.in_format(command, format))
    }

    /// Returns a command as a follower may forward it to this leader.
    pub(super) fn in_format_of_leader(&self, command: &EncodedCommand, leader: RaftId) -> Bytes {
        self.in_format(command, self.machine.format().max(self.known_format(&leader)))
    }

    fn in_format(&self, command: &EncodedCommand, format: u8) -> Bytes {
        // A driver that reports no formats has no older members.
        if command.format <= format || !self.known_formats.contains_key(&self.id) {
            return command.bytes.clone();
        }
        let mut command = command.decode();
        command.action.reduce_to_format(format);
        encode_command(&command)
    }
}
