//! Description of a node in gossip, and the format of SWIM packets.
//!
//! A packet is a header, followed by members. `src/core/types/codec.rs` defines the encodings.
//!
//! ```text
//! header:  sender: peer, its SWIM incarnation, receiver: peer, message
//! message: type: byte; types 0 to 5: number of the ping: byte; types 2 to 5: peer
//! member:  peer, SWIM incarnation, state: byte
//! peer:    id: fixed, start, renewal, address: text, metadata: bytes
//! ```
//!
//! A receiver with id 0 is any node at the address to which the packet is sent.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use foca::{Codec, Header, Member, Message, State};

use crate::core::crdt::MemberId;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::{GOSSIP_ADDRESS_BYTES_MAX, GOSSIP_METADATA_BYTES_MAX};

/// Placeholder for the receiver's id, used when the sender knows only the receiver's address.
const UNKNOWN_ID: MemberId = MemberId(0);

// Types of SWIM messages.
const PING_TAG: u8 = 0;
const ACK_TAG: u8 = 1;
const PING_REQ_TAG: u8 = 2;
const INDIRECT_PING_TAG: u8 = 3;
const INDIRECT_ACK_TAG: u8 = 4;
const FORWARDED_ACK_TAG: u8 = 5;
const ANNOUNCE_TAG: u8 = 6;
const FEED_TAG: u8 = 7;
const GOSSIP_TAG: u8 = 8;
const BROADCAST_TAG: u8 = 9;
const TURN_UNDEAD_TAG: u8 = 10;

/// Error that the encoder returns when a packet is too full for the next item.
///
/// The `foca` crate allows a codec only one error type, so encoding also uses `DecodeError`.
const PACKET_FULL: DecodeError = DecodeError { what: "room for another part", offset: 0 };

/// Identity, address and metadata of a node, as the node announces them through gossip.
///
/// A node announces a newer `Peer` after each restart, and after it was wrongly declared down.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// Unique node id. Never 0.
    pub id: MemberId,
    /// Number of the node's current start. Each restart gets a greater number.
    pub start: u64,
    /// Number of times that the node has renewed its identity since it started.
    ///
    /// A node renews its identity to rejoin the cluster after it was wrongly declared down.
    pub renewal: u64,
    /// Address at which other nodes reach this one.
    pub address: Arc<str>,
    /// Data that the node publishes about itself. Gossip passes it on without interpreting it.
    pub metadata: Bytes,
}

impl Peer {
    /// Creates the description that a node announces to other nodes when it starts.
    ///
    /// `start_number` must grow with each restart, so that the newest description wins.
    ///
    /// # Panics
    /// Panics if the id is 0, or if the address or the metadata is too long.
    #[must_use]
    pub fn new(id: MemberId, start_number: u64, address: &str, metadata: Bytes) -> Self {
        assert_ne!(id, UNKNOWN_ID, "a node has an id greater than 0");
        assert!(address.len() <= GOSSIP_ADDRESS_BYTES_MAX, "the address is within its limit");
        assert!(metadata.len() <= GOSSIP_METADATA_BYTES_MAX, "the metadata is within its limit");
        Self { id, start: start_number, renewal: 0, address: address.into(), metadata }
    }

    /// Returns a placeholder identity for a node that is known only by its address.
    pub(super) fn from_address(address: &str) -> Self {
        // We don't know the node's id, counters or metadata, so we leave them zero or empty.
        Self {
            id: UNKNOWN_ID,
            start: 0,
            renewal: 0,
            address: address.into(),
            metadata: Bytes::new(),
        }
    }

