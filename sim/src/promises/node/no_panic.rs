//! No input makes a node panic.
//!
//! Otherwise, one message could end a process. `sim/src/panics.rs` turns a caught panic into a
//! violation.

use crate::promises::Promise;

pub(crate) const NO_PANIC: Promise =
    Promise { name: "no panic", sentence: "no input makes a node panic" };
