//! Opens copies of what earlier releases have stored. `tests/released/README.md` describes the sets.

mod clock;
mod cluster;
mod killed;
mod sets;
mod sql;
mod values;

use cluster::cluster_starts;
use sets::{Store, assert_imports, expected, unpack, without_versions};

use crate::support::program::finish;

/// Declares a module of tests for each release. A test calls the function of its name with the commit.
macro_rules! releases {
    ($($release:ident, $commit:literal: $($check:ident),+;)+) => {$(
        mod $release {$(
            #[test]
            fn $check() {
                super::$check($commit);
            }
        )+}
    )+};
}

releases! {
    first_0_1_0, "9e7ecb7": built_in_stores_open, cluster_starts, backup_restores_raft;
    second_0_1_0, "3552c34c": built_in_stores_open, cluster_starts, backup_restores_raft;
    third_0_1_0, "860c3ea2": built_in_stores_open, cluster_starts, backup_restores_raft, backup_restores_crdt;
    v0_1_1, "8a819e04": built_in_stores_open, cluster_starts, backup_restores_raft, backup_restores_crdt,
        export_and_its_imports_open;
    v0_1_2, "d9e759c4": built_in_stores_open, cluster_starts, backup_restores_raft, backup_restores_crdt,
        export_and_its_imports_open, counters_open;
    v0_1_3, "6dae5162": built_in_stores_open, cluster_starts, backup_restores_raft, backup_restores_crdt,
        export_and_its_imports_open, counters_open;
}

fn built_in_stores_open(commit: &str) {
    let set = unpack(&format!("stores-{commit}"));
    let single = set.path().join("single");
    for name in ["records", "deployments", "sessions"] {
        let store = Store::new(&single, &[&format!("app:{name}")]);
        store.assert_whole_and_writable(expected(single.join(format!("{name}.json"))));
    }

    // Only an export shows the values of `KV` together with their metadata.
    let users = Store::new(&single, &["kv:users"]);
    users.assert_equal(&users.export(), &expected(single.join("users.jsonl")));
}

fn export_and_its_imports_open(commit: &str) {
    let set = unpack(&format!("stores-{commit}"));
    let single = set.path().join("single");
    assert_imports(&single.join("export.jsonl"));

    // The release itself has imported the export into these two stores.
    let folder = Store::new(&single, &["jobs", "--folder", "folder"]);
    let table = Store::new(&single, &["app:s", "--config", "versions.yaml"]);
    for (store, listing) in [(folder, "folder.json"), (table, "versions.json")] {
        store.assert_equal(&store.export(), &expected(single.join("export.jsonl")));
        store.assert_whole_and_writable(expected(single.join(listing)));
    }
}

fn counters_open(commit: &str) {
    let set = unpack(&format!("stores-{commit}"));
    let single = set.path().join("single");
    assert_imports(&single.join("counters.jsonl"));

    let store = Store::new(&single, &["counters", "--folder", "counted"]);
    store.assert_equal(&store.export(), &expected(single.join("counters.jsonl")));
    store.assert_whole_and_writable(expected(single.join("counted.json")));
}

fn backup_restores_raft(commit: &str) {
    let set = restore(commit);
    let store = Store::new(&set, &["deployments", "--folder", "restored"]);
    store.assert_whole_and_writable(expected(set.path().join("deployments.json")));
}

/// Backups contain the durable CRDT stores since format version 2. Their entries get new versions.
fn backup_restores_crdt(commit: &str) {
    let set = restore(commit);
    let store = Store::new(&set, &["crdt-durable:sessions", "--folder", "restored"]);
    let entries = without_versions(expected(set.path().join("sessions.json")));
    store.assert_equal(&without_versions(store.list()), &entries);
}

/// Returns a copy of a set, with its backup restored in the folder `restored`.
fn restore(commit: &str) -> tempfile::TempDir {
    let set = unpack(&format!("stores-{commit}"));
    let arguments = ["restore", "cluster.backup", "--folder", "restored"];
    let ran = finish(&mut clock::plimsoll(set.path(), &arguments), b"");
    assert_eq!(ran.code, 0, "{ran:?}");
    set
}
