//! Checks that the property in `leaks.rs` finds every deliberate bug in the enforcement of
//! permissions.
//!
//! `cargo mutants` prints the number of operations until each bug is found.

use crate::helpers::kinds::Kind;
use crate::helpers::leaks;
use crate::support::explore;
use crate::support::explore::Plan;
use plimsoll::mutant;

/// Each mutant must be caught within this many operations: as many as a run executes.
const STEPS_MAX: u64 = 60_000;

#[test]
fn every_mutant_is_caught() {
    let plan = Plan {
        seed: explore::seed(),
        steps_min: STEPS_MAX,
        shrinks_max: 0,
        command: "PLIMSOLL_BUGS=all cargo test --test stores access_mutants",
    };
    let mut survivors = Vec::new();
    println!("operations  mutant");
    for name in mutant::ACCESS {
        mutant::set(Some(name));
        match leaks::check(Kind::Memory, plan) {
            Ok(_) => survivors.push(name),
            Err(failure) => println!("{:>10}  {name}", failure.steps),
        }
    }
    mutant::set(None);
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
