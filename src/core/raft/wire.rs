//! Binary encoding of the messages between members.
//!
//! Format version 1 (primitives of [`crate::codec`]):
//!
//! ```text
//! version: byte   cluster: fixed   from: fixed   to: fixed   wall clock (ms)   body: byte, then
//!     raft             the message as raft-rs encodes it (protocol buffers), to the end
//!     forward          origin, command: bytes
//!     forward change   origin, count, changes
//!     decline          incarnation, request, why: byte, leader: 0 or 1 and fixed, or the reason
//!     chunk            snapshot, offset, bytes
//!     chunk received   snapshot, offset
//!     not member       index
//! origin: node: fixed, incarnation, request
//! change: byte, member (added, moved) or id: fixed (promoted, removed, demoted)
//! snapshot: index, term, length, digest: fixed
//! ```
//!
//! The transport adds frames, checksums and encryption. The decoder rejects invalid messages and
//! never trusts a length in a message.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::Message;

use super::bootstrap::Hello;
use super::identity::BootstrapAgreement;
use super::message::{Body, Envelope, ForwardRejection, SnapshotId};
use super::request::{MemberChange, RequestId, RequestOrigin};
use super::state::{read_member, write_member};
use super::{ClusterId, RaftId};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::RAFT_MEMBERS_MAX;

/// Size up to which the decoded entries of a message share its memory, in bytes.
const SHARED_MESSAGE_BYTES: usize = 128 << 10;

type Decoded<T> = Result<T, DecodeError>;

impl Envelope {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_after(&[])
    }

    /// Returns `prefix` followed by the encoded message.
    pub(crate) fn encode_after(&self, prefix: &[u8]) -> Bytes {
        let mut writer = Writer::with_capacity(match &self.body {
            Body::Raft(message) => 64 + message.compute_size() as usize,
            _ => 96 + self.weight(),
        });
        writer.raw(prefix);
        writer.byte(FORMAT_VERSION);
        writer.fixed(self.cluster.0);
        writer.fixed(self.from.0);
        writer.fixed(self.to.0);
        writer.unsigned(self.wall.0);

        // The first byte of the body is its kind.
        match &self.body {
            Body::Raft(message) => {
                writer.byte(BODY_RAFT);
                let mut stream = protobuf::CodedOutputStream::vec(writer.as_mut_vec());
                let written = message.write_to_with_cached_sizes(&mut stream);
                written.and_then(|()| stream.flush()).expect("memory takes every write");
            }
            Body::Forward { origin, command } => {
                writer.byte(BODY_FORWARD);
                write_origin(&mut writer, *origin);
                writer.bytes(command);
            }
            Body::ForwardChange { origin, changes } => {
                writer.byte(BODY_FORWARD_CHANGE);
                write_origin(&mut writer, *origin);
                writer.count(changes.len());
                for change in changes {
                    write_change(&mut writer, change);
                }
            }
            Body::Decline { start, request, why } => {
                writer.byte(BODY_DECLINE);
                writer.unsigned(*start);
                writer.unsigned(request.0);
                write_rejection(&mut writer, why);
            }
            Body::Chunk { snapshot, offset, bytes } => {
                writer.byte(BODY_CHUNK);
                snapshot.write(&mut writer);
                writer.unsigned(*offset);
                writer.bytes(bytes);
            }
            Body::ChunkReceived { snapshot, offset } => {
                writer.byte(BODY_CHUNK_RECEIVED);
                snapshot.write(&mut writer);
                writer.unsigned(*offset);
            }
            Body::NotMember { index } => {
                writer.byte(BODY_NOT_MEMBER);
                writer.unsigned(*index);
            }
        }
        writer.finish()
    }

    /// Decodes a message from the bytes of [`Envelope::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message in the supported format version.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        // The string in each read describes the expected item, for the error message.
        let mut reader = Reader::new(bytes);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("an envelope of this format version"));
        }
        let cluster = ClusterId(reader.fixed("a cluster id")?);
        let from = RaftId::read(&mut reader)?;
        let to = RaftId::read(&mut reader)?;
        let sender_clock = UnixMillis(reader.unsigned("a wall clock")?);
        let body = read_body(&mut reader)?;
        reader.finish("the end of the envelope")?;
        Ok(Self { from, to, cluster, wall: sender_clock, body })
    }
}

