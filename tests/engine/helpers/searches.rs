//! Compares `check::search` with the brute-force checker on tiny histories.

use plimsoll::check::history::{CallResult, History};
use plimsoll::check::search::{self, SearchResult};
use plimsoll::error::ErrorKind;

use crate::helpers::brute::{Rules, is_linearizable_under};
use crate::helpers::damage::damage;
use crate::helpers::histories::{Dice, Shape, generate};
use crate::helpers::tiny::show;

/// Generates the history of a seed. Three of four are damaged, which does not always make them wrong.
pub fn history(seed: u64) -> History {
    let mut dice = Dice::new(seed ^ 0x005e_a2c4);
    let shape = Shape {
        calls: 4 + dice.below(6),
        clients: 2 + dice.below(3),
        keys: 1 + dice.below(3),
        lists: [0, 0, 30][dice.below(3)],
        transactions: [0, 0, 40][dice.below(3)],
        ttl: [0, 0, 40][dice.below(3)],
        unknown: [0, 10, 30][dice.below(3)],
        increments: [0, 0, 40][seed as usize / 4 % 3],
        ..Shape::TINY
    };
    let mut history = generate(shape, seed);
    for _ in 0..seed % 4 {
        damage(&mut history, &mut dice);
    }
    let (vague, lost) = ([0, 70][dice.below(2)], [0, 50][dice.below(2)]);
    for call in &mut history.calls {
        match &mut call.outcome {
            CallResult::Failed(rejection) if call.request.is_write() && dice.percent(vague) => {
                (rejection.current, rejection.index) = (None, None);
                if rejection.kind == ErrorKind::NotFound {
                    rejection.kind = ErrorKind::Conflict;
                }
            }
            CallResult::Ok(_) if call.request.is_write() && dice.percent(lost) => {
                call.outcome = CallResult::Unknown;
            }
            _ => {}
        }
    }
    history
}

/// Returns true if the history of the seed is linearizable.
///
/// # Errors
/// Returns an error if the search and the brute-force checker disagree.
pub fn compare(seed: u64) -> Result<bool, String> {
    let history = history(seed);
    match (search::check(&history), is_linearizable_under(&history, Rules::AnyStore)) {
        (SearchResult::Linearizable, true) => Ok(true),
        (SearchResult::Violated(_), false) => Ok(false),
        (result, expected) => Err(format!(
            "seed {seed}: linearizable: {expected}, but {result:?}\n{}",
            show(&history)
        )),
    }
}
