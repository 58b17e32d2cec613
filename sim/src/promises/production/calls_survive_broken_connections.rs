//! A client reconnects and completes its call if only its connection breaks.
//!
//! Other checks tolerate failed calls, so they would miss a client that gives up. Checked in
//! `run/small_faults.rs`.

use super::Promise;

pub(crate) const CALLS_SURVIVE_BROKEN_CONNECTIONS: Promise = Promise {
    name: "calls survive broken connections",
    sentence: "while all hosts work, a call succeeds even if its connection breaks",
};
