//! Tests that the calls which a search lists contradict each other, whatever else happened.

use plimsoll::check::history::{Call, History};
use plimsoll::check::search::{Limits, SearchResult, check, check_values};
use plimsoll::history::formats::{Recording, read};

use crate::helpers::brute::{Rules, is_linearizable_under};
use crate::helpers::histories::Dice;
use crate::helpers::searches;
use crate::helpers::tiny::show;
use crate::support::search::search;

/// Returns the listed calls, and this share of the other calls.
fn with_others(history: &History, listed: &[Call], percent: usize, dice: &mut Dice) -> History {
    let calls =
        history.calls.iter().filter(|call| listed.contains(call) || dice.below(100) < percent);
    History { calls: calls.cloned().collect(), ..History::default() }
}

fn listed_calls_with_versions_have_no_order_by_brute_force(count: usize) {
    let (mut listed, mut recorded) = (0, 0);
    for seed in 0..count as u64 {
        let history = searches::history(seed);
        let SearchResult::Violated(violation) = check(&history) else { continue };
        for percent in [0, 30, 70] {
            let part = with_others(&history, &violation.calls, percent, &mut Dice::new(seed));
            let has_order = is_linearizable_under(&part, Rules::AnyStore);
            assert!(!has_order, "seed {seed}: {violation}\n{}", show(&part));
        }
        listed += violation.calls.len();
        recorded += history.calls.len();
    }
    assert!(
        listed > count / 10 && listed < recorded / 2,
        "{listed} of {recorded} calls are listed"
    );
}
search!(listed_calls_with_versions_have_no_order_by_brute_force, 2_250, 15_000);

/// Returns the `history.txt` of four processes and one register, whose read `lie` may be wrong.
fn register_history(operations: usize, lie: usize, dice: &mut Dice) -> String {
    let show = |value: usize| if value == 0 { "nil".to_owned() } else { value.to_string() };
    let (mut events, mut register) = (Vec::new(), 0);
    for index in 0..operations {
        let (old, new) = (dice.below(5), dice.below(5));
        let is_unknown = dice.below(operations) < 6;
        let has_effect = !is_unknown || dice.below(2) == 0;
        let (function, value, written) = match dice.below(3) {
            _ if index == lie => ("read", show(new), Some(register)),
            0 => ("read", show(register), Some(register)),
            1 => ("write", show(new), Some(new)),
            _ => {
                ("cas", format!("[{} {}]", show(old), show(new)), (old == register).then_some(new))
            }
        };
        register = written.filter(|_| has_effect).unwrap_or(register);
        let status = if is_unknown { "info" } else { written.map_or("fail", |_| "ok") };
        let line = |status| format!("{}\t:{status}\t:{function}\t{value}\n", index % 4);
        events.push((10 * index + 19 - dice.below(19), line("invoke")));
        events.push((10 * index + 21 + dice.below(19), line(status)));
    }
    events.sort();
    events.into_iter().map(|(_, line)| line).collect()
}

/// Checks the counterexample of each violated history. Returns the numbers of listed calls.
fn check_registers(histories: u64, operations: usize) -> Vec<usize> {
    let mut lengths = Vec::new();
    for seed in 0..histories {
        let mut dice = Dice::new(seed);
        let text = register_history(operations, operations - 1 - dice.below(20), &mut dice);
        let Ok(Recording::Jepsen(recorded)) = read(text.as_bytes()) else { panic!("{text}") };
        let result = check_values(&recorded.calls, Limits::default());
        let SearchResult::Violated(violation) = result else { continue };
        for percent in [0, 30, 90] {
            let mut part = recorded.calls.clone();
            part.history = with_others(&part.history, &violation.calls, percent, &mut dice);
            let result = check_values(&part, Limits::default());
            assert!(matches!(result, SearchResult::Violated(_)), "seed {seed}: {violation}");
        }
        lengths.push(violation.calls.len());
    }
    lengths
}

fn listed_calls_with_values_have_no_order(count: u16) {
    let lengths = check_registers(count.into(), 30);
    assert!(
        lengths.len() > usize::from(count / 10),
        "only {} histories are violated",
        lengths.len()
    );
    assert!(lengths.iter().any(|length| *length > 4), "four calls are not always enough");
}
search!(listed_calls_with_values_have_no_order, 500, 2_000);

#[test]
fn long_history_has_a_short_counterexample() {
    let lengths = check_registers(20, 1_000);
    assert!(lengths.iter().max().is_some_and(|longest| *longest <= 30), "{lengths:?}");
}
