//! Compares the search with brute force on histories in Porcupine's key-value format.

use plimsoll::check::search::{Limits, SearchResult, check_values};
use plimsoll::history::formats::{Recording, read};

use crate::helpers::histories::Dice;
use crate::support::search::search;

/// These texts are prefixes and concatenations of each other.
const TEXTS: [&str; 5] = ["", "a", "b", "ab", "ba"];

/// An operation on the only key. Each operation has its own process.
#[derive(Clone)]
struct Operation {
    function: &'static str,
    /// The argument of a write, or the result of a get.
    text: String,
    start: usize,
    /// None if the outcome is unknown.
    end: Option<usize>,
}

impl Operation {
    /// Returns the text of the key after this operation, or None if its result does not fit.
    fn apply(&self, text: &str) -> Option<String> {
        match self.function {
            "put" => Some(self.text.clone()),
            "append" => Some(format!("{text}{}", self.text)),
            _ => (self.text == text).then(|| text.to_owned()),
        }
    }
}

/// Returns operations that overlap in time. Some unknown writes have no effect, and some gets lie.
fn draw_operations(dice: &mut Dice) -> Vec<Operation> {
    let mut text = String::new();
    let mut operations = Vec::new();
    for position in 1..=3 + dice.below(5) {
        let function = ["append", "append", "put", "get", "get"][dice.below(5)];
        let is_unknown = function != "get" && dice.below(3) == 0;
        let mut operation = Operation {
            function,
            text: TEXTS[dice.below(TEXTS.len())].to_owned(),
            start: 2 * (4 * position - dice.below(5)),
            end: (!is_unknown).then(|| 2 * (4 * position + dice.below(8)) + 1),
        };
        if function == "get" && dice.below(4) > 0 {
            operation.text.clone_from(&text);
        }
        if !is_unknown || dice.below(2) == 0 {
            text = operation.apply(&text).unwrap_or(text);
        }
        operations.push(operation);
    }
    operations
}

fn has_valid_order(text: &str, remaining: &[Operation]) -> bool {
    let Some(first_end) = remaining.iter().filter_map(|it| it.end).min() else { return true };
    (0..remaining.len()).filter(|index| remaining[*index].start < first_end).any(|index| {
        let mut rest = remaining.to_vec();
        rest.remove(index).apply(text).is_some_and(|text| has_valid_order(&text, &rest))
    })
}

fn to_edn(operations: &[Operation]) -> String {
    let mut events = Vec::new();
    for (process, Operation { function, text, start, end }) in operations.iter().enumerate() {
        let line = |status| {
            format!("{{:process {process} :type {status} :f :{function} :key 0 :value {text:?}}}\n")
        };
        events.push((*start, line(":invoke")));
        events.extend(end.map(|end| (end, line(":ok"))));
    }
    events.sort();
    events.into_iter().map(|(_, line)| line).collect()
}

fn search(edn: &str) -> SearchResult {
    let Ok(Recording::Jepsen(history)) = read(edn.as_bytes()) else { panic!("{edn}") };
    check_values(&history.calls, Limits::default())
}

fn search_agrees_with_brute_force_on_appends(count: u64) {
    let mut violation_count = 0;
    for seed in 0..count {
        let operations = draw_operations(&mut Dice::new(seed));
        let edn = to_edn(&operations);
        match (search(&edn), has_valid_order("", &operations)) {
            (SearchResult::Linearizable, true) => {}
            (SearchResult::Violated(violation), false) => {
                violation_count += 1;
                // The listed calls have no order: alone, or with a random half of the others.
                let (mut dice, calls) = (Dice::new(seed), &violation.calls);
                for percent in [0, 50] {
                    let kept = (0..).zip(&operations).filter(|(process, _)| {
                        calls.iter().any(|call| call.client == *process) || dice.percent(percent)
                    });
                    let kept: Vec<_> = kept.map(|(_, operation)| operation.clone()).collect();
                    assert!(!has_valid_order("", &kept), "{violation}\n{edn}");
                }
            }
            (result, expected) => panic!("{result:?}, but brute force finds {expected}:\n{edn}"),
        }
    }
    assert!((count / 10..count / 2).contains(&violation_count), "{violation_count}");
}
search!(search_agrees_with_brute_force_on_appends, 1_500, 10_000);

#[test]
fn violation_names_the_last_append() {
    let operation = |(start, (function, text)): (usize, (&'static str, &str))| Operation {
        function,
        text: text.to_owned(),
        start: 2 * start,
        end: Some(2 * start + 1),
    };
    let steps = [("put", "a"), ("append", "b"), ("get", "b")];
    let result = search(&to_edn(&steps.into_iter().enumerate().map(operation).collect::<Vec<_>>()));
    let SearchResult::Violated(violation) = result else { panic!("{result:?}") };
    assert!(violation.explanation.contains(r#"ends with "b" (appended by call 2)"#), "{violation}");
}
