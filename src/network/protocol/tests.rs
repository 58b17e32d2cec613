//! Tests of the frames between nodes and clients: round trips, damaged frames, documented bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::core::crdt::{self, Author, Incarnation, MemberId, Stamp, VisibleValue};
use crate::core::gossip::{Lag, ReplicaKind};
use crate::core::kv::{
    CommandResult, KeyEvent, KeyPage, MachinePage, QualifiedKey, Record, Rejection,
    RejectionReason, RevisionChange, SessionId, SessionStamp, StateMachine, WriteResult,
};
use crate::core::raft::{BootstrapStatus, ClusterId, Member, MemberChange, RaftId, Role, Status};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, EventKind, Key, ListQuery, Ttl, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::hlc::HybridTime;
use crate::core::types::value::{Encoded, Value};
use crate::network::protocol::{
    CrdtStatus, DurabilityConflict, MemberRole, MemberState, MemberStatus, NodeStatus, PeerStatus,
    Phase, ReplicaStatus,
};

/// Page that shows the bytes of one frame of each kind.
const DOCUMENTATION: &str = include_str!("frames.md");
/// Name of the frames that the documentation does not show.
const UNDOCUMENTED: &str = "";
const EPOCH: u64 = 0xe7;
const REQUEST_ID: u64 = 300;

fn value() -> Encoded {
    Encoded::new(&Value::from("v")).unwrap()
}

fn key(name: &str) -> QualifiedKey {
    QualifiedKey::new(&keyspace(), &Key::new(name).unwrap())
}

fn keyspace() -> Keyspace {
    Keyspace::new("app").unwrap()
}

fn member(id: u64) -> Member {
    Member { id: RaftId(id), name: format!("n{id}"), address: "h:1".into() }
}

fn put(name: &str) -> Write {
    Write::Put { key: key(name), value: value(), ttl: None, condition: Condition::None }
}

/// Returns a command with the stamp of a client session.
fn in_session(action: Action) -> Command {
    let session = SessionId { epoch: EPOCH, index: 9 };
    Command { session: Some(SessionStamp { session, seq: 4, min_retry_seq: 3 }), action }
}

/// Returns a state machine with the keys `k`, `l` and `m`. Only `m` has a deadline.
fn machine() -> StateMachine {
    let mut machine = StateMachine::new(EPOCH);
    let writes = vec![put("k"), put("l")];
    let action = Action::Transact { writes, make_room: false };
    machine.apply(1, UnixMillis(1_000), &Command::new(action));

    let ttl = Ttl::from_ms(500).unwrap();
    let write = Write::Put { key: key("m"), value: value(), ttl, condition: Condition::None };
    let action = Action::Write { write, make_room: false };
    machine.apply(2, UnixMillis(1_000), &Command::new(action));
    machine
}

/// Returns a key of [`machine`] with its record.
fn record(name: &str) -> (QualifiedKey, Arc<Record>) {
    let machine = machine();
    let page = machine.list("app", &ListQuery::new().prefix(name), UnixMillis(0));
    page.items[0].clone()
}

fn request(request: ClientRequest) -> ClientFrame {
    ClientFrame::Request { id: REQUEST_ID, timeout_ms: 2_000, request }
}

fn response(response: ClientResponse) -> NodeFrame {
    NodeFrame::Response { id: REQUEST_ID, response }
}

fn stamp() -> Stamp {
    let time = HybridTime { wall: UnixMillis(1_000), logical: 2 };
    Stamp { time, author: Author { member: MemberId(0xa1), incarnation: Incarnation(3) } }
}

