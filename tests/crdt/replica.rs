//! Tests the guarantees of a replica for its caller: rejected operations, pushes, exchanges,
//! durability and encoded messages.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{
    Body, Entry, Envelope, ExchangeData, ExchangeQuery, Incarnation, MemberId, MemberList,
    MessageResult, Options, PushedWrite, Replica, ReplicaRejection, SavedState, StartOptions,
    TrieComparison, TrieNode, WriteId,
};
use plimsoll::entry::{Key, Ttl};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::limits::{CRDT_QUEUED_IDS_PER_KEY_MAX, VALUE_BYTES_MAX};
use plimsoll::storage::{Batch, MemDisk, SnapshotMeta, Storage, StorageOptions, StoredEntry};
use plimsoll::value::{Encoded, Value};
use xxhash_rust::xxh3::xxh3_128;

mod messages;

const NOW: Now = Now { monotonic_ms: 0, wall: UnixMillis(1_000_000) };

fn at(ms: u64) -> Now {
    Now { monotonic_ms: ms, wall: UnixMillis(1_000_000 + ms) }
}

fn start(member: u64, members: u64, number: u64) -> StartOptions {
    StartOptions {
        member: MemberId(member),
        restart_counter: number,
        members: list(0, &(1..=members).collect::<Vec<_>>()),
        saved_timestamp_limit: UnixMillis(0),
        is_durable: false,
        options: Options::default(),
    }
}

fn list(epoch: u64, members: &[u64]) -> MemberList {
    MemberList { epoch, members: members.iter().copied().map(MemberId).collect() }
}

fn begin(start: StartOptions) -> Replica {
    let mut replica = Replica::begin(start, None, Incarnation(0));
    replica.reserve(UnixMillis(u64::MAX));
    replica
}

/// Two replicas that have joined.
fn pair() -> (Replica, Replica) {
    let (mut one, mut other) = (begin(start(1, 2, 1)), begin(start(2, 2, 1)));
    exchange(&mut one, &mut other, NOW);
    exchange(&mut other, &mut one, NOW);
    (one, other)
}

/// The asker takes the state of the server. Answers the bytes that went there and back.
fn exchange(asker: &mut Replica, server: &mut Replica, now: Now) -> usize {
    exchange_messages(asker, server, now).iter().map(|message| message.encode().len()).sum()
}

/// The asker takes the state of the server, by messages in bytes. Answers the messages.
fn exchange_messages(asker: &mut Replica, server: &mut Replica, now: Now) -> Vec<Envelope> {
    let mut messages = Vec::new();
    let mut next = Some(asker.start_exchange(server.status().author.member, now));
    while let Some(ask) = next {
        let answer = server.handle(through_bytes(&ask), now).reply.unwrap();
        next = asker.handle(through_bytes(&answer), now).reply;
        messages.extend([ask, answer]);
    }
    messages
}

fn through_bytes(envelope: &Envelope) -> Envelope {
    Envelope::decode(envelope.encode()).unwrap()
}

fn key(name: impl ToString) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("k").unwrap(), &Key::new(&name.to_string()).unwrap())
}

fn value(value: impl Into<Value>) -> Encoded {
    Encoded::new(&value.into()).unwrap()
}

fn shown(replica: &Replica, name: impl ToString, now: Now) -> Option<Value> {
    let entry = replica.get(&key(name), now.wall).unwrap()?;
    Some(entry.value().unwrap().decode())
}

#[test]
fn sole_member_serves_at_once_and_others_after_joining() {
    let mut alone = begin(start(1, 1, 1));
    alone.put(&key("a"), value(1), None, NOW).unwrap();
    assert_eq!(shown(&alone, "a", NOW), Some(1.into()));
    assert_eq!(alone.poll_push(), None, "there is no member to push to");

    let (mut one, mut other) = (begin(start(1, 2, 1)), begin(start(2, 2, 1)));
    assert_eq!(one.put(&key("a"), value(1), None, NOW), Err(ReplicaRejection::NotJoined));
    assert_eq!(one.get(&key("a"), NOW.wall), Err(ReplicaRejection::NotJoined));
    assert_eq!(one.digest(MemberId(2), NOW), None);
    exchange(&mut one, &mut other, NOW);
    one.put(&key("a"), value(1), None, NOW).unwrap();
    assert_eq!(other.get(&key("a"), NOW.wall), Err(ReplicaRejection::NotJoined));
    assert_eq!(other.members_to_ask().collect::<Vec<_>>(), [MemberId(1)]);
    exchange(&mut other, &mut one, NOW);
    assert_eq!(shown(&other, "a", NOW), Some(1.into()));
}

