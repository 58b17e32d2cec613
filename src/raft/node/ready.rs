//! Processes the batches of work that raft-rs produces. Each batch, a `Ready`, contains data to
//! persist, messages to send, confirmed reads and committed entries.
//!
//! Several `Ready`s can wait for the disk at the same time, in a queue. A message that depends on a
//! `Ready` leaves only after that `Ready` is durable. A `Ready` without a disk write waits only for
//! the ones before it.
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
pub(super) struct PendingReady {
    /// Sequence number of the `Ready`, and of its disk write if it has one.
    number: u64,
    /// True if the `Ready` has its own disk write. If false, it waits only for earlier disk writes.
    has_disk_write: bool,
    /// True if the node must send no messages until this `Ready` is durable.
    ///
    /// This is the case if the `Ready` changes the term, the vote or the membership.
    blocks_messages: bool,
    /// Messages to send once the disk write is durable.
    held_messages: Vec<Message>,
    /// Snapshot that replaces the state machine once it is durable.
    snapshot: Option<ReceivedSnapshot>,
    /// Membership change to acknowledge to the client once the disk write is durable.
    completed_membership_change: Option<CompletedMembershipChange>,
}

/// Data from one `Ready` that the node must store in its log.
struct LogUpdate {
    /// Snapshot from the leader that replaces the whole log, or None.
    snapshot: Option<ReceivedSnapshot>,
    entries: Vec<Entry>,
    /// Term, vote and commit index, whether they have changed or not.
    hard_state: HardState,
}

/// Messages that raft-rs wants to send, split into those to send now and those to send after a disk sync.
struct OutgoingMessages {
    immediate: Vec<Message>,
    after_sync: Vec<Message>,
}

/// Membership change that has taken full effect, and whose client waits for a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompletedMembershipChange {
    pub request: RequestId,
    /// Log index at which the change was complete.
    pub index: u64,
}

impl PendingReady {
    fn hold_until_durable(&mut self, messages: Vec<Message>) {
        self.held_messages = messages;
    }
}

impl Node {
    /// Reports that all writes from [`Node::poll_disk_write`] up to and including `number` are
    /// durable.
    pub fn handle_persisted(&mut self, number: u64, now: Now) {
        if self.has_stopped() {
            return;
        }
        self.finish_durable_readies(Some(number), now);
        self.process_raft_output(now);
    }

    /// Returns true if raft-rs has new work for the node, and the disk can keep up with it.
    pub(super) fn can_process_ready(&self) -> bool {
        !self.has_stopped() && !self.is_disk_queue_full() && self.raw_node.has_ready()
    }

    pub(super) fn is_waiting_for_disk(&self) -> bool {
        !self.pending_readies.is_empty()
    }

    /// Returns true if the maximum number of disk writes is in progress.
    pub(super) fn is_disk_queue_full(&self) -> bool {
        let disk_writes = self.pending_readies.iter().filter(|pending| pending.has_disk_write);
        disk_writes.count() >= RAFT_UNSYNCED_WRITES_MAX
    }

    /// Processes the next batch of work from raft-rs: persists, sends and applies its content.
    pub(super) fn process_ready(&mut self, now: Now) {
        // raft-rs does no IO itself. It hands us a `Ready` with all that it wants done: data to
        // persist, messages to send, reads that the leader has confirmed, and entries to apply.
        let mut ready = self.raw_node.ready();
        let confirmed_reads = ready.take_read_states();
        let committed_entries = ready.take_committed_entries();

        // Start the disk write. Some messages, such as a vote, must not be sent before the write is
        // durable, so they wait in a queue with the pending `Ready`.
        let mut pending = self.start_persisting(&mut ready, &committed_entries);
        let messages = self.take_outgoing_messages(&mut ready, &pending);
        pending.hold_until_durable(messages.after_sync);
        self.enqueue_pending_ready(pending);

        // Return the `Ready`, so that raft-rs can go on while the disk writes in the background.
        self.raw_node.advance_append_async(ready);

        // Do the work that need not wait for the disk.
        for message in messages.immediate {
            self.send_raft_message(message, now);
        }
        for ReadState { index: read_index, request_ctx: read_batch_id } in confirmed_reads {
            self.reads.confirm(&read_batch_id, read_index);
        }
        self.apply_entries(committed_entries);

        // If this `Ready` had nothing to write, and no earlier write is running, no disk sync will
        // come to finish it. In that case, we finish it now.
        self.finish_readies_without_disk_write(now);
    }

    /// Stores the entries, vote and snapshot of a `Ready` in memory, and queues their disk write.
    fn start_persisting(&mut self, ready: &mut Ready, committed_entries: &[Entry]) -> PendingReady {
        // A `Ready` is one round of output from raft-rs. We take the part that belongs in the log:
        // new entries, maybe a snapshot, and the hard state (term, vote and commit index).
        let update = self.take_log_update(ready);

        // No message may reveal a vote or membership change that a crash could still undo. Either
        // change must be written to disk, and blocks all messages until it is durable.
        let (old, new) = (self.log().hard_state(), update.hard_state);
        let changes_vote = new.term != old.term || new.vote != old.vote;
        let changes_members = committed_entries.iter().any(is_membership_change);
        let blocks_messages = changes_vote || changes_members;

        // Update the log in memory at once, because raft-rs never reads from the disk.
        self.update_log_in_memory(&update);

        // If only the commit index has changed, we skip the disk write. After a crash, we can learn
        // that index from the leader again.
        let LogUpdate { snapshot, entries, hard_state } = update;
        let has_disk_write =
            changes_vote || changes_members || snapshot.is_some() || !entries.is_empty();
        let number = ready.number();
        if has_disk_write {
            let write = to_disk_write(number, snapshot.as_ref(), hard_state, entries);
            self.disk_writes.push_back(write);
        }
        PendingReady {
            number,
            has_disk_write,
            blocks_messages,
            held_messages: Vec::new(),
            snapshot,
            completed_membership_change: None,
        }
    }

