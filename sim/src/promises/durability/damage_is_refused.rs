//! A node refuses to load damaged data.
//!
//! Otherwise, a node would serve wrong data or silently lose writes. Checked when a log opens after
//! a fault has damaged synced data, in `sim/src/world/raft/inject.rs` and
//! `sim/src/world/raft/start.rs`. The storage's checksums hide damage from the state machine, so
//! only a script checks that it rejects damaged snapshots too.

use plimsoll::kv::StateMachine;

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const DAMAGE_IS_REFUSED: Promise =
    Promise { name: "damage is refused", sentence: "a node refuses to load damaged data" };

/// Number of bytes at the start of a snapshot that the check damages. Each takes a whole load.
const DAMAGED_BYTES_MAX: usize = 1_024;

/// Damages each byte of a state machine's snapshot in turn, and checks that no copy loads.
pub(crate) fn check_damaged_snapshots(node: u8, machine: &StateMachine) -> Result<(), Violation> {
    let snapshot = machine.snapshot();
    for offset in 0..snapshot.len().min(DAMAGED_BYTES_MAX) {
        let mut damaged = snapshot.to_vec();
        damaged[offset] = damaged[offset].wrapping_add(1);
        if StateMachine::from_snapshot(damaged.into()).is_ok() {
            let name = NodeName(node);
            let details = format!("{name} loads a snapshot, although its byte {offset} is damaged");
            return Err(DAMAGE_IS_REFUSED
                .broken(details)
                .witness(format_args!("{name} fault: loads damaged")));
        }
    }
    Ok(())
}

pub(crate) fn undetected_damage(node: u8, damaged: &str) -> Violation {
    DAMAGE_IS_REFUSED.broken(format!(
        "{} crashes and opens its log again, although a fault has damaged {damaged}",
        NodeName(node)
    ))
}
