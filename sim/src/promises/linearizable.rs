//! The history of all clients and watches is linearizable.
//!
//! Otherwise, a client could read an outdated value or lose an acknowledged write.
//! `sim/src/clients` records the history, and checks it at the end of a run.

use crate::promises::Promise;

pub(crate) const LINEARIZABLE: Promise = Promise {
    name: "linearizable",
    sentence: "a single order of all operations, consistent with real time, explains every response and \
               watch event",
};
