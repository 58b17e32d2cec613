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

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use protobuf::Message as _;
use raft::Ready;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::disk_write::DiskWrite;
use super::self_check::{check_log_update, is_acknowledgement};
use super::snapshot_receiver::ReceivedSnapshot;
use super::{Node, StateChange};
use crate::core::raft::log::{to_hard_state, to_stored};
use crate::core::raft::message::Body;
use crate::core::raft::request::{RequestId, Success};
use crate::core::raft::{Now, RaftId};
use crate::core::storage::{Batch, HardState};
use crate::core::types::invariant::{Invariant, assert_invariant};
use crate::core::types::limits::{RAFT_UNSYNCED_WRITES_MAX, reaches};

pub(super) const APPEND_HAS_NO_GAP: Invariant = Invariant {
    name: "an append leaves no gap in the log",
    reason: "the follower could never accept it",
};

/// Work that the node postpones until a disk write is durable, such as sending a vote.
///
/// The raft-rs library produces its output in rounds. Each round results in one `DeferredWork`.
#[derive(Debug)]
pub(super) struct DeferredWork {
    /// Sequence number of the `Ready` that this work comes from. Its disk write, if any, has the
    /// same number.
    ready_number: u64,
    /// True if this work came with data to write to disk. Otherwise, the work only waits its turn
    /// behind earlier disk writes.
    has_disk_write: bool,
    /// True if all outgoing messages of the node must wait until this work's disk write is durable.
    ///
    /// This is the case if the write saves a new term, a vote or a membership change.
    blocks_messages: bool,
    /// Messages to send once the data that they depend on is on disk.
    messages_after_sync: Vec<Message>,
    /// Snapshot from the leader. After the snapshot is saved to disk, it replaces the state
    /// machine.
    snapshot: Option<ReceivedSnapshot>,
    /// Membership change to acknowledge to the client once the change is saved to disk.
    completed_membership_change: Option<CompletedMembershipChange>,
}

impl DeferredWork {
    /// Hashes all but the sequence number, and the order and repetition of the messages.
    pub fn hash_content(&self, hasher: &mut impl Hasher) {
        let messages = self.messages_after_sync.iter().map(|message| message.write_to_bytes().ok());
        messages.collect::<BTreeSet<_>>().hash(hasher);
        let snapshot_id = self.snapshot.as_ref().map(|snapshot| snapshot.id);
        let change = self.completed_membership_change.map(|change| (change.request, change.index));
        (self.has_disk_write, self.blocks_messages, snapshot_id, change).hash(hasher);
    }
}

/// New data that the Raft library asks the node to store in its log.
struct LogUpdate {
    /// Snapshot from the leader that replaces the whole log, or None.
    snapshot: Option<ReceivedSnapshot>,
    entries: Vec<Entry>,
    /// Current term, vote and commit index of the node.
    hard_state: HardState,
}

/// Messages that raft-rs wants to send, split into those to send now and those to send after a disk sync.
struct OutgoingMessages {
    immediate: Vec<Message>,
    after_sync: Vec<Message>,
}

/// Membership change that the cluster has completed, and whose client still waits for a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompletedMembershipChange {
    pub request: RequestId,
    /// Log index at which the membership change was completed.
    pub index: u64,
}

impl Node {
    /// Notifies the node that its disk writes are durable, up to and including the write with the
    /// sequence number `number`.
    ///
    /// The caller gets these writes from [`Node::poll_disk_write`].
    pub fn handle_persisted(&mut self, number: u64, now: Now) {
        if self.has_stopped() {
            return;
        }
        self.self_check.record_sync(number);
        self.run_deferred_work(Some(number), now);
        self.process_raft_output(now);
    }

    /// Returns true if raft-rs has new work for the node, and the disk can keep up with it.
    pub(super) fn can_process_ready(&self) -> bool {
        !self.has_stopped() && !self.is_disk_queue_full() && self.raw_node.has_ready()
    }

    pub(super) fn is_waiting_for_disk(&self) -> bool {
        !self.deferred_work.is_empty()
    }

    /// Returns true if the maximum number of disk writes is in progress.
    pub(super) fn is_disk_queue_full(&self) -> bool {
        let disk_writes = self.deferred_work.iter().filter(|work| work.has_disk_write);
        reaches!(disk_writes.count(), RAFT_UNSYNCED_WRITES_MAX)
    }

