//! Compares the history checkers on generated histories with the specification and with each other.

use crate::helpers::tiny;
use std::collections::BTreeMap;

use crate::helpers::histories::{Shape, generate};
use crate::support::search::search;
use plimsoll::check::verdict::{Verdict, judge};
use plimsoll::check::zones;

/// `SEED` moves all seeds, so that other histories are tried.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse::<u64>().ok()).unwrap_or(0);
    (0..count).map(move |number| seed.wrapping_mul(1_000_003).wrapping_add(number))
}

fn linearizable_histories_pass_both_checkers(count: u64) {
    for seed in seeds(count) {
        let history = generate(Shape::FULL, seed);
        let verdict = judge(&history);
        assert!(matches!(verdict, Verdict::Linearizable(_)), "seed {seed}: {verdict:?}");
        zones::check(&history).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}
search!(linearizable_histories_pass_both_checkers, 50, 500);

fn checkers_agree_with_an_exhaustive_search_on_small_histories(histories: u32) {
    let mut counts: BTreeMap<&str, [u32; 4]> = BTreeMap::new();
    for seed in seeds(histories.into()) {
        let found = tiny::compare(seed).unwrap_or_else(|wrong| panic!("{wrong}"));
        // The zones know no sums, so they may miss more here. They must still report no false violation.
        if found.has_increments {
            continue;
        }
        let counts = counts.entry(found.damage.unwrap_or("none")).or_default();
        let flags = [true, found.is_wrong, found.by_zones, found.by_witness];
        for (count, flag) in counts.iter_mut().zip(flags) {
            *count += u32::from(flag);
        }
    }
    println!("    all   wrong   zones   order  damage");
    for (damage, [all, wrong, zones, order]) in &counts {
        println!("{all:>7} {wrong:>7} {zones:>7} {order:>7}  {damage}");
    }
    let sum = |which: usize| counts.values().map(|counts| counts[which]).sum::<u32>();
    let (wrong, by_zones) = (sum(1), sum(2));
    println!("{wrong} are wrong, and the zones find {by_zones}");
    assert!(wrong >= histories / 20, "enough of them are wrong: {wrong}");
    assert!(by_zones * 100 >= wrong * 95, "the zones find most: {by_zones} of {wrong}");
    assert!(counts.len() >= 7, "each damage was done: {:?}", counts.keys());
}
search!(checkers_agree_with_an_exhaustive_search_on_small_histories, 7_500, 150_000);

fn fast_replay_accepts_the_same_orders_as_the_specification(count: u32) {
    let mut refused = 0;
    for seed in seeds(count.into()) {
        let is_refused = tiny::compare_replays(seed).unwrap_or_else(|wrong| panic!("{wrong}"));
        refused += u32::from(is_refused);
    }
    println!("{refused} of {count} histories are refused");
    assert!(refused >= count * 4 / 15, "enough of them are refused: {refused}");
}
search!(fast_replay_accepts_the_same_orders_as_the_specification, 450, 4_500);
