//! Assembles a snapshot from the chunks that the leader sends.
//!
//! The follower accepts chunks in order and acknowledges how many bytes it has. After the last
//! chunk, the leader sends the Raft message that installs the snapshot.
//!
//! Invariants:
//! 1. A node receives at most one snapshot at a time.
//! 2. A node uses a snapshot only after it has received all of it, verified the digest and decoded
//!    it.

use bytes::Bytes;
use raft::eraftpb::{Message, Snapshot};

use super::Node;
use crate::core::raft::message::{Body, SnapshotId};
use crate::core::raft::state::SnapshotState;
use crate::core::raft::{Now, RaftId};

/// Collects the chunks of a snapshot that the leader sends to this node.
#[derive(Debug, Default)]
pub(super) struct SnapshotReceiver {
    partial: Option<PartialSnapshot>,
    /// Snapshot whose chunks have all arrived. The node installs it only when the leader instructs
    /// it to, in a separate message.
    complete: Option<ReceivedSnapshot>,
}

/// Beginning of a snapshot whose other chunks have not arrived yet.
#[derive(Debug)]
struct PartialSnapshot {
    id: SnapshotId,
    bytes: Vec<u8>,
}

/// Snapshot from the leader that was received completely and verified.
#[derive(Debug)]
pub(super) struct ReceivedSnapshot {
    pub id: SnapshotId,
    pub bytes: Bytes,
    pub state: SnapshotState,
}

impl SnapshotReceiver {
    /// Removes and returns the fully received snapshot, so that the node can install it.
    ///
    /// `accepted` is the Raft library's placeholder for the same snapshot, which contains no data.
    pub fn take_received(&mut self, accepted: &Snapshot) -> ReceivedSnapshot {
        let received = self.complete.take().expect("raft-rs accepts only received snapshots");
        let accepted_id = SnapshotId::from_raft_snapshot(accepted);
        assert_eq!(accepted_id, Some(received.id), "raft-rs accepts the last received snapshot");
        received
    }

    /// Returns the size of the snapshots that have arrived in part or in full, in bytes.
    pub fn bytes(&self) -> usize {
        let partial = self.partial.as_ref().map_or(0, |snapshot| snapshot.bytes.len());
        partial + self.complete.as_ref().map_or(0, |snapshot| snapshot.bytes.len())
    }

    fn has_all_chunks(&self, id: SnapshotId) -> bool {
        self.complete.as_ref().is_some_and(|snapshot| snapshot.id == id)
    }
}

impl Node {
    /// Stores a chunk of a snapshot, and acknowledges to the leader how many bytes have arrived.
    pub(super) fn process_snapshot_chunk(
        &mut self,
        leader: RaftId,
        id: SnapshotId,
        offset: u64,
        chunk: &[u8],
        now: Now,
    ) {
        // Each chunk comes with an id that gives the snapshot's size and last log index. We don't
        // need the chunk if we already have the whole snapshot, or have committed up to that index.
        let commit_index = self.commit();
        let is_unneeded = self.snapshot_receiver.has_all_chunks(id) || id.index <= commit_index;

        // If we don't need the chunk, acknowledge the whole snapshot, which ends the transfer.
        let acked_bytes = if is_unneeded { id.bytes } else { self.store_chunk(id, offset, chunk) };
        self.transmit(leader, Body::ChunkReceived { snapshot: id, offset: acked_bytes }, now);
    }

    /// Frees a snapshot whose entries this node has got in another way, as from a new leader's log.
    pub(super) fn drop_overtaken_snapshot(&mut self) {
        // raft-rs counts a snapshot as committed as soon as it accepts it, before the node takes the data.
        if self.raw_node.snap().is_some() {
            return;
        }
        let commit_index = self.commit();
        self.snapshot_receiver.partial.take_if(|snapshot| snapshot.id.index <= commit_index);
        self.snapshot_receiver.complete.take_if(|snapshot| snapshot.id.index <= commit_index);
    }

    /// Adds a chunk to the snapshot that is being received. Returns the number of bytes received so
    /// far.
    fn store_chunk(&mut self, id: SnapshotId, offset: u64, chunk: &[u8]) -> u64 {
        // A chunk of another snapshot discards the unfinished snapshot.
        let mut partial = match self.snapshot_receiver.partial.take() {
            Some(partial) if partial.id == id => partial,
            _ => PartialSnapshot { id, bytes: Vec::new() },
        };

        // Ignore chunks that are out of order or exceed the snapshot.
        let is_in_order = offset == partial.bytes.len() as u64;
        if is_in_order && offset + chunk.len() as u64 <= id.bytes {
            // A vector that doubles could take twice the memory of the snapshot.
            let missing = usize::try_from(id.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
            if partial.bytes.spare_capacity_mut().len() < chunk.len() {
                partial.bytes.reserve_exact(missing.min(partial.bytes.len()).max(chunk.len()));
            }
            partial.bytes.extend_from_slice(chunk);
        }
        let received_bytes = partial.bytes.len() as u64;
        if received_bytes < id.bytes {
            self.snapshot_receiver.partial = Some(partial);
            return received_bytes;
        }

        // The snapshot is complete. If it is damaged, report 0 bytes to restart the transfer.
        self.snapshot_receiver.complete = self.verify_snapshot(id, partial.bytes.into());
        if self.snapshot_receiver.complete.is_some() { received_bytes } else { 0 }
    }

    /// Decodes a received snapshot. Returns None if the digest, cluster, index or term is wrong.
    fn verify_snapshot(&self, id: SnapshotId, bytes: Bytes) -> Option<ReceivedSnapshot> {
        // The id contains the size and a digest of the bytes.
        let is_intact = SnapshotId::new(id.index, id.term, &bytes) == id;
        if !is_intact {
            return None;
        }
        let state = SnapshotState::decode(bytes.clone()).ok()?;
        if state.index != id.index || state.term != id.term || state.cluster != self.cluster {
            return None;
        }
        Some(ReceivedSnapshot { id, bytes, state })
    }

    /// Returns true if this node is ready for the leader's instruction to install a snapshot.
    ///
    /// The node is ready if it does not need the snapshot, or if it has all the data and can save
    /// it.
    pub(super) fn can_accept_snapshot_message(&self, message: &Message) -> bool {
        // If we've already committed everything in the snapshot, we can always accept the message.
        // raft-rs won't install the snapshot, and only replies to the leader with our commit index.
        let snapshot = message.get_snapshot();
        let commit_index = self.commit();
        let metadata = snapshot.get_metadata();
        if metadata.index < commit_index {
            return true;
        }
        // At the commit index itself, raft-rs would install a snapshot of another term.
        if metadata.index == commit_index {
            return self.raw_node.raft.raft_log.match_term(metadata.index, metadata.term);
        }

        // Otherwise, we may have to install the snapshot. The message only carries its id, so we
        // must already have received all of its data, which the leader sends ahead in chunks.
        // raft-rs goes by the metadata, and the node by the id, so the two must agree.
        let has_all_data = SnapshotId::from_raft_snapshot(snapshot)
            .filter(|id| id.index == metadata.index && id.term == metadata.term)
            .is_some_and(|id| self.snapshot_receiver.has_all_chunks(id));

        // Installing the snapshot writes it to disk, so we also need room in the disk queue.
        has_all_data && !self.is_disk_queue_full()
    }
}
