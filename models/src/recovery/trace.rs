//! Prints a counterexample: one numbered line for each event.

use plimsoll::storage::{Batch, MemDisk, Recovered, StorageError, StoredEntry, UnsyncedChange};

use super::RecoveryModel;
use super::calls::Call;
use super::process::{self, Fault, Step};
use super::properties::INVARIANTS;
use super::state::{Event, State};
use crate::group::{event_between, violation_line};
use crate::trace_format::step_line;

/// Leading zeros of the numbers in file names, which a counterexample omits.
const PADDING: &str = "000000000000000";

pub fn describe_counterexample(
    model: &RecoveryModel,
    states: &[State],
    violated: &str,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, [before, after]) in (1..).zip(states.array_windows()) {
        let text = match event_between(model, before, after) {
            Event::Step(step) => describe_step(before, &step),
            Event::Crash => "the node crashes".to_owned(),
            Event::PowerLoss(lost) => describe_power_loss(before, lost),
            Event::Damage(name, sector) => format!("the disk damages sector {sector} of {name}"),
        };
        lines.push(step_line(number, &text.replace(PADDING, "")));
    }
    lines.push(violation_line(INVARIANTS, violated));
    lines
}

fn describe_step(before: &State, step: &Step) -> String {
    let call = describe_call(&step.call, &before.acknowledged);
    let mut disk = MemDisk::clone(&before.disk);
    let result = before.replay(&mut disk, Some(step)).map(|(_, recovered)| recovered);
    let ending = match (result, step.fault) {
        (Ok(data), None) if step.call == Call::Open => {
            format!(" and finds {}", describe_data(&data))
        }
        (Ok(_), None) => String::new(),
        (Ok(_), Some(Fault::CrashBefore(_))) => " and crashes before the call returns".to_owned(),
        (Ok(_), Some(Fault::ErrorIn(_))) => "; the disk fails, but the call succeeds".to_owned(),
        (Err(error), None) => format!(" and fails: {error}"),
        (Err(error), Some(Fault::CrashBefore(_))) => {
            format!(" and crashes before {}", failed_operation(&error))
        }
        (Err(error), Some(Fault::ErrorIn(_))) => {
            format!(" and stops, because {} fails", failed_operation(&error))
        }
    };
    format!("the node {call}{ending}")
}

fn describe_call(call: &Call, data: &Recovered) -> String {
    match call {
        Call::Open => "starts".to_owned(),
        Call::Write(Batch { reset: Some(_), .. }) => "resets its log to the snapshot".to_owned(),
        Call::Write(Batch { entries, hard_state, .. }) => match (entries.first(), hard_state) {
            (Some(first), _) if data.entries.iter().any(|old| old.index == first.index) => {
                format!("overwrites the end of its log with {}", describe_entries(entries))
            }
            (None, Some(new)) if new.vote != 0 && new.term > data.hard_state.term => {
                format!("votes in term {}", new.term)
            }
            (None, Some(new)) => format!("commits entry {}", new.commit),
            _ => format!("appends {}", describe_entries(entries)),
        },
        Call::TakeSnapshot(meta) => format!("saves a snapshot up to entry {}", meta.index),
        Call::ReceiveSnapshot(meta) => {
            format!("saves the leader's snapshot up to entry {}", meta.index)
        }
        Call::Compact(index) => format!("compacts its log up to entry {index}"),
        Call::MakeSpare => "creates a spare segment".to_owned(),
        Call::SaveIdentity(_) => "saves its identity".to_owned(),
    }
}

fn describe_data(data: &Recovered) -> String {
    let snapshot = data.snapshot.as_ref().map(|(meta, _)| format!("snapshot {}, ", meta.index));
    let entries = describe_entries(&data.entries);
    format!("term {}, {}{entries}", data.hard_state.term, snapshot.unwrap_or_default())
}

fn describe_entries(entries: &[StoredEntry]) -> String {
    // The data of an entry repeats one byte, which differs between batches.
    let describe = |entry: &StoredEntry| {
        let is_mixed = entry.data.first() != entry.data.last();
        format!("{}{}", entry.index, if is_mixed { " (mixed from two batches)" } else { "" })
    };
    match entries {
        [] => "no entries".to_owned(),
        [entry] => format!("entry {}", describe(entry)),
        _ => format!("entries {}", entries.iter().map(describe).collect::<Vec<_>>().join(", ")),
    }
}

/// Returns the operation that the simulated disk names in its error, such as `syncing log-1`.
fn failed_operation(error: &StorageError) -> String {
    let message = error.to_string();
    message.split(['(', ')']).nth(1).unwrap_or(&message).replace("the names", "the folder")
}

fn describe_power_loss(before: &State, lost: u64) -> String {
    let mut losses = Vec::new();
    process::lose_power(&mut MemDisk::clone(&before.disk), lost, |change| {
        losses.push(match change {
            UnsyncedChange::Sector { name, sector, .. } => {
                format!("the new sector {sector} of {name}")
            }
            UnsyncedChange::Length { name } => format!("the new length of {name}"),
            UnsyncedChange::Name { name } => format!("a change of the name {name}"),
        });
    });
    losses.dedup();
    let losses = if losses.is_empty() { "nothing".to_owned() } else { losses.join(", and ") };
    format!("the power fails; the disk loses {losses}")
}
