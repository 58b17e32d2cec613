//! Checks that the trials in `replicas.rs` find every deliberate bug in the code that drives the
//! replicas of a node.
//!
//! A deliberate bug is active on one thread only. The tasks of a node run on that thread in these
//! tests, but its disk operations run on others, without the bug.

use crate::helpers::replicas;
use crate::support::mutants;
use plimsoll::mutant;

fn run(trial: impl Future<Output = ()>) -> bool {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    mutants::caught(|| runtime.block_on(trial)).is_err()
}

fn first_failure() -> Option<String> {
    if run(replicas::crash_and_set_back()) {
        return Some("a crash and a clock that is set back".to_owned());
    }
    if run(replicas::fail_disk("sync")) {
        return Some("a sync that fails".to_owned());
    }
    run(replicas::crash_everywhere(1)).then(|| "a crash".to_owned())
}

#[test]
fn every_mutant_is_caught_and_unchanged_node_passes() {
    mutants::all_are_caught(mutant::REPLICAS, first_failure);
}
