//! Breaks each invariant of a Raft node, and checks that the messages of a peer break none.

use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use protobuf::ProtobufEnum as _;

use super::*;
use crate::core::kv::StateMachine;
use crate::core::raft::log::LOG_HAS_NO_GAP;
use crate::core::raft::node::Node;
use crate::core::raft::node::apply::APPLIED_IN_ORDER;
use crate::core::raft::node::ready::APPEND_HAS_NO_GAP;
use crate::core::raft::state::SnapshotState;
use crate::core::raft::{
    Body, ClusterId, Envelope, Identity, Member, Now, Options, RaftId, SnapshotId,
};
use crate::core::storage::{MemDisk, Storage, StorageOptions};
use crate::core::types::clock::UnixMillis;
use crate::core::types::invariant::{Alarm, broken_by};
use crate::core::types::limits::RAFT_UNSYNCED_WRITES_MAX;

const NOW: Now = Now { monotonic_ms: 1_000, wall: UnixMillis(1_000) };
const CLUSTER: ClusterId = ClusterId(7);
const OWN: u64 = 1;
const PEER: u64 = 2;

/// A node of three voters, whose peers are played by the test.
struct Host {
    node: Node,
    storage: Storage<MemDisk>,
}

impl Host {
    /// Returns a follower that has voted for `PEER` in term 2, and has committed its entries 2 and 3.
    fn follower() -> Self {
        let first = state_at(1, 1);
        let (mut storage, _) = Storage::open(MemDisk::new(), STORAGE).unwrap();
        storage.save_snapshot(first.meta(), &first.encode()).unwrap();
        let (storage, recovered) = Storage::open(storage.into_disk(), STORAGE).unwrap();
        let identity = Identity::new(RaftId(OWN)).as_member_of(CLUSTER);
        let node = Node::new(&identity, Options::default(), recovered, 1, NOW).unwrap();

        let mut host = Self { node, storage };
        host.receive(Message { index: 1, log_term: 1, ..message(MessageType::MsgRequestVote, 2) });
        host.receive(Message { commit: 3, ..append(2, (1, 1), &[(2, 2), (3, 2)]) });
        while host.persist_one() {}
        assert_eq!(host.node.applied(), 3);
        while host.node.poll_transmit().is_some() {}
        host
    }

    fn deliver(&mut self, body: Body) {
        let envelope = Envelope {
            from: RaftId(PEER),
            to: RaftId(OWN),
            cluster: CLUSTER,
            wall: NOW.wall,
            body,
        };
        self.node.handle_message(envelope, NOW);
    }

    fn receive(&mut self, message: Message) {
        self.deliver(Body::Raft(Box::new(message)));
    }

    /// Delivers the data of a snapshot, and returns the message that installs it.
    fn offer_snapshot(&mut self, leader_term: u64, index: u64, term: u64) -> Message {
        let state = state_at(index, term);
        let bytes = state.encode();
        let id = SnapshotId::new(index, term, &bytes);
        self.deliver(Body::Chunk { snapshot: id, offset: 0, bytes });
        let mut install = message(MessageType::MsgSnapshot, leader_term);
        install.set_snapshot(id.to_raft_snapshot(state.configuration));
        install
    }

    /// Makes the oldest write durable. Returns false if there is none.
    fn persist_one(&mut self) -> bool {
        let Some(write) = self.node.poll_disk_write() else { return false };
        write.write_to(&mut self.storage, |_| {}).unwrap();
        let number = write.sync(&mut self.storage).unwrap();
        self.node.handle_persisted(number, NOW);
        true
    }
}

const STORAGE: StorageOptions = StorageOptions { segment_bytes: 8_192 };

fn state_at(index: u64, term: u64) -> SnapshotState {
    let member = |id| Member { id: RaftId(id), name: format!("n{id}"), address: String::new() };
    SnapshotState::for_new_cluster(
        CLUSTER,
        index,
        term,
        &[1, 2, 3].map(member),
        StateMachine::new(1),
    )
}

fn message(msg_type: MessageType, term: u64) -> Message {
    Message { msg_type, term, from: PEER, to: OWN, ..Message::default() }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, ..Entry::default() }
}

