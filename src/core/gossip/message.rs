//! Gossip messages and their format.
//!
//! ```text
//! message: type: byte; types 1 to 3: replica kind: byte (0 volatile, 1 durable)
//! 0: SWIM packet                          see `peer.rs`
//! 1: envelope                             see `docs/design/crdt.md`
//! 2: hint: sender: fixed, set of writes   recent writes that the sender has
//! 3: pull: sender: fixed, set of writes   writes that the sender requests
//! 4: farewell: sender: fixed, its start, set of volatile writes, set of durable writes
//! 5: inquiry: sender: fixed, member: fixed, sender's time, asks to pause: byte
//! 6: pause: sender: fixed, time in the inquiry, set of durable writes
//! 7: relayed farewell: milliseconds for which it still counts, then the fields of type 4
//! 8: accepted loss: member: fixed
//! 9: confirmed farewell: the start in that farewell
//! ```
//!
//! An older release counts a type that it lacks as malformed, and ignores the message.

use bytes::Bytes;

use crate::core::crdt::{Body, Envelope, MemberId, WriteIdSet};
use crate::core::types::codec::{DecodeError, Reader, Writer};

// Types of messages.
const FAILURE_DETECTOR_PACKET: u8 = 0;
const ENVELOPE: u8 = 1;
const HINT: u8 = 2;
const PULL: u8 = 3;
const FAREWELL: u8 = 4;
const INQUIRY: u8 = 5;
const PAUSE: u8 = 6;
const RELAYED_FAREWELL: u8 = 7;
const ACCEPTED_LOSS: u8 = 8;
const CONFIRMED_FAREWELL: u8 = 9;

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

    #[cfg(feature = "node")]
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Volatile => Self::Durable,
            Self::Durable => Self::Volatile,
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
    Removal(RemovalMessage),
}

/// A message that prepares the removal of a member; see `removal.rs`.
pub(super) enum RemovalMessage {
    /// The leader wants to remove `member`. `asked_ms` is the time on its monotonic clock.
    Inquiry {
        sender: MemberId,
        member: MemberId,
        asked_ms: u64,
        asks_to_pause: bool,
    },
    /// The sender refuses durable writes for a while, and has these.
    Pause {
        sender: MemberId,
        asked_ms: u64,
        writes: WriteIdSet,
    },
    RelayedFarewell {
        remaining_ms: u64,
        farewell: Farewell,
    },
    AcceptedLoss(MemberId),
    /// The sender goes on running, and has the receiver's farewell with all its durable writes.
    ConfirmedFarewell {
        start: u64,
    },
}

/// Ids of all writes of a node, as of its last write.
#[derive(Clone, Debug)]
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
            let farewell = Farewell::read(&mut reader)?;
            reader.finish("the end of the message")?;
            return Ok(Self::Farewell(farewell));
        }

        if let Some(message) = RemovalMessage::read(message_type, &mut reader)? {
            reader.finish("the end of the message")?;
            return Ok(Self::Removal(message));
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
    farewell.write(&mut writer);
    writer.finish()
}

impl Farewell {
    fn write(&self, writer: &mut Writer) {
        writer.fixed(self.sender.0);
        writer.unsigned(self.start);
        self.volatile.encode(writer);
        self.durable.encode(writer);
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            sender: MemberId(reader.fixed("a member")?),
            start: reader.unsigned("the number of a start")?,
            volatile: WriteIdSet::decode(reader)?,
            durable: WriteIdSet::decode(reader)?,
        })
    }
}

impl RemovalMessage {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        match self {
            Self::Inquiry { sender, member, asked_ms, asks_to_pause } => {
                writer.byte(INQUIRY);
                writer.fixed(sender.0);
                writer.fixed(member.0);
                writer.unsigned(*asked_ms);
                writer.byte(u8::from(*asks_to_pause));
            }
            Self::Pause { sender, asked_ms, writes } => {
                writer.byte(PAUSE);
                writer.fixed(sender.0);
                writer.unsigned(*asked_ms);
                writes.encode(&mut writer);
            }
            Self::RelayedFarewell { remaining_ms, farewell } => {
                writer.byte(RELAYED_FAREWELL);
                writer.unsigned(*remaining_ms);
                farewell.write(&mut writer);
            }
            Self::AcceptedLoss(member) => {
                writer.byte(ACCEPTED_LOSS);
                writer.fixed(member.0);
            }
            Self::ConfirmedFarewell { start } => {
                writer.byte(CONFIRMED_FAREWELL);
                writer.unsigned(*start);
            }
        }
        writer.finish()
    }

    /// Returns None, and reads nothing, if the type is that of another message.
    fn read(message_type: u8, reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match message_type {
            INQUIRY => Self::Inquiry {
                sender: MemberId(reader.fixed("a member")?),
                member: MemberId(reader.fixed("a member")?),
                asked_ms: reader.unsigned("a time")?,
                asks_to_pause: reader.byte("a flag")? != 0,
            },
            PAUSE => Self::Pause {
                sender: MemberId(reader.fixed("a member")?),
                asked_ms: reader.unsigned("a time")?,
                writes: WriteIdSet::decode(reader)?,
            },
            RELAYED_FAREWELL => Self::RelayedFarewell {
                remaining_ms: reader.unsigned("a duration")?,
                farewell: Farewell::read(reader)?,
            },
            ACCEPTED_LOSS => Self::AcceptedLoss(MemberId(reader.fixed("a member")?)),
            CONFIRMED_FAREWELL => {
                Self::ConfirmedFarewell { start: reader.unsigned("the number of a start")? }
            }
            _ => return Ok(None),
        }))
    }
}

/// Wraps a packet of the failure detector in a gossip message.
pub(super) fn encode_failure_detector_packet(packet: &[u8]) -> Bytes {
    let mut writer = Writer::with_capacity(packet.len() + 1);
    writer.byte(FAILURE_DETECTOR_PACKET);
    writer.raw(packet);
    writer.finish()
}
