//! Checks that each deliberate gossip bug is caught on the network of `cargo sim convergence`.
//!
//! Exchanges eventually deliver the writes that pushes and pulls miss, so the checks measure delay
//! and traffic.
#![cfg(deliberate_bugs)]

#[path = "../../tests/support/mutants.rs"]
mod mutants;

use plimsoll::mutant;
use plimsoll_sim::convergence::spread;
use plimsoll_sim::convergence::swarm::Swarm;

fn messages_while_a_founder_is_absent() -> u64 {
    let mut swarm = Swarm::new(3, 3);
    swarm.cut_off = [3].into();
    swarm.run(10_000);
    assert!(!swarm.replica(1).has_joined());
    swarm.sent.replica_messages
}

fn first_failure() -> Option<String> {
    let p99_ms = spread::measure(16, 0, 50, 3).percentile_ms(99);
    if p99_ms > 1_000 {
        return Some(format!("writes take {p99_ms} ms to reach every node"));
    }
    let messages = messages_while_a_founder_is_absent();
    if messages > 500 {
        return Some(format!("two waiting nodes send {messages} messages"));
    }
    let lossy = mutants::caught(|| _ = spread::measure(16, 30, 50, 3));
    let beside = || mutants::caught(|| _ = spread::longest_delay_while_member_is_down(5, 3));
    lossy.and_then(|()| beside()).err().map(|panic| panic.message)
}

#[test]
fn every_mutant_is_caught_and_unchanged_gossip_passes() {
    mutants::all_are_caught(mutant::GOSSIP, first_failure);
}
