//! Reads values that 0.1.2 and 0.1.3 have accepted, but could not read from their own SQL rows and exports.

use super::sets::{Store, assert_imports, expected, unpack, without_versions};

/// Both releases write the same bytes, so one set stands for both.
const SET: &str = "values-d9e759c4";

#[test]
fn rows_are_listed_and_exported() {
    let set = unpack(SET);
    let entries = expected(set.path().join("export.jsonl"));
    let store = Store::new(&set, &["app:rows", "--config", "plimsoll.yaml"]);
    store.assert_equal(&without_versions(store.list()), &entries);
    store.assert_equal(&store.export(), &entries);
}

#[test]
fn export_imports() {
    let set = unpack(SET);
    assert_imports(&set.path().join("export.jsonl"));
}
