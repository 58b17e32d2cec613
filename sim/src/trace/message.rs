//! Summaries of messages between nodes, as traces show them.

use std::fmt;

use plimsoll::raft::{Body, Envelope, Hello, RaftId};

use crate::names::NodeName;
use crate::world::{Packet, hello_fingerprint, host_of};

/// Summary of a message between Raft nodes.
#[derive(Clone, Copy, Debug)]
pub struct RaftMessage {
    pub(crate) from: u8,
    pub(crate) to: u8,
    pub(crate) kind: &'static str,
    term: u64,
    /// Log index, or a hash of the contents if the message is a bootstrap hello.
    index_or_hash: u64,
    /// Commit index of a Raft message, or byte offset of a snapshot chunk.
    commit_or_offset: u64,
    entry_count: usize,
    is_rejection: bool,
}

impl RaftMessage {
    /// Returns the summary of a message.
    #[must_use]
    pub(crate) fn from_packet(packet: &Packet) -> Self {
        match packet {
            Packet::Member(envelope) => Self::from_envelope(envelope),
            Packet::Hello { to, hello } => Self::from_hello(*to, hello),
        }
    }

    /// Returns a summary that has only a sender, a receiver and a kind.
    const fn header_only(from: RaftId, to: RaftId, kind: &'static str) -> Self {
        Self {
            from: host_of(from),
            to: host_of(to),
            kind,
            term: 0,
            index_or_hash: 0,
            commit_or_offset: 0,
            entry_count: 0,
            is_rejection: false,
        }
    }

    /// Summarizes a hello, the message with which nodes find each other to bootstrap a cluster.
    fn from_hello(to: RaftId, hello: &Hello) -> Self {
        // A pledge is the sender's promise to bootstrap a certain new cluster.
        let kind = match (&hello.cluster, &hello.pledge) {
            (Some(_), _) => "hello-of-member",
            (None, Some(_)) => "hello-of-pledged",
            (None, None) => "hello",
        };
        let content_hash = hello_fingerprint(hello);
        Self { index_or_hash: content_hash, ..Self::header_only(hello.member.id, to, kind) }
    }

    fn from_envelope(envelope: &Envelope) -> Self {
        let header = Self::header_only(envelope.from, envelope.to, envelope.body.kind());
        match &envelope.body {
            Body::Raft(message) => Self {
                term: message.term,
                index_or_hash: message.index,
                commit_or_offset: message.commit,
                entry_count: message.entries.len(),
                is_rejection: message.reject,
                ..header
            },
            Body::Chunk { snapshot, offset, .. } | Body::ChunkReceived { snapshot, offset } => {
                Self { index_or_hash: snapshot.index, commit_or_offset: *offset, ..header }
            }
            Body::NotMember { index } => Self { index_or_hash: *index, ..header },
            Body::Forward { .. } | Body::ForwardChange { .. } | Body::Decline { .. } => header,
        }
    }

    /// Returns a cheap hash of the message, which serves to check that two runs are equal.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        // Shift the fields by different amounts, so that they rarely cancel out.
        let header =
            (self.from as u64) << 60 | (self.to as u64) << 56 | (self.kind.len() as u64) << 50;
        header
            ^ self.term << 40
            ^ (self.entry_count as u64) << 32
            ^ self.index_or_hash << 16
            ^ self.commit_or_offset
            ^ self.is_rejection as u64
    }

    /// Returns true for messages that nodes exchange all the time and that rarely explain a failure.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(self.kind, "heartbeat" | "heartbeat-response")
    }

    /// Appends the nonzero fields of the message to its name, as in `append: term 4, index 120`.
    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A hello (bootstrap message) has no term, index or entries.
        if self.kind.starts_with("hello") {
            return Ok(());
        }
        let is_snapshot_chunk = self.kind.starts_with("chunk");
        let fields = [
            ("term", self.term),
            ("index", self.index_or_hash),
            (if is_snapshot_chunk { "offset" } else { "commit" }, self.commit_or_offset),
        ];
        let mut parts = Vec::new();
        for (name, value) in fields {
            if value > 0 {
                parts.push(format!("{name} {value}"));
            }
        }
        match self.entry_count {
            0 => {}
            1 => parts.push("1 entry".to_owned()),
            count => parts.push(format!("{count} entries")),
        }
        if self.is_rejection {
            parts.push("rejected".to_owned());
        }
        if parts.is_empty() { Ok(()) } else { write!(f, ": {}", parts.join(", ")) }
    }
}

