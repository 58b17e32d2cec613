//! Messages between members: Raft protocol messages, forwarded requests and snapshot chunks.
//!
//! Every message carries its cluster id. A node drops messages of other clusters, such as those of
//! former members after a forced recovery. Every message also carries the sender's wall clock,
//! because a new leader derives log time from the clocks in the responses to its candidacy.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::request::{MemberChange, RequestId, RequestOrigin};
use super::{ClusterId, RaftId};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};

/// Message from one node to another, with its sender, receiver and cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Envelope {
    /// Sender of the message.
    pub from: RaftId,
    /// Receiver of the message.
    pub to: RaftId,
    /// Cluster of the sender.
    pub cluster: ClusterId,
    /// Sender's wall clock at the time of sending.
    pub wall: UnixMillis,
    /// Content of the message.
    pub body: Body,
}

impl Envelope {
    /// Returns true if this message instructs the receiver to install a snapshot.
    ///
    /// The leader sends the snapshot's data ahead, in [`Body::Chunk`] messages.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        let Body::Raft(message) = &self.body else { return false };
        message.get_msg_type() == MessageType::MsgSnapshot
    }

    /// Returns the number of entries in an append, or None for another message.
    #[cfg(feature = "node")]
    pub(crate) fn appended_entries(&self) -> Option<usize> {
        let Body::Raft(message) = &self.body else { return None };
        (message.get_msg_type() == MessageType::MsgAppend).then(|| message.entries.len())
    }

    /// Returns true if messages of this kind can be long, or must stay in order with long ones.
    #[cfg(feature = "node")]
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(self.body, Body::Forward { .. } | Body::Chunk { .. })
            || self.appended_entries().is_some()
            || self.is_snapshot()
    }

    /// Returns the weight of this message: the approximate size of its payload in bytes.
    ///
    /// The payload consists of log entries, a forwarded command or a part of a snapshot.
    #[must_use]
    pub fn weight(&self) -> usize {
        match &self.body {
            Body::Raft(message) => {
                message.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum()
            }
            Body::Forward { command, .. } => command.len(),
            Body::Chunk { bytes, .. } => bytes.len(),
            _ => 0,
        }
    }
}

/// Content of a message.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// Message of the Raft protocol.
    Raft(Box<Message>),
    /// Client command that a follower forwards to the leader, so that the leader appends it to the
    /// log.
    Forward {
        /// Follower that received the client's request, and the id that the request has on that
        /// follower.
        origin: RequestOrigin,
        /// Encoded command.
        command: Bytes,
    },
    /// Request to the leader to change the membership.
    ForwardChange {
        /// Follower that received the client's request, and the id that the request has on that
        /// follower.
        origin: RequestOrigin,
        /// Members to add, remove, promote, demote or update.
        changes: Vec<MemberChange>,
    },
    /// Rejection of a request that a follower has forwarded. The rejecting node has not appended
    /// the request to its log.
    Decline {
        /// Number of the start (process run) in which the follower forwarded its request.
        ///
        /// The number grows with each restart, so the follower can ignore responses meant for an
        /// earlier run.
        start: u64,
        /// Id of the rejected request.
        request: RequestId,
        /// Reason for the rejection.
        why: ForwardRejection,
    },
    /// Part of a snapshot. An empty chunk asks the receiver how much of the snapshot has arrived.
    Chunk {
        /// Snapshot that the chunk belongs to.
        snapshot: SnapshotId,
        /// Position of the chunk in the snapshot, in bytes from the start.
        offset: u64,
        /// Content of the chunk.
        bytes: Bytes,
    },
    /// Report of how much of a snapshot has arrived.
    ChunkReceived {
        /// Snapshot that is being transferred.
        snapshot: SnapshotId,
        /// Number of bytes that have arrived, counted from the start of the snapshot to the first
        /// missing byte.
        offset: u64,
    },
    /// Notice that the receiver of this message is no longer a member of the cluster.
    NotMember {
        /// Log index as of which the receiver of this removal notice is not a member. It is the
        /// last index that the sender has applied.
        index: u64,
    },
}

impl Body {
    /// Creates the `Decline` message, with which this node rejects a forwarded request.
    pub(super) const fn rejection(origin: RequestOrigin, reason: ForwardRejection) -> Self {
        Self::Decline { start: origin.start, request: origin.request, why: reason }
    }
}

