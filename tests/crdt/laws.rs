//! Tests the algebraic laws of the CRDT engine's parts.
//!
//! Merging is a join: commutative, associative and idempotent. It gives the same results as the
//! registers of the crate wherever those accept the input. A coverage behaves like a set of writes.

use std::collections::BTreeSet;

use crdts::CvRDT;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::{Reader, Writer};
use plimsoll::crdt::{Author, Entry, Incarnation, LwwMap, MemberId, Stamp, WriteId, WriteIdSet};
use plimsoll::entry::Key;
use plimsoll::hlc::HybridTime;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::{Encoded, Value};
use proptest::collection::vec;
use proptest::prelude::*;

const BOUND_MS: u64 = 10;
const NOW: UnixMillis = UnixMillis(50);

fn key(number: u8) -> QualifiedKey {
    let key = Key::new(&format!("k{number}")).unwrap();
    QualifiedKey::new(&Keyspace::new("laws").unwrap(), &key)
}

fn author(number: u64) -> Author {
    Author { member: MemberId(number / 2), incarnation: Incarnation(number % 2) }
}

/// Few stamps and few values, so that stamps are the same with different values now and then.
fn entry(keys: u8) -> impl Strategy<Value = Entry> {
    let deadline = prop::option::of(prop::sample::select(vec![30, 45, 50, 51, 90]));
    (0..keys, 0..4_u64, 0..3_u64, 0..3_u32, 0..4_i64, deadline).prop_map(
        |(number, by, wall, logical, value, deadline)| {
            let key = key(number);
            let time = HybridTime { wall: UnixMillis(wall), logical };
            let stamp = Stamp { time, author: author(by) };
            let counter = 1 + wall * 3 + u64::from(logical);
            let put = |value| {
                let bytes = Encoded::new(&Value::from(value)).unwrap();
                Entry::put(&key, stamp, counter, &bytes, deadline.map(UnixMillis))
            };
            if value == 0 { Entry::delete(&key, stamp, counter) } else { put(value) }
        },
    )
}

fn map() -> impl Strategy<Value = LwwMap> {
    vec(entry(3), 0..6).prop_map(|entries| {
        let mut map = LwwMap::new(BOUND_MS);
        for entry in entries {
            map.merge(&entry);
        }
        map
    })
}

fn joined(one: &LwwMap, other: &LwwMap) -> LwwMap {
    let mut joined = one.clone();
    joined.merge_map(other);
    joined
}

fn same(one: &LwwMap, other: &LwwMap) -> Result<(), TestCaseError> {
    prop_assert_eq!(one.dump(), other.dump());
    prop_assert_eq!(one.trie(), other.trie());
    prop_assert_eq!(one.permanent_values_hash(), other.permanent_values_hash());
    Ok(())
}

