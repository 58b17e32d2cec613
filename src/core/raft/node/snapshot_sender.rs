//! Sends a snapshot from the leader to a follower whose missing entries are no longer in the log.
//!
//! raft-rs decides which follower needs a snapshot. Its *install message* contains only the
//! [`SnapshotId`]. The leader holds that message back and first sends the data in chunks, a few at
//! a time. The follower acknowledges how many bytes it has, so an interrupted transfer continues
//! where it stopped. An empty chunk asks for such an acknowledgement. It travels behind the other
//! chunks, so they are lost only if its acknowledgement shows no progress.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::SnapshotStatus;
use raft::eraftpb::{ConfState, Message};

use super::Node;
use super::catch_up::CatchUps;
use super::raft_rs::member_ids;
use crate::core::raft::log::SendableSnapshot;
use crate::core::raft::message::{Body, SnapshotId};
use crate::core::raft::{Now, RaftId};
use crate::core::storage::SnapshotMeta;
use crate::core::types::limits::{
    RAFT_CHUNK_BYTES, RAFT_CHUNKS_MAX, RAFT_SNAPSHOT_KEPT_BYTES, crossed, limit,
};

/// The leader aborts a snapshot transfer if the follower is silent for this many election timeouts.
const TRANSFER_ABORT_TIMEOUTS: u64 = 5;

/// Size of a snapshot that a slow follower decodes or saves in a second, in bytes.
const INSTALLED_BYTES_PER_SECOND: u64 = 16 << 20;

/// Snapshot transfers from this node to its followers.
#[derive(Debug, Default)]
pub(super) struct SnapshotSender {
    /// Newest snapshot, kept in memory so that the leader can send it to followers. A large
    /// snapshot is dropped once no follower is receiving it.
    cached: Option<EncodedSnapshot>,
    /// Monotonic time at which that snapshot was saved, in milliseconds.
    cached_ms: u64,
    /// Snapshot transfers in progress, by the id of the receiving follower.
    transfers: BTreeMap<RaftId, Transfer>,
}

#[derive(Clone, Debug)]
struct EncodedSnapshot {
    id: SnapshotId,
    bytes: Bytes,
}

/// Transfer of a snapshot from the leader to one follower.
#[derive(Debug)]
struct Transfer {
    snapshot: EncodedSnapshot,
    /// Raft message that makes the follower install the snapshot. It is sent after the last chunk.
    install_message: Message,
    /// Number of bytes of the snapshot that the follower has acknowledged.
    acked_bytes: u64,
    /// Number of bytes of the snapshot that were sent.
    sent_bytes: u64,
    /// Monotonic time of the follower's last acknowledgement, in milliseconds.
    last_ack_ms: u64,
    /// Monotonic time of the last sent chunk or the last progress, in milliseconds.
    last_sent_ms: u64,
    /// True if the leader has sent an empty chunk because the transfer seems stalled.
    suspects_loss: bool,
}

impl SnapshotSender {
    pub fn postpone_retry(&mut self, follower: RaftId, now: Now) {
        if let Some(transfer) = self.transfers.get_mut(&follower) {
            (transfer.last_ack_ms, transfer.last_sent_ms) = (now.monotonic_ms, now.monotonic_ms);
        }
    }

    pub fn transfer_count(&self) -> usize {
        self.transfers.len()
    }

    /// Returns the size of the cached snapshot in bytes, or 0.
    pub fn cached_bytes(&self) -> u64 {
        self.cached.as_ref().map_or(0, |cached| cached.id.bytes)
    }

    /// Returns the cached snapshot that a message instructs a follower to install. Returns None if
    /// that snapshot is no longer cached.
    fn cached_snapshot_for(&self, install_message: &Message) -> Option<EncodedSnapshot> {
        let id = SnapshotId::from_raft_snapshot(install_message.get_snapshot())?;
        self.cached.as_ref().filter(|cached| cached.id == id).cloned()
    }
}

impl Transfer {
    /// Returns an empty chunk, which asks the follower how many bytes of the snapshot it has.
    fn progress_query(&self) -> Body {
        Body::Chunk { snapshot: self.snapshot.id, offset: self.acked_bytes, bytes: Bytes::new() }
    }

