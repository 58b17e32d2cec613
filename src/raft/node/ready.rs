//! Processes the batches of work that raft-rs produces. Each batch, a `Ready`, contains data to
//! persist, messages to send, confirmed reads and committed entries.
//!
//! Several batches can wait for the disk at the same time, in a queue. A message that depends on a
//! batch leaves only after that batch is durable. A batch without a disk write waits only for the
//! batches before it.
//!
//! Two kinds of change hold back *all* messages until they are durable:
//! - A new term or vote. After a crash, the node could otherwise vote twice.
//! - A committed membership change. Removed members may shut down as soon as others know of the
//!   change, and a node that forgot the change in a crash would still need their votes.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ReadState, Ready};

use super::disk_write::DiskWrite;
use super::snapshot_receiver::ReceivedSnapshot;
use super::{Node, StateChange};
use crate::limits::RAFT_UNSYNCED_WRITES_MAX;
use crate::raft::log::{to_hard_state, to_stored};
use crate::raft::message::Body;
use crate::raft::request::{RequestId, Success};
use crate::raft::{Now, RaftId};
use crate::storage::{Batch, HardState};

/// Work from one raft-rs `Ready` (a batch of output) that must wait until disk writes are synced.
#[derive(Debug)]
pub(super) struct UnsyncedBatch {
    number: u64,
    /// True if this batch has its own disk write. If false, the batch waits only for earlier disk writes.
    has_disk_write: bool,
    /// True if the node must send no messages until this batch is durable.
    ///
    /// This is the case if the batch changes the term, the vote or the membership.
    blocks_messages: bool,
    /// Messages to send once the disk write is durable.
    held_messages: Vec<Message>,
    /// Snapshot that replaces the state machine once it is durable.
    snapshot: Option<ReceivedSnapshot>,
    /// Membership change to acknowledge to the client once the disk write is durable.
    completed_change: Option<CompletedChange>,
}

/// Messages that raft-rs wants to send, split into those to send now and those to send after a disk sync.
struct OutgoingMessages {
    immediate: Vec<Message>,
    after_sync: Vec<Message>,
}

/// Membership change that has taken full effect, and whose client waits for a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompletedChange {
    pub request: RequestId,
    /// Log index at which the change was complete.
    pub index: u64,
}

impl Node {
    /// Reports that all writes from [`Node::poll_disk_write`] up to and including `number` are
    /// durable.
    pub fn handle_persisted(&mut self, number: u64, now: Now) {
        if self.has_stopped() {
            return;
        }
        self.finish_durable_batches(Some(number), now);
        self.process_pending_work(now);
    }

    /// Returns true if raft-rs has new work for the node, and the disk can keep up with it.
    pub(super) fn can_process_ready(&self) -> bool {
        !self.has_stopped() && !self.is_disk_queue_full() && self.raw_node.has_ready()
    }

    /// Returns true if the maximum number of disk writes is in progress.
    pub(super) fn is_disk_queue_full(&self) -> bool {
        let disk_writes = self.unsynced_batches.iter().filter(|batch| batch.has_disk_write);
        disk_writes.count() >= RAFT_UNSYNCED_WRITES_MAX
    }

    /// Processes the next batch of work from raft-rs: persists, sends and applies its content.
    pub(super) fn process_ready(&mut self, now: Now) {
        // A `Ready` is the work that raft-rs has produced since the last call.
        let mut ready = self.raw_node.ready();
        let confirmed_reads = ready.take_read_states();
        let committed_entries = ready.take_committed_entries();

        // Start the disk write, and queue the work that must wait for it.
        let mut unsynced_batch = self.start_persisting(&mut ready, &committed_entries);
        let messages = self.take_outgoing_messages(&mut ready, &unsynced_batch);
        unsynced_batch.held_messages = messages.after_sync;
        self.enqueue_batch(unsynced_batch);
        self.raw_node.advance_append_async(ready);

        // Do the work that need not wait for the disk.
        for message in messages.immediate {
            self.send_raft_message(message, now);
        }
        for ReadState { index: read_index, request_ctx: read_batch_id } in confirmed_reads {
            self.reads.confirm(&read_batch_id, read_index);
        }
        self.apply_entries(committed_entries);
        self.finish_batches_without_disk_write(now);
    }

    /// Stores the entries, vote and snapshot of a `Ready` in memory, and queues their disk write.
    fn start_persisting(
        &mut self,
        ready: &mut Ready,
        committed_entries: &[Entry],
    ) -> UnsyncedBatch {
        let number = ready.number();
        let entries = ready.take_entries();
        let has_snapshot = !ready.snapshot().is_empty();
        let snapshot = has_snapshot.then(|| self.snapshot_receiver.take_complete(ready.snapshot()));
        let previous = self.log().hard_state();
        let changed_hard_state = ready.hs();
        let hard_state = changed_hard_state.map_or(previous, to_hard_state);

        // No message may reveal a vote or membership change that a crash could still undo.
        let changes_vote = hard_state.term != previous.term || hard_state.vote != previous.vote;
        let changes_members = committed_entries.iter().any(is_membership_change);
        let blocks_messages = changes_vote || changes_members;

        // Update the log in memory at once, because raft-rs never reads from the disk.
        let log = self.raw_node.mut_store();
        if let Some(snapshot) = &snapshot {
            log.reset_to_snapshot(&snapshot.state);
        }
        log.append(&entries);
        log.set_hard_state(hard_state);

        // Blocked messages wait for a disk write. A new commit index alone needs none.
        let has_disk_write = blocks_messages || has_snapshot || !entries.is_empty();
        if has_disk_write {
            let write = to_disk_write(number, snapshot.as_ref(), hard_state, entries);
            self.disk_writes.push_back(write);
        }
        UnsyncedBatch {
            number,
            has_disk_write,
            blocks_messages,
            held_messages: Vec::new(),
            snapshot,
            completed_change: None,
        }
    }