/// Returns a sample of each frame that a client sends, with its name in the documentation.
fn client_frames() -> Vec<(&'static str, ClientFrame)> {
    let write = Action::Write { write: put("k"), make_room: false };
    let query = ListQuery::new().prefix("k").after("k1").limit(50);
    let after = Some(Version::Numbered { epoch: EPOCH, revision: 8 });
    let watch =
        |after| ClientRequest::Watch { keyspace: keyspace(), prefix: Bytes::from("k"), after };
    let to_replica = |kind, replica_request| request(ClientRequest::Replica(kind, replica_request));
    let replica_page = ReplicaRequest::Page(keyspace(), query.clone());
    let replica_put = |ttl| ReplicaRequest::Put { key: key("k"), value: value(), ttl };
    let get_of_operator = ReplicaRequest::OfOperator(Box::new(ReplicaRequest::Get(key("k"))));
    let changes = vec![
        MemberChange::AddLearner(member(0xd4)),
        MemberChange::Promote(RaftId(0xe5)),
        MemberChange::Remove(RaftId(0xf6)),
        MemberChange::Move(member(0xd4)),
        MemberChange::Demote(RaftId(0xa7)),
    ];
    vec![
        ("alive", ClientFrame::Alive),
        ("cancel", ClientFrame::Cancel(REQUEST_ID)),
        ("write", request(ClientRequest::Write(in_session(write)))),
        ("open session", request(ClientRequest::Write(Command::new(Action::OpenSession)))),
        ("record", request(ClientRequest::Read(Read::Record(key("k"))))),
        ("has", request(ClientRequest::Read(Read::Has(key("k"))))),
        ("page of moment", request(ClientRequest::PageOfMoment(keyspace(), query.clone()))),
        ("page", request(ClientRequest::Read(Read::Page(keyspace(), query)))),
        ("has with position", request(ClientRequest::ReadWithPosition(Read::Has(key("k"))))),
        ("watch", request(watch(after))),
        ("watch from now", request(watch(None))),
        ("status", request(ClientRequest::Status)),
        ("change", request(ClientRequest::Change(changes))),
        ("transfer", request(ClientRequest::Transfer(RaftId(0xe5)))),
        ("backup", request(ClientRequest::Backup)),
        ("replica backup", request(ClientRequest::ReplicaBackup)),
        ("accept loss", request(ClientRequest::AcceptLoss(RaftId(0x0707_0707_0707_0707)))),
        ("settle", request(ClientRequest::Settle)),
        ("has writes of", request(ClientRequest::HasWritesOf(RaftId(0x0707_0707_0707_0707)))),
        ("stores", request(ClientRequest::Stores(super::StoresQuery::Named("app".into())))),
        ("get of replica", to_replica(ReplicaKind::Volatile, ReplicaRequest::Get(key("k")))),
        ("has of replica", to_replica(ReplicaKind::Durable, ReplicaRequest::Has(key("k")))),
        ("page of replica", to_replica(ReplicaKind::Volatile, replica_page)),
        (
            "put to replica",
            to_replica(ReplicaKind::Volatile, replica_put(Ttl::from_ms(500).unwrap())),
        ),
        (UNDOCUMENTED, to_replica(ReplicaKind::Durable, replica_put(None))),
        ("get of operator", to_replica(ReplicaKind::Volatile, get_of_operator)),
        ("delete in replica", to_replica(ReplicaKind::Volatile, ReplicaRequest::Delete(key("k")))),
    ]
}

fn member_state(
    role: MemberRole,
    failure_domain: Option<&str>,
    unreachable_ms: Option<u64>,
) -> MemberState {
    MemberState { role, failure_domain: failure_domain.map(str::to_owned), unreachable_ms }
}

/// Returns the status of a leader with one standby.
fn status() -> NodeStatus {
    let raft = Status {
        id: RaftId(0xa1),
        role: Role::Leader,
        term: 2,
        vote: Some(RaftId(0xa1)),
        leader: Some(RaftId(0xa1)),
        commit: 41,
        applied: 40,
        first_index: 2,
        last_index: 42,
        voters: [RaftId(0xa1)].into(),
        outgoing: [].into(),
        learners: [RaftId(0xb2)].into(),
        was_elected_while_clocks_disagreed: false,
        unsynced: 1,
        waiting: 3,
        is_removed: false,
    };
    let status = MemberStatus {
        cluster: ClusterId(0xc3),
        raft,
        members: BTreeMap::from([(RaftId(0xa1), member(0xa1)), (RaftId(0xb2), member(0xb2))]),
        digest: "d".into(),
        revision: 7,
        entries: 5,
        wall_ms: 1_000,
        log_time_ms: 900,
        member_states: BTreeMap::from([
            (RaftId(0xa1), member_state(MemberRole::Voter, Some("r1"), None)),
            (RaftId(0xb2), member_state(MemberRole::Standby, None, Some(300))),
        ]),
        waits_for: Some("w".into()),
    };
    let phase = Phase::Member(Box::new(status));
    NodeStatus { name: "n161".into(), phase, crdt: Some(Box::new(crdt_status())) }
}

