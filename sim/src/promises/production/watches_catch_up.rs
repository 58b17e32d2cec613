//! Every watch reaches the cluster's latest revision after all faults are repaired.
//!
//! The check of the history would miss a watch that has stalled. Checked in `run/recovery.rs`.

use super::Promise;

pub(crate) const WATCHES_CATCH_UP: Promise = Promise {
    name: "watches catch up",
    sentence: "every watch receives all changes soon after all faults are repaired",
};
