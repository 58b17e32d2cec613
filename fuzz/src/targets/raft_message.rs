//! Decodes each part of the input as a frame between nodes. A decoded frame must round-trip.
//!
//! A leader also receives the forwarded requests and chunks, and must not stop. It receives no
//! messages of raft-rs, which trusts its peers and panics if one of them lies.

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::raft::{
    Body, ClusterId, Envelope, Identity, Member, Node, Now, Options, RaftId, first_snapshot,
};
use plimsoll::storage::Recovered;

use super::input::parts;

const LEADER: RaftId = RaftId(0xb2);
const CLUSTER: ClusterId = ClusterId(0xc3);
const NOW: Now = Now { monotonic_ms: 0, wall: UnixMillis(1_000) };

pub fn run(data: &[u8]) {
    let mut leader = None;
    for frame in parts(data).filter(|frame| !frame.is_empty()) {
        plimsoll::node::assert_frame_round_trips(with_one_snapshot(&frame));
        if let Ok(envelope) = Envelope::decode(frame.slice(1..))
            && !matches!(envelope.body, Body::Raft(_))
        {
            let leader = leader.get_or_insert_with(elect);
            leader.handle_message(Envelope { to: LEADER, cluster: CLUSTER, ..envelope }, NOW);
            tick(leader);
        }
    }
}

/// Encodes a frame with a snapshot anew, and checks that its known fields stay the same.
///
/// If the snapshot occurs twice, protobuf leaves an empty map of unknown fields, which `==` tells from no map.
fn with_one_snapshot(frame: &Bytes) -> Bytes {
    match Envelope::decode(frame.slice(1..)) {
        Ok(envelope) if matches!(&envelope.body, Body::Raft(it) if it.has_snapshot()) => {
            let decoded = Envelope::decode(envelope.encode()).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{envelope:?}"));
            [frame.slice(..1), envelope.encode()].concat().into()
        }
        _ => frame.clone(),
    }
}

fn elect() -> Node {
    let member = Member { id: LEADER, name: "n1".into(), address: "n1:1".into() };
    let snapshot = Some(first_snapshot(CLUSTER, 0xe7, NOW.wall, &[member]));
    let identity = Identity { cluster: Some(CLUSTER), ..Identity::new(LEADER) };
    let recovered = Recovered { snapshot, ..Recovered::default() };
    let mut node = Node::new(&identity, Options::default(), recovered, 1, NOW).unwrap();
    // A new leader commits an empty entry.
    let first_index = node.applied();
    while node.applied() == first_index {
        tick(&mut node);
    }
    node
}

fn tick(node: &mut Node) {
    node.handle_tick(NOW);
    while let Some(write) = node.poll_disk_write() {
        node.handle_persisted(write.number, NOW);
    }
    while let Some(envelope) = node.poll_transmit() {
        assert_eq!(Envelope::decode(envelope.encode()), Ok(envelope));
    }
    assert_eq!(node.stopped(), None);
}
