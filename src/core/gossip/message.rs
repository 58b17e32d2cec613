//! Gossip messages and their format.
//!
//! ```text
//! message: type: byte; types 1 to 3: replica kind: byte (0 volatile, 1 durable)
//! 0: SWIM packet                          see `peer.rs`
//! 1: envelope                             see `docs/design/crdt.md`
//! 2: hint: sender: fixed, set of writes   recent writes that the sender has
//! 3: pull: sender: fixed, set of writes   writes that the sender requests
//! 4: farewell: sender: fixed, its start, set of volatile writes, set of durable writes
//! ```
//!
//! A release without farewells counts one as malformed, and ignores it.

use bytes::Bytes;

use crate::core::crdt::{Body, Envelope, MemberId, WriteIdSet};
use crate::core::types::codec::{DecodeError, Reader, Writer};

// Types of messages.
const FAILURE_DETECTOR_PACKET: u8 = 0;
const ENVELOPE: u8 = 1;
const HINT: u8 = 2;
const PULL: u8 = 3;
const FAREWELL: u8 = 4;

// Kinds of replicas.
const VOLATILE: u8 = 0;
const DURABLE: u8 = 1;

/// Kind of a CRDT replica: in memory only (volatile), or saved on disk (durable).
///
/// A node runs one replica of each kind, and each namespace is stored in one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicaKind {
    /// Replica in memory only. A node that restarts gets the data from other nodes.
    Volatile,
    /// Replica that saves its data on disk, so that the data survives a restart.
    Durable,
}

impl ReplicaKind {
    /// Returns "volatile" or "durable".
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Volatile => "volatile",
            Self::Durable => "durable",
        }
    }
}

/// A message received from another node.
pub(super) enum Message {
    /// Packet for the failure detector, such as a ping.
    FailureDetector(Bytes),
    /// Message for one of this node's two CRDT replicas: the in-memory one or the on-disk one.
    Replica(ReplicaKind, Incoming),
    /// Last report of a node that accepts no more writes.
    Farewell(Farewell),
}

/// Ids of all writes of a node, as of its last write.
#[derive(Debug)]
pub(super) struct Farewell {
    pub sender: MemberId,
    /// [`Peer::start`](super::Peer::start) of the sender.
    pub start: u64,
    /// All writes of the sender's volatile replica.
    pub volatile: WriteIdSet,
    /// All writes of the sender's durable replica.
    pub durable: WriteIdSet,
}

/// A message that a replica receives from another member.
pub(super) enum Incoming {
    /// Message that the CRDT replica handles itself, such as new writes or a request for entries.
    Envelope(Box<Envelope>),
    /// Announces the ids of the sender's recent writes.
    Hint { from: MemberId, write_ids: WriteIdSet },
    /// Requests the writes with the given ids.
    Pull { from: MemberId, write_ids: WriteIdSet },
}

/// A message that a replica sends to another member.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// Message that the CRDT replica has built itself, such as new writes or a request for entries.
    Envelope(Envelope),
    /// Announces the ids of recent writes, so that the receiver can request the writes it lacks.
    Hint { to: MemberId, write_ids: WriteIdSet },
    /// Asks another member to send the writes with the given ids, after it has announced them.
    Pull { to: MemberId, write_ids: WriteIdSet },
}

impl Message {
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        // Each read names what it expects, for the error message in case the bytes are invalid.
        let mut reader = Reader::new(bytes);
        let message_type = reader.byte("a kind of message")?;

        // The failure detector decodes its packets itself, so it gets all remaining bytes.
        if message_type == FAILURE_DETECTOR_PACKET {
            let packet = reader.raw(reader.remaining(), "a packet")?;
            return Ok(Self::FailureDetector(packet));
        }

        if message_type == FAREWELL {
            let farewell = Farewell {
                sender: MemberId(reader.fixed("a member")?),
                start: reader.unsigned("the number of a start")?,
                volatile: WriteIdSet::decode(&mut reader)?,
                durable: WriteIdSet::decode(&mut reader)?,
            };
            reader.finish("the end of the message")?;
            return Ok(Self::Farewell(farewell));
        }

        // All other messages are for one of the node's two replicas. The next byte selects it.
        let replica_kind = match reader.byte("a kind of replica")? {
            VOLATILE => ReplicaKind::Volatile,
            DURABLE => ReplicaKind::Durable,
            _ => return Err(reader.expected("a kind of replica")),
        };
        Ok(Self::Replica(replica_kind, Incoming::decode(message_type, reader)?))
    }
}

impl Incoming {
    fn decode(message_type: u8, mut reader: Reader) -> Result<Self, DecodeError> {
        // The string in each read says what we expect there, for the error message.
        if message_type == ENVELOPE {
            let bytes = reader.raw(reader.remaining(), "an envelope")?;
            return Ok(Self::Envelope(Box::new(Envelope::decode(bytes)?)));
        }

        // Hints (announcements of writes) and pulls (requests for writes) have the same fields.
        let from = MemberId(reader.fixed("a member")?);
        let write_ids = WriteIdSet::decode(&mut reader)?;
        let message = match message_type {
            HINT => Self::Hint { from, write_ids },
            PULL => Self::Pull { from, write_ids },
            _ => return Err(reader.expected("a kind of message")),
        };
        reader.finish("the end of the message")?;
        Ok(message)
    }
}

impl Outgoing {
    pub const fn receiver(&self) -> MemberId {
        match self {
            Self::Envelope(envelope) => envelope.to,
            Self::Hint { to, .. } | Self::Pull { to, .. } => *to,
        }
    }

    /// Returns true if the message carries entries, or must not overtake them.
    ///
    /// A report that arrived first would make its receiver fetch writes that are on their way.
    pub const fn is_bulk(&self) -> bool {
        match self {
            Self::Envelope(envelope) => !matches!(envelope.body, Body::Ask(_) | Body::WantDigest),
            Self::Hint { .. } => true,
            Self::Pull { .. } => false,
        }
    }

    pub fn encode(&self, sender: MemberId, replica_kind: ReplicaKind) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.byte(match self {
            Self::Envelope(_) => ENVELOPE,
            Self::Hint { .. } => HINT,
            Self::Pull { .. } => PULL,
        });
        writer.byte(match replica_kind {
            ReplicaKind::Volatile => VOLATILE,
            ReplicaKind::Durable => DURABLE,
        });
        match self {
            // An envelope already contains its sender.
            Self::Envelope(envelope) => writer.raw(&envelope.encode()),
            Self::Hint { write_ids, .. } | Self::Pull { write_ids, .. } => {
                writer.fixed(sender.0);
                write_ids.encode(&mut writer);
            }
        }
        writer.finish()
    }
}

pub(super) fn encode_farewell(farewell: &Farewell) -> Bytes {
    let mut writer = Writer::with_capacity(64);
    writer.byte(FAREWELL);
    writer.fixed(farewell.sender.0);
    writer.unsigned(farewell.start);
    farewell.volatile.encode(&mut writer);
    farewell.durable.encode(&mut writer);
    writer.finish()
}

/// Wraps a packet of the failure detector in a gossip message.
pub(super) fn encode_failure_detector_packet(packet: &[u8]) -> Bytes {
    let mut writer = Writer::with_capacity(packet.len() + 1);
    writer.byte(FAILURE_DETECTOR_PACKET);
    writer.raw(packet);
    writer.finish()
}
