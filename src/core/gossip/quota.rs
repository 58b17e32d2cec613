//! How much memory the replicas of a node need, and which puts they admit.
//!
//! `src/core/raft/quota.rs` sets the limit. Only a local put that adds data is rejected. Deletes free
//! memory, and a rejected merge would keep the replicas apart, so the data can be above the limit.
//! To keep that rare, a node leaves room for the writes that others have announced.

use super::{Node, ReplicaKind};
use crate::core::crdt::Entry;
use crate::core::kv::QualifiedKey;
use crate::core::types::error::{Cause, Error, Result};
use crate::core::types::value::Encoded;

/// Returns the most memory that a replica needs for entries of this size, in bytes.
const fn needed(kind: ReplicaKind, bytes: u64) -> u64 {
    match kind {
        // The allocator adds up to a quarter.
        ReplicaKind::Volatile => bytes * 5 / 4,
        // A start also holds the snapshot, and a log that can pass half of its size.
        ReplicaKind::Durable => bytes * 3,
    }
}

/// Returns the memory that both replicas need, in bytes.
pub(crate) fn used_bytes(node: &Node) -> u64 {
    let of = |kind| node.replica(kind).map_or(0, |it| needed(kind, it.newest_map().memory_bytes));
    of(ReplicaKind::Volatile) + of(ReplicaKind::Durable)
}

/// Decides on a local put. A replica that has not joined rejects it for a better reason.
pub(crate) fn admit(
    node: &Node,
    limit: u64,
    kind: ReplicaKind,
    key: &QualifiedKey,
    value: &Encoded,
    has_ttl: bool,
) -> Result<()> {
    let Some(replica) = node.replica(kind).filter(|it| it.has_joined()) else { return Ok(()) };
    let bytes = Entry::memory_bytes_of(key.as_bytes().len(), value.len(), has_ttl);
    let (used, more) =
        (used_bytes(node) + needed(kind, node.crossing_bytes(kind)), needed(kind, bytes));
    if used + more <= limit
        || replica.newest_map().entry(key).is_some_and(|old| bytes <= old.memory_bytes())
    {
        return Ok(());
    }
    let message = format!(
        "the store is full: the CRDT stores need {used} bytes of memory, and {more} more would pass \
         their quota of {limit}; delete entries, give the node more memory, or move data to a store.sql"
    );
    Err(Error::unavailable(message).with_cause(Cause::Full))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::{Incarnation, MemberId, MemberList, Options, Replica, StartOptions};
    use crate::core::gossip::Peer;
    use crate::core::raft::quota::{Quota, Usage};
    use crate::core::types::clock::{Now, UnixMillis};
    use crate::core::types::entry::Ttl;

    const MEMORY: u64 = 4_000_000;

    const fn at(ms: u64) -> Now {
        Now { monotonic_ms: ms, wall: UnixMillis(ms) }
    }

    /// Returns a sole member whose disk never finishes a write.
    fn start(kind: ReplicaKind) -> Node {
        let member = MemberId(1);
        let start = StartOptions {
            member,
            restart_counter: 1,
            members: MemberList { epoch: 1, members: [member].into() },
            saved_timestamp_limit: UnixMillis(0),
            is_durable: kind == ReplicaKind::Durable,
            options: Options::default(),
        };
        let mut node = Node::new(Peer::new(member, 1, "", bytes::Bytes::new()), 1);
        node.start(kind, Replica::begin(start, None, Incarnation(0)), at(1));
        node.reserve(UnixMillis(1_000));
        node
    }

    #[test]
    fn raft_and_replicas_share_the_memory() {
        let key = |number: u64| QualifiedKey::from_checked(&format!("space\0{number}"));
        let value = Encoded::new(&"x".repeat(10_000).into()).unwrap();
        for (kind, counts) in [(ReplicaKind::Volatile, 90..99), (ReplicaKind::Durable, 37..41)] {
            let (mut node, mut quota) = (start(kind), Quota::default());
            quota.memory_bytes = Some(MEMORY);
            let usage = Usage { data: 400_000, ..Usage::default() };
            let limit = quota.limit_of_replicas(usage).unwrap();
            let mut count = 0;
            while count < 200 && admit(&node, limit, kind, &key(count), &value, true).is_ok() {
                node.put(kind, &key(count), value.clone(), Ttl::from_ms(50).unwrap(), at(1))
                    .unwrap();
                count += 1;
            }
            assert!(counts.contains(&count), "{kind:?} admits {count} entries");
            admit(&node, 0, kind, &key(0), &value, true).expect("a renewal adds nothing");

            // The Raft stores keep some room, however much the replicas merge.
            for (bytes, range) in
                [(used_bytes(&node), 440_000..480_000), (MEMORY, 100_000..120_000)]
            {
                quota.replica_bytes = bytes;
                assert!(range.contains(&quota.limit(usage).unwrap().0));
            }
            quota.configured_bytes = Some(400_000);
            assert_eq!(quota.limit(usage).unwrap().0, 400_000);
            assert_eq!(quota.limit_of_replicas(Usage::default()), Some(limit));

            (0..2).for_each(|number| _ = node.delete(kind, &key(number), at(2)).unwrap());
            admit(&node, limit, kind, &key(count), &value, true).expect("deletes make room");
            node.tick(at(60_000));
            assert!(used_bytes(&node) < limit / 50, "expiry makes room");
        }
    }

    #[test]
    fn announced_writes_take_room_only_while_own_writes_cross_them() {
        use crate::core::crdt::{Author, WriteId};
        let (kind, value) = (ReplicaKind::Volatile, Encoded::new(&true.into()).unwrap());
        let mut node = start(kind);
        for key in ["s\0a", "s\0b", "s\0c"] {
            node.put(kind, &QualifiedKey::from_checked(key), value.clone(), None, at(1)).unwrap();
        }
        let replica = node.replica(kind).unwrap();
        let mut contacts = crate::core::gossip::contacts::Contacts::default();
        let mut message = replica.report_request(MemberId(1), at(1));
        let author = Author { member: MemberId(2), ..message.from };
        message.from = author;
        contacts.record_message(&message);
        for counter in 1..=5 {
            contacts.announced.insert(WriteId { author, counter });
            assert_eq!(contacts.count_crossing_writes(replica), counter.min(3));
        }
        contacts.record_writes(author, replica.received_writes());
        assert_eq!(contacts.count_crossing_writes(replica), 0);
    }

    #[cfg(deliberate_bugs)]
    #[test]
    fn every_mutant_is_caught() {
        for mutant in crate::mutant::MEMORY {
            crate::mutant::set(Some(mutant));
            let result = std::panic::catch_unwind(raft_and_replicas_share_the_memory);
            crate::mutant::set(None);
            assert!(result.is_err(), "{mutant}");
        }
    }
}
