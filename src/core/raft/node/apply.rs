//! Applies committed log entries to the state machine in order, and responds to the requests that
//! wait for them.
//!
//! The result depends only on the log, never on the node's role or clock.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::ready::CompletedMembershipChange;
use super::{Node, StateChange};
use crate::core::kv::{Action, ApplyResult, Execution, LogEntry};
use crate::core::raft::request::{AppliedCommand, RequestId, RequestOrigin, Success};
use crate::core::raft::wire::{CONF_CHANGE, check_protobuf, read_origin, write_origin};
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::invariant::{Invariant, assert_invariant};

pub(super) const APPLIED_IN_ORDER: Invariant = Invariant {
    name: "entries are applied in order",
    reason: "the state machine would differ from those of the other members",
};

impl Node {
    /// Applies committed entries in log order.
    pub(super) fn apply_entries(&mut self, entries: Vec<Entry>) {
        let Some(last_index) = entries.last().map(|entry| entry.index) else { return };

        // raft-rs takes an entry as durable if an earlier write had its index and term. It passes a
        // snapshot on its way to the disk only if a leader has sent two different logs in one term.
        if self.is_installing_snapshot() {
            return self.stop("the leader's snapshot contradicts the entries that it has sent");
        }
        self.self_check.check_applicable(last_index, self.commit());

        for entry in entries {
            assert_invariant!(
                APPLIED_IN_ORDER,
                entry.index == self.applied_index + 1,
                "entry {} follows {}",
                entry.index,
                self.applied_index
            );
            self.applied_index = entry.index;

            // If this entry has replaced a write that we proposed as leader, retry that write.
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

    /// Applies a command to the state machine. Responds to the client if it sent the command to
    /// this node.
    fn apply_command(&mut self, entry: Entry) {
        let Entry { index, term, context: encoded_origin, data, .. } = entry;
        if let Some(format) = LogEntry::switches_to(&data) {
            self.machine.switch_format(index, format);
        }
        let Ok(LogEntry { stamp: timestamp, command }) = LogEntry::decode(data) else {
            return self.stop(&format!("the command at index {index} can't be read"));
        };

        let outcome = self.machine.apply(index, timestamp, &command);
        let log_time = self.machine.log_time();

        self.snapshots.unsaved_events += outcome.change.as_ref().map_or(1, |it| it.events.len());
        if command.action == Action::Advance {
            self.clear_pending_time_update(term, &outcome.reply);
        }

        // The origin identifies the client request, if any, that the command came from.
        let origin = decode_origin(encoded_origin);
        let applied = AppliedCommand { index, term, log_time, origin, command, outcome };
        self.respond_if_own_request(&applied);
        match &mut self.unreported_commands {
            Some(count) => *count += 1,
            None => self.state_changes.push_back(StateChange::Applied(Box::new(applied))),
        }
    }

    fn respond_if_own_request(&mut self, applied: &AppliedCommand) {
        // All members apply the command, but only the node that received the request responds.
        let Some(request) = self.own_request(applied.origin) else { return };

        if applied.outcome.reply.is_session_rejection() && self.writes.give_up_if_in_doubt(request)
        {
            return;
        }

        // The client may already have a response, for example a timeout.
        let was_waiting = self.writes.remove(request);
        if !was_waiting {
            return;
        }

        // If the command is a retry, report the index and time of its first execution.
        let ApplyResult { reply, repeats: first_execution, .. } = &applied.outcome;
        let this_execution = Execution { index: applied.index, log_time: applied.log_time };
        let Execution { index, log_time } = first_execution.unwrap_or(this_execution);
        self.respond(request, Ok(Success::Applied { index, log_time, reply: reply.clone() }));
    }

    /// Applies a membership change to the configuration and to the list of members.
    fn apply_membership_change(&mut self, entry: &Entry) {
        // The configuration lists which members vote and which only receive the log. Let raft-rs
        // compute the new configuration, and then store it.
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

        // If a client has requested the change at this node, remember that we owe it a response.
        if let Some(request) = self.own_request_in(entry) {
            self.membership_change_request = Some(request);
        }

        // A change of several members takes two log entries. The first starts joint consensus,
        // where both the old and the new members vote, and the second ends it. After the first
        // entry, it's too early to respond. We'll get here again when we apply the second entry.
        if self.is_in_joint_consensus() {
            return;
        }

        // The change is complete. Delay the response until the change is durable, because the
        // client may shut down the removed members as soon as it gets the response.
        if let Some(request) = self.membership_change_request.take() {
            let completed = CompletedMembershipChange { request, index: self.applied_index };
            self.respond_to_change_when_durable(completed);
        }
    }

    /// Returns the id of the client request that created a log entry. Returns None unless the
    /// client sent the request to this node.
    pub(super) fn own_request_in(&self, entry: &Entry) -> Option<RequestId> {
        let encoded_origin = entry.context.clone();
        self.own_request(decode_origin(encoded_origin))
    }

    /// Returns the request id in `origin` if the client sent that request to this node.
    ///
    /// Requests from before the node's last restart do not count.
    fn own_request(&self, origin: Option<RequestOrigin>) -> Option<RequestId> {
        let RequestOrigin { node, start: incarnation, request } = origin?;
        let is_own = node == self.id && incarnation == self.incarnation;
        is_own.then_some(request)
    }
}

/// Returns false for a membership change, and for the empty entry with which a term begins.
pub(in crate::core::raft) fn has_command(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty()
}

/// Decodes a membership change from a log entry. Returns None if the entry contains none.
pub(in crate::core::raft) fn decode_change(entry: &Entry) -> Option<ConfChangeV2> {
    // Nodes propose only `ConfChangeV2`, never the older `ConfChange` of raft-rs.
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
        return None;
    }
    check_protobuf(entry.data.clone(), &CONF_CHANGE).ok()?;
    ConfChangeV2::parse_from_bytes(&entry.data).ok()
}

/// Encodes which node and client request a log entry comes from.
pub(super) fn encode_origin(origin: RequestOrigin) -> Vec<u8> {
    let mut writer = Writer::with_capacity(3 * size_of::<u64>());
    write_origin(&mut writer, origin);
    writer.finish().into()
}

/// Decodes which node and client request a log entry comes from. Returns None for entries that
/// no client has requested.
fn decode_origin(encoded_origin: Bytes) -> Option<RequestOrigin> {
    read_origin(&mut Reader::new(encoded_origin)).ok()
}
