//! Tests the quota of a new leader, which only the crate itself can set.

use super::*;
use crate::core::kv::{QualifiedKey, StateMachine};
use crate::core::raft::quota::Quota;
use crate::core::raft::state::SnapshotState;
use crate::core::raft::{ClusterId, Identity, Member, Options, Request, Role};
use crate::core::storage::{Recovered, StoredEntry};
use crate::core::types::entry::Condition;
use crate::core::types::value::Encoded;

const NOW: Now = Now { monotonic_ms: 1_000, wall: UnixMillis(1_000) };

fn put(key: &str) -> Command {
    let key = QualifiedKey::from_checked(&format!("app\0{key}"));
    let value = Encoded::new(&"x".repeat(4_000).into()).unwrap();
    let write = Write::Put { key, value, ttl: None, condition: Condition::None };
    Command::new(Action::Write { write, make_room: false })
}

/// Returns whether a leader with room for two values admits a put, while it has these in its log.
fn admits_put_after(inherited: [&str; 2]) -> bool {
    let (cluster, member) =
        (ClusterId(7), Member { id: RaftId(1), name: "n1".into(), address: String::new() });
    let state = SnapshotState::for_new_cluster(cluster, 1, 1, &[member], StateMachine::new(1));
    let entries = (2..).zip(inherited).map(|(index, key)| {
        let data = LogEntry { stamp: NOW.wall, command: put(key) }.encode();
        StoredEntry { index, term: 1, data, ..StoredEntry::default() }
    });
    let recovered = Recovered {
        snapshot: Some((state.meta(), state.encode())),
        hard_state: state.initial_hard_state(),
        entries: entries.collect(),
        ..Recovered::default()
    };
    let (identity, mut quota) = (Identity::new(RaftId(1)).as_member_of(cluster), Quota::default());
    quota.configured_bytes = Some(10_000);
    let mut node =
        Node::start(&identity, Options::default(), recovered, 1, NOW, true, quota).unwrap();
    for _ in 0..50 {
        node.handle_tick(NOW);
    }
    assert_eq!((node.role(), node.applied()), (Role::Leader, 1));

    node.handle_request(RequestId(1), Request::Write(put("new")), u64::MAX, NOW);
    for ms in [2_000, 3_000] {
        let now = Now { monotonic_ms: ms, wall: UnixMillis(ms) };
        while let Some(write) = node.poll_disk_write() {
            node.handle_persisted(write.number, now);
        }
        node.handle_tick(now);
    }
    node.poll_response().unwrap().result.is_ok()
}

#[test]
fn new_leader_counts_what_its_log_will_add() {
    assert!(!admits_put_after(["a", "b"]));
    assert!(admits_put_after(["a", "a"]));
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_is_caught() {
    for mutant in crate::mutant::QUOTA {
        crate::mutant::set(Some(mutant));
        let result = std::panic::catch_unwind(new_leader_counts_what_its_log_will_add);
        crate::mutant::set(None);
        assert!(result.is_err(), "{mutant}");
    }
}
