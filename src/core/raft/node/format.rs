//! Switches the cluster to the [format version](crate::kv::NEWEST_FORMAT) that its commands need.
//!
//! A cluster is founded in version 1, and an earlier release may have left it in version 2 or 3. Each
//! member that can connect knows version 4. So a leader appends the switch without asking, before its
//! first command. A member receives an entry only after all earlier ones, so no command reaches it
//! before the switch.
//!
//! No leader can assume a later version than 4. The node therefore records what each member knows.

use super::Node;
use crate::core::kv::{LogEntry, OLDEST_PEER_FORMAT, SHAPES_FORMAT};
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

    /// Returns the format of the state machine after all entries of the log.
    pub(super) fn format_of_log(&self) -> u8 {
        let unapplied = self.applied_index + 1..=self.log().last_index();
        unapplied
            .filter_map(|index| LogEntry::switches_to(&self.log().entry(index)?.data))
            .fold(self.machine.format(), u8::max)
    }

    /// On the leader, appends the switches that its log lacks. Fails if the log accepts no entry now.
    pub(super) fn switch_format(&mut self, now: Now) -> Result<(), ForwardRejection> {
        let is_leader = self.is_leader();
        let Some(leadership) = self.leadership.as_mut().filter(|_| is_leader) else {
            return Ok(());
        };

        // By the switch to version 2, a salvage tells a new cluster from a restored one.
        for format in [SHAPES_FORMAT, OLDEST_PEER_FORMAT] {
            if leadership.format < format {
                let entry = LogEntry::format_switch(leadership.timestamp(now), format);
                self.raw_node.propose(Vec::new(), entry).map_err(|_| ForwardRejection::Busy)?;
                leadership.format = format;
            }
        }
        Ok(())
    }
}