    fn write(&self, writer: &mut Writer) {
        writer.fixed(self.id.0);
        writer.unsigned(self.start);
        writer.unsigned(self.renewal);
        writer.bytes(self.address.as_bytes());
        writer.bytes(&self.metadata);
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        // Each read names what it expects, for the error message in case the bytes are invalid.
        let id = MemberId(reader.fixed("a peer's id")?);
        let start = reader.unsigned("a restart counter")?;
        // A peer renews its identity to rejoin the cluster after it was wrongly declared down.
        let renewal = reader.unsigned("the number of identity renewals")?;

        let address = reader.bytes("an address")?;
        let metadata = reader.bytes("the metadata of a node")?;
        if address.len() > GOSSIP_ADDRESS_BYTES_MAX || metadata.len() > GOSSIP_METADATA_BYTES_MAX {
            return Err(reader.expected("a peer within the limits"));
        }
        let address = std::str::from_utf8(&address).map_err(|_| reader.expected("an address"))?;

        Ok(Self { id, start, renewal, address: address.into(), metadata })
    }
}

impl foca::Identity for Peer {
    type Addr = MemberId;

    fn renew(&self) -> Option<Self> {
        Some(Self { renewal: self.renewal + 1, ..self.clone() })
    }

    fn addr(&self) -> MemberId {
        self.id
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        (self.start, self.renewal) > (other.start, other.renewal)
    }
}

/// Encodes and decodes the packets of SWIM, the protocol that detects failed nodes.
#[derive(Clone, Debug)]
pub(super) struct PeerCodec {
    /// Id of this node.
    pub own_id: MemberId,
}

impl PeerCodec {
    fn read_header(&self, reader: &mut Reader) -> Result<Header<Peer>, DecodeError> {
        let sender = Peer::read(reader)?;
        let sender_version = read_liveness_version(reader)?;
        let mut receiver = Peer::read(reader)?;

        // A valid packet always has the sender's id.
        if sender.id == UNKNOWN_ID {
            return Err(reader.expected("a sender"));
        }

        // On first contact, the sender knows only our address, so we fill in our id.
        if receiver.id == UNKNOWN_ID {
            receiver.id = self.own_id;
        }

        let message = read_message(reader)?;
        Ok(Header { src: sender, src_incarnation: sender_version, dst: receiver, message })
    }
}

impl Codec<Peer> for PeerCodec {
    type Error = DecodeError;

    fn encode_header(
        &mut self,
        header: &Header<Peer>,
        packet: impl BufMut,
    ) -> Result<(), Self::Error> {
        let mut writer = Writer::with_capacity(128);
        header.src.write(&mut writer);
        writer.unsigned(u64::from(header.src_incarnation));
        header.dst.write(&mut writer);
        write_message(&mut writer, &header.message);

        // This only fails if the packet has no room for the header.
        append_to_packet(writer, packet)
    }

    fn decode_header(&mut self, mut packet: impl Buf) -> Result<Header<Peer>, DecodeError> {
        decode_from_packet(&mut packet, |reader| self.read_header(reader))
    }

    fn encode_member(
        &mut self,
        member: &Member<Peer>,
        packet: impl BufMut,
    ) -> Result<(), Self::Error> {
        let mut writer = Writer::with_capacity(64);
        member.id().write(&mut writer);
        // The incarnation is a counter that a member raises to refute a rumor that it's down.
        writer.unsigned(u64::from(member.incarnation()));
        writer.byte(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });

        // This only fails if the packet has no room for another member.
        append_to_packet(writer, packet)
    }

    fn decode_member(&mut self, mut packet: impl Buf) -> Result<Member<Peer>, DecodeError> {
        decode_from_packet(&mut packet, |reader| {
            let peer = Peer::read(reader)?;
            let liveness_version = read_liveness_version(reader)?;
            let state = match reader.byte("a state")? {
                0 => State::Alive,
                1 => State::Suspect,
                2 => State::Down,
                _ => return Err(reader.expected("a state")),
            };
            // A member without an id is not a valid peer.
            if peer.id == UNKNOWN_ID {
                return Err(reader.expected("a peer"));
            }
            Ok(Member::new(peer, liveness_version, state))
        })
    }
}