/// One that is found without its state may have joined since, by one that starts without it after that.
#[test]
fn member_joins_only_after_finding_all_others_unjoined_at_once() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(|member| begin(start(member, 3, 1)));
    exchange(&mut one, &mut two, NOW);
    assert_eq!(one.members_to_ask().collect::<Vec<_>>(), [MemberId(2), MemberId(3)]);
    exchange(&mut one, &mut three, NOW);
    assert_eq!(one.members_to_ask().collect::<Vec<_>>(), [MemberId(2)], "it is asked once more");
    assert!(!one.status().has_joined);

    let mut again = begin(start(2, 3, 2));
    exchange(&mut one, &mut again, NOW);
    assert_eq!(one.members_to_ask().collect::<Vec<_>>(), [MemberId(3)], "it had started again");
    assert!(!one.status().has_joined);
    exchange(&mut one, &mut three, NOW);
    assert!(one.status().has_joined && one.status().is_whole);
    exchange(&mut again, &mut one, NOW);
    assert!(again.status().has_joined);
    assert_eq!(again.members_to_ask().collect::<Vec<_>>(), [MemberId(3)], "to be whole");
}

#[test]
fn push_has_the_newest_write_and_names_the_replaced_ones() {
    let (mut one, mut other) = pair();
    for number in 0..5 {
        one.put(&key("a"), value(number), None, NOW).unwrap();
    }
    one.delete(&key("b"), NOW).unwrap();
    let pushes = one.poll_push().unwrap();
    let superseded: Vec<_> = pushes.iter().map(|it| it.superseded.len()).collect();
    assert_eq!(superseded, [4, 0]);
    assert_eq!(one.poll_push(), None);
    let envelope = one.push(MemberId(2), pushes, NOW);
    other.handle(envelope.clone(), NOW);
    assert_eq!(shown(&other, "a", NOW), Some(4.into()));
    assert_eq!(other.received_writes(), one.received_writes(), "no gap is left");
    let relayed = other.poll_push().unwrap();
    let authors: BTreeSet<_> = relayed.iter().map(|it| it.entry.write_id().author.member).collect();
    assert_eq!(authors, BTreeSet::from([MemberId(1)]), "a relayed write is still its author's");
    other.handle(envelope, NOW);
    assert_eq!(other.poll_push(), None, "what is no news is not relayed");
}

/// However often a key is written between two pushes.
#[test]
fn push_names_a_limited_number_of_replaced_writes() {
    let (mut one, mut other) = pair();
    for number in 0..3 * CRDT_QUEUED_IDS_PER_KEY_MAX {
        one.put(&key("a"), value(number), None, NOW).unwrap();
    }
    let pushes = one.poll_push().unwrap();
    assert_eq!(pushes[0].superseded.len(), CRDT_QUEUED_IDS_PER_KEY_MAX - 1);
    let envelope = one.push(MemberId(2), pushes, NOW);
    other.handle(envelope, NOW);
    assert_eq!(other.map().dump(), one.map().dump());
    assert_ne!(other.received_writes(), one.received_writes());
    let digest = one.digest(MemberId(2), NOW).unwrap();
    assert!(other.handle(digest, NOW).is_behind);
    assert!(exchange(&mut other, &mut one, NOW) < 400, "no entries, only what is covered");
    assert_eq!(other.received_writes(), one.received_writes());
}

