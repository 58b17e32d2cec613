//! Checks that the property in `machine_properties.rs` finds every deliberate bug in the state
//! machine.
//!
//! `cargo mutants` prints the number of operations until each bug is found.

use crate::helpers::machine;
use crate::support::explore;
use crate::support::explore::Plan;
use plimsoll::mutant;

/// Each mutant must be caught within this many operations: far fewer than a run executes.
const STEPS_MAX: u64 = 50_000;

#[test]
fn every_mutant_is_caught_and_unchanged_state_machine_passes() {
    let plan = Plan {
        seed: explore::seed(),
        steps_min: STEPS_MAX,
        shrinks_max: 0,
        command: "PLIMSOLL_BUGS=all cargo test --test engine machine_mutants",
    };
    let mut survivors = Vec::new();
    println!("operations  mutant");
    for name in mutant::MACHINE {
        mutant::set(Some(name));
        match machine::check(plan) {
            Ok(_) => survivors.push(name),
            Err(failure) => println!("{:>10}  {name}", failure.steps),
        }
    }
    mutant::set(None);
    assert!(mutant::MACHINE.len() >= 10, "only {} mutants", mutant::MACHINE.len());
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
    let report = machine::check(plan).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{:>10}  no mutant, nothing caught", report.steps);
}
