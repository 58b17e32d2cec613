//! Takes snapshots, sends them in chunks and assembles received ones.
//!
//! The snapshot message of raft-rs contains only the snapshot's name (index, term, length, digest).
//! The leader sends the data in chunks before it sends that message. It keeps a few chunks in
//! flight. The receiver accepts chunks in order and reports how much it has, so an interrupted
//! transfer continues where it stopped. The receiver passes the message to raft-rs only after it
//! has received all data, verified the digest and decoded the snapshot.
//!
//! Invariants:
//! 1. A node takes at most one snapshot at a time.
//! 2. A node receives at most one snapshot at a time.
//! 3. A node uses a received snapshot only after it has verified all of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::SnapshotStatus;
use raft::eraftpb::{ConfState, Message, Snapshot};

use super::{Node, member_ids};
use crate::codec::Reader;
use crate::limits::RAFT_CHUNKS_MAX;
use crate::raft::message::{Body, SnapshotId};
use crate::raft::state::State;
use crate::raft::{Now, RaftId};
use crate::storage::SnapshotMeta;

/// Copy of a node's state that the driver saves as a snapshot. The copy is cheap.
#[derive(Clone, Debug)]
pub struct SnapshotJob {
    state: State,
    /// True if another member needs the snapshot.
    is_needed: bool,
    /// Size in bytes up to which the node keeps a snapshot in memory that no member needs yet.
    kept_bytes: u64,
}

impl SnapshotJob {
    /// Returns the index and term that the snapshot covers.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.state.meta()
    }

    /// Encodes the whole snapshot. Takes time proportional to the size of the state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.state.encode()
    }

    /// Returns the size of the encoded snapshot in bytes. Fast for a state of any size.
    #[must_use]
    pub fn measure(&self) -> u64 {
        self.state.measure()
    }

    /// Encodes the snapshot in parts, on demand. Only one part is in memory at a time.
    pub fn parts(&self) -> impl Iterator<Item = Bytes> {
        self.state.parts()
    }

    /// Returns true if [`SavedSnapshot::bytes`] must contain the snapshot of this length.
    ///
    /// The node needs the bytes if it will send the snapshot, and keeps them if the snapshot is
    /// small.
    #[must_use]
    pub const fn is_wanted(&self, length: u64) -> bool {
        self.is_needed || length <= self.kept_bytes
    }
}

/// Snapshot that the driver has saved.
#[derive(Clone, Debug)]
pub struct SavedSnapshot {
    /// Index and term that the snapshot covers.
    pub meta: SnapshotMeta,
    /// Size of the snapshot in bytes.
    pub length: u64,
    /// Encoded snapshot, if [`SnapshotJob::is_wanted`] returns true.
    pub bytes: Option<Bytes>,
}

/// Snapshot of another member that was received completely and verified.
#[derive(Debug)]
pub(super) struct ReceivedSnapshot {
    pub name: SnapshotId,
    pub bytes: Bytes,
    pub state: State,
}

/// Snapshots that a node is taking, sending or receiving.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Last log index of this node's newest snapshot.
    newest_index: u64,
    /// Size of this node's newest snapshot in bytes.
    newest_bytes: u64,
    /// Next snapshot for the driver to save.
    job: Option<SnapshotJob>,
    /// Configuration in the snapshot that the driver is saving, or None if it saves none.
    unsaved_conf: Option<ConfState>,
    /// Encoded snapshot that this node can send. Kept in memory while it is small or needed.
    sendable: Option<(SnapshotId, Bytes)>,
    /// Snapshots that this node sends as leader, by receiver.
    transfers: BTreeMap<RaftId, SnapshotTransfer>,
    /// Snapshot of which only the first part has arrived.
    partial: Option<PartialSnapshot>,
    /// Snapshot that has arrived completely, and waits for the Raft message that installs it.
    received: Option<ReceivedSnapshot>,
}