#[test]
fn new_keys_are_rejected_at_the_tombstone_limit() {
    let options = Options { tombstones_max: 2, ..Options::default() };
    let mut replica = begin(StartOptions { options, ..start(1, 1, 1) });
    replica.delete(&key("a"), NOW).unwrap();
    let ttl = Ttl::from_ms(1).unwrap();
    replica.put(&key("b"), value(1), ttl, NOW).unwrap();
    replica.put(&key("c"), value(1), None, NOW).unwrap();
    let later = at(10);
    let before = replica.status();
    assert_eq!(replica.put(&key("d"), value(1), None, later), Err(ReplicaRejection::Tombstones));
    assert_eq!(replica.delete(&key("d"), later), Err(ReplicaRejection::Tombstones));
    assert_eq!(replica.status().registers, before.registers);
    replica.put(&key("a"), value(2), None, later).unwrap();
    replica.put(&key("d"), value(1), None, later).unwrap();
    replica.delete(&key("c"), later).unwrap();
    assert_eq!(replica.delete(&key("e"), later), Err(ReplicaRejection::Tombstones));
    replica.drop_tombstones(100, later);
    assert_eq!(replica.status().dropped, 1, "the delete; what expired waits for the clocks");
    replica.delete(&key("e"), later).unwrap();
}

