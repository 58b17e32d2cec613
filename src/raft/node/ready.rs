//! Processes the output of raft-rs (`Ready`): data to persist, messages to send and committed
//! entries.
//!
//! Several outputs can wait for the disk at the same time, in a queue. A message that depends on an
//! output leaves only after that output is durable. An output without data to write waits only for
//! the outputs before it.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ReadState, Ready};

use super::persist::DiskWrite;
use super::snapshots::ReceivedSnapshot;
use super::{Node, StateChange};
use crate::limits::RAFT_PERSISTS_MAX;
use crate::raft::log::{to_hard_state, to_stored};
use crate::raft::message::Body;
use crate::raft::request::{RequestId, Success};
use crate::raft::{Now, RaftId};
use crate::storage::Batch;

/// Output of the Raft library raft-rs that waits for the disk, such as log entries and messages.
#[derive(Debug)]
pub(super) struct PendingOutput {
    number: u64,
    /// True if this output contains data to write to disk. An output without data waits only until
    /// the data of all earlier outputs is durable.
    has_data: bool,
    /// True if the node must send no message until the data of this output is durable, because the
    /// term, the vote or the members change.
    blocks_messages: bool,
    /// Messages to send once the data of this output is durable.
    held_messages: Vec<Message>,
    /// Snapshot that replaces the state machine once it is durable.
    snapshot: Option<ReceivedSnapshot>,
    /// Request for a membership change, and the log index of the change. The node responds to the
    /// request once the change is durable.
    change: Option<(RequestId, u64)>,
}

impl Node {
    /// Reports that the data from [`Node::poll_persist`] is durable, up to and including the
    /// [`DiskWrite`] with this number.
    pub fn handle_persisted(&mut self, number: u64, now: Now) {
        if self.has_stopped() {
            return;
        }
        self.complete_outputs(number, now);
        self.process_effects(now);
    }

    /// Processes the next messages, log entries and other results of raft-rs. Returns false if
    /// there are none, or if the disk is too far behind.
    pub(super) fn process_ready(&mut self, now: Now) -> bool {
        if self.has_stopped() || self.is_disk_queue_full() || !self.raw_node.has_ready() {
            return false;
        }

        // `ready` contains everything that raft-rs wants to be done: data to write, messages to
        // send, confirmed reads, and committed entries to apply.
        let mut ready = self.raw_node.ready();
        let mut messages = ready.take_messages();
        let read_states = ready.take_read_states();
        let committed = ready.take_committed_entries();

        // Pass the new log entries and the new vote to the disk. `output` describes this data, and
        // waits in a queue until the data is durable.
        let output = self.persist_ready(&mut ready, committed.iter().any(changes_members));

        // Some messages depend on the new data, so they are held until it is durable. If the term,
        // the vote or the members have changed, `blocks_messages` is true, and all messages are
        // held.
        let must_hold_all = output.blocks_messages
            || self.pending_outputs.iter().any(|earlier| earlier.blocks_messages);
        let mut held_messages = Vec::new();
        if must_hold_all {
            held_messages.append(&mut messages);
        }
        held_messages.append(&mut ready.take_persisted_messages());
        self.enqueue_output(PendingOutput { held_messages, ..output });
        self.raw_node.advance_append_async(ready);

        for message in messages {
            self.send(message, now);
        }
        for ReadState { index, request_ctx } in read_states {
            self.reads.confirm_round(&request_ctx, index);
        }
        self.apply_entries(committed);

        // If `output` has no data to write, it may be complete already. The number 0 means that no
        // further data has become durable.
        self.complete_outputs(0, now);
        true
    }

    /// Returns true if so much data waits for the disk that the node must accept no more for now.
    pub(super) fn is_disk_queue_full(&self) -> bool {
        let with_data = self.pending_outputs.iter().filter(|output| output.has_data);
        with_data.count() >= RAFT_PERSISTS_MAX
    }

    /// Adds an output of raft-rs to the queue of those that wait for the disk.
    fn enqueue_output(&mut self, output: PendingOutput) {
        match self.pending_outputs.back_mut() {
            // An output without data contains only messages, which wait for the data before them.
            // Such outputs are merged, so the queue stays short while a leader with a slow disk
            // continues to send messages.
            Some(last) if !last.has_data && !output.has_data => {
                last.number = output.number;
                last.held_messages.extend(output.held_messages);
            }
            _ => self.pending_outputs.push_back(output),
        }
    }