    /// Returns the next chunks of the snapshot to send to the follower, and records them as sent.
    fn next_chunks(&mut self, chunk_size: u64, now: Now) -> Vec<Body> {
        // Limit the number of unacknowledged chunks.
        let snapshot_size = self.snapshot.id.bytes;
        let window_end = snapshot_size.min(self.acked_bytes + limit!(RAFT_CHUNKS_MAX) * chunk_size);
        crossed!(RAFT_CHUNKS_MAX, window_end < snapshot_size);
        crossed!(RAFT_CHUNK_BYTES, snapshot_size > chunk_size);

        let mut chunks = Vec::new();
        while self.sent_bytes < window_end {
            let start = self.sent_bytes;
            let end = snapshot_size.min(start + chunk_size);
            let bytes = self.snapshot.bytes.slice(start as usize..end as usize);
            chunks.push(Body::Chunk { snapshot: self.snapshot.id, offset: start, bytes });
            self.sent_bytes = end;
            self.last_sent_ms = now.monotonic_ms;
        }
        chunks
    }
}

impl Node {
    /// Keeps a new snapshot in memory, so that the leader can send it to followers that lag.
    pub(super) fn cache_snapshot_for_followers(
        &mut self,
        meta: SnapshotMeta,
        snapshot_configuration: ConfState,
        bytes: Bytes,
        now: Now,
    ) {
        let id = SnapshotId::new(meta.index, meta.term, &bytes);
        self.snapshot_sender.cached = Some(EncodedSnapshot { id, bytes });
        self.snapshot_sender.cached_ms = now.monotonic_ms;

        // A follower rejects a snapshot that doesn't list it as a member. Any member may need this
        // snapshot, so it's sendable only if it lists all of them.
        let current_members = member_ids(self.configuration());
        let members_in_snapshot = member_ids(&snapshot_configuration);

        // raft-rs looks for the snapshot to send in its store, which is our log.
        let log = self.raw_node.mut_store();
        if current_members.is_subset(&members_in_snapshot) {
            log.set_sendable_snapshot(SendableSnapshot {
                id,
                configuration: snapshot_configuration,
            });
        } else {
            log.clear_sendable_snapshot();
        }
    }

    /// Starts to send a snapshot to a follower, in chunks.
    ///
    /// `install_message` instructs the follower to install the snapshot, and is sent after the last
    /// chunk.
    pub(super) fn start_snapshot_transfer(
        &mut self,
        follower: RaftId,
        install_message: Message,
        now: Now,
    ) {
        // The message may have waited for the disk while the leader stepped down. Nothing would end
        // the follower's attempt to catch up then, and the node would keep entries for it.
        if !self.is_leader() || install_message.term != self.term() {
            return;
        }

        // raft-rs wants to send a message that makes the follower install a snapshot. The message
        // contains only the snapshot's id, so we look up the data in our cache. If we've dropped or
        // replaced it in the meantime, we report a failure, and raft-rs tries again later.
        let Some(snapshot) = self.snapshot_sender.cached_snapshot_for(&install_message) else {
            self.raw_node.report_snapshot(follower.0, SnapshotStatus::Failure);
            return;
        };

        self.catch_ups.begin(follower, snapshot.id, now);

        // Hold the message back until we've transferred all of the data, in chunks.
        let transfer = Transfer {
            snapshot,
            install_message,
            acked_bytes: 0,
            sent_bytes: 0,
            last_ack_ms: now.monotonic_ms,
            last_sent_ms: now.monotonic_ms,
            suspects_loss: false,
        };

        // First ask the follower how much of the snapshot it already has.
        self.transmit(follower, transfer.progress_query(), now);
        self.snapshot_sender.transfers.insert(follower, transfer);
    }

    /// Handles a follower's acknowledgement of snapshot data: sends the next chunks, or finishes
    /// the transfer.
    pub(super) fn process_chunk_ack(
        &mut self,
        follower: RaftId,
        id: SnapshotId,
        acked_bytes: u64,
        now: Now,
    ) {
        let Some(transfer) = self.snapshot_sender.transfers.get_mut(&follower) else { return };
        let snapshot_size = transfer.snapshot.bytes.len() as u64;
        if transfer.snapshot.id != id || acked_bytes > snapshot_size {
            return;
        }
        transfer.last_ack_ms = now.monotonic_ms;
        let suspects_loss = std::mem::take(&mut transfer.suspects_loss);
        if acked_bytes > transfer.acked_bytes {
            transfer.last_sent_ms = now.monotonic_ms;
            self.giving_way.record_progress(follower);
        } else if suspects_loss {
            transfer.sent_bytes = acked_bytes;
        }
        transfer.acked_bytes = acked_bytes;
        // Skip any bytes that the follower already has from an earlier attempt.
        transfer.sent_bytes = transfer.sent_bytes.max(acked_bytes);

        if acked_bytes == snapshot_size {
            return self.finish_snapshot_transfer(follower, now);
        }
        for chunk in transfer.next_chunks(self.options.chunk_bytes as u64, now) {
            self.transmit(follower, chunk, now);
        }
    }

