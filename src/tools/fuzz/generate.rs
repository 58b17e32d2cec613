//! Draws random programs. They use few keys, so that their steps collide.
//!
//! The choices come from random numbers, or from the input of a coverage-guided fuzzer.

use fastrand::Rng;

use super::driver::Capabilities;
use super::program::{Action, KEYS, Program, Requirement, Step, Write};

const STEPS_MIN: usize = 3;
const STEPS_MAX: usize = 10;

// An item that is listed twice is drawn twice as often.
const ACTIONS: [Action; 8] = [
    Action::Put,
    Action::Put,
    Action::Put,
    Action::PutWithTtl,
    Action::PutWithTtl,
    Action::PutWithLongTtl,
    Action::Delete,
    Action::Check,
];
const CONDITIONS: [Option<Requirement>; 9] = [
    None,
    None,
    Some(Requirement::Absent),
    Some(Requirement::Absent),
    Some(Requirement::LatestVersion),
    Some(Requirement::LatestVersion),
    Some(Requirement::LatestVersion),
    Some(Requirement::OlderVersion),
    Some(Requirement::ForeignVersion),
];

/// Source of the choices that make up a program.
pub trait Choices {
    /// Returns a number below `count`, which is at most 256.
    fn below(&mut self, count: usize) -> usize;

    fn one_of<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

impl Choices for Rng {
    fn below(&mut self, count: usize) -> usize {
        self.usize(..count)
    }
}

/// Each choice consumes one byte. After the last byte, all choices are 0, which gives `put a`.
impl Choices for &[u8] {
    fn below(&mut self, count: usize) -> usize {
        self.split_off_first().map_or(0, |byte| usize::from(*byte) % count)
    }
}

/// Returns a program that uses only the given capabilities.
pub fn program(choices: &mut impl Choices, store: &Capabilities, client_count: usize) -> Program {
    let keys = &KEYS[..=choices.below(KEYS.len())];
    let mut clients = vec![Vec::new(); client_count];
    for steps in &mut clients {
        let step_count = STEPS_MIN + choices.below(STEPS_MAX - STEPS_MIN + 1);
        while steps.len() < step_count {
            steps.extend(step(choices, keys).filter(|step| step.is_supported_by(store)));
        }
    }
    Program { clients }
}

/// Returns a step, or None if the drawn step is invalid.
fn step(choices: &mut impl Choices, keys: &[char]) -> Option<Step> {
    let key = choices.one_of(keys);
    Some(match choices.below(100) {
        0..46 => Step::Write(write(choices, key).filter(|write| write.action != Action::Check)?),
        46..65 => Step::Get(key),
        65..75 => {
            Step::Transact(keys.iter().map(|key| write(choices, *key)).collect::<Option<_>>()?)
        }
        75..80 => {
            let limit = 1 + choices.below(KEYS.len());
            Step::List { limit, after: choices.one_of(&[None, Some(key)]) }
        }
        80..85 => Step::Retry,
        85..93 => Step::Wait,
        93..97 => Step::WaitHalf,
        _ => Step::ClockBack,
    })
}

fn write(choices: &mut impl Choices, key: char) -> Option<Write> {
    let (action, condition) = (choices.one_of(&ACTIONS), choices.one_of(&CONDITIONS));
    let write = Write { action, key, condition };
    write.is_valid().then_some(write)
}
