//! Damages each sector and file of a folder, and compares the salvage with what was written.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;
use crate::core::kv::{Action, Increment, KeyRef};
use crate::core::storage::salvage::{damaged_copies, read_intact};
use crate::core::storage::{Batch, MemDisk, Storage, StorageOptions};
use crate::core::types::value::Encoded;

const OPTIONS: StorageOptions = StorageOptions { segment_bytes: 4_096 };
const KEYS: u8 = 12;
const BATCH_ENTRIES_MAX: usize = 3;

/// A folder, and for each index its write and the state after it.
struct Written {
    disk: MemDisk,
    history: BTreeMap<u64, (Write, StateMachine)>,
}

fn key(number: u8) -> QualifiedKey {
    QualifiedKey::from_checked(&format!("space\0{number}"))
}

fn value_of(machine: &StateMachine, key: &QualifiedKey) -> Option<Encoded> {
    let key = KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() };
    machine.record(key, UnixMillis(0)).map(|record| record.value.clone())
}

fn random_write(random: &mut Rng, index: u64, machine: &StateMachine, adds: bool) -> Write {
    let key = key(random.u8(..KEYS));
    let value = Encoded::new(&format!("{index} ").repeat(random.usize(1..120)).into()).unwrap();
    let version =
        machine.stored(&key).filter(|_| random.bool()).map_or(machine.position(), |it| it.version);
    match random.u8(..if adds { 8 } else { 6 }) {
        6 | 7 => {
            let value = Encoded::of_integer(index.cast_signed());
            Write::Put { key, value, ttl: None, condition: Increment::condition(true) }
        }
        5 => Write::Put { key, value, ttl: None, condition: Condition::Version(version) },
        0 => Write::Delete { key, if_version: None },
        1 => Write::Put { key, value, ttl: None, condition: Condition::Absent },
        _ => Write::Put { key, value, ttl: None, condition: Condition::None },
    }
}

fn write_folder(random: &mut Rng, first: StateMachine, adds: bool) -> Written {
    let member = Member { id: RaftId(1), name: "n1".into(), address: String::new() };
    let mut state = SnapshotState::for_new_cluster(ClusterId(7), 1, 1, &[member], first);
    let (mut storage, _) = Storage::open(MemDisk::new(), OPTIONS).unwrap();
    storage.save_identity(&Identity::new(RaftId(1)).encode()).unwrap();
    storage.save_snapshot(state.meta(), &state.encode()).unwrap();
    let mut history = BTreeMap::new();
    for round in 0..16 {
        let mut batch = Batch { reset: (round == 0).then_some((1, 1)), ..Batch::default() };
        for index in (state.index + 1..).take(random.usize(1..=BATCH_ENTRIES_MAX)) {
            let write = random_write(random, index, &state.machine, adds);
            let command = Command::new(Action::Write { write: write.clone(), make_room: false });
            let is_switch = state.machine.format() < SHAPES_FORMAT;
            let data = match is_switch {
                true => LogEntry::format_switch(UnixMillis(index), SHAPES_FORMAT).into(),
                false => LogEntry { stamp: UnixMillis(index), command }.encode(),
            };
            let entry = StoredEntry { index, term: 1, data, ..StoredEntry::default() };
            apply_entry(&mut state, &entry).unwrap();
            history.extend((!is_switch).then(|| (index, (write, state.machine.clone()))));
            batch.entries.push(entry);
        }
        storage.write(&batch).unwrap();
        storage.sync().unwrap();
        if random.u8(..12) == 0 {
            storage.save_snapshot(state.meta(), &state.encode()).unwrap();
            if random.bool() {
                storage.compact(state.index).unwrap();
            }
        }
    }
    Written { disk: storage.into_disk(), history }
}