impl Hello {
    /// Encodes the message that a node sends to introduce itself during bootstrap.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.byte(FORMAT_VERSION);
        write_member(&mut writer, &self.member);
        writer.optional_with(self.cluster, |writer, cluster| writer.fixed(cluster.0));
        writer.optional_with(self.agreement.as_ref(), |writer, agreement| agreement.write(writer));
        writer.unsigned(self.wall.0);
        writer.byte(u8::from(self.is_from_founder));
        writer.finish()
    }

    /// Decodes a `Hello` message. This is the inverse of [`Hello::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message in the supported format version.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        // The string in each read names the expected item, for the error message if the read fails.
        let mut reader = Reader::new(bytes);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("a hello of this format version"));
        }

        // In a hello, a node introduces itself. It may already belong to a cluster, or have an
        // agreement with other nodes to form one.
        let sender = read_member(&mut reader)?;
        let cluster = read_optional(&mut reader, |reader| reader.fixed("a cluster id"))?;
        let agreement = read_optional(&mut reader, BootstrapAgreement::read)?;
        let sender_clock = UnixMillis(reader.unsigned("a wall clock")?);
        let wants_new_cluster = read_bool(&mut reader)?;
        reader.finish("the end of the hello")?;

        let mut hello = Self::new(sender, sender_clock, wants_new_cluster);
        hello.cluster = cluster.map(ClusterId);
        Ok(hello.with_agreement(agreement))
    }
}

fn read_optional<T>(
    reader: &mut Reader,
    read_item: impl FnOnce(&mut Reader) -> Decoded<T>,
) -> Decoded<Option<T>> {
    // A flag byte shows whether the item follows. The string names that byte in error messages.
    reader.optional_with("a flag", read_item)
}

fn read_bool(reader: &mut Reader) -> Decoded<bool> {
    Ok(reader.byte("a flag")? == 1)
}

