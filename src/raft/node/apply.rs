//! Applies committed log entries to the state machine in order, and responds to the requests that
//! wait for them.
//!
//! The result depends only on the log, never on the node's role or clock.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::ready::CompletedChange;
use super::{Node, StateChange};
use crate::codec::{Reader, Writer};
use crate::kv::{Action, Execution, LogEntry};
use crate::raft::request::{AppliedCommand, RequestId, RequestOrigin, Success};
use crate::raft::wire::{read_origin, write_origin};

impl Node {
    /// Applies committed entries in log order.
    pub(super) fn apply_entries(&mut self, entries: Vec<Entry>) {
        let Some(last_index) = entries.last().map(|entry| entry.index) else { return };
        for entry in entries {
            assert_eq!(entry.index, self.applied_index + 1, "entries are applied in order");
            self.applied_index = entry.index;

            // This entry may have overwritten a write that this node proposed as leader.
            self.writes.retry_lost_proposals(entry.index, entry.term);

            match entry.get_entry_type() {
                // Skip no-ops: the first entry of a term, or a rejected membership change.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => self.apply_command(entry),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.apply_membership_change(&entry);
                }
            }

            // An unreadable entry stops the node. Later entries must not be applied.
            if self.has_stopped() {
                return;
            }
        }
        self.raw_node.advance_apply_to(last_index);
    }

    /// Applies a command to the state machine, and responds if its client waits at this node.
    fn apply_command(&mut self, entry: Entry) {
        let Entry { index, term, context, data, .. } = entry;
        let origin = decode_origin(context);
        let Ok(LogEntry { stamp: timestamp, command }) = LogEntry::decode(data) else {
            return self.stop(&format!("the command at index {index} can't be read"));
        };

        let outcome = self.machine.apply(index, timestamp, &command);

        // A time update carries only a timestamp, so that keys expire even without writes.
        // The leader waits for each time update to be applied before it proposes the next.
        let is_time_update = command.action == Action::Advance;
        if is_time_update {
            self.finish_time_update(term);
        }

        // Log time is the state machine's clock: the highest timestamp that it has applied.
        let log_time = self.machine.log_time();
        let applied = AppliedCommand { index, term, log_time, origin, command, outcome };
        self.respond_to_command(&applied);
        self.state_changes.push_back(StateChange::Applied(Box::new(applied)));
    }

    fn respond_to_command(&mut self, applied: &AppliedCommand) {
        // All members apply the command, but only the node that received the request responds.
        let Some(request) = self.own_request(applied.origin) else { return };
        let was_waiting = self.writes.remove(request);
        if !was_waiting {
            return;
        }

        // If the command repeats an earlier one, report the index and time of the first execution.
        let earlier_execution: Option<Execution> = applied.outcome.repeats;
        let this_execution = Execution { index: applied.index, log_time: applied.log_time };
        let Execution { index, log_time } = earlier_execution.unwrap_or(this_execution);
        let reply = applied.outcome.reply.clone();
        self.respond(request, Ok(Success::Applied { index, log_time, reply }));
    }

    /// Applies a membership change to the configuration and to the list of members.
    fn apply_membership_change(&mut self, entry: &Entry) {
        let Some(change) = decode_change(entry) else {
            return self.stop(&format!("the change at index {} can't be read", entry.index));
        };
        let configuration = match self.raw_node.apply_conf_change(&change) {
            Ok(configuration) => configuration,
            Err(error) => {
                return self.stop(&format!("the change at index {}: {error}", entry.index));
            }
        };
        self.raw_node.mut_store().set_configuration(configuration);
        self.update_members(&change);

        // Remember the client's request until the change is complete: with this entry for a simple
        // change, or with the later entry that leaves joint consensus.
        let origin = decode_origin(entry.context.clone());
        if let Some(request) = self.own_request(origin) {
            self.own_change_in_progress = Some(request);
        }

        // Respond only once the change is durable, as the client may then stop removed members.
        if let Some(completed_change) = self.take_completed_change() {
            self.respond_to_change_when_durable(completed_change);
        }
    }

    /// Takes the membership change whose client waits at this node, if the change is complete.
    ///
    /// Returns None while the cluster is still in joint consensus.
    pub(super) fn take_completed_change(&mut self) -> Option<CompletedChange> {
        if self.is_in_joint_consensus() {
            return None;
        }
        let request = self.own_change_in_progress.take()?;
        Some(CompletedChange { request, index: self.applied_index })
    }

    /// Returns the id of the client request behind a log entry, if this node received that request.
    ///
    /// Requests from before the node's last restart do not count.
    fn own_request(&self, origin: Option<RequestOrigin>) -> Option<RequestId> {
        let RequestOrigin { node, start: incarnation, request } = origin?;
        let is_own = node == self.id && incarnation == self.incarnation;
        is_own.then_some(request)
    }
}

/// Decodes a membership change from a log entry. Returns None if the entry contains none.
pub(in crate::raft) fn decode_change(entry: &Entry) -> Option<ConfChangeV2> {
    // Nodes propose only `ConfChangeV2`, never the older `ConfChange` of raft-rs.
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
        return None;
    }
    ConfChangeV2::parse_from_bytes(&entry.data).ok()
}

/// Encodes which node and client request a log entry comes from.
pub(super) fn encode_origin(origin: RequestOrigin) -> Vec<u8> {
    let mut writer = Writer::with_capacity(3 * size_of::<u64>());
    write_origin(&mut writer, origin);
    writer.finish().to_vec()
}

/// Decodes which node and client request a log entry comes from. Returns None for entries that
/// no client has requested.
fn decode_origin(encoded_origin: Bytes) -> Option<RequestOrigin> {
    read_origin(&mut Reader::new(encoded_origin)).ok()
}