    fn take_log_update(&mut self, ready: &mut Ready) -> LogUpdate {
        // A `Ready` is one round of output from raft-rs. It contains the new log entries.
        let entries = ready.take_entries();

        // It may also name a snapshot to install, whose data we've received earlier, in chunks.
        let has_snapshot = !ready.snapshot().is_empty();
        let snapshot = has_snapshot.then(|| self.snapshot_receiver.take_received(ready.snapshot()));

        // It contains the hard state ("hs": term, vote and commit index) only if that has changed.
        let hard_state = match ready.hs() {
            Some(changed) => to_hard_state(changed),
            None => self.log().hard_state(),
        };
        LogUpdate { snapshot, entries, hard_state }
    }

    fn update_log_in_memory(&mut self, update: &LogUpdate) {
        let log = self.raw_node.mut_store();
        if let Some(snapshot) = &update.snapshot {
            log.reset_to_snapshot(&snapshot.state);
        }
        log.append(&update.entries);
        log.set_hard_state(update.hard_state);
    }

    /// Takes the outgoing messages from raft-rs, and decides which must wait for the disk.
    fn take_outgoing_messages(
        &self,
        ready: &mut Ready,
        pending: &PendingReady,
    ) -> OutgoingMessages {
        let mut immediate = ready.take_messages();
        let mut after_sync = Vec::new();

        // While a new term, vote or membership is not durable, all messages wait for the disk.
        let must_hold_all = pending.blocks_messages
            || self.pending_readies.iter().any(|earlier| earlier.blocks_messages);
        if must_hold_all {
            after_sync.append(&mut immediate);
        }

        // Some messages, such as append acknowledgements, always wait for the disk. raft-rs calls
        // them "persisted messages".
        after_sync.extend(ready.take_persisted_messages());
        OutgoingMessages { immediate, after_sync }
    }

    fn enqueue_pending_ready(&mut self, pending: PendingReady) {
        match self.pending_readies.back_mut() {
            // Merge neighbors that only hold messages, to keep the queue short on a slow disk.
            Some(last) if !last.has_disk_write && !pending.has_disk_write => {
                last.number = pending.number;
                last.held_messages.extend(pending.held_messages);
            }
            _ => self.pending_readies.push_back(pending),
        }
    }

    /// Finishes the queued work from raft-rs that no longer waits for any disk write.
    fn finish_readies_without_disk_write(&mut self, now: Now) {
        // Without a newly durable write, only the `Ready`s before the oldest disk write can finish.
        let newly_durable_write = None;
        self.finish_durable_readies(newly_durable_write, now);
    }

    /// Does the work that waited for the disk writes up to `last_durable_write`: responds to
    /// clients, installs snapshots and sends messages.
    fn finish_durable_readies(&mut self, last_durable_write: Option<u64>, now: Now) {
        // Each `Ready` (one round of output from raft-rs) is pending until its disk write, if any,
        // is durable. The write has the same number as its `Ready`, and we finish them in order.
        let is_durable = |ready: &mut PendingReady| {
            !ready.has_disk_write || last_durable_write.is_some_and(|last| ready.number <= last)
        };
        let mut last_finished_number = None;
        let mut messages = Vec::new();
        while let Some(ready) = self.pending_readies.pop_front_if(is_durable) {
            last_finished_number = Some(ready.number);
            messages.extend(ready.held_messages);
            if let Some(change) = ready.completed_membership_change {
                self.respond_to_membership_change(change);
            }

            // raft-rs doesn't let us apply data that it doesn't know to be durable. So before we
            // install a snapshot, we report its `Ready` early, instead of after the loop.
            if let Some(snapshot) = ready.snapshot {
                self.raw_node.on_persist_ready(ready.number);
                self.install_snapshot(snapshot);
            }
        }

        // Report all finished `Ready`s to raft-rs at once, since a number covers the lower ones.
        // Then send the messages that have waited for the disk.
        let Some(last_finished_number) = last_finished_number else { return };
        self.raw_node.on_persist_ready(last_finished_number);
        for message in messages {
            self.send_raft_message(message, now);
        }
    }

    /// Delays the response to a membership change until the disk write that records its commit is durable.
    pub(super) fn respond_to_change_when_durable(&mut self, change: CompletedMembershipChange) {
        let newest =
            self.pending_readies.back_mut().expect("a committed change is written to disk");
        newest.completed_membership_change = Some(change);
    }

    fn respond_to_membership_change(&mut self, change: CompletedMembershipChange) {
        let was_waiting = self.writes.remove(change.request);
        if was_waiting {
            self.respond(change.request, Ok(Success::Changed { index: change.index }));
        }
    }

    /// Returns true if a snapshot is being written to disk and will then replace the state machine.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.pending_readies.iter().any(|pending| pending.snapshot.is_some())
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
        if !self.is_in_joint_consensus()
            && let Some(request) = self.membership_change_request.take()
        {
            let change = CompletedMembershipChange { request, index: self.applied_index };
            self.respond_to_membership_change(change);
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