fn check_salvage(written: &Written, what: &str, disk: MemDisk) -> Report {
    let (intact, mut report) = read_intact(&disk).unwrap();
    let opens = Storage::open(disk, OPTIONS).is_ok_and(|(_, it)| it.check_identity().is_ok());
    assert_eq!(report.defects.is_empty(), opens, "{what}: {report:?}");
    let has_snapshot = intact.snapshot.is_some();
    let salvaged = SalvagedMachine::new(intact, &mut report, 9, None).unwrap();
    let machine = StateMachine::restore(salvaged.machine.snapshot(), 10).unwrap();

    let is_lost = |index: &u64| {
        report.lost.iter().any(|range| range.contains(index))
            || (report.is_end_lost && *index > report.last_index)
    };
    let (_, last_state) = written.history.values().next_back().unwrap();
    for key in (0..KEYS).map(key) {
        let saved = value_of(&machine, &key);
        let mut writes = written.history.iter().filter(|(_, (write, _))| *write.key() == key);
        let has_existed = writes.clone().any(|(_, (_, state))| value_of(state, &key) == saved);
        assert!(saved.is_none() || has_existed, "{what}: {key:?} never had its value");
        let last = writes.next_back();
        if !last.is_some_and(|(index, _)| is_lost(index)) && !salvaged.undecided.contains(&key) {
            assert_eq!(saved, value_of(last_state, &key), "{what}: {key:?}, {report:?}");
        }
    }
    if report.lost == [1..=1] {
        assert_eq!(salvaged.undecided, BTreeSet::new(), "{what}: the log is whole");
    }
    if has_snapshot && !report.is_end_lost {
        assert!(machine.revision() >= last_state.revision(), "{what}: tokens would repeat");
    }
    if what.starts_with("flip of log") {
        let lost = written.history.keys().filter(|index| is_lost(index)).count();
        assert!(lost <= BATCH_ENTRIES_MAX, "{what} costs more than a batch: {report:?}");
    }
    report
}

#[test]
fn report_and_salvage_are_true_after_damage_anywhere() {
    let mut kinds_of_loss = BTreeSet::new();
    for seed in 0..20 {
        let mut random = Rng::with_seed(seed);
        let first = StateMachine::new(8).in_older_format(FIRST_FORMAT);
        let written = write_folder(&mut random, first, true);
        for (what, disk) in damaged_copies(&written.disk, &mut random) {
            let report = check_salvage(&written, &format!("{what}, seed {seed}"), disk);
            kinds_of_loss.insert((report.lost.is_empty(), report.is_end_lost));
        }
    }
    // The first snapshot of a restored cluster has data, on which the conditions in the log depend.
    let (mut random, mut old) =
        (Rng::with_seed(0), StateMachine::new(5).in_older_format(SHAPES_FORMAT));
    let value = Encoded::new(&"restored".into()).unwrap();
    let write = Write::Put { key: key(0), value, ttl: None, condition: Condition::None };
    old.apply(2, UnixMillis(1), &Command::new(Action::Write { write, make_room: false }));
    let mut restored = old.into_restored(8);
    restored.skip_to_revision(1 << 50);
    // Only the log can give the restore away if that snapshot is gone without a trace.
    let mut lone_logs = 0;
    // An increment alone gives it away, so half of the logs have none.
    for round in 0..40 {
        let written = write_folder(&mut random, restored.clone(), round < 20);
        for (what, disk) in damaged_copies(&written.disk, &mut random) {
            let (intact, mut report) = read_intact(&disk).unwrap();
            lone_logs += usize::from(report.lost == [1..=1] && report.damaged_snapshot.is_none());
            assert!(
                !SalvagedMachine::new(intact, &mut report, 9, None).unwrap().starts_empty,
                "{what}"
            );
        }
    }
    assert!(lone_logs > 0);
    assert!(kinds_of_loss.is_superset(&[(true, false), (true, true), (false, false)].into()));
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_is_caught() {
    for mutant in crate::mutant::SALVAGE {
        crate::mutant::set(Some(mutant));
        let result = std::panic::catch_unwind(report_and_salvage_are_true_after_damage_anywhere);
        crate::mutant::set(None);
        assert!(result.is_err(), "{mutant}");
    }
}
