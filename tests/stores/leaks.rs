//! Tests that no sequence of calls reveals data that a policy denies: not in a response, an error,
//! a cursor or an event.

use crate::helpers::kinds::Kind;
use crate::helpers::leaks;
use crate::support::explore;
use crate::support::explore::Plan;
use crate::support::search::search;

fn memory_store_reveals_no_denied_data(steps: u64) {
    let marks = ["Conflict", "AlreadyExists", "changes told", "a write where nothing may be known"];
    check(Kind::Memory, steps, steps / 3, &marks);
}
search!(memory_store_reveals_no_denied_data, 10_000, 60_000);

fn sqlite_store_reveals_no_denied_data(steps: u64) {
    let rare: &[_] = if steps < 30_000 { &[] } else { &["a write where nothing may be known"] };
    check(Kind::Sqlite, steps, steps * 2 / 3, rare);
}
search!(sqlite_store_reveals_no_denied_data, 5_000, 30_000);

#[cfg(all(feature = "postgres", unix))]
#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_store_reveals_no_denied_data() {
    // Fewer operations than on the others, too few to meet what is rare.
    check(Kind::Postgres, 5_000, 3_000, &[]);
}

/// Runs the property and checks that what it should meet has happened.
fn check(kind: Kind, steps_min: u64, calls_min: u64, marks: &[&str]) {
    let plan = Plan {
        seed: explore::seed(),
        steps_min,
        shrinks_max: 5_000,
        command: "cargo test --test stores leaks",
    };
    let report = leaks::check(kind, plan).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{kind:?}: {report}");
    assert!(report.marks["calls"] >= calls_min, "{report}");
    let always =
        ["PermissionDenied", "pages of a restricted reader", "pages with more behind them"];
    for mark in marks.iter().chain(&always) {
        assert!(report.marks.contains_key(mark), "never seen: {mark}");
    }
}