/// Summary of a message between CRDT nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrdtMessage {
    /// Sender and receiver of the message.
    pub link: (u8, u8),
    /// Name of the kind of message.
    pub kind: &'static str,
    /// True if the message concerns the durable replica, false for the volatile one.
    pub is_durable: bool,
    /// Header fields of the message, in this order:
    /// 1. the sender's incarnation, which identifies one life of its replica
    /// 2. the version of the sender's member list
    /// 3. the id of the anti-entropy exchange, or 0 outside of an exchange
    /// 4. the position of the message in that exchange
    pub numbers: [u64; 4],
    /// Length of the message in bytes.
    pub bytes: usize,
}

impl CrdtMessage {
    /// Returns a cheap hash of the message, which serves to check that two runs are equal.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        let (from, to) = self.link;
        let [incarnation, member_list_version, exchange_id, part] = self.numbers;

        // Shift the fields by different amounts, so that they rarely cancel out.
        let header = (from as u64) << 60 | (to as u64) << 56 | self.bytes as u64;
        header
            ^ (self.kind.len() as u64) << 50
            ^ incarnation << 40
            ^ member_list_version << 32
            ^ exchange_id << 24
            ^ part << 20
    }

    /// Returns true for messages that nodes exchange all the time and that rarely explain a failure.
    pub(crate) fn is_routine(&self) -> bool {
        self.kind == "swim"
    }

    /// Appends the header fields and the size of the message to its name, after a colon.
    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [incarnation, member_list_version, exchange_id, part] = self.numbers;
        f.write_str(": ")?;
        // SWIM (failure detection) messages concern the node, not one of its replicas.
        if self.kind != "swim" {
            let replica = replica_name(self.is_durable);
            write!(f, "{replica}, incarnation {incarnation}, member list {member_list_version}, ")?;
        }
        let is_anti_entropy_exchange = exchange_id > 0;
        if is_anti_entropy_exchange {
            write!(f, "exchange {exchange_id}, part {part}, ")?;
        }
        write!(f, "{} bytes", self.bytes)
    }
}

/// Returns the name of a replica: each CRDT node has a durable and a volatile one.
pub(crate) const fn replica_name(is_durable: bool) -> &'static str {
    if is_durable { "durable" } else { "volatile" }
}

/// Displays a message from the view of its receiver, for example `append from n0: term 4`.
pub(super) struct Received<'a, M>(pub &'a M);

/// Displays a message from the view of its sender, for example `append to n1: term 4`.
pub(super) struct Sent<'a, M>(pub &'a M);

impl fmt::Display for Received<'_, RaftMessage> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.0.kind, NodeName(self.0.from))?;
        self.0.write_contents(f)
    }
}

impl fmt::Display for Sent<'_, RaftMessage> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.0.kind, NodeName(self.0.to))?;
        self.0.write_contents(f)
    }
}

impl fmt::Display for Received<'_, CrdtMessage> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.0.kind, NodeName(self.0.link.0))?;
        self.0.write_contents(f)
    }
}

impl fmt::Display for Sent<'_, CrdtMessage> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.0.kind, NodeName(self.0.link.1))?;
        self.0.write_contents(f)
    }
}

impl fmt::Display for RaftMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {} to {}", self.kind, NodeName(self.from), NodeName(self.to))?;
        self.write_contents(f)
    }
}

impl fmt::Display for CrdtMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = self.link;
        write!(f, "{} from {} to {}", self.kind, NodeName(from), NodeName(to))?;
        self.write_contents(f)
    }
}