    fn finish_snapshot_transfer(&mut self, follower: RaftId, now: Now) {
        if let Some(transfer) = self.snapshot_sender.transfers.remove(&follower) {
            self.transmit(follower, Body::Raft(Box::new(transfer.install_message)), now);
        }
        self.raw_node.report_snapshot(follower.0, SnapshotStatus::Finish);
        self.free_cached_snapshot_if_large_and_unused();
    }

    /// Returns the time for which a follower may be silent while it installs a snapshot, in milliseconds.
    pub(super) fn installation_timeout_ms(&self, snapshot: SnapshotId) -> u64 {
        let work_ms = snapshot.bytes / INSTALLED_BYTES_PER_SECOND * 1_000;
        limit!(TRANSFER_ABORT_TIMEOUTS) * self.options.election_ms() + work_ms
    }

    /// Resumes stalled snapshot transfers, and aborts those whose follower no longer responds.
    pub(super) fn retry_snapshot_transfers(&mut self, now: Now) {
        // The election timeout is our measure of how long a healthy node may take to respond.
        let abort_after_ms = limit!(TRANSFER_ABORT_TIMEOUTS) * self.options.election_ms();
        let resume_after_ms = self.options.election_ms() / 2;
        let followers: Vec<_> = self.snapshot_sender.transfers.keys().copied().collect();
        for follower in followers {
            let installation_ms =
                self.installation_timeout_ms(self.snapshot_sender.transfers[&follower].snapshot.id);
            let Some(transfer) = self.snapshot_sender.transfers.get_mut(&follower) else {
                continue;
            };
            // The follower decodes the snapshot before it acknowledges the last chunk.
            let is_sent = transfer.sent_bytes == transfer.snapshot.id.bytes;
            let timeout_ms = if is_sent { installation_ms } else { abort_after_ms };
            if crossed!(
                TRANSFER_ABORT_TIMEOUTS,
                now.monotonic_ms - transfer.last_ack_ms >= timeout_ms
            ) {
                let acked = transfer.acked_bytes;
                let size = transfer.snapshot.id.bytes;
                let why = format!("its snapshot has stalled after {acked} of {size} bytes");
                self.catch_ups.give_up(follower, why);
                self.snapshot_sender.transfers.remove(&follower);
                self.raw_node.report_snapshot(follower.0, SnapshotStatus::Failure);
                self.free_cached_snapshot_if_large_and_unused();
            } else if now.monotonic_ms - transfer.last_sent_ms >= resume_after_ms {
                transfer.suspects_loss = true;
                transfer.last_sent_ms = now.monotonic_ms;
                let query = transfer.progress_query();
                self.transmit(follower, query, now);
            }
        }

        // The follower that asked for the snapshot may have gone before its transfer began.
        if now.monotonic_ms - self.snapshot_sender.cached_ms >= abort_after_ms {
            self.free_cached_snapshot_if_large_and_unused();
        }
    }

    pub(super) fn stop_snapshot_transfers(&mut self) {
        self.snapshot_sender.transfers.clear();
        self.catch_ups = CatchUps::default();
        self.free_cached_snapshot_if_large_and_unused();
    }

    fn free_cached_snapshot_if_large_and_unused(&mut self) {
        let Some(cached) = &self.snapshot_sender.cached else { return };
        let is_large = cached.id.bytes > self.options.snapshot_kept_bytes;
        if crossed!(RAFT_SNAPSHOT_KEPT_BYTES, is_large) && self.snapshot_sender.transfers.is_empty()
        {
            self.drop_cached_snapshot();
        }
    }

    pub(super) fn drop_cached_snapshot(&mut self) {
        self.snapshot_sender.cached = None;
        self.raw_node.mut_store().clear_sendable_snapshot();
    }
}
