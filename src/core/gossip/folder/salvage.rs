//! Collects the entries of the durable replica from the intact parts of a damaged folder.
//!
//! A record contains whole entries, so it needs none of the records before it.

use std::collections::BTreeMap;

use crate::core::crdt::{Entry, Options, SavedState};
use crate::core::kv::QualifiedKey;
use crate::core::storage::Recovered;
use crate::core::types::codec::DecodeError;

/// Returns the last intact entry of each key, unless that is a tombstone.
pub(crate) fn salvage_entries(
    intact: Recovered,
) -> Result<BTreeMap<QualifiedKey, Entry>, DecodeError> {
    let mut entries = BTreeMap::new();
    if let Some((_, snapshot)) = intact.snapshot {
        let saved = SavedState::decode(&snapshot, Options::default().clock_bound_ms)?;
        drop(snapshot);
        entries.extend(saved.entries().map(|entry| (entry.key(), entry.clone())));
    }
    for record in intact.entries {
        SavedState::apply_to_entries(record.data, &mut entries)?;
    }
    entries.retain(|_, entry| !entry.is_tombstone());
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::{Incarnation, MemberId, MemberList, Replica, StartOptions};
    use crate::core::storage::salvage::{damaged_copies, read_intact};
    use crate::core::storage::{
        Batch, MemDisk, SnapshotMeta, Storage, StorageOptions, StoredEntry,
    };
    use crate::core::types::clock::{Now, UnixMillis};
    use crate::core::types::value::Encoded;

    #[test]
    fn each_key_has_its_last_write_that_is_not_reported_as_lost() {
        let (member, mut random) = (MemberId(1), fastrand::Rng::with_seed(1));
        let members = MemberList { epoch: 1, members: [member].into() };
        let (reserved, options) = (UnixMillis(0), Options::default());
        let start = StartOptions {
            member,
            restart_counter: 1,
            members,
            saved_timestamp_limit: reserved,
            is_durable: true,
            options,
        };
        let mut replica = Replica::begin(start, None, Incarnation(0));
        replica.reserve(UnixMillis(1_000));
        let options = StorageOptions { segment_bytes: 4_096 };
        let (mut storage, _) = Storage::open(MemDisk::new(), options).unwrap();
        storage.save_identity(b"metadata").unwrap();
        storage.save_snapshot(SnapshotMeta { index: 1, term: 1 }, &replica.snapshot().1).unwrap();
        let mut writes = Vec::new();
        for index in 2..30 {
            let key = QualifiedKey::from_checked(&format!("space\0{}", random.u8(..8)));
            let value = (index % 4 > 0).then(|| Encoded::new(&(index as i64).into()).unwrap());
            let now = Now { monotonic_ms: index, wall: UnixMillis(index) };
            match value.clone() {
                Some(value) => replica.put(&key, value, None, now).unwrap(),
                None => replica.delete(&key, now).unwrap(),
            };
            let (number, data) = replica.poll_record().unwrap();
            replica.handle_durable(number);
            let entries = vec![StoredEntry { index, term: 1, data, ..StoredEntry::default() }];
            let reset = (index == 2).then_some((1, 1));
            storage.write(&Batch { entries, reset, hard_state: None }).unwrap();
            storage.sync().unwrap();
            writes.push((index, key, value));
        }

        for (what, disk) in damaged_copies(&storage.into_disk(), &mut random) {
            let (intact, report) = read_intact(&disk).unwrap();
            assert!(!report.defects.is_empty(), "{what}");
            let kept = writes.iter().filter(|(index, ..)| {
                !report.lost.iter().any(|range| range.contains(index))
                    && (!report.is_end_lost || *index <= report.last_index)
            });
            let mut expected: BTreeMap<_, _> =
                kept.cloned().map(|(_, key, value)| (key, value)).collect();
            expected.retain(|_, value| value.is_some());
            let saved = salvage_entries(intact).unwrap().into_iter();
            assert_eq!(expected, saved.map(|(key, it)| (key, it.value())).collect(), "{what}");
        }
    }
}