/// Reason why a node did not append a forwarded client request to its Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardRejection {
    /// The node is not the leader. It names the leader if it knows one.
    NotLeader(Option<RaftId>),
    /// The node accepts no proposals at the moment.
    Busy,
    /// The request is not allowed, for the given reason.
    Refused(String),
}

/// Identifies a snapshot by its log position, size and hash.
///
/// Raft messages carry this id instead of the snapshot's data, which can be large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// Last log index that the snapshot covers.
    pub index: u64,
    /// Term of the last log entry that the snapshot covers.
    pub term: u64,
    /// Size of the snapshot in bytes.
    pub bytes: u64,
    /// xxh3 hash of the snapshot.
    pub digest: u64,
}

/// Upper bound for the size of an encoded [`SnapshotId`], in bytes.
const SNAPSHOT_ID_BYTES_MAX: usize = 40;

impl SnapshotId {
    /// Computes the id of an encoded snapshot. `index` and `term` belong to the last log entry that
    /// the snapshot covers.
    pub(super) fn new(index: u64, term: u64, encoded_snapshot: &[u8]) -> Self {
        let digest = xxhash_rust::xxh3::xxh3_64(encoded_snapshot);
        Self { index, term, bytes: encoded_snapshot.len() as u64, digest }
    }

    /// Converts this snapshot id to a placeholder `Snapshot` for the raft-rs library.
    ///
    /// The placeholder lists the members in `configuration`, but lacks the snapshot's data.
    pub(super) fn to_raft_snapshot(self, configuration: ConfState) -> Snapshot {
        // We turn this snapshot id into a `Snapshot` for raft-rs, with the id as its only data.
        // The real data may be too large for one message, so it travels separately, in chunks.
        let encoded_id = self.encode();
        let mut snapshot = Snapshot { data: encoded_id, ..Snapshot::default() };

        // raft-rs itself reads only the metadata: the last log entry covered, and the members.
        let metadata = snapshot.mut_metadata();
        metadata.index = self.index;
        metadata.term = self.term;
        metadata.set_conf_state(configuration);
        snapshot
    }

    fn encode(self) -> Bytes {
        let mut writer = Writer::with_capacity(SNAPSHOT_ID_BYTES_MAX);
        self.write(&mut writer);
        writer.finish()
    }

    /// Decodes the snapshot id that a raft-rs `Snapshot` contains instead of the actual data.
    pub(super) fn from_raft_snapshot(snapshot: &Snapshot) -> Option<Self> {
        Self::read(&mut Reader::new(snapshot.data.clone())).ok()
    }

    pub(super) fn write(self, writer: &mut Writer) {
        writer.unsigned(self.index);
        writer.unsigned(self.term);
        writer.unsigned(self.bytes);
        writer.fixed(self.digest);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            index: reader.unsigned("a snapshot's index")?,
            term: reader.unsigned("a snapshot's term")?,
            bytes: reader.unsigned("a snapshot's length")?,
            digest: reader.fixed("a snapshot's digest")?,
        })
    }
}

impl Body {
    /// Returns a short name for the kind of message.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Raft(message) => raft_kind(message.get_msg_type()),
            Self::Forward { .. } => "forward",
            Self::ForwardChange { .. } => "forward-change",
            Self::Decline { .. } => "decline",
            Self::Chunk { .. } => "chunk",
            Self::ChunkReceived { .. } => "chunk-received",
            Self::NotMember { .. } => "not-member",
        }
    }
}

const fn raft_kind(kind: MessageType) -> &'static str {
    match kind {
        MessageType::MsgAppend => "append",
        MessageType::MsgAppendResponse => "append-response",
        MessageType::MsgRequestVote => "vote",
        MessageType::MsgRequestVoteResponse => "vote-response",
        MessageType::MsgRequestPreVote => "pre-vote",
        MessageType::MsgRequestPreVoteResponse => "pre-vote-response",
        MessageType::MsgSnapshot => "snapshot",
        MessageType::MsgHeartbeat => "heartbeat",
        MessageType::MsgHeartbeatResponse => "heartbeat-response",
        MessageType::MsgTimeoutNow => "timeout-now",
        MessageType::MsgReadIndex => "read-index",
        MessageType::MsgReadIndexResp => "read-index-response",
        MessageType::MsgTransferLeader => "transfer-leader",
        MessageType::MsgPropose => "propose",
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => "local",
    }
}