/// Transfer of a snapshot from the leader to another member.
#[derive(Debug)]
struct SnapshotTransfer {
    name: SnapshotId,
    bytes: Bytes,
    /// Raft message that makes the receiver install the snapshot. It is sent after the whole
    /// snapshot has arrived.
    message: Message,
    /// Number of bytes of the snapshot that have arrived, as reported by the receiver.
    received_bytes: u64,
    /// Number of bytes of the snapshot that were sent.
    sent_bytes: u64,
    /// Monotonic time of the receiver's last response, in milliseconds.
    last_response_ms: u64,
    /// Monotonic time of the last sent chunk, in milliseconds.
    last_sent_ms: u64,
}

/// Beginning of a snapshot whose other chunks have not arrived yet.
#[derive(Debug)]
struct PartialSnapshot {
    name: SnapshotId,
    bytes: Vec<u8>,
}

impl Snapshots {
    /// Returns the state of a node's snapshots when the node starts.
    ///
    /// `newest_index` is the last log index of the snapshot from which the node was restored, and
    /// `newest_bytes` is its size. Both are 0 if there is none.
    pub fn new(newest_index: u64, newest_bytes: u64) -> Self {
        Self { newest_index, newest_bytes, ..Self::default() }
    }

    /// Removes and returns the received snapshot, because the node now installs it.
    pub fn take_received(&mut self, snapshot: &Snapshot) -> ReceivedSnapshot {
        let received = self.received.take().expect("raft-rs accepts only received snapshots");
        assert_eq!(decode_name(&snapshot.data), Some(received.name), "it is the newest one");
        received
    }

    /// Records that a received snapshot has replaced the state machine.
    pub fn record_installed(&mut self, index: u64, length: u64) {
        self.newest_index = index;
        self.newest_bytes = length;
    }
}

impl Node {
    /// Returns the state to save as a snapshot, or None if no snapshot is due.
    pub fn poll_snapshot(&mut self) -> Option<SnapshotJob> {
        self.snapshots.job.take()
    }

    /// Reports that a snapshot from [`Node::poll_snapshot`] is durable.
    ///
    /// Returns the index up to which the log on disk may be compacted, or None if a newer snapshot
    /// was installed in the meantime.
    pub fn handle_snapshot_saved(&mut self, saved: SavedSnapshot, now: Now) -> Option<u64> {
        // While the driver saved this snapshot, the node may have installed a newer one.
        let SavedSnapshot { meta, length, bytes } = saved;
        let conf = self.snapshots.unsaved_conf.take()?;
        if self.has_stopped() || meta.index < self.snapshots.newest_index {
            return None;
        }
        self.snapshots.newest_index = meta.index;
        self.snapshots.newest_bytes = length;

        // The snapshot replaces the log up to its index. The log in memory keeps some of these
        // entries for members that are slightly behind: half as many as there are between two
        // snapshots, in at most a quarter of the memory for the log.
        let log = self.raw_node.mut_store();
        let entries_max = self.options.snapshot_threshold / 2;
        let first_kept = log.first_kept(meta.index, entries_max, self.options.log_bytes_max / 4);
        log.compact(first_kept - 1);

        self.set_sendable_snapshot(meta, conf, bytes);
        self.process_effects(now);

        // The driver can remove the log on disk up to this index.
        Some(meta.index)
    }

    /// Sets the snapshot that this node sends to members that are far behind. `conf` contains the
    /// members of the cluster at the time of the snapshot.
    fn set_sendable_snapshot(&mut self, meta: SnapshotMeta, conf: ConfState, bytes: Option<Bytes>) {
        // The driver returns the bytes only if this node may have to send the snapshot.
        self.snapshots.sendable = bytes.map(|bytes| {
            let name = SnapshotId::of(meta.index, meta.term, &bytes);
            (name, bytes)
        });

        // raft-rs decides which member needs a snapshot. It knows only the name of the snapshot,
        // and this node sends the data. A member that was added after the snapshot would reject it.
        // If there is such a member, raft-rs gets None, and requests a newer snapshot when needed.
        let log = self.raw_node.mut_store();
        let includes_all_members = member_ids(log.conf()).is_subset(&member_ids(&conf));
        let snapshot_for_all = match &self.snapshots.sendable {
            Some((name, _)) if includes_all_members => Some((*name, conf)),
            _ => None,
        };
        log.set_sendable_snapshot(snapshot_for_all);
    }