/// Returns an append. A position is an index and a term.
fn append(term: u64, (index, log_term): (u64, u64), positions: &[(u64, u64)]) -> Message {
    let entries = positions.iter().map(|(index, term)| entry(*index, *term)).collect();
    Message { index, log_term, entries, ..message(MessageType::MsgAppend, term) }
}

/// Returns the invariant that a follower breaks after `mistake` has changed it.
fn broken_after(mistake: impl FnOnce(&mut Node)) -> Option<&'static Invariant> {
    let mut node = Host::follower().node;
    broken_by(|| {
        mistake(&mut node);
        node.process_raft_output(NOW);
    })
}

#[test]
fn wrong_change_of_the_log_breaks_its_invariant() {
    assert_eq!(broken_after(|_| {}), None);
    assert_eq!(broken_after(|node| node.raw_node.raft.term = 1), Some(&TERM_GROWS));
    assert_eq!(broken_after(|node| node.raw_node.raft.vote = 3), Some(&ONE_VOTE));
    assert_eq!(broken_after(|node| node.raw_node.raft.vote = 0), Some(&ONE_VOTE));
    assert_eq!(broken_after(|node| node.raw_node.raft.raft_log.committed = 2), Some(&COMMIT_GROWS));

    let replace = |node: &mut Node| {
        node.raw_node.raft.raft_log.unstable.truncate_and_append(&[entry(3, 1)]);
    };
    assert_eq!(broken_after(replace), Some(&COMMITTED_ENTRIES_STAY));
    let skip = |node: &mut Node| node.raw_node.mut_store().append(&[entry(5, 2)]);
    assert_eq!(broken_after(skip), Some(&LOG_HAS_NO_GAP));
}

#[test]
fn message_ahead_of_the_disk_breaks_its_invariant() {
    use MessageType::{MsgAppendResponse, MsgHeartbeat, MsgRequestVote, MsgRequestVoteResponse};

    let own = |kind, term, to| Message { from: OWN, to, ..message(kind, term) };
    let acknowledgement = |term, index| Message { index, ..own(MsgAppendResponse, term, PEER) };
    let cases = [
        (own(MsgRequestVoteResponse, 2, PEER), None),
        (own(MsgRequestVoteResponse, 2, 3), Some(&VOTE_IS_DURABLE)),
        (own(MsgRequestVoteResponse, 3, PEER), Some(&VOTE_IS_DURABLE)),
        (own(MsgRequestVote, 2, PEER), Some(&VOTE_IS_DURABLE)),
        (own(MessageType::MsgRequestPreVote, 3, PEER), None),
        (own(MsgHeartbeat, 3, PEER), Some(&TERM_IS_DURABLE)),
        (acknowledgement(2, 3), None),
        (acknowledgement(2, 4), Some(&ACKNOWLEDGED_IS_DURABLE)),
        (acknowledgement(1, 4), None),
        (append(2, (1, 1), &[(3, 2)]), Some(&APPEND_HAS_NO_GAP)),
    ];
    for (message, expected) in cases {
        // Entry 4 is on its way to the disk, and must not count yet.
        let mut host = Host::follower();
        host.receive(append(2, (3, 2), &[(4, 2)]));
        let broken = broken_by(|| host.node.send_raft_message(message.clone(), NOW));
        assert_eq!(broken, expected, "{message:?}");
    }
}

#[test]
fn entry_that_is_applied_out_of_turn_breaks_its_invariant() {
    for (commit, is_durable) in [(3, true), (4, false)] {
        let mut host = Host::follower();
        host.receive(Message { commit, ..append(2, (3, 2), &[(4, 2)]) });
        if is_durable {
            host.persist_one();
        }
        let broken = broken_by(|| host.node.apply_entries(vec![entry(4, 2)]));
        assert_eq!(broken, Some(&APPLIED_IS_SETTLED));
    }
    assert_eq!(broken_after(|node| node.apply_entries(vec![entry(3, 2)])), Some(&APPLIED_IN_ORDER));
}