fn write_message(writer: &mut Writer, message: &Message<Peer>) {
    // A message about an indirect probe consists of a type tag, a probe number and a peer.
    let mut write_indirect = |tag, probe_number: &u8, peer: &Peer| {
        writer.byte(tag);
        writer.byte(*probe_number);
        peer.write(writer);
    };

    // These are the messages of the SWIM failure detector, as the `foca` crate names them.
    match message {
        // Node A probes node B with a ping, and B acknowledges it with the same probe number.
        Message::Ping(probe_number) => writer.raw(&[PING_TAG, *probe_number]),
        Message::Ack(probe_number) => writer.raw(&[ACK_TAG, *probe_number]),

        // If B doesn't respond, A probes it indirectly through a helper node, in four steps. Each
        // message carries the peer that is neither its sender nor its receiver.
        Message::PingReq { target: node_b, probe_number } => {
            write_indirect(PING_REQ_TAG, probe_number, node_b); // A to helper
        }
        Message::IndirectPing { origin: node_a, probe_number } => {
            write_indirect(INDIRECT_PING_TAG, probe_number, node_a); // helper to B
        }
        Message::IndirectAck { target: node_a, probe_number } => {
            write_indirect(INDIRECT_ACK_TAG, probe_number, node_a); // B to helper
        }
        Message::ForwardedAck { origin: node_b, probe_number } => {
            write_indirect(FORWARDED_ACK_TAG, probe_number, node_b); // helper to A
        }

        // A node announces itself, and in response is "fed" a list of members.
        Message::Announce => writer.byte(ANNOUNCE_TAG),
        Message::Feed => writer.byte(FEED_TAG),

        // `Gossip` carries news about members, and `Broadcast` carries application data.
        Message::Gossip => writer.byte(GOSSIP_TAG),
        Message::Broadcast => writer.byte(BROADCAST_TAG),

        // The receiver was declared down but is still sending packets, so it is "undead".
        Message::TurnUndead => writer.byte(TURN_UNDEAD_TAG),
    }
}

fn read_message(reader: &mut Reader) -> Result<Message<Peer>, DecodeError> {
    // These are the messages of the SWIM failure detector, as the `foca` crate names them. Each
    // starts with a tag for its type.
    let read_probe_number = |reader: &mut Reader| reader.byte("the number of a probe");
    Ok(match reader.byte("a kind of message")? {
        // Node A probes node B with a ping, and B acknowledges it with the same probe number.
        PING_TAG => Message::Ping(read_probe_number(reader)?),
        ACK_TAG => Message::Ack(read_probe_number(reader)?),

        // If B doesn't respond, A probes it indirectly through a helper node. The next four
        // messages are the steps: A to helper, helper to B, B to helper, and helper to A.
        PING_REQ_TAG => Message::PingReq {
            probe_number: read_probe_number(reader)?,
            target: Peer::read(reader)?,
        },
        INDIRECT_PING_TAG => Message::IndirectPing {
            probe_number: read_probe_number(reader)?,
            origin: Peer::read(reader)?,
        },
        INDIRECT_ACK_TAG => Message::IndirectAck {
            probe_number: read_probe_number(reader)?,
            target: Peer::read(reader)?,
        },
        FORWARDED_ACK_TAG => Message::ForwardedAck {
            probe_number: read_probe_number(reader)?,
            origin: Peer::read(reader)?,
        },

        // A node announces itself, and in response is "fed" a list of members.
        ANNOUNCE_TAG => Message::Announce,
        FEED_TAG => Message::Feed,

        // `Gossip` carries news about members, and `Broadcast` carries application data.
        GOSSIP_TAG => Message::Gossip,
        BROADCAST_TAG => Message::Broadcast,

        // The receiver was declared down but is still sending packets, so it is "undead".
        TURN_UNDEAD_TAG => Message::TurnUndead,
        _ => return Err(reader.expected("a kind of message")),
    })
}