/// Returns the status of CRDT replicas that wait for one other member.
fn crdt_status() -> CrdtStatus {
    let status = crdt::Status {
        author: crdt::Author { member: MemberId(0xa1), incarnation: Incarnation(2) },
        epoch: 5,
        has_joined: true,
        is_whole: false,
        blocking: vec![MemberId(0xb2)],
        registers: 3,
        tombstones: 1,
        dropped: 4,
        faults: 0,
        from_future: 6,
        divergences: 0,
    };
    let lag = Lag { missing: 3, unconfirmed: 300, apart_ms: 5_000, told_ms: 700 };
    let lags = BTreeMap::from([(MemberId(0xb2), lag)]);
    let replica = ReplicaStatus { status, digest: 0xdd, coverage_runs: 2, lags };
    let member = MemberId(0xb2);
    let address = "h:1".into();
    CrdtStatus {
        replicas: BTreeMap::from([(ReplicaKind::Durable, replica)]),
        peers: vec![PeerStatus { member, address, is_up: true, for_ms: 8 }],
        durability_conflicts: vec![DurabilityConflict {
            keyspace: keyspace(),
            durable: true,
            others: [member].into(),
            is_refused: false,
        }],
        timestamp_limit: UnixMillis(1_000),
        clock_refusals: 7,
        malformed: 9,
        lost: 10,
    }
}

/// Returns the status of a node that belongs to no cluster yet.
fn bootstrap_status(status: BootstrapStatus) -> NodeFrame {
    let phase = Phase::Founding(status);
    response(ClientResponse::Status(Box::new(NodeStatus { name: "n1".into(), phase, crdt: None })))
}

fn with_position(read_response: ClientResponse) -> NodeFrame {
    let position = ReadPosition { index: 12, log_time: UnixMillis(1_000), epoch: EPOCH };
    response(ClientResponse::ReadWithPosition { position, response: Box::new(read_response) })
}

/// Returns a reply of the state machine of each kind.
fn replies() -> Vec<CommandResult> {
    let version = Version::Numbered { epoch: EPOCH, revision: 8 };
    let refused = |reason, index| CommandResult::Refused(Rejection { reason, index });
    vec![
        CommandResult::Written(WriteResult::Put { version, deadline: Some(UnixMillis(1_500)) }),
        CommandResult::Transacted(vec![
            WriteResult::Deleted(true),
            WriteResult::Deleted(false),
            WriteResult::Checked,
        ]),
        CommandResult::Advanced(3),
        CommandResult::SessionOpened(SessionId { epoch: EPOCH, index: 12 }),
        refused(RejectionReason::Exists(version), None),
        refused(RejectionReason::Absent, Some(2)),
        refused(RejectionReason::OtherVersion(version), None),
        refused(RejectionReason::SessionExpired, None),
        refused(RejectionReason::SequenceTooLow, None),
        refused(RejectionReason::SequenceTooHigh, None),
    ]
}

