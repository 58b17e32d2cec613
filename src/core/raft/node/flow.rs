//! Keeps the leader from flooding a follower behind a slow link.
//!
//! raft-rs counts messages, not bytes, and sends another append after each heartbeat response, in
//! case the last one was lost. If a follower lacks much data, the leader sends an empty append
//! instead. It travels behind the data, so its response shows whether that data has arrived.

use raft::eraftpb::{Message, MessageType};
use raft::{Inflights, ProgressState};

use super::Node;
use crate::core::raft::RaftId;
use crate::core::types::limits::{
    RAFT_INFLIGHT_MESSAGES_MAX, RAFT_MESSAGE_BYTES_MAX, exceeds, limit,
};

/// Maximum size of the entries that the leader sends again without proof of a loss, in bytes.
const REPEATED_BYTES_MAX: usize = 4 << 10;
/// Maximum number of unacknowledged appends to one member while the appends are long.
const LONG_APPENDS_MAX: usize = 8;

impl Node {
    /// Passes a message to raft-rs. If raft-rs rejects it, the message counts as lost.
    pub(super) fn step_raft(&mut self, message: Message) {
        let (kind, follower) = (message.get_msg_type(), message.from);
        let is_response =
            matches!(kind, MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse);
        let is_current = is_response && self.is_leader() && message.term == self.term();
        if !is_current || !self.waits_with_much_data(RaftId(follower)) {
            _ = self.raw_node.step(message);
            return;
        }
        if kind == MessageType::MsgHeartbeatResponse {
            return self.step_with_empty_append(message);
        }

        let progress = self.raw_node.raft.mut_prs().get_mut(follower).expect("it is a member");
        let is_probing = progress.state == ProgressState::Probe;
        // raft-rs ends a probe only if the follower has new entries, which an empty append lacks.
        let ends_probe = is_probing && !message.reject && message.index == progress.matched;
        if ends_probe {
            progress.become_replicate();
        }
        if is_probing {
            self.fit_window(RaftId(follower), usize::MAX);
        }
        _ = self.raw_node.step(message);
        if ends_probe {
            self.raw_node.raft.send_append(follower);
        }
    }

    /// Returns true if the leader may send a follower nothing more now, and the follower lacks much.
    fn waits_with_much_data(&self, follower: RaftId) -> bool {
        let first_missing = match self.replication_progress(follower) {
            Some(it) if it.state == ProgressState::Probe => it.next_idx,
            Some(it) if it.state == ProgressState::Replicate && it.ins.full() => it.matched + 1,
            _ => return false,
        };
        let mut bytes = 0;
        (first_missing..).map_while(|index| self.log().entry(index)).any(|entry| {
            bytes += entry.data.len();
            exceeds!(bytes, REPEATED_BYTES_MAX)
        })
    }

    /// Lets raft-rs create an append for a heartbeat response, and takes its entries back.
    fn step_with_empty_append(&mut self, response: Message) {
        let (raft, follower) = (&mut self.raw_node.raft, response.from);
        let (queued, size_max) = (raft.msgs.len(), std::mem::take(&mut raft.max_msg_size));
        let progress = raft.mut_prs().get_mut(follower).expect("it is a member");
        let before = (progress.next_idx, std::mem::replace(&mut progress.ins, Inflights::new(1)));
        _ = raft.step(response);

        raft.max_msg_size = size_max;
        let progress = raft.mut_prs().get_mut(follower).expect("it is a member");
        (progress.next_idx, progress.ins) = before;
        for message in &mut raft.msgs[queued..] {
            if message.get_msg_type() == MessageType::MsgAppend {
                message.entries.clear();
            }
        }
    }

    /// Sets the number of unacknowledged appends to a follower, so that their bytes stay limited.
    pub(super) fn fit_window(&mut self, follower: RaftId, append_bytes: usize) {
        let window_bytes = LONG_APPENDS_MAX * limit!(RAFT_MESSAGE_BYTES_MAX) as usize;
        let most = limit!(RAFT_INFLIGHT_MESSAGES_MAX);
        let count = if append_bytes > window_bytes / most { LONG_APPENDS_MAX } else { most };
        self.raw_node.raft.adjust_max_inflight_msgs(follower.0, count.min(most));
    }
}