    /// Processes the next batch of work from raft-rs: persists, sends and applies its content.
    pub(super) fn process_ready(&mut self, now: Now) {
        // A `Ready` holds all that raft-rs wants us to persist, send and apply.
        let mut ready = self.raw_node.ready();
        let confirmed_read_batches = ready.take_read_states();
        let committed_entries = ready.take_committed_entries();

        // Start the disk write, and defer the messages that must wait until it is durable.
        let deferred = self.start_persisting(&mut ready, &committed_entries);
        let messages = self.take_outgoing_messages(&mut ready, deferred.blocks_messages);
        self.defer(DeferredWork { messages_after_sync: messages.after_sync, ..deferred });

        // Let raft-rs advance to its next `Ready` while the disk writes in the background.
        self.raw_node.advance_append_async(ready);

        // Do the work that need not wait for the disk.
        for message in messages.immediate {
            self.send_raft_message(message, now);
        }
        for read_batch in confirmed_read_batches {
            let batch_id = &read_batch.request_ctx;
            self.reads.confirm(batch_id, read_batch.index);
        }
        self.apply_entries(committed_entries);

        self.run_deferred_work_that_needs_no_disk(now);
    }

    /// Stores Raft's new entries, vote and snapshot in memory, and queues a disk write for them.
    fn start_persisting(&mut self, ready: &mut Ready, committed_entries: &[Entry]) -> DeferredWork {
        let update = self.take_log_update(ready);

        // A crash must not erase a vote or a committed membership change that other nodes have
        // heard of. So we send no messages until these are durable.
        let (old, new) = (self.log().hard_state(), update.hard_state);
        check_log_update(old, new, &update.entries);
        let changes_vote = new.term != old.term || new.vote != old.vote;
        let commits_member_change = committed_entries.iter().any(is_membership_change);
        let blocks_messages = changes_vote || commits_member_change;

        // Update the log in memory at once, because raft-rs never reads from the disk.
        self.update_log_in_memory(&update);

        // Skip the disk write if only the commit index has changed. After a crash, we learn that
        // index from the leader again.
        let LogUpdate { snapshot, entries, hard_state } = update;
        let has_disk_write =
            changes_vote || commits_member_change || snapshot.is_some() || !entries.is_empty();

        let ready_number = ready.number();
        if has_disk_write {
            let write = to_disk_write(ready_number, snapshot.as_ref(), hard_state, entries);
            self.self_check.record_write(&write);
            self.disk_writes.push_back(write);
        }

        // Return the work that remains to be done once the write is durable.
        DeferredWork {
            ready_number,
            has_disk_write,
            blocks_messages,
            messages_after_sync: Vec::new(),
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

    /// Takes the outgoing messages from raft-rs, and splits them into those to send now and those
    /// to send after a disk sync.
    ///
    /// A message must wait if it depends on state that a crash could still erase.
    fn take_outgoing_messages(
        &self,
        ready: &mut Ready,
        new_write_blocks_messages: bool,
    ) -> OutgoingMessages {
        let mut immediate = sorted_by_receiver(ready.take_messages());
        let mut after_sync = Vec::new();

        // While a disk write saves a new term, a vote or a membership change, all messages wait.
        let earlier_write_blocks_messages =
            self.deferred_work.iter().any(|work| work.blocks_messages);
        let must_hold_all = new_write_blocks_messages || earlier_write_blocks_messages;
        if must_hold_all {
            after_sync.append(&mut immediate);
        }

        // Some messages, such as append acknowledgements, always wait for the disk. raft-rs calls
        // them "persisted messages".
        after_sync.extend(sorted_by_receiver(ready.take_persisted_messages()));

        // While the disk queue is full, a leader that contradicts itself can replace entries before
        // they are written. They never become durable, so the node must not acknowledge them.
        after_sync.retain(|message| {
            let is_current = is_acknowledgement(message) && message.term == self.term();
            !is_current || message.index <= self.last_log_index()
        });
        OutgoingMessages { immediate, after_sync }
    }

    fn defer(&mut self, work: DeferredWork) {
        match self.deferred_work.back_mut() {
            // Merge neighbors that only hold messages, to keep the queue short on a slow disk.
            Some(last) if !last.has_disk_write && !work.has_disk_write => {
                last.ready_number = work.ready_number;
                last.messages_after_sync.extend(work.messages_after_sync);
            }
            _ => self.deferred_work.push_back(work),
        }
    }

    fn run_deferred_work_that_needs_no_disk(&mut self, now: Now) {
        // Without a newly durable write, only the work ahead of the oldest disk write can run.
        let newly_durable_write = None;
        self.run_deferred_work(newly_durable_write, now);
    }

    /// Runs the work that was waiting for the disk: responds to clients, installs snapshots and
    /// sends messages.
    ///
    /// `last_durable_write` is the sequence number of the newest disk write that has just become
    /// durable, if any.
    fn run_deferred_work(&mut self, last_durable_write: Option<u64>, now: Now) {
        // Run the queued work in order, until we reach work whose disk write isn't durable yet.
        let is_durable = |number| last_durable_write.is_some_and(|last| number <= last);
        let can_run =
            |work: &mut DeferredWork| !work.has_disk_write || is_durable(work.ready_number);
        let mut last_finished_ready = None;
        let mut messages = Vec::new();
        while let Some(work) = self.deferred_work.pop_front_if(can_run) {
            last_finished_ready = Some(work.ready_number);
            messages.extend(work.messages_after_sync);
            if let Some(change) = work.completed_membership_change {
                self.respond_to_membership_change(change);
            }

            // raft-rs must learn that a snapshot is persisted before we install it.
            if let Some(snapshot) = work.snapshot {
                self.raw_node.on_persist_ready(work.ready_number);
                self.install_snapshot(snapshot);
            }
        }

        // Notify raft-rs of what is now persisted, and send the messages that have waited for it.
        let Some(last_finished_ready) = last_finished_ready else { return };
        self.raw_node.on_persist_ready(last_finished_ready);
        for message in messages {
            self.send_raft_message(message, now);
        }
    }

    /// Delays the response to a membership change until this node has recorded on disk that the
    /// change is committed.
    pub(super) fn respond_to_change_when_durable(&mut self, change: CompletedMembershipChange) {
        let newest = self.deferred_work.back_mut().expect("a committed change is written to disk");
        newest.completed_membership_change = Some(change);
    }

    fn respond_to_membership_change(&mut self, change: CompletedMembershipChange) {
        let was_waiting = self.writes.remove(change.request);
        if was_waiting {
            self.respond(change.request, Ok(Success::Changed { index: change.index }));
        }
    }

    /// Returns true if a snapshot is being written to disk and will then replace the state machine.
    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.deferred_work.iter().any(|work| work.snapshot.is_some())
    }

    /// Replaces the state machine and the members with the content of a durable snapshot.
    fn install_snapshot(&mut self, snapshot: ReceivedSnapshot) {
        let ReceivedSnapshot { state, bytes, .. } = snapshot;
        if state.index <= self.applied_index {
            return;
        }
        self.machine = state.machine;
        self.members = state.members;
        self.members_changed_at = state.members_changed_at;
        self.applied_index = state.index;
        self.snapshots.set_newest(state.index, bytes.len() as u64);
        self.raw_node.advance_apply_to(state.index);
        self.state_changes.push_back(StateChange::Installed { index: state.index });
        self.writes.handle_skipped_entries();

        // If the snapshot completes a membership change that a client waits for, respond now.
        let is_change_complete = !self.is_in_joint_consensus();
        if is_change_complete && let Some(request) = self.membership_change_request.take() {
            let change = CompletedMembershipChange { request, index: self.applied_index };
            self.respond_to_membership_change(change);
        }
    }

    pub(super) fn send_raft_message(&mut self, mut message: Message, now: Now) {
        self.self_check.check_message(&message);
        let to = RaftId(message.to);
        let kind = message.get_msg_type();
        if kind == MessageType::MsgSnapshot {
            // The snapshot's data travels in chunks first, and the message follows at the end.
            return self.start_snapshot_transfer(to, message, now);
        }
        if kind == MessageType::MsgReadIndexResp {
            Self::remove_read_tag(&mut message);
        }
        self.flag_lost_long_messages(&mut message);
        if kind == MessageType::MsgAppend
            && let Some(first_entry) = message.entries.first()
        {
            let previous_index = message.index;
            assert_invariant!(
                APPEND_HAS_NO_GAP,
                first_entry.index == previous_index + 1,
                "entry {} follows {previous_index}",
                first_entry.index
            );
            self.fit_window(to, message.entries.iter().map(|entry| entry.data.len()).sum());
        }
        self.transmit(to, Body::Raft(Box::new(message)), now);
    }
}

fn to_disk_write(
    sequence_number: u64,
    received: Option<&ReceivedSnapshot>,
    term_vote_and_commit: HardState,
    entries: Vec<Entry>,
) -> DiskWrite {
    let batch = Batch {
        hard_state: Some(term_vote_and_commit),
        // A received snapshot resets the log on disk, which then continues after the snapshot.
        reset: received.map(|received| (received.state.index, received.state.term)),
        entries: entries.into_iter().map(to_stored).collect(),
    };
    let snapshot = received.map(|received| (received.state.meta(), received.bytes.clone()));
    DiskWrite { number: sequence_number, snapshot, batch }
}

fn is_membership_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

/// Sorts messages by receiver, and keeps the order of those for the same receiver.
///
/// raft-rs visits its peers in the order of a hash that depends on the width of a pointer. Sorting
/// makes a seed of the simulator give the same run on every platform.
fn sorted_by_receiver(mut messages: Vec<Message>) -> Vec<Message> {
    messages.sort_by_key(|message| message.to);
    messages
}
