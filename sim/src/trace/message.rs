//! Summaries of messages between nodes, as traces show them.

use std::fmt;

use plimsoll::raft::{Body, Envelope, Hello, RaftId};

use crate::names::{NodeName, host_of};
use crate::packet::RaftPacket;
use crate::rng::mix;

/// A message between Raft nodes, reduced to the few fields that the simulator's trace records.
#[derive(Clone, Copy, Debug)]
pub struct RaftMessage {
    pub(crate) from: u8,
    pub(crate) to: u8,
    pub(crate) kind: &'static str,
    contents: Contents,
}

/// The fields that the simulator's trace records for each kind of Raft message.
#[derive(Clone, Copy, Debug)]
enum Contents {
    /// A message of the Raft protocol itself, such as an append or a vote.
    Raft { term: u64, log_index: u64, commit_index: u64, entry_count: usize, is_rejection: bool },
    /// A message of a snapshot transfer: either a chunk of the snapshot, or its acknowledgement.
    ///
    /// `log_index` is the last log index that the snapshot covers.
    SnapshotChunk { log_index: u64, byte_offset: u64 },
    /// A notice to a node that it is no longer a member of the cluster, as of `log_index`.
    NotMember { log_index: u64 },
    /// A greeting with which nodes find each other to start a cluster. `hash` covers its contents.
    BootstrapHello { hash: u64 },
    /// A message whose contents the trace omits, such as a request forwarded to the leader.
    Omitted,
}

impl Contents {
    /// Returns a cheap hash of the fields, used to check that the simulation is deterministic.
    const fn fingerprint(&self) -> u64 {
        // A cheap hash: each field gets its own shift, so that equal values rarely cancel out.
        match *self {
            Self::Raft { term, log_index, commit_index, entry_count, is_rejection } => {
                (term << 40)
                    ^ ((entry_count as u64) << 32)
                    ^ (log_index << 16)
                    ^ commit_index
                    ^ (is_rejection as u64)
            }
            Self::SnapshotChunk { log_index, byte_offset } => (log_index << 16) ^ byte_offset,
            Self::NotMember { log_index } => log_index << 16,
            Self::BootstrapHello { hash } => hash << 16,
            Self::Omitted => 0,
        }
    }

    /// Returns the numbers that the trace prints for this Raft message, such as `("term", 4)`.
    fn labeled_numbers(&self) -> Vec<(&'static str, u64)> {
        match *self {
            Self::Raft { term, log_index, commit_index, .. } => {
                vec![("term", term), ("index", log_index), ("commit", commit_index)]
            }
            Self::SnapshotChunk { log_index, byte_offset } => {
                vec![("index", log_index), ("offset", byte_offset)]
            }
            Self::NotMember { log_index } => vec![("index", log_index)],
            Self::BootstrapHello { .. } | Self::Omitted => Vec::new(),
        }
    }
}

impl RaftMessage {
    /// Extracts the fields that the trace records from a network packet, such as sender and term.
    #[must_use]
    pub(crate) fn from_packet(packet: &RaftPacket) -> Self {
        match packet {
            RaftPacket::Member(envelope) => Self::from_envelope(envelope),
            RaftPacket::Hello { to, hello } => Self::from_hello(*to, hello),
        }
    }

    const fn new(from: RaftId, to: RaftId, kind: &'static str, contents: Contents) -> Self {
        Self { from: host_of(from), to: host_of(to), kind, contents }
    }

    /// Extracts the fields that the trace records from a `Hello`.
    ///
    /// Nodes send this greeting to find each other and start a cluster.
    fn from_hello(to: RaftId, hello: &Hello) -> Self {
        // The sender is a member of a cluster, has pledged (promised) to start one, or neither.
        let kind = match (&hello.cluster, &hello.agreement) {
            (Some(_), _) => "hello-of-member",
            (None, Some(_)) => "hello-of-pledged",
            (None, None) => "hello",
        };
        let contents = Contents::BootstrapHello { hash: hello_fingerprint(hello) };
        Self::new(hello.member.id, to, kind, contents)
    }

    pub(crate) fn from_envelope(envelope: &Envelope) -> Self {
        let contents = match &envelope.body {
            Body::Raft(message) => Contents::Raft {
                term: message.term,
                log_index: message.index,
                commit_index: message.commit,
                entry_count: message.entries.len(),
                is_rejection: message.reject,
            },
            Body::Chunk { snapshot, offset, .. } | Body::ChunkReceived { snapshot, offset } => {
                Contents::SnapshotChunk { log_index: snapshot.index, byte_offset: *offset }
            }
            Body::NotMember { index } => Contents::NotMember { log_index: *index },
            Body::Forward { .. } | Body::ForwardChange { .. } | Body::Decline { .. } => {
                Contents::Omitted
            }
        };
        Self::new(envelope.from, envelope.to, envelope.body.kind(), contents)
    }

    /// Returns a cheap hash of the message, which serves to check that two runs are equal.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        // The length of the kind's name is a cheap substitute for a hash of that name.
        let kind_hash = self.kind.len() as u64;

