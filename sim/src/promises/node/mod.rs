//! Promises that a node keeps running and responds to requests.

pub(super) mod no_panic;
pub(super) mod node_lives;
pub(super) mod operation_ends;
pub(super) mod reads_are_answered;