#[test]
fn node_drops_messages_that_no_correct_peer_sends() {
    let mut host = Host::follower();
    host.receive(append(2, (3, 2), &[(4, 2), (6, 2)]));
    host.receive(message(MessageType::MsgHeartbeat, u64::MAX));
    let contradicts_commit = host.offer_snapshot(2, 3, 1);
    host.receive(contradicts_commit);
    let mut contradicts_data = host.offer_snapshot(2, 5, 2);
    contradicts_data.mut_snapshot().mut_metadata().index = 6;
    host.receive(contradicts_data);

    assert!(!host.persist_one());
    assert_eq!((host.node.term(), host.node.last_log_index()), (2, 3));
}

#[test]
fn entries_that_were_replaced_before_their_write_are_not_acknowledged() {
    let mut host = Host::follower();
    let last = 3 + RAFT_UNSYNCED_WRITES_MAX as u64;
    for index in 4..=last {
        host.receive(append(2, (index - 1, 2), &[(index, 2)]));
    }
    host.receive(append(2, (last, 2), &[(last + 1, 2), (last + 2, 2)]));
    host.receive(append(2, (last, 2), &[(last + 1, 1)]));
    while host.persist_one() {}

    let mut acknowledged = 0;
    while let Some(Envelope { body: Body::Raft(message), .. }) = host.node.poll_transmit() {
        acknowledged = acknowledged.max(message.index);
    }
    assert_eq!(acknowledged, last + 1);
}

#[test]
fn node_stops_if_a_snapshot_contradicts_the_entries_of_its_leader() {
    let mut host = Host::follower();
    host.receive(append(2, (3, 2), &[(4, 2), (5, 2)]));
    let install = host.offer_snapshot(2, 4, 1);
    host.receive(install);
    host.receive(Message { commit: 5, ..append(2, (4, 1), &[(5, 2)]) });
    host.persist_one();
    assert!(host.node.stopped().unwrap().contains("contradicts"));
}

#[derive(Clone, Debug)]
enum Step {
    Receive(Box<Message>),
    /// Term of the leader, and index and term of the snapshot.
    Install(u64, u64, u64),
    Persist,
    Tick,
}

/// Returns any step. Its numbers are so small that many messages fit the node's log.
fn any_step() -> impl Strategy<Value = Step> {
    let kind = prop_oneof![
        Just(MessageType::MsgAppend),
        Just(MessageType::MsgAppendResponse),
        prop::sample::select(MessageType::values()),
    ];
    let entries = prop::collection::vec((prop::bool::weighted(0.1), 0..4_u64), 0..3);
    let any_message = (kind, 1..5_u64, 2..7_u64, 0..4_u64, 0..7_u64, any::<bool>(), entries);
    let receive = any_message.prop_map(|(kind, term, index, log_term, commit, reject, entries)| {
        let entries = (index + 1..).zip(entries);
        let entries = entries.map(|(index, (skips, term))| entry(index + u64::from(skips), term));
        let entries = entries.collect();
        let message = Message { index, log_term, commit, reject, entries, ..message(kind, term) };
        Step::Receive(Box::new(message))
    });
    let install = (2..5_u64, 2..8_u64, 1..4_u64);
    prop_oneof![
        12 => receive,
        1 => install.prop_map(|(leader_term, index, term)| Step::Install(leader_term, index, term)),
        3 => Just(Step::Persist),
        1 => Just(Step::Tick),
    ]
}

proptest! {
    #[test]
    fn no_message_of_a_peer_breaks_an_invariant(steps in prop::collection::vec(any_step(), 1..60)) {
        let mut host = Host::follower();
        let run = || {
            for step in steps {
                match step {
                    Step::Receive(message) => host.receive(*message),
                    Step::Install(leader_term, index, term) => {
                        let install = host.offer_snapshot(leader_term, index, term);
                        host.receive(install);
                    }
                    Step::Persist => _ = host.persist_one(),
                    Step::Tick => (0..15).for_each(|_| host.node.handle_tick(NOW)),
                }
            }
            while host.persist_one() {}
        };
        // raft-rs itself panics at some lies. That sets no alarm, so the node would start again.
        let alarm = Alarm::default();
        _ = catch_unwind(AssertUnwindSafe(|| alarm.watch(run)));
        prop_assert!(alarm.broken().is_none(), "{:?}", alarm.broken());
    }
}