/// Checks that all indexes equal those of a map that is rebuilt from the registers.
fn consistent(map: &LwwMap) -> Result<(), TestCaseError> {
    let mut rebuilt = LwwMap::new(BOUND_MS);
    rebuilt.advance(map.expiry_clock());
    for entry in map.iter() {
        rebuilt.merge(entry);
    }
    same(map, &rebuilt)?;
    prop_assert_eq!(map.tombstones_len(), rebuilt.tombstones_len());
    for entry in map.iter() {
        prop_assert_eq!(map.key_state(entry), rebuilt.key_state(entry));
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn merge_is_commutative_associative_and_idempotent(one in map(), other in map(), third in map()) {
        same(&joined(&one, &other), &joined(&other, &one))?;
        same(&joined(&joined(&one, &other), &third), &joined(&one, &joined(&other, &third)))?;
        same(&joined(&one, &one), &one)?;
        consistent(&joined(&one, &other))?;
    }

    #[test]
    fn merge_agrees_with_the_crdts_crate(one in entry(1), other in entry(1)) {
        let mut map = LwwMap::new(BOUND_MS);
        map.merge(&one);
        map.merge(&other);
        let ours = map.entry(&key(0)).unwrap().register();
        let (mut one, other) = (one.register(), other.register());
        match one.validate_merge(&other) {
            Ok(()) => {
                one.merge(other);
                prop_assert_eq!(ours, one);
                prop_assert_eq!(map.conflict_count(), 0);
            }
            Err(_) => {
                prop_assert_eq!(ours.val, one.val.max(other.val));
                prop_assert_eq!(map.conflict_count(), 1, "a fault is counted");
            }
        }
    }

    #[test]
    fn expired_entry_counts_as_absent_and_its_value_is_freed_later(mut map in map(), late in 0..60_u64) {
        let before = map.dump();
        let now = NOW.after(late);
        let shown: Vec<_> = map.iter().map(|entry| {
            let deadline = entry.deadline();
            (entry.key(), !entry.is_delete() && deadline.is_none_or(|deadline| now < deadline))
        }).collect();
        for (key, is_shown) in &shown {
            prop_assert_eq!(map.get(key, now).is_some(), *is_shown, "before the map advances");
        }
        map.advance(now);
        for (key, is_shown) in &shown {
            prop_assert_eq!(map.get(key, UnixMillis(0)).is_some(), *is_shown, "expiry is not undone by an earlier time");
            let entry = map.entry(key).unwrap();
            let deadline = entry.deadline();
            let is_freed = deadline.is_some_and(|deadline| deadline.after(BOUND_MS) < now);
            prop_assert_eq!(entry.value().is_none(), is_freed || entry.is_delete());
        }
        prop_assert_eq!(map.tombstones_len(), shown.iter().filter(|(_, is_shown)| !is_shown).count());
        prop_assert_eq!(map.dump(), before, "expiry writes nothing");
        consistent(&map)?;
    }

    #[test]
    fn coverage_behaves_like_a_set_of_writes(one in ids(), other in ids(), extra in id()) {
        let (set, others): (BTreeSet<_>, BTreeSet<_>) =
            (one.iter().copied().collect(), other.iter().copied().collect());
        let coverage: WriteIdSet = one.into_iter().collect();
        let theirs: WriteIdSet = other.into_iter().collect();
        prop_assert_eq!(&coverage, &set.iter().copied().collect(), "order does not matter");
        prop_assert_eq!(coverage.len(), set.len() as u64);
        prop_assert_eq!(coverage.contains(extra), set.contains(&extra));
        prop_assert_eq!(coverage.is_subset(&theirs), set.is_subset(&others));
        prop_assert_eq!(coverage.difference(&theirs), set.difference(&others).copied().collect());
        let mut union = coverage.clone();
        union.insert_all(&theirs);
        prop_assert_eq!(&union, &set.union(&others).copied().collect());
        let begins =
            |id: &WriteId| (1..id.counter).all(|counter| set.contains(&WriteId { counter, ..*id }));
        prop_assert_eq!(coverage.prefix(), set.iter().filter(|id| begins(id)).copied().collect());

        let mut writer = Writer::new();
        coverage.encode(&mut writer);
        let bytes = writer.finish();
        let mut reader = Reader::new(bytes.clone());
        prop_assert_eq!(WriteIdSet::decode(&mut reader).unwrap(), coverage);
        reader.finish("the end").unwrap();
        for length in 0..bytes.len() {
            let mut reader = Reader::new(bytes.slice(..length));
            prop_assert!(WriteIdSet::decode(&mut reader).is_err(), "what is cut is refused");
        }
    }

    #[test]
    fn coverage_decoder_accepts_only_canonical_encodings(bytes in vec(0..4_u8, 0..60)) {
        let mut reader = Reader::new(bytes.clone().into());
        if let Ok(coverage) = WriteIdSet::decode(&mut reader) {
            let mut writer = Writer::new();
            coverage.encode(&mut writer);
            prop_assert_eq!(writer.as_slice(), &bytes[..writer.len()]);
        }
    }
}

/// Runs that are as long as may be, of many authors.
#[test]
fn coverage_of_maximum_size_is_counted_and_larger_ones_are_rejected() {
    let decode = |last: u64| {
        let mut writer = Writer::new();
        writer.count(3);
        for member in 0..3 {
            writer.fixed(member);
            writer.unsigned(0);
            writer.count(1);
            writer.unsigned(0);
            writer.unsigned(last - 1);
        }
        WriteIdSet::decode(&mut Reader::new(writer.finish()))
    };
    assert_eq!(decode(u64::MAX - 1).unwrap().len(), u64::MAX, "and no more");
    assert_eq!(decode(7).unwrap().len(), 21);
    assert_eq!(decode(u64::MAX).unwrap_err().what, "a range of valid counters");
}

fn id() -> impl Strategy<Value = WriteId> {
    (0..3_u64, 1..12_u64).prop_map(|(by, counter)| WriteId { author: author(by), counter })
}

fn ids() -> impl Strategy<Value = Vec<WriteId>> {
    vec(id(), 0..24)
}