/// Numbers of the fields of a protobuf message that contain messages, and the same for those.
pub(super) struct Nesting(&'static [(u64, Nesting)]);

const FLAT: Nesting = Nesting(&[]);
/// A message has entries and a snapshot, whose metadata has the members.
const MESSAGE: Nesting = Nesting(&[(7, FLAT), (9, Nesting(&[(2, Nesting(&[(1, FLAT)]))]))]);
pub(super) const CONF_CHANGE: Nesting = Nesting(&[(2, FLAT)]);

/// Rejects protobuf's groups, which Raft does not use.
///
/// This is a precaution: RUSTSEC-2024-0437 reports that nested groups overflow the parser's stack.
pub(super) fn check_protobuf(bytes: Bytes, nesting: &Nesting) -> Decoded<()> {
    const FIELD: &str = "a field of a message of Raft";
    let mut reader = Reader::new(bytes);
    while reader.remaining() > 0 {
        let tag = reader.unsigned(FIELD)?;
        match tag % 8 {
            _ if tag > u32::MAX.into() => return Err(reader.expected(FIELD)),
            0 => _ = reader.unsigned(FIELD)?,
            1 => _ = reader.raw(8, FIELD)?,
            2 => {
                let content = reader.bytes(FIELD)?;
                if let Some((_, inner)) = nesting.0.iter().find(|(field, _)| *field == tag / 8) {
                    check_protobuf(content, inner)?;
                }
            }
            5 => _ = reader.raw(4, FIELD)?,
            _ => return Err(reader.expected(FIELD)),
        }
    }
    Ok(())
}

/// Decodes the content of a message, which starts with its kind.
fn read_body(reader: &mut Reader) -> Decoded<Body> {
    // A message body starts with a byte for its kind. The strings are labels for error messages.
    Ok(match reader.byte("a body")? {
        // raft-rs encodes its own messages, which take up the rest of the input.
        BODY_RAFT => {
            let rest = reader.raw(reader.remaining(), "a message of Raft")?;
            check_protobuf(rest.clone(), &MESSAGE)?;
            // The state machine does not copy a large value, which would keep all of a long message.
            let message = if rest.len() <= SHARED_MESSAGE_BYTES {
                Message::parse_from_carllerche_bytes(&rest)
            } else {
                Message::parse_from_bytes(&rest)
            };
            let message = message.map_err(|_| reader.expected("a message of Raft"))?;
            Body::Raft(Box::new(message))
        }
        // A follower forwards a client's command or membership change to the leader.
        BODY_FORWARD => {
            Body::Forward { origin: read_origin(reader)?, command: reader.bytes("a command")? }
        }
        BODY_FORWARD_CHANGE => {
            Body::ForwardChange { origin: read_origin(reader)?, changes: read_changes(reader)? }
        }
        BODY_DECLINE => read_decline(reader)?,
        BODY_CHUNK => Body::Chunk {
            snapshot: SnapshotId::read(reader)?,
            offset: reader.unsigned("an offset")?,
            bytes: reader.bytes("a chunk")?,
        },
        BODY_CHUNK_RECEIVED => Body::ChunkReceived {
            snapshot: SnapshotId::read(reader)?,
            offset: reader.unsigned("an offset")?,
        },
        BODY_NOT_MEMBER => Body::NotMember { index: reader.unsigned("an index")? },
        _ => return Err(reader.expected("a body")),
    })
}

fn read_decline(reader: &mut Reader) -> Decoded<Body> {
    // With this message, a node declines a request that was forwarded to it. Request ids can repeat
    // after a restart, so the message also names the start of the forwarding node: its first, its
    // second, and so on.
    let start = reader.unsigned("a restart counter")?;
    let request = RequestId(reader.unsigned("a request")?);
    let why = read_rejection(reader)?;
    Ok(Body::Decline { start, request, why })
}

pub(super) fn write_origin(writer: &mut Writer, origin: RequestOrigin) {
    writer.fixed(origin.node.0);
    writer.unsigned(origin.start);
    writer.unsigned(origin.request.0);
}

pub(super) fn read_origin(reader: &mut Reader) -> Decoded<RequestOrigin> {
    let node = RaftId::read(reader)?;
    let incarnation = reader.unsigned("a restart counter")?;
    let request = RequestId(reader.unsigned("a request")?);
    Ok(RequestOrigin { node, start: incarnation, request })
}

pub(crate) fn write_change(writer: &mut Writer, change: &MemberChange) {
    // `AddLearner` and `Move` carry the member's name and address; the others only its id.
    match change {
        MemberChange::AddLearner(member) => {
            writer.byte(CHANGE_ADD);
            write_member(writer, member);
        }
        MemberChange::Promote(id) => {
            writer.byte(CHANGE_PROMOTE);
            writer.fixed(id.0);
        }
        MemberChange::Remove(id) => {
            writer.byte(CHANGE_REMOVE);
            writer.fixed(id.0);
        }
        MemberChange::Move(member) => {
            writer.byte(CHANGE_MOVE);
            write_member(writer, member);
        }
        MemberChange::Demote(id) => {
            writer.byte(CHANGE_DEMOTE);
            writer.fixed(id.0);
        }
    }
}

fn read_changes(reader: &mut Reader) -> Decoded<Vec<MemberChange>> {
    let count = reader.count(CHANGE_BYTES_MIN, "the number of changes")?;
    if count > RAFT_MEMBERS_MAX {
        return Err(reader.expected("the number of changes"));
    }
    (0..count).map(|_| read_change(reader)).collect()
}

pub(crate) fn read_change(reader: &mut Reader) -> Decoded<MemberChange> {
    Ok(match reader.byte("a change")? {
        CHANGE_ADD => MemberChange::AddLearner(read_member(reader)?),
        CHANGE_PROMOTE => MemberChange::Promote(RaftId::read(reader)?),
        CHANGE_REMOVE => MemberChange::Remove(RaftId::read(reader)?),
        CHANGE_MOVE => MemberChange::Move(read_member(reader)?),
        CHANGE_DEMOTE => MemberChange::Demote(RaftId::read(reader)?),
        _ => return Err(reader.expected("a change")),
    })
}

/// Encodes the reason why a node rejected a client request that was forwarded to it.
fn write_rejection(writer: &mut Writer, rejection: &ForwardRejection) {
    match rejection {
        ForwardRejection::NotLeader(None) => writer.byte(REJECTION_NO_LEADER),
        ForwardRejection::NotLeader(Some(leader)) => {
            writer.byte(REJECTION_OTHER_LEADER);
            writer.fixed(leader.0);
        }
        ForwardRejection::Busy => writer.byte(REJECTION_BUSY),
        ForwardRejection::Refused(message) => {
            writer.byte(REJECTION_REFUSED);
            writer.bytes(message.as_bytes());
        }
    }
}

fn read_rejection(reader: &mut Reader) -> Decoded<ForwardRejection> {
    Ok(match reader.byte("a reason")? {
        REJECTION_NO_LEADER => ForwardRejection::NotLeader(None),
        REJECTION_OTHER_LEADER => ForwardRejection::NotLeader(Some(RaftId::read(reader)?)),
        REJECTION_BUSY => ForwardRejection::Busy,
        REJECTION_REFUSED => ForwardRejection::Refused(reader.text("a reason")?),
        _ => return Err(reader.expected("a reason")),
    })
}

const FORMAT_VERSION: u8 = 1;

const BODY_RAFT: u8 = 0;
const BODY_FORWARD: u8 = 1;
const BODY_FORWARD_CHANGE: u8 = 2;
const BODY_DECLINE: u8 = 3;
const BODY_CHUNK: u8 = 4;
const BODY_CHUNK_RECEIVED: u8 = 5;
const BODY_NOT_MEMBER: u8 = 6;

/// Minimum encoded size of a membership change: its kind and a raft id.
const CHANGE_BYTES_MIN: usize = 9;
const CHANGE_ADD: u8 = 0;
const CHANGE_PROMOTE: u8 = 1;
const CHANGE_REMOVE: u8 = 2;
const CHANGE_MOVE: u8 = 3;
const CHANGE_DEMOTE: u8 = 4;

const REJECTION_NO_LEADER: u8 = 0;
const REJECTION_OTHER_LEADER: u8 = 1;
const REJECTION_BUSY: u8 = 2;
const REJECTION_REFUSED: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::Member;

    #[test]
    fn deeply_nested_groups_are_an_error_at_every_level() {
        for fields in [&[][..], &[7], &[9], &[2, 9], &[1, 2, 9]] {
            // Each pair of bytes starts a group in the unknown field 100.
            let groups = Bytes::from([0xa3, 0x06].repeat(400_000));
            let message = fields.iter().fold(groups, |inner, field| {
                let mut writer = Writer::new();
                writer.unsigned(8 * field + 2);
                writer.bytes(&inner);
                writer.finish()
            });
            let body = [&[BODY_RAFT], &message[..]].concat();
            assert!(read_body(&mut Reader::new(body.into())).is_err());
        }
    }

    /// Returns a message of every kind.
    fn sample_bodies() -> Vec<Body> {
        let restart_count = 2;
        let origin = RequestOrigin { node: RaftId(1), start: restart_count, request: RequestId(3) };
        let member = Member { id: RaftId(4), name: "n4".into(), address: "host:1".into() };
        let (index, term) = (10, 2);
        let snapshot = SnapshotId::new(index, term, b"bytes");
        let raft_message = Message { term: 3, from: 1, to: 2, index: 300, ..Message::default() };
        let reject = |reason| Body::rejection(origin, reason);
        vec![
            Body::Raft(Box::new(raft_message)),
            Body::Forward { origin, command: Bytes::from_static(b"command") },
            Body::ForwardChange {
                origin,
                changes: vec![
                    MemberChange::AddLearner(member.clone()),
                    MemberChange::Move(member),
                    MemberChange::Promote(RaftId(5)),
                    MemberChange::Remove(RaftId(6)),
                    MemberChange::Demote(RaftId(7)),
                ],
            },
            reject(ForwardRejection::NotLeader(None)),
            reject(ForwardRejection::NotLeader(Some(RaftId(7)))),
            reject(ForwardRejection::Busy),
            reject(ForwardRejection::Refused("no".into())),
            Body::Chunk { snapshot, offset: 5, bytes: Bytes::from_static(b"part") },
            Body::ChunkReceived { snapshot, offset: 9 },
            Body::NotMember { index: 12 },
        ]
    }

    #[test]
    fn hellos_round_trip_and_truncated_ones_are_rejected() {
        let member =
            |id| Member { id: RaftId(id), name: format!("n{id}"), address: "host:1".into() };
        let cluster = ClusterId(9);
        let founders = vec![member(1), member(2)];
        let agreement = BootstrapAgreement { cluster, epoch: 4, at: UnixMillis(70), founders };

        // A founder (an initial member of a new cluster) sends three kinds of hello: before it has
        // agreed to form the cluster, after it has agreed, and once it is in the cluster.
        let undecided = Hello::from_founder(member(1), UnixMillis(1_000));
        let agreed = undecided.clone().with_agreement(Some(agreement));
        let in_cluster = Hello { cluster: Some(cluster), ..undecided.clone() };

        for hello in [undecided, agreed, in_cluster] {
            let bytes = hello.encode();
            assert_eq!(Hello::decode(bytes.clone()), Ok(hello));
            for end in 0..bytes.len() {
                assert!(Hello::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn envelopes_round_trip_and_truncated_ones_are_rejected() {
        for body in sample_bodies() {
            let (from, to) = (RaftId(1), RaftId(2));
            let envelope =
                Envelope { from, to, cluster: ClusterId(9), wall: UnixMillis(1_000), body };
            let bytes = envelope.encode();
            assert_eq!(Envelope::decode(bytes.clone()).as_ref(), Ok(&envelope));

            for end in 0..bytes.len() {
                let truncated = Envelope::decode(bytes.slice(..end));
                if matches!(envelope.body, Body::Raft(_)) {
                    // Raft messages use Protocol Buffers, where a message that is cut between two
                    // fields still decodes. We can only require that it differs from the original.
                    assert_ne!(truncated, Ok(envelope.clone()));
                } else {
                    // All other messages must fail to decode.
                    assert!(truncated.is_err(), "{:?} cut at {end}", envelope.body);
                }
            }
        }
    }
}
