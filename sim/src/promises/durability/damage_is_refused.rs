//! Storage refuses to open if data that it needs is damaged.
//!
//! Otherwise, a node would serve wrong data or silently lose writes. Checked when a log opens after
//! a fault has damaged synced data, in `sim/src/world/raft/inject.rs` and
//! `sim/src/world/raft/start.rs`.

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const DAMAGE_IS_REFUSED: Promise = Promise {
    name: "damage is refused",
    sentence: "storage refuses to open if data that it needs is damaged",
};

pub(crate) fn undetected_damage(node: u8, damaged: &str) -> Violation {
    DAMAGE_IS_REFUSED.broken(format!(
        "{} crashes and opens its log again, although a fault has damaged {damaged}",
        NodeName(node)
    ))
}