    /// Requests a snapshot if enough entries were applied since the last one, or if a follower
    /// needs one.
    pub(super) fn request_snapshot_if_due(&mut self) {
        // Only one snapshot is saved at a time.
        let is_saving_snapshot = self.snapshots.unsaved_conf.is_some();
        if self.has_stopped() || is_saving_snapshot {
            return;
        }

        // A follower that needs entries from before the start of the log gets a snapshot instead.
        let log = self.raw_node.store();
        let is_needed_by_follower = log.needs_snapshot();
        if !is_needed_by_follower && !self.is_snapshot_due() {
            return;
        }

        let Some(term) = log.term_at(self.applied) else { return };
        let conf = log.conf().clone();
        self.snapshots.unsaved_conf = Some(conf.clone());
        self.snapshots.job = Some(SnapshotJob {
            is_needed: is_needed_by_follower,
            kept_bytes: self.options.snapshot_kept_bytes,
            state: State {
                cluster: self.cluster,
                index: self.applied,
                term,
                conf,
                members: self.members.clone(),
                members_changed_at: self.members_changed_at,
                machine: self.machine.clone(),
            },
        });
    }

    /// Returns true if a new snapshot is worth its cost, or if the log in memory is too large.
    fn is_snapshot_due(&self) -> bool {
        let new_entries = self.applied - self.snapshots.newest_index;
        let log_bytes = self.raw_node.store().bytes() as u64;

        // All members apply the same entries. So that they do not write their snapshots at the same
        // time, their ids divide them into groups, whose limits are up to a quarter lower.
        let group = self.id.0 % SNAPSHOT_GROUPS;
        let own_limit = |limit: u64| limit - limit / 4 * group / SNAPSHOT_GROUPS;

        // The cost of a snapshot grows with the size of the state. The new entries must therefore
        // be at least half as large as the last snapshot.
        let is_worth_its_cost = log_bytes >= own_limit(self.snapshots.newest_bytes / 2);
        if new_entries >= self.options.snapshot_threshold && is_worth_its_cost {
            return true;
        }
        new_entries > 0 && log_bytes > own_limit(self.options.log_bytes_max as u64)
    }

    /// Starts to send a snapshot to a member. `message` is the Raft message that makes the member
    /// install the snapshot. It is sent last, after the whole snapshot has arrived.
    pub(super) fn start_snapshot_transfer(&mut self, to: RaftId, message: Message, now: Now) {
        // The message contains only the name of the snapshot. If this node no longer has that
        // snapshot in memory, raft-rs has to try again.
        let requested_name = decode_name(&message.get_snapshot().data);
        let (name, bytes) = match &self.snapshots.sendable {
            Some((name, bytes)) if requested_name == Some(*name) => (*name, bytes.clone()),
            _ => return self.raw_node.report_snapshot(to.0, SnapshotStatus::Failure),
        };
        let transfer = SnapshotTransfer {
            name,
            bytes,
            message,
            received_bytes: 0,
            sent_bytes: 0,
            last_response_ms: now.monotonic_ms,
            last_sent_ms: now.monotonic_ms,
        };
        self.snapshots.transfers.insert(to, transfer);

        // An empty chunk asks how much of the snapshot the receiver already has.
        let empty_chunk = Body::Chunk { snapshot: name, offset: 0, bytes: Bytes::new() };
        self.transmit(to, empty_chunk, now);
    }

