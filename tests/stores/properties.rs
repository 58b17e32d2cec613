//! Compares every kind of store with the specification on generated sequences of all its
//! operations. Meanwhile time passes, handles are released, and stores are reopened.

use crate::helpers::kinds::Kind;
use crate::helpers::stores;
use crate::support::explore;
use crate::support::explore::Plan;
use crate::support::search::search;

fn memory_store_matches_the_specification(steps: u64) {
    let errors = ["AlreadyExists", "Conflict", "Invalid", "NotFound", "Unavailable"];
    check(Kind::Memory, steps, &errors);
}
search!(memory_store_matches_the_specification, 10_000, 100_000);

fn sqlite_store_matches_the_specification(steps: u64) {
    check(Kind::Sqlite, steps, &["Invalid"]);
    check(Kind::VersionedSqlite, steps, &["AlreadyExists", "Conflict", "NotFound"]);
}
search!(sqlite_store_matches_the_specification, 3_000, 20_000);

#[cfg(all(feature = "postgres", unix))]
#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_store_matches_the_specification() {
    check(Kind::Postgres, 5_000, &["Invalid"]);
    check(Kind::VersionedPostgres, 5_000, &["AlreadyExists", "Conflict", "NotFound"]);
}

fn crdt_store_matches_the_specification(steps: u64) {
    check(Kind::Crdt, steps, &["Invalid"]);
}
search!(crdt_store_matches_the_specification, 1_000, 5_000);

fn durable_crdt_store_matches_the_specification(steps: u64) {
    check(Kind::DurableCrdt, steps, &["Invalid"]);
}
search!(durable_crdt_store_matches_the_specification, 1_000, 5_000);

/// Runs the property and checks that what it should meet has happened: the kinds of errors too.
fn check(kind: Kind, steps_min: u64, marks: &[&str]) {
    let plan = Plan {
        seed: explore::seed(),
        steps_min,
        shrinks_max: 5_000,
        command: "cargo test --test stores properties",
    };
    let report = stores::check(kind, plan).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{kind:?}: {report}");
    assert!(report.steps >= steps_min);
    for mark in marks.iter().chain(&["a handle is released", "a store is opened again"]) {
        assert!(report.marks.contains_key(mark), "never seen: {mark}");
    }
}