#[test]
fn deadline_is_replicated_and_replaced_with_its_value() {
    let (mut one, mut other) = pair();
    let ttl = Ttl::from_ms(500).unwrap();
    let written = one.put(&key("a"), value(1), ttl, NOW).unwrap();
    assert_eq!(written.deadline, Some(NOW.wall.after(500)));
    one.put(&key("b"), value(1), ttl, NOW).unwrap();
    one.put(&key("b"), value(2), None, NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    assert_eq!(shown(&other, "a", at(499)), Some(1.into()));
    assert_eq!(shown(&other, "a", at(500)), None);
    assert_eq!(shown(&other, "b", at(9_000)), Some(2.into()));
    other.handle_tick(at(500));
    assert_eq!(shown(&other, "a", NOW), None, "time never goes back for a reader");
    assert_eq!(other.poll_push(), None, "expiry writes nothing");
    assert!(!one.delete(&key("a"), at(600)).unwrap().was_shown);
}

/// A late message from a member's earlier incarnation must not affect expiry.
#[test]
fn message_of_an_ended_incarnation_does_not_report_a_clock() {
    let (mut one, other) = pair();
    let hour_ms = 3_600_000;
    let ttl = Ttl::from_ms(hour_ms / 2).unwrap();
    one.put(&key("a"), value(1), ttl, NOW).unwrap();
    let wrong = Now { wall: NOW.wall.after(hour_ms), ..NOW };
    let late = other.digest(MemberId(1), wrong).unwrap();
    let mut again = begin(start(2, 2, 2));
    exchange(&mut again, &mut one, NOW);
    one.handle(late, NOW);
    one.handle_tick(wrong);
    assert_eq!(shown(&one, "a", NOW), Some(1.into()));
}

#[test]
fn sync_size_is_proportional_to_the_difference() {
    let (mut one, mut other) = pair();
    for number in 0..5_000 {
        one.put(&key(number), value("x".repeat(100).as_str()), None, NOW).unwrap();
    }
    let all = exchange(&mut other, &mut one, NOW);
    assert!(all > 500_000, "{all} bytes, in chunks");
    assert_eq!(other.map().dump(), one.map().dump());
    for number in [7, 4_000] {
        one.put(&key(number), value(number), None, NOW).unwrap();
    }
    other.put(&key("own"), value(1), None, NOW).unwrap();
    let few = exchange(&mut other, &mut one, NOW);
    assert!(few < 1_000, "{few} bytes for two writes of 5,000");
    assert!(exchange(&mut other, &mut one, NOW) < 400);
}

/// Some of many keys, by far more than a message takes.
#[test]
fn large_difference_is_sent_in_chunks_ordered_by_key() {
    for chunk_bytes in [1, 300, 2_000] {
        let options = Options { chunk_bytes, ..Options::default() };
        let of = |member| begin(StartOptions { options, ..start(member, 2, 1) });
        let (mut one, mut other) = (of(1), of(2));
        exchange(&mut one, &mut other, NOW);
        for number in 0..400 {
            one.put(&key(number), value(number), None, NOW).unwrap();
        }
        exchange(&mut other, &mut one, NOW);
        for number in 0..40 {
            one.put(&key(number * 77 % 400), value("again"), None, NOW).unwrap();
        }
        let messages = exchange_messages(&mut other, &mut one, NOW);
        let is_same = other.map().dump() == one.map().dump();
        assert!(is_same, "in chunks of {chunk_bytes} bytes");
        let mut keys = Vec::new();
        for message in &messages {
            let Body::Answer(answer) = &message.body else { continue };
            let ExchangeData::Entries { entries, .. } = &answer.requested_data else {
                panic!("there is no walk")
            };
            keys.extend(entries.iter().map(Entry::key));
        }
        assert_eq!(keys.len(), 40, "none of them twice");
        assert!(keys.is_sorted());
        assert!(messages.len() > 2, "more than one chunk");
    }
}

/// A member that is set back to a snapshot still holds what was deleted and collected since.
#[test]
fn restored_member_drops_entries_that_others_have_deleted() {
    let (mut one, mut other) = set_back();
    assert_eq!(other.map().len(), 300, "it holds what was deleted");
    let messages = exchange_messages(&mut other, &mut one, NOW);
    assert_eq!(other.map().dump(), one.map().dump());
    assert_eq!(other.received_writes(), one.received_writes());
    assert!(other.status().has_joined);
    assert_eq!((other.status().dropped, other.map().len()), (5, 295));
    assert_eq!(shown(&other, 100, NOW), Some("again".into()));
    let is_branch =
        |envelope: &&Envelope| has_nodes(envelope, |node| matches!(node, TrieNode::Branch(_)));
    let is_leaf =
        |envelope: &&Envelope| has_nodes(envelope, |node| matches!(node, TrieNode::Leaf(_)));
    assert_eq!(messages.iter().filter(is_branch).count(), 2, "the root, and below it");
    assert_eq!(messages.iter().filter(is_leaf).count(), 1);
    let bytes: usize = messages.iter().map(|it| it.encode().len()).sum();
    assert!(bytes < 3_000, "{bytes} bytes for five keys of 300");
}

/// A key whose tombstone was collected is written again during the exchange that should report the
/// delete.
#[test]
fn write_during_a_sync_does_not_hide_dropped_entries() {
    let (mut one, mut other) = set_back();
    let mut next = Some(other.start_exchange(MemberId(1), NOW));
    let mut is_written = false;
    while let Some(ask) = next {
        let Body::Ask(step) = &ask.body else { panic!("{ask:?}") };
        if matches!(step.query, ExchangeQuery::Nodes(_)) && !is_written {
            one.put(&key(60), value("anew"), None, NOW).unwrap();
            is_written = true;
        }
        let answer = one.handle(ask, NOW).reply.unwrap();
        next = other.handle(answer, NOW).reply;
    }
    assert!(is_written, "the exchange walks the hash trie");
    assert_eq!(shown(&other, 60, NOW), Some("anew".into()), "the value before was deleted");
    assert_eq!(other.map().dump(), one.map().dump());
}

/// One member, and another one that is set back to a moment before 5 keys of 300 were deleted, and
/// another one was written again.
fn set_back() -> (Replica, Replica) {
    let (mut one, mut other) = pair();
    for number in 0..300 {
        one.put(&key(number), value(number), None, NOW).unwrap();
    }
    exchange(&mut other, &mut one, NOW);
    let kept = kept_of(&other);
    for number in 0..5 {
        one.delete(&key(number * 60), NOW).unwrap();
    }
    one.put(&key(100), value("again"), None, NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    let digest = other.digest(MemberId(1), NOW).unwrap();
    one.handle(digest, NOW);
    one.drop_tombstones(1_000, NOW);
    assert_eq!(one.status().dropped, 5);
    let other = Replica::begin(start(2, 2, 2), Some(kept), Incarnation(1));
    (one, other)
}

fn has_nodes(envelope: &Envelope, is_it: impl Fn(&TrieNode) -> bool) -> bool {
    let Body::Answer(answer) = &envelope.body else { return false };
    let ExchangeData::Nodes(nodes) = &answer.requested_data else { return false };
    nodes.iter().any(|(_, node)| is_it(node))
}

#[test]
fn value_of_maximum_size_is_replicated() {
    let (mut one, mut other) = pair();
    let large = value(vec![7; VALUE_BYTES_MAX - 4]);
    one.put(&key("a"), large.clone(), None, NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    assert_eq!(other.get(&key("a"), NOW.wall).unwrap().unwrap().value(), Some(large));
}

#[test]
fn replica_stops_when_its_member_has_started_again_elsewhere() {
    let (mut one, mut other) = pair();
    let mut again = begin(start(1, 2, 5));
    exchange(&mut again, &mut other, NOW);
    let digest = other.digest(MemberId(1), NOW).unwrap();
    one.handle(digest, NOW);
    let refusal = ReplicaRejection::Superseded(Incarnation(5));
    assert_eq!(one.put(&key("a"), value(1), None, NOW), Err(refusal));
    assert_eq!(one.get(&key("a"), NOW.wall), Err(refusal));
    again.put(&key("a"), value(1), None, NOW).unwrap();
}

#[test]
fn durable_replica_sends_and_returns_only_durable_writes() {
    let mut one = begin(StartOptions { is_durable: true, ..start(1, 2, 1) });
    let mut other = begin(start(2, 2, 1));
    let ask = other.start_exchange(MemberId(1), NOW);
    assert_eq!(one.handle(ask, NOW).reply, None, "whom it answers is not durable yet");
    let (number, _) = one.poll_record().unwrap();
    one.handle_durable(number);
    exchange(&mut other, &mut one, NOW);
    exchange(&mut one, &mut other, NOW);
    let (number, _) = one.poll_record().unwrap();
    one.handle_durable(number);
    assert_eq!(one.get(&key("a"), NOW.wall), Ok(None));

    let written = one.put(&key("a"), value(1), None, NOW).unwrap();
    assert_eq!(shown(&one, "a", NOW), None);
    assert_eq!(one.poll_push(), None);
    let (number, _) = one.poll_record().unwrap();
    assert_eq!(written.record, Some(number));
    let second = one.put(&key("a"), value(2), None, NOW).unwrap();
    assert_eq!(second.record, Some(number + 1));
    assert_eq!(one.poll_push(), None);
    one.handle_durable(number);
    assert_eq!(shown(&one, "a", NOW), Some(1.into()));
    assert_eq!(one.poll_push().unwrap()[0].entry.write_id(), written.write_id);
    assert_eq!(one.poll_push(), None);
    assert_eq!(one.poll_record().unwrap().0, number + 1);
    assert_eq!(one.poll_record(), None, "nothing changed");
    one.handle_durable(number + 1);
    assert_eq!(one.poll_push().unwrap()[0].entry.write_id(), second.write_id);
}

#[test]
fn durable_replica_returns_no_data_before_its_join_is_durable() {
    let (mut one, mut other) = pair();
    one.put(&key("a"), value(1), None, NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    let older = kept_of(&other);
    one.delete(&key("a"), NOW).unwrap();
    let start = StartOptions { is_durable: true, ..start(2, 2, 2) };
    let mut set_back = Replica::begin(start, Some(older), Incarnation(1));
    exchange(&mut set_back, &mut one, NOW);
    // The restored state holds a value that has since been deleted.
    assert_eq!(set_back.get(&key("a"), NOW.wall), Err(ReplicaRejection::NotJoined));
    assert!(set_back.range(Bound::Unbounded, NOW.wall).is_err());
    let (number, _) = set_back.poll_record().unwrap();
    set_back.handle_durable(number);
    assert_eq!(shown(&set_back, "a", NOW), None);
}

/// As a driver would: records are entries of the log, a snapshot replaces those before it.
#[test]
fn replica_records_and_snapshots_survive_a_crash() {
    let options = StorageOptions::default();
    let (mut storage, _) = Storage::open(MemDisk::new(), options).unwrap();
    let durable = |number| StartOptions { is_durable: true, ..start(1, 1, number) };
    let mut replica = begin(durable(1));
    storage.save_snapshot(SnapshotMeta::default(), &replica.snapshot().1).unwrap();
    let (mut acknowledged, mut saved) = (0, 0);
    for round in 0..20_u64 {
        replica.put(&key(round % 7), value(round as i64), None, NOW).unwrap();
        replica.delete(&key((round + 3) % 7), NOW).unwrap();
        replica.drop_tombstones(100, NOW);
        let (number, data) = replica.poll_record().unwrap();
        let entry = StoredEntry { index: number, term: 1, data, ..StoredEntry::default() };
        storage.write(&Batch { entries: vec![entry], ..Batch::default() }).unwrap();
        storage.sync().unwrap();
        replica.handle_durable(number);
        acknowledged = number;
        if round == 9 {
            let (number, bytes) = replica.snapshot();
            storage.save_snapshot(SnapshotMeta { index: number, term: 1 }, &bytes).unwrap();
            storage.compact(number).unwrap();
            saved = number;
        }
    }
    let expected = replica.snapshot();
    replica.put(&key("lost"), value(1), None, NOW).unwrap();
    let (number, data) = replica.poll_record().unwrap();
    let entry = StoredEntry { index: number, term: 1, data, ..StoredEntry::default() };
    storage.write(&Batch { entries: vec![entry], ..Batch::default() }).unwrap();

    let mut disk = storage.into_disk();
    disk.lose_unsynced();
    let (_, recovered) = Storage::open(disk, options).unwrap();
    let (meta, snapshot) = recovered.snapshot.unwrap();
    assert_eq!(meta.index, saved);
    let mut kept = SavedState::decode(&snapshot, Options::default().clock_bound_ms).unwrap();
    let after = kept.last_record_number();
    for entry in recovered.entries.into_iter().filter(|entry| entry.index > after) {
        kept.apply(entry.data).unwrap();
    }
    assert_eq!(kept.last_record_number(), acknowledged);
    let resumed = Replica::resume(durable(2), kept);
    assert_eq!(resumed.snapshot(), expected);
}

fn kept_of(replica: &Replica) -> SavedState {
    SavedState::decode(&replica.snapshot().1, Options::default().clock_bound_ms).unwrap()
}

#[test]
#[should_panic(expected = "the saved state belongs to this member")]
fn replica_panics_when_started_with_the_state_of_another_member() {
    _ = Replica::begin(start(2, 2, 2), Some(kept_of(&pair().0)), Incarnation(1));
}

#[test]
#[should_panic(expected = "the saved state belongs to this member")]
fn replica_panics_when_it_resumes_the_state_of_another_member() {
    _ = Replica::resume(start(2, 2, 2), kept_of(&pair().0));
}

/// This holds even if the sender reports a time that is earlier than its entries.
#[test]
fn new_write_is_later_than_every_received_entry() {
    let (mut one, mut other) = pair();
    one.put(&key("a"), value(1), None, at(2_000)).unwrap();
    let ask = other.start_exchange(MemberId(1), NOW);
    let mut answer = one.handle(ask, NOW).reply.unwrap();
    let Body::Answer(told) = &mut answer.body else { panic!("an answer") };
    told.server_clock_time.wall = UnixMillis(1);
    other.handle(answer, NOW);
    assert_eq!(shown(&other, "a", NOW), Some(1.into()));
    other.put(&key("a"), value(2), None, NOW).unwrap();
    assert_eq!(shown(&other, "a", NOW), Some(2.into()));
}

/// With a digest that matches, as if a replica had written it.
#[test]
fn inconsistent_replica_snapshot_is_rejected() {
    let (mut one, _) = pair();
    one.put(&key("a"), value(1), None, NOW).unwrap();
    one.put(&key("b"), value(1), None, NOW).unwrap();
    let (_, snapshot) = one.snapshot();
    let author = [&1_u64.to_be_bytes()[..], &[1]].concat();
    // One author, one run: both writes, from the first possible one on.
    let coverage = [&[1], &author[..], &[1, 0, 1]].concat();
    // After the key the stamp, then the counter.
    let second = [b"\x03k\0b\xc0\x84\x3d\x01", &author[..], &[2]].concat();
    for (part, last, what) in [
        (&coverage, 0, "an entry from a received write"),
        (&coverage, 2, "no own write after the replica's last write"),
        (&second, 1, "one key for each write"),
    ] {
        let mut places = snapshot.windows(part.len()).enumerate().filter(|(_, it)| it == part);
        let (place, _) = places.next().unwrap();
        assert!(places.next().is_none(), "there is one such part");
        let mut damaged = snapshot[..snapshot.len() - 16].to_vec();
        damaged[place + part.len() - 1] = last;
        damaged.extend(xxh3_128(&damaged).to_be_bytes());
        assert_eq!(SavedState::decode(&damaged.into(), 5_000).unwrap_err().what, what);
    }
    SavedState::decode(&snapshot, 5_000).unwrap();
}

#[test]
fn record_out_of_order_is_rejected() {
    let mut replica = begin(StartOptions { is_durable: true, ..start(1, 1, 1) });
    let (_, snapshot) = replica.snapshot();
    let mut records = Vec::new();
    for number in 0..3 {
        replica.put(&key(number), value(number), None, NOW).unwrap();
        records.push(replica.poll_record().unwrap().1);
    }
    let mut kept = SavedState::decode(&snapshot, 5_000).unwrap();
    let before = kept.clone();
    assert!(kept.apply(records[1].clone()).is_err());
    assert_eq!(kept, before);
    for length in 0..records[0].len() {
        assert!(kept.apply(records[0].slice(..length)).is_err(), "what is cut is refused");
    }
    records.into_iter().for_each(|record| kept.apply(record).unwrap());
}

#[test]
fn removed_replica_rejects_calls_and_sends_nothing() {
    let (mut one, mut other) = pair();
    other.put(&key("a"), value(1), None, NOW).unwrap();
    let late = other.digest(MemberId(1), NOW).unwrap();
    one.set_list(list(1, &[1]), NOW);
    other.set_list(list(1, &[1]), NOW);
    assert_eq!(other.get(&key("a"), NOW.wall), Err(ReplicaRejection::Removed));
    assert_eq!(other.put(&key("a"), value(2), None, NOW), Err(ReplicaRejection::Removed));
    assert_eq!(other.digest(MemberId(1), NOW), None);
    assert_eq!(other.poll_push(), None);
    let ask = other.start_exchange(MemberId(1), NOW);
    let before = one.clone();
    assert_eq!(one.handle(ask, NOW), MessageResult::default(), "it is not served");
    assert_eq!(one.handle(late, NOW), MessageResult::default(), "what it said before is not heard");
    assert_eq!(one, before);
    one.put(&key("a"), value(3), None, NOW).unwrap();
    assert_eq!(one.poll_push(), None, "there is no member to push to");
}

#[test]
fn members_with_different_lists_ignore_each_other() {
    let (mut one, mut other) = pair();
    one.put(&key("a"), value(1), None, NOW).unwrap();
    one.set_list(list(1, &[1, 2, 3]), NOW);
    let pushes = one.poll_push().unwrap();
    let push = one.push(MemberId(2), pushes, NOW);
    let digest = one.digest(MemberId(2), NOW).unwrap();
    let (early, ask) = (other.clone(), other.start_exchange(MemberId(1), NOW));
    let mut receiver = early.clone();
    for message in [&push, &digest] {
        assert_eq!(receiver.handle(message.clone(), NOW), MessageResult::default());
    }
    assert_eq!(receiver, early);
    assert_eq!(one.handle(ask, NOW), MessageResult::default());
    assert_eq!((one.status().epoch, other.status().epoch), (1, 0));
    other.set_list(list(1, &[1, 2, 3]), NOW);
    assert_eq!(other.exchange_server(), None, "the exchange was given up");
    other.handle(push, NOW);
    assert_eq!(shown(&other, "a", NOW), Some(1.into()));
}

#[test]
fn tombstones_stay_until_all_members_of_a_new_list_report() {
    let (mut one, mut other) = pair();
    one.delete(&key("a"), NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    let digest = other.digest(MemberId(1), NOW).unwrap();
    one.handle(digest, NOW);
    assert_eq!(one.status().blocking, []);
    for replica in [&mut one, &mut other] {
        replica.set_list(list(3, &[1, 2, 9]), NOW);
        replica.set_list(list(3, &[1, 2, 9]), NOW);
    }
    assert_eq!(one.status().blocking, [MemberId(2), MemberId(9)], "digests are of the last epoch");
    assert_eq!(one.members_to_ask().collect::<Vec<_>>(), [MemberId(9)]);
    one.drop_tombstones(100, NOW);
    assert_eq!(one.status().dropped, 0);
    let mut added = begin(StartOptions { members: list(3, &[1, 2, 9]), ..start(9, 1, 1) });
    assert_eq!(added.get(&key("a"), NOW.wall), Err(ReplicaRejection::NotJoined));
    exchange(&mut added, &mut other, NOW);
    assert_eq!(added.get(&key("a"), NOW.wall), Ok(None));
    exchange(&mut added, &mut one, NOW);
    exchange(&mut other, &mut added, NOW);
    exchange(&mut one, &mut other, NOW);
    one.drop_tombstones(100, NOW);
    assert_eq!(one.status().dropped, 0, "the added member has not been met");
    exchange(&mut one, &mut added, NOW);
    one.drop_tombstones(100, NOW);
    assert_eq!(one.status().dropped, 1);
}

#[test]
fn last_remaining_member_serves() {
    let (_, mut one) = pair();
    one.delete(&key("a"), NOW).unwrap();
    let mut again = begin(start(2, 2, 2));
    assert_eq!(again.get(&key("a"), NOW.wall), Err(ReplicaRejection::NotJoined));
    again.set_list(list(1, &[2]), NOW);
    assert_eq!(again.get(&key("a"), NOW.wall), Ok(None));
    one.set_list(list(1, &[2]), NOW);
    one.drop_tombstones(100, NOW);
    assert_eq!(one.status().dropped, 1, "there is no member to wait for");
}

/// The member list comes from the start options, not from the persisted state.
#[test]
fn durable_replica_restarts_with_a_later_member_list() {
    let durable = |members: MemberList, number| StartOptions {
        is_durable: true,
        members,
        ..start(1, 1, number)
    };
    let mut one = begin(durable(list(0, &[1, 2]), 1));
    let mut other = begin(start(2, 2, 1));
    let sync = |replica: &mut Replica| {
        while let Some((number, _)) = replica.poll_record() {
            replica.handle_durable(number);
        }
    };
    exchange(&mut one, &mut other, NOW);
    sync(&mut one);
    exchange(&mut other, &mut one, NOW);
    one.put(&key("a"), value(1), None, NOW).unwrap();
    sync(&mut one);
    assert!(one.status().is_whole);
    let kept = kept_of(&one);
    one.set_list(list(1, &[1, 3]), NOW);
    let digest = one.digest(MemberId(3), NOW).unwrap();
    let Body::Digest(image) = digest.body else { panic!("it is one") };
    assert!(!image.has_exchanged_with_all, "the digest also uses the new member list");
    let resumed = Replica::resume(durable(list(1, &[1, 3]), 2), kept.clone());
    assert_eq!(resumed.status(), one.status());
    assert_eq!(resumed.members_to_ask().collect::<Vec<_>>(), [MemberId(3)]);
    assert_eq!(shown(&resumed, "a", NOW), Some(1.into()));
    let removed = Replica::resume(durable(list(2, &[3]), 2), kept);
    assert_eq!(removed.get(&key("a"), NOW.wall), Err(ReplicaRejection::Removed));
}

#[test]
#[should_panic(expected = "a new member list has a greater epoch")]
fn replica_panics_on_an_earlier_member_list() {
    let (mut one, _) = pair();
    one.set_list(list(2, &[1, 2, 3]), NOW);
    one.set_list(list(1, &[1, 2]), NOW);
}

#[test]
#[should_panic(expected = "a new member list has a greater epoch")]
fn replica_panics_on_two_member_lists_of_one_epoch() {
    pair().0.set_list(list(0, &[1]), NOW);
}

#[test]
fn member_that_starts_with_a_clock_far_ahead_destroys_no_value() {
    let (mut one, other) = pair();
    one.put(&key("a"), value(1), plimsoll::Ttl::from_ms(1_800_000).unwrap(), NOW).unwrap();
    let ahead = Now { wall: NOW.wall.after(3_600_000), ..NOW };
    let mut one = Replica::resume(start(1, 2, 2), kept_of(&one));
    one.handle_tick(ahead);
    one.handle(other.digest(MemberId(1), NOW).unwrap(), ahead);
    one.handle_tick(ahead);
    assert_eq!(shown(&one, "a", NOW), Some(1.into()));
}