/// Returns a sample of each frame that a node sends, with its name in the documentation.
fn node_frames() -> Vec<(&'static str, NodeFrame)> {
    let failed = |reason, outcome| response(ClientResponse::Failed(Failure { reason, outcome }));
    let applied = |reply| {
        let applied = AppliedWrite { index: 12, log_time: UnixMillis(1_000), reply };
        response(ClientResponse::Applied { applied, was_repeated: false })
    };
    let events = [EventKind::Put, EventKind::Delete, EventKind::Expire].map(|kind| {
        let (key, record) = record("k");
        KeyEvent { kind, key, record: (kind == EventKind::Put).then_some(record) }
    });
    let change = RevisionChange { revision: 1, events: events.into() };
    let page = MachinePage { items: vec![record("k"), record("m")], has_more: true };
    let replica_value = |deadline| VisibleValue { value: value(), stamp: stamp(), deadline };
    let items =
        vec![(key("k"), replica_value(Some(UnixMillis(1_500)))), (key("m"), replica_value(None))];
    let replica_page = KeyPage { items, has_more: true };
    let replica_written = |deadline| {
        ClientResponse::ReplicaWritten(ReplicaWriteResult {
            stamp: stamp(),
            deadline,
            was_shown: true,
        })
    };
    let compacted = Error::invalid("gone").with_detail("reason", "compacted");
    let mut frames: Vec<_> =
        replies().into_iter().map(|reply| (UNDOCUMENTED, applied(reply))).collect();
    frames[0].0 = "applied";
    frames.extend([
        ("alive", NodeFrame::Alive),
        ("record", response(ClientResponse::Record(Some(record("m"))))),
        ("no record", response(ClientResponse::Record(None))),
        ("has", response(ClientResponse::Has(true))),
        ("page", response(ClientResponse::Page(page))),
        ("has with position", with_position(ClientResponse::Has(true))),
        (UNDOCUMENTED, with_position(ClientResponse::Record(Some(record("m"))))),
        ("watching", response(ClientResponse::Watching { epoch: EPOCH, revision: 8 })),
        ("revision", response(ClientResponse::Revision { epoch: EPOCH, change })),
        ("status", response(ClientResponse::Status(Box::new(status())))),
        (UNDOCUMENTED, bootstrap_status(BootstrapStatus::Waiting { seen: 2 })),
        (UNDOCUMENTED, bootstrap_status(BootstrapStatus::Pledged { agreed: 1 })),
        (UNDOCUMENTED, bootstrap_status(BootstrapStatus::Split)),
        (
            UNDOCUMENTED,
            bootstrap_status(BootstrapStatus::Join { cluster: ClusterId(0xc3), via: member(2) }),
        ),
        ("changed", response(ClientResponse::Changed(13))),
        ("transfer started", response(ClientResponse::TransferStarted)),
        (
            "has at version",
            response(ClientResponse::ReadAtVersion {
                version: Version::Numbered { epoch: EPOCH, revision: 8 },
                response: Box::new(ClientResponse::Has(true)),
            }),
        ),
        ("chunk", response(ClientResponse::Chunk(Bytes::from_static(&[1, 2, 3])))),
        ("backup end", response(ClientResponse::BackupEnd { bytes: 3, digest: 0xd1 })),
        ("failed", failed(FailureReason::Refused("no".into()), Outcome::Unknown)),
        (UNDOCUMENTED, failed(FailureReason::Timeout, Outcome::Unknown)),
        (UNDOCUMENTED, failed(FailureReason::NoLeader, Outcome::None)),
        (UNDOCUMENTED, failed(FailureReason::Busy, Outcome::None)),
        (UNDOCUMENTED, failed(FailureReason::Stopped, Outcome::Unknown)),
        (UNDOCUMENTED, failed(FailureReason::NoNode("why".into()), Outcome::None)),
        ("replica entry", response(ClientResponse::ReplicaEntry(Some(replica_value(None))))),
        ("no replica entry", response(ClientResponse::ReplicaEntry(None))),
        ("replica page", response(ClientResponse::ReplicaPage(replica_page))),
        ("replica written", response(replica_written(Some(UnixMillis(1_500))))),
        (UNDOCUMENTED, response(replica_written(None))),
        ("error", response(ClientResponse::Error(compacted))),
        (UNDOCUMENTED, response(ClientResponse::Error(Error::internal("x")))),
    ]);
    frames
}

