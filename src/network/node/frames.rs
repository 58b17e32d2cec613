//! Frames that nodes send each other, and their encoding.
//!
//! ```text
//! type: byte          then
//! 0 keepalive         nothing
//! 1 Raft message      an envelope (docs/design/wire.md)
//! 2 hello             a hello (docs/design/wire.md)
//! 3 join request      member, node metadata (src/network/node/metadata.rs), applied index,
//!                     cannot replace a member: byte
//! 4 gossip            a gossip message (docs/design/gossip.md)
//! 5 cluster full      nothing
//! 6 name taken        address of the member that uses the name
//! 7 places blocked    names of the stopped members, as one text
//! 8 writes at risk    name or id of the member that has to stay.
//!                     A node of 0.1.3 closes the connection, and goes on asking to join
//! ```

use bytes::Bytes;

use super::membership::{JoinRejection, JoinRequest};
use super::metadata::NodeMetadata;
use crate::core::raft::{Envelope, Hello, read_member, write_member};
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::network::protocol::read_flag;

const KEEPALIVE: u8 = 0;
const MESSAGE: u8 = 1;
const HELLO: u8 = 2;
const JOIN_REQUEST: u8 = 3;
const GOSSIP: u8 = 4;
const CLUSTER_FULL: u8 = 5;
const NAME_TAKEN: u8 = 6;
const PLACES_BLOCKED: u8 = 7;
const WRITES_AT_RISK: u8 = 8;

/// Estimated memory overhead of each frame in a send queue, in bytes.
const OVERHEAD_BYTES: usize = 256;

/// Frame that one node sends to another.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Frame {
    /// Shows that the sender is still connected. It has no content.
    Keepalive,
    /// Raft message with its sender and receiver.
    Message(Envelope),
    /// Introduction of the sender, by which new nodes find each other or an existing cluster.
    Hello(Hello),
    JoinRequest(JoinRequest),
    /// Response of the leader to a rejected join request.
    JoinRejected(JoinRejection),
    Gossip(Bytes),
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        match self {
            Self::Keepalive => writer.byte(KEEPALIVE),
            Self::Message(envelope) => return envelope.encode_after(&[MESSAGE]),
            Self::Hello(hello) => {
                writer.byte(HELLO);
                writer.raw(&hello.encode());
            }
            Self::JoinRequest(request) => {
                writer.byte(JOIN_REQUEST);
                write_join_request(&mut writer, request);
            }
            Self::JoinRejected(JoinRejection::ClusterFull) => writer.byte(CLUSTER_FULL),
            Self::JoinRejected(JoinRejection::NameTaken(address)) => {
                writer.byte(NAME_TAKEN);
                writer.bytes(address.as_bytes());
            }
            Self::JoinRejected(JoinRejection::PlacesBlocked(names)) => {
                writer.byte(PLACES_BLOCKED);
                writer.bytes(names.as_bytes());
            }
            Self::JoinRejected(JoinRejection::WritesAtRisk(member)) => {
                writer.byte(WRITES_AT_RISK);
                writer.bytes(member.as_bytes());
            }
            Self::Gossip(message) => {
                writer.byte(GOSSIP);
                writer.raw(message);
            }
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let frame_type = reader.byte("a frame type")?;
        let body_len = reader.remaining();
        let frame = match frame_type {
            KEEPALIVE => Self::Keepalive,
            MESSAGE => Self::Message(Envelope::decode(reader.raw(body_len, "a message")?)?),
            HELLO => Self::Hello(Hello::decode(reader.raw(body_len, "a hello")?)?),
            JOIN_REQUEST => Self::JoinRequest(read_join_request(&mut reader)?),
            // A gossip message is never empty, so an empty one is an error.
            GOSSIP if body_len > 0 => Self::Gossip(reader.raw(body_len, "a gossip message")?),
            CLUSTER_FULL => Self::JoinRejected(JoinRejection::ClusterFull),
            PLACES_BLOCKED => {
                Self::JoinRejected(JoinRejection::PlacesBlocked(reader.text("names")?))
            }
            WRITES_AT_RISK => {
                Self::JoinRejected(JoinRejection::WritesAtRisk(reader.text("a member")?))
            }
            NAME_TAKEN => {
                let address = reader.text("an address")?;
                Self::JoinRejected(JoinRejection::NameTaken(address))
            }
            _ => return Err(reader.expected("a frame type")),
        };
        reader.finish("the end of the frame")?;
        Ok(frame)
    }

    /// Returns the approximate memory that the frame needs in a queue, in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Message(envelope) => OVERHEAD_BYTES + envelope.weight(),
            Self::Gossip(message) => OVERHEAD_BYTES + message.len(),
            _ => OVERHEAD_BYTES,
        }
    }
}

/// Panics if the bytes decode to a frame that does not round-trip. For the fuzz target `raft_message`.
pub fn assert_frame_round_trips(bytes: Bytes) {
    if let Ok(frame) = Frame::decode(bytes) {
        assert_eq!(Frame::decode(frame.encode()), Ok(frame));
    }
}

fn write_join_request(writer: &mut Writer, request: &JoinRequest) {
    write_member(writer, &request.member);
    request.metadata.write(writer);
    writer.unsigned(request.applied_index);
    let is_replacement_forbidden = !request.may_replace_member;
    writer.byte(u8::from(is_replacement_forbidden));
}

fn read_join_request(reader: &mut Reader) -> Result<JoinRequest, DecodeError> {
    Ok(JoinRequest {
        member: read_member(reader)?,
        metadata: NodeMetadata::read(reader)?,
        applied_index: reader.unsigned("an index")?,
        // The encoded flag is set if replacing a member is forbidden.
        may_replace_member: !read_flag(reader)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Body, ClusterId, Member, RaftId};
    use crate::core::types::clock::UnixMillis;

    #[test]
    fn frames_round_trip_and_truncated_frames_are_rejected() {
        for frame in example_frames() {
            let bytes = frame.encode();
            assert_eq!(Frame::decode(bytes.clone()), Ok(frame));
            for end in 0..bytes.len() {
                assert!(Frame::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn unknown_frame_type_is_rejected() {
        const UNKNOWN_TYPE: u8 = 9;
        assert!(Frame::decode(Bytes::from_static(&[UNKNOWN_TYPE])).is_err());
    }

    /// Returns one frame of each type, with arbitrary content.
    fn example_frames() -> [Frame; 8] {
        let member = Member { id: RaftId(7), name: "n7".into(), address: "host:1".into() };
        let failure_domain = Some("rack-7".into());
        let metadata = NodeMetadata { is_eligible: true, priority: 100, failure_domain };
        let wall_clock = UnixMillis(9);
        [
            Frame::Keepalive,
            Frame::Message(Envelope {
                from: RaftId(1),
                to: RaftId(2),
                cluster: ClusterId(3),
                wall: wall_clock,
                body: Body::NotMember { index: 4 },
            }),
            Frame::Hello(Hello::from_founder(member.clone(), wall_clock)),
            Frame::JoinRequest(JoinRequest {
                member,
                metadata,
                applied_index: 300,
                may_replace_member: false,
            }),
            Frame::JoinRejected(JoinRejection::ClusterFull),
            Frame::JoinRejected(JoinRejection::NameTaken("host:2".into())),
            Frame::JoinRejected(JoinRejection::WritesAtRisk("n2".into())),
            Frame::Gossip(Bytes::from_static(b"x")),
        ]
    }
}
