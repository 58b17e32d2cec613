//! The invariants, and the situations that a search must reach.

use plimsoll::storage::Disk as _;
use stateright::Property;

use super::RecoveryModel;
use super::bounds::Bounds;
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

const FIRST_SEGMENT: &str = "log-0000000000000001";
const SECOND_SEGMENT: &str = "log-0000000000000002";

type Condition = fn(&RecoveryModel, &State) -> bool;

pub fn properties(model: &RecoveryModel) -> Vec<Property<RecoveryModel>> {
    let invariants: [(_, Condition); _] = [
        (OPENS, |model, state| avoids(model, state, Verdict::Rejected)),
        (DURABLE, |model, state| avoids(model, state, Verdict::Lost)),
        (GENUINE, |model, state| avoids(model, state, Verdict::Invented)),
    ];

    // The first field is true if the bounds ask for the situation.
    let Bounds { crashes, errors, snapshots, spares, damages, .. } = model.bounds;
    let situations: [(_, _, Condition); _] = [
        (crashes + errors > 1, "the node stops during a repair", |_, state| {
            // This marker file exists while a start overwrites a torn batch with zeros.
            has_stopped_with(state, "cutting.new")
        }),
        (true, "a start drops an interrupted call, and keeps earlier entries", |_, state| {
            state.verdict == Some(Verdict::DroppedInterruptedCall)
                && !state.acknowledged.entries.is_empty()
        }),
        (true, "a start returns an interrupted call", |_, state| {
            state.verdict == Some(Verdict::KeptInterruptedCall)
        }),
        (true, "the log has a second segment", |_, state| has_stopped_with(state, SECOND_SEGMENT)),
        (snapshots > 0, "compaction removes a segment", |_, state| {
            has_stopped_with(state, SECOND_SEGMENT) && !has_stopped_with(state, FIRST_SEGMENT)
        }),
        (spares > 0, "a spare segment exists", |_, state| has_stopped_with(state, "spare.new")),
        (damages > 0, "a start reports damage", |_, state| {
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

/// Returns true if the node is stopped, and its next start finds this file.
fn has_stopped_with(state: &State, file: &str) -> bool {
    state.is_stopped()
        && state.disk.names().is_ok_and(|names| names.iter().any(|name| name == file))
}