        // Shift the fields by different amounts, so that they rarely cancel out.
        let header = (self.from as u64) << 60 | (self.to as u64) << 56 | kind_hash << 50;
        header ^ self.contents.fingerprint()
    }

    /// Returns true for heartbeats and their responses, which rarely explain a failure.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(self.kind, "heartbeat" | "heartbeat-response")
    }

    /// Formats the nonzero fields of this message after a colon, as in `: term 4, index 120`.
    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (label, number) in self.contents.labeled_numbers() {
            if number > 0 {
                parts.push(format!("{label} {number}"));
            }
        }
        if let Contents::Raft { entry_count, is_rejection, .. } = self.contents {
            match entry_count {
                0 => {}
                1 => parts.push("1 entry".to_owned()),
                count => parts.push(format!("{count} entries")),
            }
            if is_rejection {
                parts.push("rejected".to_owned());
            }
        }
        if parts.is_empty() { Ok(()) } else { write!(f, ": {}", parts.join(", ")) }
    }
}

/// A message between CRDT nodes, reduced to the few fields that the simulator's trace records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrdtMessage {
    /// Sender and receiver of the message.
    pub link: (u8, u8),
    /// Type of the message, such as `swim` for failure detection.
    pub kind: &'static str,
    /// True if the message is for the node's disk-backed replica, false for its in-memory replica.
    pub is_durable: bool,
    /// Header fields of the message, in this order:
    /// 1. the sender's incarnation, a number that grows each time the sender loses data
    /// 2. the version of the sender's member list
    /// 3. the id of the anti-entropy session, or 0 for other messages
    /// 4. the position of the message in that session
    pub numbers: [u64; 4],
    /// Length of the message in bytes.
    pub bytes: usize,
}

/// Header fields of a [`CrdtMessage`].
struct CrdtHeader {
    /// Number that grows each time the sending replica restarts after losing data.
    sender_incarnation: u64,
    member_list_version: u64,
    /// Id of the anti-entropy session between two replicas, or 0 for other messages.
    exchange_id: u64,
    /// Position of this message within its anti-entropy session.
    exchange_part: u64,
}

impl CrdtHeader {
    /// Returns a cheap hash of the fields.
    const fn fingerprint(&self) -> u64 {
        // Each field is shifted by a different amount, so that equal values rarely cancel out.
        (self.sender_incarnation << 40)
            ^ (self.member_list_version << 32)
            ^ (self.exchange_id << 24)
            ^ (self.exchange_part << 20)
    }
}

impl CrdtMessage {
    const fn header(&self) -> CrdtHeader {
        let [sender_incarnation, member_list_version, exchange_id, exchange_part] = self.numbers;
        CrdtHeader { sender_incarnation, member_list_version, exchange_id, exchange_part }
    }

    pub(super) fn is_failure_detection(&self) -> bool {
        // SWIM is the protocol with which nodes detect failed peers.
        self.kind == "swim"
    }

    /// Returns a cheap hash of the message. The simulator uses it to check its determinism.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        // A cheap hash: each field gets its own shift, so that equal values rarely cancel out.
        let (from, to) = self.link;
        let link_and_size = ((from as u64) << 60) | ((to as u64) << 56) | (self.bytes as u64);

        // The kind of message is a string. Hashing only its length is good enough.
        let kind_hash = (self.kind.len() as u64) << 50;
        link_and_size ^ kind_hash ^ self.header().fingerprint()
    }

    /// Formats the header fields and the size of this CRDT message, starting with a colon.
    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // For example, ": durable, incarnation 2, member list 3, exchange 7, part 1, 90 bytes".
        let header = self.header();
        f.write_str(": ")?;

        // Describe the sending replica. Failure detection messages do not come from a replica.
        if !self.is_failure_detection() {
            write!(f, "{}, ", replica_name(self.is_durable))?;
            write!(f, "incarnation {}, ", header.sender_incarnation)?;
            write!(f, "member list {}, ", header.member_list_version)?;
        }

        // An exchange is an anti-entropy session of two replicas. Id 0 marks all other messages.
        if header.exchange_id > 0 {
            write!(f, "exchange {}, part {}, ", header.exchange_id, header.exchange_part)?;
        }
        write!(f, "{} bytes", self.bytes)
    }
}

/// Returns "durable" for a node's disk-backed CRDT replica, and "volatile" for its in-memory one.
pub(crate) const fn replica_name(is_durable: bool) -> &'static str {
    if is_durable { "durable" } else { "volatile" }
}

/// Displays a received message with the node that sent it, such as `heartbeat from n0: term 4`.
pub(crate) struct Received<'a, M>(pub &'a M);

/// Displays a sent message with its destination node, such as `heartbeat to n1: term 4`.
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

/// Returns a short hash of a `Hello`, the message with which nodes find each other.
///
/// The simulator uses the hash to check that the same seed always produces the same messages.
fn hello_fingerprint(hello: &Hello) -> u64 {
    let cluster_id = hello.cluster.map_or(0, |cluster| cluster.0);
    let pledge_hash = match &hello.agreement {
        Some(pledge) => pledge.cluster.0 ^ pledge.at.0,
        None => 0,
    };
    mix(cluster_id).wrapping_add(pledge_hash)
}
