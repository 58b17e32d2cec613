//! The calls of `StoreHandle`, and the faults that they have met.
//!
//! A call *meets* a fault if it runs during that fault, or in the second after it.

use std::collections::BTreeSet;

use super::faults::{FaultKind, Scenario};

/// A method and its options. `tests/docs/simulated_calls.rs` checks that no method is missing.
pub(super) type Call = (&'static str, &'static [&'static str]);

/// Stands for the option of a call that has none.
pub(super) const PLAIN: &str = "";
const LIFETIMES: &[&str] = &[PLAIN, "ttl", "deadline"];
const CONDITIONS: &[&str] = &["if_absent", "if_version"];
const PAGES: &[&str] = &[PLAIN, "after", "limit"];

/// The reads of all replicated stores.
pub(super) const READS: &[Call] = &[
    ("get", &[PLAIN]),
    ("get_as", &[PLAIN]),
    ("entry", &[PLAIN]),
    ("entry_as", &[PLAIN]),
    ("read", &[PLAIN]),
    ("has", &[PLAIN]),
    ("get_many", &[PLAIN]),
    ("items", &[PLAIN]),
    ("list", PAGES),
    ("read_page", PAGES),
];
/// The writes of all replicated stores.
pub(super) const WRITES: &[Call] = &[
    ("set", LIFETIMES),
    ("set_as", LIFETIMES),
    ("set_many", LIFETIMES),
    ("put", LIFETIMES),
    ("put_as", LIFETIMES),
    ("delete", &[PLAIN]),
    ("delete_many", &[PLAIN]),
];
/// The further writes of Raft stores.
pub(super) const RAFT_WRITES: &[Call] =
    &[("transact", LIFETIMES), ("update", LIFETIMES), ("update_as", LIFETIMES)];
/// The calls of Raft stores that programs make on shared keys.
const CONTENDED: &[Call] = &[
    ("put", CONDITIONS),
    ("put_as", CONDITIONS),
    ("delete", &["if_version"]),
    ("transact", CONDITIONS),
    ("update", &["initial_ttl", "timeout"]),
    ("update_as", &["initial_ttl", "timeout"]),
    ("increment", &[PLAIN, "ttl", "initial_ttl", "timeout"]),
    ("lock", &["ttl", "wait", "clock_bound"]),
    ("watch", &[PLAIN, "after"]),
    ("scan", &[PLAIN]),
    ("resolve", &[PLAIN]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreKind {
    Raft,
    Durable,
    Volatile,
}

/// Each store, method and option with each fault that it has met.
pub(crate) type Meetings = BTreeSet<(StoreKind, &'static str, &'static str, FaultKind)>;

/// Returns the number of kinds of calls, and a line for each that has not met all faults.
pub(crate) fn missing(meetings: &Meetings) -> (usize, Vec<String>) {
    let (mut count, mut lines) = (0, Vec::new());
    for store in [StoreKind::Raft, StoreKind::Durable, StoreKind::Volatile] {
        let lists = [READS, WRITES, RAFT_WRITES, CONTENDED];
        for (method, options) in lists[..if store == StoreKind::Raft { 4 } else { 2 }].concat() {
            for &option in options {
                let faults = FaultKind::of_scenario(Scenario::Programs)
                    .filter(|fault| !meetings.contains(&(store, method, option, *fault)));
                let faults = Vec::from_iter(faults.map(FaultKind::as_str)).join(", ");
                count += 1;
                if !faults.is_empty() {
                    lines.push(format!(
                        "{method}({option}) of a {store:?} store never met: {faults}"
                    ));
                }
            }
        }
    }
    (count, lines)
}
