//! Writes a counterexample as a storage script, which `cargo sim --replay` runs in the simulator.

use plimsoll::storage::{Batch, HardState, SECTOR_BYTES, StoredEntry};

use super::RecoveryModel;
use super::calls::Call;
use super::process::{Fault, SEGMENT_OVERHEAD_SECTORS, Step};
use super::state::{DAMAGE_OFFSET, Event, State};
use crate::group::event_between;

pub fn write(model: &RecoveryModel, states: &[State]) -> String {
    let sectors = usize::from(model.bounds.sectors) + SEGMENT_OVERHEAD_SECTORS;
    let mut script = format!("storage with segments of {} bytes\n", sectors * SECTOR_BYTES);
    for [before, after] in states.array_windows() {
        let line = match event_between(model, before, after) {
            Event::Step(Step { call, fault }) => match fault {
                None => call_line(&call),
                Some(Fault::CrashBefore(n)) => {
                    format!("{}, killed before operation {n}", call_line(&call))
                }
                Some(Fault::ErrorIn(n)) => format!("{}, error in operation {n}", call_line(&call)),
            },
            Event::Crash => "is killed".to_owned(),
            Event::PowerLoss(0) => "loses power".to_owned(),
            Event::PowerLoss(lost) => {
                let changes = (0..u64::BITS).filter(|change| lost >> change & 1 == 1);
                let changes: Vec<_> = changes.map(|change| change.to_string()).collect();
                format!("loses power and changes {}", changes.join(", "))
            }
            Event::Damage(file, sector) => {
                format!("damages byte {} of {file}", sector * SECTOR_BYTES + DAMAGE_OFFSET)
            }
        };
        script += &format!("n0 {line}\n");
    }
    script
}

fn call_line(call: &Call) -> String {
    match call {
        Call::Open => "starts".to_owned(),
        Call::Write(Batch { hard_state, reset, entries }) => {
            let HardState { term, vote, commit } = hard_state.expect("each batch has a hard state");
            let log = match entries.first().zip(entries.last()) {
                Some((StoredEntry { index, data, .. }, last)) => {
                    let (size, byte) = (data.len(), data[0]);
                    format!(", entries {index} to {} with {size} times {byte}", last.index)
                }
                None => reset.map_or("", |_| ", reset").to_owned(),
            };
            format!("writes term {term} vote {vote} commit {commit}{log}")
        }
        Call::TakeSnapshot(meta) | Call::ReceiveSnapshot(meta) => {
            format!("saves snapshot {} of term {}", meta.index, meta.term)
        }
        Call::Compact(index) => format!("compacts up to {index}"),
        Call::MakeSpare => "makes a spare".to_owned(),
        Call::SaveIdentity(byte) => format!("saves identity {byte}"),
    }
}