/// Reads a node's SWIM incarnation: a counter that the node raises to prove that it is still alive.
fn read_liveness_version(reader: &mut Reader) -> Result<u16, DecodeError> {
    let number = reader.unsigned("an incarnation")?;
    u16::try_from(number).map_err(|_| reader.expected("an incarnation"))
}

/// Appends the writer's content to a packet. If the content does not fit, the packet is unchanged.
fn append_to_packet(writer: Writer, mut buf: impl BufMut) -> Result<(), DecodeError> {
    if buf.remaining_mut() < writer.as_slice().len() {
        return Err(PACKET_FULL);
    }
    buf.put_slice(writer.as_slice());
    Ok(())
}

/// Decodes the next item of a packet with `decode`, and advances the packet past the item.
fn decode_from_packet<T>(
    packet: &mut impl Buf,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    // Our packets are plain byte slices, so the first chunk holds all unread bytes.
    let unread = Bytes::copy_from_slice(packet.chunk());
    let unread_len = unread.len();
    let mut reader = Reader::new(unread);
    let item = decode(&mut reader)?;
    let item_len = unread_len - reader.remaining();
    packet.advance(item_len);
    Ok(item)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64) -> Peer {
        Peer::new(MemberId(id), 3, "host:7946", Bytes::from_static(b"x"))
    }

    #[test]
    fn packets_round_trip_and_truncated_ones_are_rejected() {
        // One message of each type in the `foca` crate. Their meaning doesn't matter here.
        let messages = [
            Message::Ping(7),
            Message::Ack(255),
            Message::PingReq { target: peer(3), probe_number: 1 },
            Message::IndirectPing { origin: peer(3), probe_number: 2 },
            Message::IndirectAck { target: peer(3), probe_number: 3 },
            Message::ForwardedAck { origin: peer(3), probe_number: 4 },
            Message::Announce,
            Message::Feed,
            Message::Gossip,
            Message::Broadcast,
            Message::TurnUndead,
        ];
        let mut codec = PeerCodec { own_id: MemberId(2) };
        for message in messages {
            let header = Header { src: peer(1), src_incarnation: 300, dst: peer(2), message };
            let mut bytes = Vec::new();
            codec.encode_header(&header, &mut bytes).expect("a Vec is never full");
            let mut rest = &bytes[..];
            assert_eq!(codec.decode_header(&mut rest).as_ref(), Ok(&header));
            assert!(rest.is_empty());
            for end in 0..bytes.len() {
                assert!(codec.decode_header(&bytes[..end]).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn members_round_trip() {
        let mut codec = PeerCodec { own_id: MemberId(2) };
        for state in [State::Alive, State::Suspect, State::Down] {
            let member = Member::new(peer(1), 9, state);
            let mut bytes = Vec::new();
            codec.encode_member(&member, &mut bytes).expect("a Vec is never full");
            assert_eq!(codec.decode_member(&bytes[..]), Ok(member));
        }
    }

    #[test]
    fn receiver_of_a_packet_for_any_node_is_the_reader() {
        let src = peer(1);
        let dst = Peer::from_address("host:7946");
        let header = Header { src, src_incarnation: 0, dst, message: Message::Announce };
        let mut bytes = Vec::new();
        let mut codec = PeerCodec { own_id: MemberId(2) };
        codec.encode_header(&header, &mut bytes).expect("a Vec is never full");
        let read = codec.decode_header(&bytes[..]).expect("a valid header");
        assert_eq!(read.dst.id, MemberId(2));
    }

    #[test]
    fn full_packet_rejects_another_member() {
        let mut small = [0; 10];
        let mut codec = PeerCodec { own_id: MemberId(2) };
        let mut room = &mut small[..];
        let full = codec.encode_member(&Member::alive(peer(1)), &mut room);
        assert_eq!(full, Err(PACKET_FULL));
        assert_eq!(room.len(), 10, "the packet is unchanged");
    }
}
