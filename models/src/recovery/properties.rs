//! The invariants, and the situations that a search must reach.

use plimsoll::storage::Disk as _;
use stateright::Property;

use super::RecoveryModel;
use super::state::{State, Verdict};
use crate::group::Invariant;

pub const OPENS: &str = "opens";
pub const DURABLE: &str = "durable";
pub const GENUINE: &str = "genuine";

pub const INVARIANTS: &[Invariant] = &[
    Invariant { name: OPENS, meaning: "the storage opens, unless the disk has damaged a byte" },
    Invariant {
        name: DURABLE,
        meaning: "a start returns all data that a call has saved or an earlier start has returned",
    },
    Invariant {
        name: GENUINE,
        meaning: "a start returns only acknowledged data, and all or none of an interrupted call",
    },
];

type Condition = fn(&RecoveryModel, &State) -> bool;

pub fn properties(model: &RecoveryModel) -> Vec<Property<RecoveryModel>> {
    let invariants: [(_, Condition); _] = [
        (OPENS, |model, state| avoids(model, state, Verdict::Rejected)),
        (DURABLE, |model, state| avoids(model, state, Verdict::Lost)),
        (GENUINE, |model, state| avoids(model, state, Verdict::Invented)),
    ];

    // The first field is true if the bounds ask for the situation.
    let bounds = &model.bounds;
    let situations: [(_, _, Condition); _] = [
        (
            bounds.crashes + bounds.errors > 1,
            "a start completes an interrupted repair",
            |_, state| has_started(state) && has_file(state, "cutting.new"),
        ),
        (true, "a start drops an interrupted call, and keeps earlier entries", |_, state| {
            state.verdict == Some(Verdict::DroppedInterruptedCall)
                && !state.acknowledged.entries.is_empty()
        }),
        (true, "a start returns an interrupted call", |_, state| {
            state.verdict == Some(Verdict::KeptInterruptedCall)
        }),
        (true, "a start finds a second segment", |_, state| {
            has_started(state) && has_file(state, "log-0000000000000002")
        }),
        (bounds.snapshots > 0, "a start finds a compacted log", |_, state| {
            has_started(state)
                && state.acknowledged.snapshot.is_some()
                && !has_file(state, "log-0000000000000001")
        }),
        (bounds.spares > 0, "a start finds a spare segment", |_, state| {
            has_started(state) && has_file(state, "spare.new")
        }),
        (bounds.damages > 0, "a start reports damage", |_, state| {
            state.verdict == Some(Verdict::ReportedDamage)
        }),
    ];

    let is_checked = |name| model.only_invariant.is_none_or(|only| only == name);
    let invariants = invariants.into_iter().filter(|(name, _)| is_checked(*name));
    let situations = situations.into_iter().filter(|(is_required, ..)| *is_required);
    invariants
        .map(|(name, condition)| Property::always(name, condition))
        .chain(situations.map(|(_, name, condition)| Property::sometimes(name, condition)))
        .collect()
}

fn avoids(model: &RecoveryModel, state: &State, verdict: Verdict) -> bool {
    model.run_mode.hide_later_violations(state.verdict != Some(verdict))
}

fn has_started(state: &State) -> bool {
    state.verdict.is_some_and(|verdict| verdict != Verdict::ReportedDamage)
}

/// Returns true if the last start has found this file.
fn has_file(state: &State, name: &str) -> bool {
    state.disk.names().is_ok_and(|names| names.iter().any(|found| found == name))
}
