//! Checks the engine's storage within small bounds: the invariants hold, and its deliberate bugs
//! have short counterexamples.
#![allow(clippy::unwrap_used)]

mod support;

use plimsoll::storage::{Disk as _, MemDisk};
use plimsoll_models::group::ModelGroup as _;
use plimsoll_models::recovery::{Bounds, RecoveryModel};
use support::{assert_bounds_are_rejected, assert_mutant_list_is_consistent, bounds, check_model};

#[test]
fn storage_keeps_its_guarantees_under_each_kind_of_fault() {
    for (limits, expected_states) in [
        ("batches=2,crashes=2,power_losses=1", 870),
        ("batches=2,snapshots=1,errors=1,sectors=2", 2_348),
        ("batches=2,spares=1,crashes=1,power_losses=1,damages=1", 5_526),
    ] {
        let result = check_model::<RecoveryModel>(None, bounds(limits));
        assert_eq!(result.violation, None, "{limits}");
        assert_eq!(result.unreached_situations, Vec::<&str>::new(), "{limits}");
        assert_eq!(result.unique_states, expected_states, "{limits}");
    }
}

#[test]
fn disk_digest_depends_on_unsynced_changes_but_not_on_removed_files() {
    let mut disk = MemDisk::new();
    let mut digests = vec![disk.digest()];
    let changes: [fn(&mut MemDisk); _] = [
        |disk| disk.write("a", 0, b"data").unwrap(),
        |disk| disk.sync("a").unwrap(),
        |disk| disk.sync_names().unwrap(),
        |disk| disk.rename("a", "b").unwrap(),
        |disk| disk.remove("b").unwrap(),
    ];
    for change in changes {
        change(&mut disk);
        assert!(!digests.contains(&disk.digest()));
        digests.push(disk.digest());
    }

    disk.sync_names().unwrap();
    disk.write("a", 0, b"data").unwrap();
    assert_eq!(disk.digest(), digests[1]);
}

#[test]
fn invalid_search_bounds_are_rejected() {
    assert_eq!(bounds::<Bounds>("errors=2"), Bounds { errors: 2, ..Bounds::NONE });
    assert_bounds_are_rejected::<Bounds>(&["", "puts=1", "batches=6", "entries=0", "sectors=0"]);
}

#[test]
fn every_storage_bug_has_a_test_and_every_invariant_has_two() {
    assert_mutant_list_is_consistent::<RecoveryModel>();
    let tests = RecoveryModel::MUTANTS;
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../bugs/storage")).unwrap()
    {
        let path = file.unwrap().path();
        assert!(tests.iter().any(|test| path.file_stem().unwrap() == test.name), "{path:?}");
    }
    for invariant in RecoveryModel::INVARIANTS {
        let count = tests.iter().filter(|test| test.violates == invariant.name).count();
        assert!(count >= 2, "{}", invariant.name);
    }
}

#[cfg(deliberate_bugs)]
mod mutants {
    use plimsoll_models::engine_bug::EngineBug;

    use super::support::{assert_mutants_are_detected, printed_counterexample};
    use super::*;

    #[test]
    fn storage_mutants_have_a_shortest_counterexample() {
        // Longer searches take too long in a debug build. `cargo models --all` runs them.
        let short = RecoveryModel::MUTANTS.iter().filter(|test| test.events <= 6);
        let bugs: Vec<_> = short.map(|test| test.mutant).collect();
        assert_mutants_are_detected::<RecoveryModel>(&bugs);
    }

    #[test]
    fn counterexample_of_a_mutant_names_each_fault() {
        assert_eq!(
            printed_counterexample::<RecoveryModel>(EngineBug("torn-tail-is-accepted")),
            [
                "   1  the node starts and finds term 0, no entries",
                "   2  the node appends entries 1, 2 and crashes before syncing log-1",
                "   3  the power fails; the disk loses the new sector 1 of log-1",
                "   4  the node starts and finds term 0, no entries",
                "   5  the node appends entry 1 and crashes before syncing log-1",
                "   6  the node starts and fails: log-1 is damaged in sector 3: an earlier batch is missing",
                "      not opens: the storage opens, unless the disk has damaged a byte",
            ]
        );
    }
}