    /// Handles the report of a member how much of a snapshot it has received.
    ///
    /// Sends the next chunks. If the member has the whole snapshot, sends the Raft message that
    /// makes it install the snapshot.
    pub(super) fn process_chunk_received(
        &mut self,
        from: RaftId,
        name: SnapshotId,
        received_bytes: u64,
        now: Now,
    ) {
        let Some(transfer) = self.snapshots.transfers.get_mut(&from) else { return };
        if transfer.name != name || received_bytes > name.bytes {
            return;
        }
        transfer.last_response_ms = now.monotonic_ms;
        transfer.received_bytes = received_bytes;
        transfer.sent_bytes = transfer.sent_bytes.max(received_bytes);
        if received_bytes < name.bytes {
            return self.send_chunks(from, now);
        }

        // The receiver has all data. The message of raft-rs now makes it install the snapshot.
        if let Some(transfer) = self.snapshots.transfers.remove(&from) {
            self.transmit(from, Body::Raft(Box::new(transfer.message)), now);
        }
        self.raw_node.report_snapshot(from.0, SnapshotStatus::Finish);
        self.release_large_snapshot();
    }

    /// Sends the next chunks of a snapshot to a member.
    fn send_chunks(&mut self, to: RaftId, now: Now) {
        let Some(transfer) = self.snapshots.transfers.get_mut(&to) else { return };

        // Only a few chunks are on their way at a time. The next ones follow when the receiver
        // reports what has arrived.
        let total_bytes = transfer.name.bytes;
        let chunk_bytes = self.options.chunk_bytes as u64;
        let window_end = total_bytes.min(transfer.received_bytes + RAFT_CHUNKS_MAX * chunk_bytes);
        let mut chunks = Vec::new();
        while transfer.sent_bytes < window_end {
            let start = transfer.sent_bytes;
            let end = total_bytes.min(start + chunk_bytes);
            let bytes = transfer.bytes.slice(start as usize..end as usize);
            chunks.push(Body::Chunk { snapshot: transfer.name, offset: start, bytes });
            transfer.sent_bytes = end;
            transfer.last_sent_ms = now.monotonic_ms;
        }

        for chunk in chunks {
            self.transmit(to, chunk, now);
        }
    }

    /// Continues to send snapshots after messages were lost. Stops sending to members that have not
    /// responded for too long.
    pub(super) fn retry_snapshots(&mut self, now: Now) {
        let election_ms = self.options.election_ms();
        let receivers: Vec<_> = self.snapshots.transfers.keys().copied().collect();
        for receiver in receivers {
            let Some(transfer) = self.snapshots.transfers.get_mut(&receiver) else { continue };
            let since_response_ms = now.monotonic_ms - transfer.last_response_ms;
            let since_sent_ms = now.monotonic_ms - transfer.last_sent_ms;
            if since_response_ms >= SILENT_ELECTIONS_MAX * election_ms {
                self.snapshots.transfers.remove(&receiver);
                self.raw_node.report_snapshot(receiver.0, SnapshotStatus::Failure);
                // The snapshot stays in memory only while another member needs it.
                self.release_large_snapshot();
            } else if since_sent_ms >= election_ms / 2 {
                // An empty chunk asks how much has arrived. The transfer continues from there.
                transfer.sent_bytes = transfer.received_bytes;
                transfer.last_sent_ms = now.monotonic_ms;
                let (snapshot, offset) = (transfer.name, transfer.received_bytes);
                let empty_chunk = Body::Chunk { snapshot, offset, bytes: Bytes::new() };
                self.transmit(receiver, empty_chunk, now);
            }
        }
    }

    /// Stops all snapshot transfers, because this node is no longer the leader.
    pub(super) fn stop_snapshot_transfers(&mut self) {
        self.snapshots.transfers.clear();
        self.release_large_snapshot();
    }

