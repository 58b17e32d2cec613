//! Applies committed log entries to the state machine in order, and responds to the requests that
//! wait for them.
//!
//! The result depends only on the log, never on the node's role or clock.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::{Node, StateChange};
use crate::codec::{Reader, Writer};
use crate::kv::{Execution, LogEntry};
use crate::raft::request::{AppliedCommand, RequestId, RequestOrigin, Success};
use crate::raft::wire::{read_origin, write_origin};

impl Node {
    /// Applies committed entries in log order.
    pub(super) fn apply_entries(&mut self, entries: Vec<Entry>) {
        let Some(last_index) = entries.last().map(|entry| entry.index) else { return };
        for entry in entries {
            assert_eq!(entry.index, self.applied + 1, "entries are applied in order");
            self.applied = entry.index;
            self.resend_lost_proposals(entry.index, entry.term);
            match entry.get_entry_type() {
                // The first entry of a new leader is empty, and so is a membership change that
                // raft-rs rejected.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => self.apply_command(entry),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.apply_change(&entry);
                }
            }

            // The node stops at an entry that it cannot read. It must not skip this entry.
            if self.has_stopped() {
                return;
            }
        }
        self.raw_node.advance_apply_to(last_index);
    }

    /// Applies a command to the state machine, and responds if this node received the request.
    fn apply_command(&mut self, entry: Entry) {
        // The entry's origin is the client request that has caused it, and the node that received
        // this request. All members execute the command, but only that node responds.
        let (index, term) = (entry.index, entry.term);
        let origin = decode_origin(entry.context);
        let Ok(LogEntry { stamp, command }) = LogEntry::decode(entry.data) else {
            // Every member has the same bytes, so no member can continue.
            return self.stop(&format!("the command at index {index} can't be read"));
        };
        let outcome = self.machine.apply(index, stamp, &command);
        let log_time = self.machine.log_time();
        self.record_applied_command(term, &command.action);

        if let Some(origin) = origin.filter(|origin| self.is_own_request(*origin))
            && self.writes.remove(origin.request)
        {
            // A repeated command is not executed again. The client gets the index and time of the
            // first execution.
            let reply = outcome.reply.clone();
            let execution = outcome.repeats.unwrap_or(Execution { index, log_time });
            let Execution { index, log_time } = execution;
            self.respond(origin.request, Ok(Success::Applied { index, log_time, reply }));
        }

        let applied = AppliedCommand { index, term, log_time, origin, command, outcome };
        self.progress.push_back(StateChange::Applied(Box::new(applied)));
    }

    /// Applies a membership change to the configuration and to the list of members.
    fn apply_change(&mut self, entry: &Entry) {
        let Some(change) = decode_change(entry) else {
            return self.stop(&format!("the change at index {} can't be read", entry.index));
        };
        let conf = match self.raw_node.apply_conf_change(&change) {
            Ok(conf) => conf,
            Err(error) => {
                return self.stop(&format!("the change at index {}: {error}", entry.index));
            }
        };
        self.raw_node.mut_store().set_conf(conf);
        self.update_members(&change);

        // The node that received the request responds once the change is complete. A change of
        // several voters starts a joint phase, in which decisions need a majority of both the old
        // and the new voters. A later log entry ends it.
        let origin = decode_origin(entry.context.clone());
        if let Some(origin) = origin.filter(|origin| self.is_own_request(*origin)) {
            self.unanswered_change = Some(origin.request);
        }
        if let Some(request) = self.take_completed_change() {
            // Removed members may shut down after the response. So this node must not forget the
            // change in a crash: it would need their votes again.
            self.respond_to_change_when_durable(request, entry.index);
        }
    }

    /// Removes and returns the request for a membership change that this node has received, once
    /// the change is complete.
    ///
    /// Returns None as long as the old and the new voters still decide together (the joint phase).
    pub(super) fn take_completed_change(&mut self) -> Option<RequestId> {
        if self.is_joint() { None } else { self.unanswered_change.take() }
    }

    /// Returns true if this node received the request since its last start.
    fn is_own_request(&self, origin: RequestOrigin) -> bool {
        origin.node == self.id && origin.start == self.start
    }
}

/// Decodes a membership change from a log entry. Returns None if the entry contains none.
pub(in crate::raft) fn decode_change(entry: &Entry) -> Option<ConfChangeV2> {
    // raft-rs also knows an older form, which nodes never propose.
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
        return None;
    }
    ConfChangeV2::parse_from_bytes(&entry.data).ok()
}

/// Encodes the origin of a request for the context field of a log entry.
pub(super) fn encode_origin(origin: RequestOrigin) -> Vec<u8> {
    let mut writer = Writer::with_capacity(24);
    write_origin(&mut writer, origin);
    writer.finish().to_vec()
}

/// Decodes the origin of an entry. Returns None if the leader proposed the entry on its own.
fn decode_origin(context: Bytes) -> Option<RequestOrigin> {
    read_origin(&mut Reader::new(context)).ok()
}
