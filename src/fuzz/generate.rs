//! Draws random programs. They use few keys, so that their steps collide.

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

/// Returns a random program that uses only the given capabilities.
pub fn program(rng: &mut Rng, store: &Capabilities, client_count: usize) -> Program {
    let keys = &KEYS[..rng.usize(1..=KEYS.len())];
    let mut clients = vec![Vec::new(); client_count];
    for steps in &mut clients {
        let step_count = rng.usize(STEPS_MIN..=STEPS_MAX);
        while steps.len() < step_count {
            steps.extend(step(rng, keys).filter(|step| step.is_supported_by(store)));
        }
    }
    Program { clients }
}

/// Returns a random step, or None if the drawn step is invalid.
fn step(rng: &mut Rng, keys: &[char]) -> Option<Step> {
    let key = *rng.choice(keys)?;
    Some(match rng.u8(0..100) {
        0..48 => Step::Write(write(rng, key).filter(|write| write.action != Action::Check)?),
        48..68 => Step::Get(key),
        68..78 => Step::Transact(keys.iter().map(|key| write(rng, *key)).collect::<Option<_>>()?),
        78..83 => Step::List { limit: rng.usize(1..=KEYS.len()), after: rng.bool().then_some(key) },
        83..88 => Step::Retry,
        88..96 => Step::Wait,
        _ => Step::WaitHalf,
    })
}

fn write(rng: &mut Rng, key: char) -> Option<Write> {
    let write = Write { action: rng.choice(ACTIONS)?, key, condition: rng.choice(CONDITIONS)? };
    write.is_valid().then_some(write)
}
