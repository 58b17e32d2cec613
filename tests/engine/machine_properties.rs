//! Compares the state machine with its specification on generated sequences of all its operations.

use crate::helpers::machine;
use crate::helpers::machine::pair::Pair;
use crate::helpers::machine::steps::{ActionStep, Step};
use crate::support::explore;
use crate::support::explore::{Plan, Recorder};
use crate::support::search::search;
use crate::support::writes::{ConditionStep, KEYS, LARGE, WriteStep};

fn state_machine_matches_the_specification(steps: u64) {
    let plan = Plan {
        seed: explore::seed(),
        steps_min: steps,
        shrinks_max: 20_000,
        command: "cargo test --test engine machine_properties",
    };
    let report = machine::check(plan).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{report}");
    assert!(report.steps >= steps);
    for mark in MARKS {
        assert!(report.marks.contains_key(mark), "never seen: {mark}");
    }
}
search!(state_machine_matches_the_specification, 15_000, 100_000);

/// Large values are too slow for every sequence: one of them passes the limits on bytes.
#[test]
fn pages_and_history_respect_their_byte_limits() {
    let mut steps = Vec::new();
    for number in 0..40 {
        let (key, condition) = (number % KEYS.len(), ConditionStep::None);
        let write = WriteStep::Put { key, value: LARGE, ttl_ms: 0, condition };
        let action = ActionStep::Write { keyspace: 0, write, make_room: false };
        steps.push(Step::Command { stamp: 0, call: None, action });
        steps.extend([15, 16, 17].map(|back| Step::Changes { back }));
    }
    steps.push(Step::List { keyspace: 0, prefix: b"", after: b"", limit: 0, ahead: 0 });
    steps.push(Step::Reload { damage: 0 });
    let mut recorder = Recorder::default();
    machine::run(Pair::new(), &steps, &mut recorder).unwrap_or_else(|wrong| panic!("{wrong}"));
    for mark in ["changes are no longer known", "a page is followed by another"] {
        assert!(recorder.marks.contains_key(mark), "never seen: {mark}");
    }
}

/// Situations that the runs must reach; otherwise the property does not cover them.
const MARKS: [&str; 17] = [
    "a machine is reloaded from its snapshot",
    "a machine is restored in a new epoch",
    "a page is followed by another",
    "a repeated command is answered from memory",
    "a transaction fails after its first operation",
    "a used number comes with other writes",
    "a write lands on an expired entry",
    "a write makes room",
    "an advance removes entries",
    "changes are no longer known",
    "more entries expire than one command removes",
    "refused: another version",
    "refused: the key exists",
    "refused: the key is absent",
    "refused: the number is too high",
    "refused: the number is too low",
    "refused: the session is unknown",
];