/// Checks that a truncated frame is rejected, and that a frame with a changed bit is rejected or
/// decodes as another frame.
fn check_damaged_copies<T: PartialEq + std::fmt::Debug>(
    frame: &T,
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(Bytes) -> Decoded<T>,
) {
    let bytes = encode(frame);
    assert_eq!(decode(bytes.clone()).as_ref(), Ok(frame));

    for end in 0..bytes.len() {
        assert!(decode(bytes.slice(..end)).is_err(), "cut at {end}: {frame:?}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert!(decode(longer.into()).is_err(), "with a byte behind it: {frame:?}");

    // The transport detects changed bits with checksums. Here, it is enough that different bytes
    // never decode as the same frame.
    for position in 0..bytes.len() {
        for bit in 0..8 {
            let mut changed = bytes.to_vec();
            changed[position] ^= 1 << bit;
            let changed = Bytes::from(changed);
            if let Ok(other) = decode(changed.clone()) {
                assert_eq!(encode(&other), changed, "bit {bit} of byte {position} of {frame:?}");
                assert_ne!(&other, frame);
            }
        }
    }
}

#[test]
fn damaged_frames_are_rejected_or_decode_as_other_frames() {
    for (_, frame) in client_frames() {
        check_damaged_copies(&frame, ClientFrame::encode, ClientFrame::decode);
    }
    for (_, frame) in node_frames() {
        check_damaged_copies(&frame, NodeFrame::encode, NodeFrame::decode);
    }
}

#[test]
fn approximate_size_of_a_response_is_not_too_small() {
    for (_, frame) in node_frames() {
        let NodeFrame::Response { response, .. } = &frame else { continue };
        let length = frame.encode().len();
        let approximation = response.approximate_bytes();
        assert!(length <= approximation, "{length} bytes, not {approximation}: {frame:?}");
    }
}

#[test]
fn values_are_slices_of_the_frame() {
    let value = Encoded::new(&Value::from(vec![7; 1_000])).unwrap();
    let write = Write::Put { key: key("k"), value, ttl: None, condition: Condition::None };
    let command = in_session(Action::Write { write, make_room: false });
    let frame = request(ClientRequest::Write(command)).encode();

    let decoded = ClientFrame::decode(frame.clone()).unwrap();
    let ClientFrame::Request { request: ClientRequest::Write(command), .. } = decoded else {
        panic!("a write")
    };
    let Write::Put { value, .. } = &command.action.writes()[0] else { panic!("a put") };
    assert!(frame.as_ptr_range().contains(&value.as_bytes().as_ptr()));
}

#[test]
fn forbidden_commands_are_rejected_with_the_reason() {
    let write = || Action::Write { write: put("k"), make_room: false };
    let transact = |writes| in_session(Action::Transact { writes, make_room: false });
    let too_many = (0..=TRANSACTION_OPERATIONS_MAX).map(|n| put(&n.to_string())).collect();
    let put_half_of_the_limit = |name: &str| Write::Put {
        key: key(name),
        value: Encoded::new(&Value::from(vec![0; TRANSACTION_BYTES_MAX / 2])).unwrap(),
        ttl: None,
        condition: Condition::None,
    };
    let too_large = vec![put_half_of_the_limit("a"), put_half_of_the_limit("b")];

    for (command, reason) in [
        (Command::new(write()), "stamp"),
        (in_session(Action::OpenSession), "must not have a session stamp"),
        (in_session(Action::Advance), "leader"),
        (Command::new(Action::Advance), "leader"),
        (transact(too_many), "129 operations"),
        (transact(vec![put("k"), put("k")]), "occurs twice"),
        (transact(too_large), "bytes of keys and values"),
    ] {
        let failure = rejection_for(&command).expect(reason);
        let error = failure.to_error();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, Some(Outcome::None)));
        assert!(error.message().contains(reason), "{error}");
    }

    for command in
        [in_session(write()), transact(vec![put("k"), put("l")]), Command::new(Action::OpenSession)]
    {
        assert_eq!(rejection_for(&command), None);
    }
}

/// Returns the bytes of all documented frames of one sender, by name. `title` is the start of the
/// title of their code blocks.
fn documented_frames(title: &str) -> BTreeMap<String, Vec<u8>> {
    let mut frames = BTreeMap::new();
    // Between the marks of code blocks, text and code blocks alternate. The page starts with text.
    for block in DOCUMENTATION.split("```").skip(1).step_by(2) {
        let (block_title, lines) = block.split_once('\n').unwrap();
        let Some(name) = block_title.strip_prefix(title) else { continue };

        // Each line has bytes, two spaces and a description.
        let mut frame = Vec::new();
        for line in lines.lines() {
            let bytes = line.split("  ").next().unwrap();
            for byte in bytes.split_whitespace() {
                let byte = u8::from_str_radix(byte, 16);
                frame.push(byte.unwrap_or_else(|error| panic!("{error}: {line}")));
            }
        }
        assert_eq!(frames.insert(name.to_owned(), frame), None, "{name} twice");
    }
    frames
}

#[test]
fn frames_match_the_documented_bytes() {
    let mut client = BTreeMap::new();
    for (name, frame) in client_frames() {
        client.insert(name.to_owned(), frame.encode().to_vec());
    }
    let mut node = BTreeMap::new();
    for (name, frame) in node_frames() {
        node.insert(name.to_owned(), frame.encode().to_vec());
    }

    client.remove(UNDOCUMENTED);
    node.remove(UNDOCUMENTED);
    assert_eq!(documented_frames("bytes client "), client);
    assert_eq!(documented_frames("bytes node "), node);
}
