//! Checks that the code writes and reads exactly the bytes in `docs/design/wire.md`.
//!
//! A block on that page that begins with `bytes NAME` is compared with the sample of that name. The
//! hex digits at the start of each line count; the text after two spaces explains them.

use std::collections::BTreeMap;

use crate::helpers::{Cluster, member};
use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::kv::{Action, Command, LogEntry, SessionId, SessionStamp};
use plimsoll::raft::{
    Body, ClusterId, Envelope, ForwardRejection, Identity, Member, MemberChange, Options, RaftId,
    Request, RequestId, RequestOrigin, SnapshotId, first_snapshot,
};
use raft::eraftpb::{Message, MessageType};

const PAGE: &str = include_str!("../../docs/design/wire.md");

fn envelope(body: Body) -> Envelope {
    let (from, to, cluster) = (RaftId(0xa1), RaftId(0xb2), ClusterId(0xc3));
    Envelope { from, to, cluster, wall: UnixMillis(1_000), body }
}

fn named_member() -> Member {
    Member { id: RaftId(0xd4), name: "n4".into(), address: "h:1".into() }
}

fn envelopes() -> BTreeMap<&'static str, Envelope> {
    let origin = RequestOrigin { node: RaftId(0xa1), start: 2, request: RequestId(300) };
    let snapshot = SnapshotId { index: 41, term: 2, bytes: 2_368, digest: 0x0102_0304_0506_0708 };
    let heartbeat = Message {
        msg_type: MessageType::MsgHeartbeat,
        to: 0xb2,
        from: 0xa1,
        term: 2,
        commit: 41,
        ..Message::default()
    };
    let decline = |why| Body::Decline { start: 2, request: RequestId(300), why };
    let changes = vec![
        MemberChange::AddLearner(named_member()),
        MemberChange::Promote(RaftId(0xe5)),
        MemberChange::Remove(RaftId(0xf6)),
        MemberChange::Move(named_member()),
        MemberChange::Demote(RaftId(0xa7)),
    ];
    [
        ("raft", Body::Raft(Box::new(heartbeat))),
        ("forward", Body::Forward { origin, command: Bytes::from_static(b"\x00\x03") }),
        ("forward-change", Body::ForwardChange { origin, changes }),
        ("decline: no leader", decline(ForwardRejection::NotLeader(None))),
        ("decline: another leader", decline(ForwardRejection::NotLeader(Some(RaftId(0xe5))))),
        ("decline: busy", decline(ForwardRejection::Busy)),
        ("decline: refused", decline(ForwardRejection::Refused("no".into()))),
        ("chunk", Body::Chunk { snapshot, offset: 400, bytes: Bytes::from_static(b"\xaa\xbb") }),
        ("chunk-received", Body::ChunkReceived { snapshot, offset: 402 }),
        ("not-member", Body::NotMember { index: 41 }),
    ]
    .map(|(name, body)| (name, envelope(body)))
    .into()
}

/// Everything that the page shows, by its name.
fn samples() -> BTreeMap<&'static str, Vec<u8>> {
    let mut samples: BTreeMap<_, _> = envelopes()
        .into_iter()
        .map(|(name, envelope)| (name, envelope.encode().to_vec()))
        .collect();
    let session =
        SessionStamp { session: SessionId { epoch: 0xe, index: 3 }, seq: 1, min_retry_seq: 0 };
    let command = Command { session: Some(session), action: Action::OpenSession };
    let log_entry = LogEntry { stamp: UnixMillis(1_000), command };
    samples.insert("entry: data", log_entry.encode().to_vec());
    let (of_command, of_change) = contexts();
    samples.insert("entry: context", of_command);
    samples.insert("change: context", of_change);
    let (_, snapshot) = first_snapshot(ClusterId(0xc3), 0xe, UnixMillis(0x7f), &[named_member()]);
    samples.insert("snapshot", snapshot.to_vec());
    let identity =
        Identity { start: 2, cluster: Some(ClusterId(0xc3)), ..Identity::new(RaftId(0xa1)) };
    samples.insert("identity", identity.encode().to_vec());
    samples
}

/// The context of a command's entry, and that of a change of the membership that adds a member.
fn contexts() -> (Vec<u8>, Vec<u8>) {
    let mut cluster = Cluster::new(1, Options::default());
    cluster.tick(40, None);
    let id = RaftId(1);
    cluster.request(id, Request::Write(Command::new(Action::OpenSession)), 5_000);
    cluster.request(id, Request::Change(vec![MemberChange::AddLearner(member(4))]), 5_000);
    let log = cluster.node(id).log();
    let change = log.entry(4).unwrap();
    let change: raft::eraftpb::ConfChangeV2 =
        protobuf::Message::parse_from_bytes(&change.data).unwrap();
    (log.entry(3).unwrap().context.to_vec(), change.context.to_vec())
}

/// The blocks of the page: names and bytes.
fn shown() -> BTreeMap<&'static str, Vec<u8>> {
    let mut blocks = BTreeMap::new();
    let mut name = None;
    for line in PAGE.lines() {
        if let Some(of) = line.strip_prefix("```bytes ") {
            name = Some(of);
            blocks.insert(of, Vec::new());
        } else if line.starts_with("```") {
            name = None;
        } else if let Some(name) = name {
            let digits = line.split("  ").next().unwrap();
            let bytes = digits.split(' ').map(|pair| u8::from_str_radix(pair, 16).unwrap());
            blocks.get_mut(name).unwrap().extend(bytes);
        }
    }
    blocks
}

#[test]
fn encoded_messages_match_the_documented_bytes() {
    let (samples, shown) = (samples(), shown());
    for (name, bytes) in &samples {
        let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(shown.get(name), Some(bytes), "{name}: {}", digits.join(" "));
    }
    assert_eq!(shown.len(), samples.len(), "the page shows nothing else");
}

#[test]
fn documented_bytes_decode_to_the_same_messages() {
    let shown = shown();
    for (name, envelope) in envelopes() {
        assert_eq!(Envelope::decode(shown[name].clone().into()), Ok(envelope), "{name}");
    }
    assert!(LogEntry::decode(shown["entry: data"].clone().into()).is_ok());
    assert!(Identity::decode(shown["identity"].clone().into()).is_ok());
}

/// raft-rs has two codecs. Plimsoll once used the other one, which packs a list of numbers into one field.
#[test]
fn packed_member_lists_are_decoded() {
    let head = envelope(Body::NotMember { index: 0 }).encode();
    let head = &head[..head.len() - 2];
    let metadata = [0x0a, 4, 0x0a, 2, 1, 2, 0x10, 5, 0x18, 1];
    let message = [&[0x08, 7, 0x4a, 12, 0x12, 10][..], &metadata].concat();
    let bytes = [head, &[0], &message].concat();
    let Ok(Envelope { body: Body::Raft(message), .. }) = Envelope::decode(bytes.into()) else {
        panic!("the message can't be read");
    };
    let metadata = message.get_snapshot().get_metadata();
    assert_eq!(metadata.get_conf_state().voters, [1, 2]);
    assert_eq!((metadata.index, metadata.term), (5, 1));
}