    /// Takes the outgoing messages from raft-rs, and decides which must wait until `batch` is synced to disk.
    fn take_outgoing_messages(&self, ready: &mut Ready, batch: &UnsyncedBatch) -> OutgoingMessages {
        let mut immediate = ready.take_messages();
        let mut after_sync = Vec::new();

        // While a new term, vote or membership is not durable, all messages wait for the disk.
        let must_hold_all = batch.blocks_messages
            || self.unsynced_batches.iter().any(|earlier| earlier.blocks_messages);
        if must_hold_all {
            after_sync.append(&mut immediate);
        }

        // Some messages, such as append acknowledgements, always wait for the disk. raft-rs calls
        // them "persisted messages".
        after_sync.extend(ready.take_persisted_messages());
        OutgoingMessages { immediate, after_sync }
    }

    fn enqueue_batch(&mut self, batch: UnsyncedBatch) {
        match self.unsynced_batches.back_mut() {
            // Merge neighbors that only hold messages, to keep the queue short on a slow disk.
            Some(last) if !last.has_disk_write && !batch.has_disk_write => {
                last.number = batch.number;
                last.held_messages.extend(batch.held_messages);
            }
            _ => self.unsynced_batches.push_back(batch),
        }
    }

    /// Finishes the queued work from raft-rs that no longer waits for any disk write.
    fn finish_batches_without_disk_write(&mut self, now: Now) {
        // Without a newly durable write, only the batches before the oldest disk write can finish.
        let newly_durable_write = None;
        self.finish_durable_batches(newly_durable_write, now);
    }

    /// Does the work that waited for the disk writes up to `last_durable_write`: responds to
    /// clients, installs snapshots and sends messages.
    fn finish_durable_batches(&mut self, last_durable_write: Option<u64>, now: Now) {
        // Batches are numbered in the order in which the disk writes them.
        let is_durable = |batch: &mut UnsyncedBatch| {
            !batch.has_disk_write || last_durable_write.is_some_and(|last| batch.number <= last)
        };
        let mut last_finished_number = None;
        let mut messages = Vec::new();
        while let Some(batch) = self.unsynced_batches.pop_front_if(is_durable) {
            last_finished_number = Some(batch.number);
            messages.extend(batch.held_messages);
            if let Some(change) = batch.completed_change {
                self.respond_to_change(change);
            }
            if let Some(snapshot) = batch.snapshot {
                // raft-rs must know that a snapshot is durable before the node installs it.
                self.raw_node.on_persist_ready(batch.number);
                self.install_snapshot(snapshot);
            }
        }

        // Report the durable data to raft-rs, then release the messages that waited for the disk.
        let Some(last_finished_number) = last_finished_number else { return };
        self.raw_node.on_persist_ready(last_finished_number);
        for message in messages {
            self.send_raft_message(message, now);
        }
    }

    /// Delays the response to a membership change until the disk write that records its commit is durable.
    pub(super) fn respond_to_change_when_durable(&mut self, change: CompletedChange) {
        let newest =
            self.unsynced_batches.back_mut().expect("a committed change is written to disk");
        newest.completed_change = Some(change);
    }

    fn respond_to_change(&mut self, change: CompletedChange) {
        let was_waiting = self.writes.remove(change.request);
        if was_waiting {
            self.respond(change.request, Ok(Success::Changed { index: change.index }));
        }
    }

    /// Returns true if a snapshot is being written to disk and will then replace the state machine.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.unsynced_batches.iter().any(|batch| batch.snapshot.is_some())
    }

    /// Replaces the state machine and the members with the content of a durable snapshot.
    fn install_snapshot(&mut self, snapshot: ReceivedSnapshot) {
        let ReceivedSnapshot { id, state, .. } = snapshot;
        if state.index <= self.applied_index {
            return;
        }
        self.machine = state.machine;
        self.members = state.members;
        self.members_changed_at = state.members_changed_at;
        self.applied_index = state.index;
        self.snapshots.set_newest(state.index, id.snapshot_size());
        self.raw_node.advance_apply_to(state.index);
        self.state_changes.push_back(StateChange::Installed { index: state.index });

        // The snapshot may complete a membership change for which a client is waiting.
        if let Some(change) = self.take_completed_change() {
            self.respond_to_change(change);
        }
    }

    fn send_raft_message(&mut self, message: Message, now: Now) {
        let to = RaftId(message.to);
        let kind = message.get_msg_type();
        if kind == MessageType::MsgSnapshot {
            // The snapshot's data travels in chunks first, and the message follows at the end.
            return self.start_snapshot_transfer(to, message, now);
        }
        if kind == MessageType::MsgAppend
            && let Some(first_entry) = message.entries.first()
        {
            let previous_index = message.index;
            assert_eq!(first_entry.index, previous_index + 1, "an append leaves no gap in the log");
        }
        self.transmit(to, Body::Raft(Box::new(message)), now);
    }
}

fn to_disk_write(
    number: u64,
    snapshot: Option<&ReceivedSnapshot>,
    hard_state: HardState,
    entries: Vec<Entry>,
) -> DiskWrite {
    let batch = Batch {
        hard_state: Some(hard_state),
        // A snapshot resets the log on disk, which then continues after the snapshot.
        reset: snapshot.map(|snapshot| (snapshot.state.index, snapshot.state.term)),
        entries: entries.into_iter().map(to_stored).collect(),
    };
    let snapshot = snapshot.map(|snapshot| (snapshot.state.meta(), snapshot.bytes.clone()));
    DiskWrite { number, snapshot, batch }
}

fn is_membership_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