    /// Removes a large snapshot from memory if no member is receiving it.
    fn release_large_snapshot(&mut self) {
        let Some((name, _)) = &self.snapshots.sendable else { return };
        let is_large = name.bytes > self.options.snapshot_kept_bytes;
        if is_large && self.snapshots.transfers.is_empty() {
            self.snapshots.sendable = None;
            self.raw_node.mut_store().set_sendable_snapshot(None);
        }
    }

    /// Processes a chunk of a snapshot, and reports to the leader how much has arrived.
    pub(super) fn process_chunk(
        &mut self,
        from: RaftId,
        name: SnapshotId,
        offset: u64,
        bytes: &[u8],
        now: Now,
    ) {
        let received_bytes = self.receive_chunk(name, offset, bytes);
        let report = Body::ChunkReceived { snapshot: name, offset: received_bytes };
        self.transmit(from, report, now);
    }

    /// Adds a chunk to the snapshot that is being received. Returns how many bytes of that snapshot
    /// this node has.
    fn receive_chunk(&mut self, name: SnapshotId, offset: u64, bytes: &[u8]) -> u64 {
        // The leader learns how many bytes this node has, and continues from there. If this node
        // already has the snapshot or later entries, it reports the full length, and so gets no
        // more data.
        let received = self.snapshots.received.as_ref();
        let has_snapshot = received.is_some_and(|received| received.name == name);
        if has_snapshot || name.index <= self.commit() {
            return name.bytes;
        }

        // Chunks must arrive in order. A chunk of another snapshot replaces the unfinished one.
        let mut partial = match self.snapshots.partial.take() {
            Some(partial) if partial.name == name => partial,
            _ => PartialSnapshot { name, bytes: Vec::new() },
        };
        let is_next = offset == partial.bytes.len() as u64;
        if is_next && offset + bytes.len() as u64 <= name.bytes {
            partial.bytes.extend_from_slice(bytes);
        }
        let received_bytes = partial.bytes.len() as u64;
        if received_bytes < name.bytes {
            self.snapshots.partial = Some(partial);
            return received_bytes;
        }

        // If the data is damaged, the node reports 0, and the leader sends all of it again.
        self.snapshots.received = self.verify_snapshot(name, partial.bytes.into());
        if self.snapshots.received.is_some() { name.bytes } else { 0 }
    }

    /// Decodes a received snapshot. Returns None if the digest, cluster, index or term is wrong.
    fn verify_snapshot(&self, name: SnapshotId, bytes: Bytes) -> Option<ReceivedSnapshot> {
        let is_intact = SnapshotId::of(name.index, name.term, &bytes) == name;
        if !is_intact {
            return None;
        }
        let state = State::decode(bytes.clone()).ok()?;
        let has_named_position = (state.index, state.term) == (name.index, name.term);
        let is_valid = has_named_position && state.cluster == self.cluster;
        is_valid.then_some(ReceivedSnapshot { name, bytes, state })
    }

    /// Returns true if this node can process a Raft message that makes it install a snapshot.
    pub(super) fn can_install_snapshot(&self, message: &Message) -> bool {
        // raft-rs ignores a snapshot that contains nothing new.
        let snapshot = message.get_snapshot();
        if snapshot.get_metadata().index <= self.commit() {
            return true;
        }

        // All data must have arrived before the message, and the disk must be ready for it.
        let name = decode_name(&snapshot.data);
        let received = self.snapshots.received.as_ref();
        let has_data = received.is_some_and(|received| Some(received.name) == name);
        has_data && !self.is_disk_queue_full()
    }
}

/// Decodes the name of a snapshot from a Raft message, which contains it instead of the data.
fn decode_name(data: &[u8]) -> Option<SnapshotId> {
    SnapshotId::read(&mut Reader::new(Bytes::copy_from_slice(data))).ok()
}

/// Number of groups into which the members are divided, so that they take snapshots at different
/// times.
const SNAPSHOT_GROUPS: u64 = 4;
/// Number of election timeouts after which the leader stops sending a snapshot to a member that
/// does not respond.
const SILENT_ELECTIONS_MAX: u64 = 5;