    /// Adds the new log entries, vote and snapshot of raft-rs to the log in memory, and passes them
    /// to the driver, which writes them to disk.
    ///
    /// `changes_members` is true if raft-rs also reports that a membership change is committed.
    fn persist_ready(&mut self, ready: &mut Ready, changes_members: bool) -> PendingOutput {
        let number = ready.number();
        let entries = ready.take_entries();
        let has_snapshot = !ready.snapshot().is_empty();
        let snapshot = has_snapshot.then(|| self.snapshots.take_received(ready.snapshot()));

        // The node must send no message before a new vote is durable: after a crash, it could vote
        // again. The same applies to a membership change. Removed members may shut down as soon as
        // others know of it. A node that forgot the change in a crash would still need their votes.
        let previous = self.raw_node.store().hard_state();
        let hard_state = ready.hs().map_or(previous, to_hard_state);
        let changes_vote = (hard_state.term, hard_state.vote) != (previous.term, previous.vote);
        let blocks_messages = changes_vote || changes_members;

        // raft-rs reads the log only from memory, so it sees the new entries before they are
        // durable. A received snapshot replaces the whole log.
        let log = self.raw_node.mut_store();
        if let Some(ReceivedSnapshot { state, .. }) = &snapshot {
            log.reset(state);
        }
        log.append(&entries);
        log.set_hard_state(hard_state);

        let has_data = blocks_messages || has_snapshot || !entries.is_empty();
        if has_data {
            let received = snapshot.as_ref();
            self.persist_steps.push_back(DiskWrite {
                number,
                snapshot: received.map(|received| (received.state.meta(), received.bytes.clone())),
                batch: Batch {
                    hard_state: Some(hard_state),
                    reset: received.map(|received| (received.state.index, received.state.term)),
                    entries: entries.into_iter().map(to_stored).collect(),
                },
            });
        }
        // `process_ready` adds the messages that wait for this data.
        PendingOutput {
            number,
            has_data,
            blocks_messages,
            held_messages: Vec::new(),
            snapshot,
            change: None,
        }
    }

    /// Continues what has waited for the disk: sends messages, responds to requests and installs
    /// snapshots.
    ///
    /// All data up to the [`DiskWrite`] with the number `durable_number` is durable now.
    fn complete_outputs(&mut self, durable_number: u64, now: Now) {
        // Each output of raft-rs waits in a queue until its data is durable. An output without data
        // only waits for those before it.
        let mut completed_number = None;
        let mut messages = Vec::new();
        while let Some(output) = self.pending_outputs.front()
            && (output.number <= durable_number || !output.has_data)
        {
            let output = self.pending_outputs.pop_front().expect("the queue has a first output");
            completed_number = Some(output.number);
            messages.extend(output.held_messages);
            if let Some((request, index)) = output.change {
                self.respond_to_change(request, index);
            }
            if let Some(snapshot) = output.snapshot {
                // raft-rs must know that a snapshot is durable before the node installs it.
                self.raw_node.on_persist_ready(output.number);
                self.install_snapshot(snapshot);
            }
        }

        // raft-rs learns that all data up to the last number is durable. Then the messages that
        // depend on this data may leave.
        if let Some(number) = completed_number {
            self.raw_node.on_persist_ready(number);
            for message in messages {
                self.send(message, now);
            }
        }
    }

    /// Responds to a request for a membership change as soon as the change is durable on this node.
    ///
    /// The change is part of the newest data that waits for the disk.
    pub(super) fn respond_to_change_when_durable(&mut self, request: RequestId, index: u64) {
        let newest = self.pending_outputs.back_mut().expect("a change is part of an output");
        newest.change = Some((request, index));
    }

    fn respond_to_change(&mut self, request: RequestId, index: u64) {
        if self.writes.remove(request) {
            self.respond(request, Ok(Success::Changed { index }));
        }
    }

    /// Returns true if a snapshot is being written to disk and will then replace the state machine.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.pending_outputs.iter().any(|output| output.snapshot.is_some())
    }

    /// Replaces the state machine and the members with those of a durable snapshot.
    fn install_snapshot(&mut self, snapshot: ReceivedSnapshot) {
        let state = snapshot.state;
        if state.index <= self.applied {
            return;
        }
        self.machine = state.machine;
        self.members = state.members;
        self.members_changed_at = state.members_changed_at;
        self.applied = state.index;
        self.snapshots.record_installed(state.index, snapshot.name.bytes);
        self.raw_node.advance_apply_to(state.index);
        self.progress.push_back(StateChange::Installed { index: state.index });

        // The snapshot may include the end of a membership change that this node has requested.
        if let Some(request) = self.take_completed_change() {
            self.respond_to_change(request, state.index);
        }
    }

    /// Sends a message of raft-rs to another member.
    fn send(&mut self, message: Message, now: Now) {
        let (to, kind) = (RaftId(message.to), message.get_msg_type());
        // This message contains only the name of the snapshot. The data must arrive before it.
        if kind == MessageType::MsgSnapshot {
            return self.start_snapshot_transfer(to, message, now);
        }

        let first_entry = message.entries.first();
        let is_consecutive = first_entry.is_none_or(|entry| entry.index == message.index + 1);
        assert!(
            kind != MessageType::MsgAppend || is_consecutive,
            "the entries of an append follow its index"
        );
        self.transmit(to, Body::Raft(Box::new(message)), now);
    }
}

fn changes_members(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
